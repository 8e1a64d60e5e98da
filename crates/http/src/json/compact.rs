//! JSON without whitespace and with sorted keys, as `serde_json::Value` prints it, but without building that tree. A tree takes up to a
//! hundred times the memory of its text.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// The compact form of a JSON text. If it is an object, the key `without` is left out.
pub(super) fn compact(text: &str, without: Option<&str>) -> serde_json::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    Writer {
        out: &mut out,
        without,
    }
    .deserialize(&mut serde_json::Deserializer::from_str(text))?;
    Ok(out)
}

/// Writes one value while the parser visits it.
struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// A key to leave out of this value, but not out of those nested in it.
    without: Option<&'a str>,
}

impl Writer<'_> {
    fn scalar<E: Error>(self, value: impl Serialize) -> Result<(), E> {
        serde_json::to_writer(self.out, &value).map_err(E::custom)
    }

    /// Ends an array or object, whose last element has a comma behind it.
    fn close(self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for Writer<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Writer<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.scalar(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.out.push(b'[');
        while elements
            .next_element_seed(Writer {
                out: self.out,
                without: None,
            })?
            .is_some()
        {
            self.out.push(b',');
        }

        self.close(b']');
        Ok(())
    }

    /// Writes an object with sorted keys. The key `self.without` is left out of this object, but not of nested ones.
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        // Keys can be sorted only when all are known, so each value is written to a buffer of its own first.
        let mut sorted = BTreeMap::new();
        while let Some(key) = entries.next_key::<String>()? {
            let mut value = Vec::new();
            entries.next_value_seed(Writer {
                out: &mut value,
                without: None,
            })?;
            sorted.insert(key, value);
        }

        self.out.push(b'{');
        for (key, value) in sorted
            .into_iter()
            .filter(|(key, _)| Some(key.as_str()) != self.without)
        {
            Writer {
                out: self.out,
                without: None,
            }
            .scalar(key)?;
            self.out.push(b':');
            self.out.extend(value);
            self.out.push(b',');
        }

        self.close(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_prints_what_a_tree_would() {
        for text in [
            r#" { "b": [1, 2.50, -3, 1e3, {}, [], null], "a": "\u00e4\n,", "b ": {"z": 1, "z": true} } "#,
            "[ ]",
            "7",
        ] {
            let tree: serde_json::Value = serde_json::from_str(text).unwrap();
            assert_eq!(
                String::from_utf8(compact(text, None).unwrap()).unwrap(),
                tree.to_string()
            );
        }
        assert_eq!(
            compact(r#"{"a":1,"b":{"a":2}}"#, Some("a")).unwrap(),
            br#"{"b":{"a":2}}"#
        );
    }
}
