//! Field masks: which fields of a message a request means to set.

use prost_types::FieldMask;

/// The paths of a field mask, in snake case as in the proto files.
pub(crate) struct Mask {
    paths: Vec<String>,
}

impl Mask {
    /// Reads a request's mask. It accepts the camel case of JSON (`taskQueue.name`) too. An absent
    /// mask names no field.
    pub(crate) fn of(mask: Option<&FieldMask>) -> Self {
        let paths = match mask {
            Some(mask) => mask.paths.iter().map(|path| to_snake_case(path)).collect(),
            None => Vec::new(),
        };
        Self { paths }
    }

    /// Whether the mask names exactly this field.
    pub(crate) fn has(&self, field: &str) -> bool {
        self.paths.iter().any(|path| path == field)
    }

    /// Whether the mask names this field or one inside it.
    pub(crate) fn has_under(&self, field: &str) -> bool {
        self.paths.iter().any(|path| {
            path.strip_prefix(field)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    }
}

fn to_snake_case(path: &str) -> String {
    let mut out = String::with_capacity(path.len());
    for ch in path.chars() {
        if ch.is_ascii_uppercase() {
            out.push('_');
        }
        out.push(ch.to_ascii_lowercase());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_name_a_field() {
        let mask = FieldMask {
            paths: vec![
                "taskQueue.name".into(),
                "retry_policy.maximum_attempts".into(),
            ],
        };
        let mask = Mask::of(Some(&mask));
        assert!(mask.has("task_queue.name") && !mask.has("task_queue"));
        assert!(mask.has_under("retry_policy") && !mask.has_under("retry"));
    }
}
