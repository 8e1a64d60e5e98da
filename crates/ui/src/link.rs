//! The URLs of pages. Users choose ids, which may hold any character, so every URL with an id is built here.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that are percent-encoded in path segments and query values: all but the unreserved ones.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Encodes one segment of a path. Browsers resolve `.` and `..` even when they are encoded once, so these are encoded
/// twice.
pub fn segment(text: &str) -> String {
    match text {
        "." => "%252E".into(),
        ".." => "%252E%252E".into(),
        _ => utf8_percent_encode(text, ENCODED).to_string(),
    }
}

/// Undoes the second encoding of [`segment`], after the router has undone the first.
pub fn unsegment(text: String) -> String {
    match text.as_str() {
        "%2E" => ".".into(),
        "%2E%2E" => "..".into(),
        _ => text,
    }
}

/// A path parameter of a handler, decoded with [`unsegment`].
pub struct Segment(pub String);

impl<'de> serde::Deserialize<'de> for Segment {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(unsegment).map(Self)
    }
}

/// A query string such as `?a=b&c=d`. Parameters with empty values are left out; without any, the string is empty.
pub fn parameters(pairs: &[(&str, &str)]) -> String {
    let non_empty = pairs.iter().filter(|(_, value)| !value.is_empty());
    let encoded: Vec<String> = non_empty
        .map(|(name, value)| format!("{name}={}", encode_value(value)))
        .collect();

    if encoded.is_empty() {
        String::new()
    } else {
        format!("?{}", encoded.join("&"))
    }
}

fn encode_value(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Normalizes the configured public path to the form `/ui`, or to the empty string for the root.
pub fn public_path(configured: &str) -> String {
    let trimmed = configured.trim_matches('/');
    let decoded = percent_decode_str(trimmed).decode_utf8_lossy();
    let segments: Vec<String> = decoded
        .split('/')
        .filter(|part| !part.is_empty())
        .map(segment)
        .collect();
    segments
        .iter()
        .map(|segment| format!("/{segment}"))
        .collect()
}

/// A run that an event names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkedRun {
    pub namespace: String,
    pub workflow_id: String,
    pub run_id: String,
}

impl LinkedRun {
    /// The URL of the run's page, below the public path `base`.
    pub fn address(&self, base: &str) -> String {
        Links {
            base,
            namespace: &self.namespace,
        }
        .run(&self.workflow_id, &self.run_id)
    }
}

/// Builds the URLs of the pages of one namespace.
#[derive(Clone, Debug)]
pub struct Links<'a> {
    /// The public path.
    pub base: &'a str,
    pub namespace: &'a str,
}

impl Links<'_> {
    pub fn namespace(&self) -> String {
        format!("{}/namespaces/{}", self.base, segment(self.namespace))
    }

    /// The list of Nexus endpoints, which all namespaces share.
    pub fn endpoints(&self) -> String {
        format!("{}/nexus", self.base)
    }

    /// A page directly below the namespace. `name` is not encoded, so it must not come from a user.
    pub fn page(&self, name: &str) -> String {
        format!("{}/{name}", self.namespace())
    }

    /// The list of workflows, with a filter unless `query` is empty.
    pub fn workflows(&self, query: &str) -> String {
        self.page("workflows") + &parameters(&[("query", query)])
    }

    /// The page of one run, or of the latest run if `run_id` is empty.
    pub fn run(&self, workflow_id: &str, run_id: &str) -> String {
        let workflow = format!("{}/{}", self.page("workflows"), segment(workflow_id));
        if run_id.is_empty() {
            workflow
        } else {
            format!("{workflow}/{}", segment(run_id))
        }
    }

    /// The list of standalone activities, with a filter unless `query` is empty.
    pub fn activities(&self, query: &str) -> String {
        self.page("activities") + &parameters(&[("query", query)])
    }

    pub fn activity(&self, id: &str, run_id: &str) -> String {
        format!(
            "{}/{}/{}",
            self.page("activities"),
            segment(id),
            segment(run_id)
        )
    }

    /// The list of standalone Nexus operations, with a filter unless `query` is empty.
    pub fn operations(&self, query: &str) -> String {
        self.page("nexus-operations") + &parameters(&[("query", query)])
    }

    pub fn operation(&self, id: &str, run_id: &str) -> String {
        format!(
            "{}/{}/{}",
            self.page("nexus-operations"),
            segment(id),
            segment(run_id)
        )
    }

    pub fn schedule(&self, id: &str) -> String {
        format!("{}/{}", self.page("schedules"), segment(id))
    }

    pub fn batch(&self, id: &str) -> String {
        format!("{}/{}", self.page("batches"), segment(id))
    }

    pub fn deployment(&self, name: &str) -> String {
        format!("{}/{}", self.page("deployments"), segment(name))
    }

    pub fn task_queue(&self, name: &str) -> String {
        format!("{}/{}", self.page("task-queues"), segment(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_id_is_one_segment() {
        assert_eq!(
            segment("a/b?c#d%e\"<'&> ü"),
            "a%2Fb%3Fc%23d%25e%22%3C%27%26%3E%20%C3%BC"
        );
        for dots in [".", ".."] {
            let once = percent_decode_str(&segment(dots))
                .decode_utf8()
                .unwrap()
                .into_owned();
            assert_ne!(once, dots);
            assert_eq!(unsegment(once), dots);
        }
        assert_eq!(unsegment("a.b".into()), "a.b");
    }

    #[test]
    fn empty_parameters_are_left_out() {
        assert_eq!(
            parameters(&[("a", ""), ("b", "x y&"), ("c", "1")]),
            "?b=x%20y%26&c=1"
        );
        assert_eq!(parameters(&[("a", "")]), "");
    }

    #[test]
    fn a_public_path_has_one_slash_before_each_word() {
        assert_eq!(public_path(""), "");
        assert_eq!(public_path("/"), "");
        assert_eq!(public_path("ui/"), "/ui");
        assert_eq!(public_path("/a//b"), "/a/b");
    }
}
