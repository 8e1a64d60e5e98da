//! The text of a script's lines: variables, repetitions, and JSON whose words need no quotes.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Mistake, number};

/// Deeper definitions refer to themselves.
const DEPTH_MAX: u32 = 10;

#[derive(Default)]
pub(super) struct Variables {
    definitions: BTreeMap<String, String>,
    /// The last value of each field in any response.
    fields: BTreeMap<String, Value>,
    requests: u32,
}

fn is_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

impl Variables {
    /// `NAME TEXT`.
    pub(super) fn define(&mut self, definition: &str) {
        let (name, text) = definition.split_once(' ').unwrap_or((definition, ""));
        self.definitions.insert(name.into(), text.into());
    }

    /// An outer field wins over an inner one.
    pub(super) fn learn(&mut self, response: &Value) {
        response
            .as_array()
            .into_iter()
            .flatten()
            .for_each(|item| self.learn(item));
        let fields = || response.as_object().into_iter().flatten();
        fields().for_each(|(_, value)| self.learn(value));
        let keys = fields().filter_map(|(name, value)| {
            Some((format!("{name}_key"), value.as_object()?.keys().next()?))
        });
        self.fields
            .extend(keys.map(|(name, key)| (name, key.as_str().into())));
        self.fields
            .extend(fields().map(|(name, value)| (name.clone(), value.clone())));
    }

    pub(super) fn next_request(&mut self) -> u32 {
        self.requests += 1;
        self.requests
    }

    pub(super) fn expand(&self, line: &str) -> Result<String, Mistake> {
        repeat(&self.substitute(line, 0)?)
    }

    fn substitute(&self, line: &str, depth: u32) -> Result<String, Mistake> {
        let mut parts = line.split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let bare = part.strip_prefix('{').and_then(|part| part.split_once('}'));
            let (name, rest) = bare
                .unwrap_or(part.split_at(part.find(|it| !is_of_name(it)).unwrap_or(part.len())));
            let (name, count) = name
                .split_once("..")
                .map_or((name, None), |(name, count)| (name, Some(count)));
            text += &match (
                self.definitions.get(name).filter(|_| depth < DEPTH_MAX),
                self.fields.get(name),
                count,
            ) {
                (Some(definition), ..) => self.substitute(definition, depth + 1)?,
                (_, Some(Value::Array(items)), Some(count)) => {
                    Value::from_iter(items.iter().take(number(count)?).cloned()).to_string()
                }
                (_, Some(Value::String(value)), _) if bare.is_some() => value.clone(),
                (_, Some(value), _) => value.to_string(),
                _ => return Err(format!("nothing is called {name}")),
            };
            text += rest;
        }
        Ok(text)
    }
}

/// `<<COUNT TEXT>>`, in which `#` is the number of the repetition.
fn repeat(line: &str) -> Result<String, Mistake> {
    let Some((before, rest)) = line.rsplit_once("<<") else {
        return Ok(line.into());
    };
    let (inner, after) = rest.split_once(">>").ok_or("<< must be followed by >>")?;
    let (count, text) = inner
        .split_once(' ')
        .ok_or("<< must be followed by a count and a text")?;
    let repeated = String::from_iter(
        (0..number::<usize>(count)?).map(|it| text.replace('#', &it.to_string())),
    );
    repeat(&format!("{before}{repeated}{after}"))
}

/// Also takes a comma at the end of a list or an object.
pub(super) fn parse(mut text: &str) -> Result<Value, Mistake> {
    let mut json = String::new();
    while let Some(first) = text.chars().next() {
        let word = text
            .find(|it: char| it.is_whitespace() || "{}[],:\"".contains(it))
            .unwrap_or(text.len());
        let mut quoted = serde_json::Deserializer::from_str(text).into_iter::<Value>();
        let length = if first == '"' && quoted.next().is_some_and(|it| it.is_ok()) {
            quoted.byte_offset()
        } else {
            word
        };
        let (token, rest) = text.split_at(length.max(first.len_utf8()));
        match token {
            "]" | "}" => json = json.trim_end().trim_end_matches(',').to_owned() + token,
            _ if word > 0 && serde_json::from_str::<Value>(token).is_err() => {
                json += &Value::from(token).to_string()
            }
            _ => json += token,
        }
        text = rest;
    }
    serde_json::from_str(&json).map_err(|error| format!("{error} in {json}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lines_expand_to_json() {
        let mut variables = Variables::default();
        variables.define("own id: $id");
        variables.learn(&json!({"id": "outer", "inner": [{"id": "inner", "list": [1, 2, 3]}]}));
        let line = variables
            .expand(r#"{$own, a: [<<2 x#, >>], b: "${id}, \"", c: ${list..2}, d: 1.5s, e: true}"#);
        let expected = json!({"id": "outer", "a": ["x0", "x1"], "b": "outer, \"", "c": [1, 2], "d": "1.5s", "e": true});
        assert_eq!(line.and_then(|line| parse(&line)), Ok(expected));
        assert_eq!(
            variables.expand("$other"),
            Err("nothing is called other".into())
        );
    }
}
