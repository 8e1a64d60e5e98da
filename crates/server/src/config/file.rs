//! Parses a configuration file into a flat list of values, each with its line.

use toml::de::{DeTable, DeValue};

use super::mistakes;
use crate::serve::settings_file::text;
pub use crate::serve::settings_file::{Mistake, read};

/// A value of the file, as the text that a flag would take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    One(String),
    Many(Vec<String>),
    /// A shape that no setting has, such as a list of tables.
    Strange,
}

/// A value, and where the file has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The names of its tables, followed by its own key.
    pub path: Vec<String>,
    pub line: usize,
    pub value: Value,
    /// The header of the file's first table, such as `[peer]`, if the value stands below it.
    pub below: Option<String>,
}

/// Parses a file into its values, in their order. If it is not valid TOML, returns a mistake for each invalid line.
pub fn entries(bytes: &[u8]) -> Result<Vec<Entry>, Vec<Mistake>> {
    let text = text(bytes).map_err(|mistake| vec![mistake])?;
    let (table, errors) = DeTable::parse_recoverable(&text);
    if !errors.is_empty() {
        return Err(explain_errors(&text, &errors));
    }

    let mut entries = Vec::new();
    flatten(table.get_ref(), &[], &text, &mut entries);
    entries.sort_by_key(|entry| entry.line);

    if let Some((header_line, header)) = first_header(&text) {
        for entry in entries.iter_mut().filter(|entry| entry.line > header_line) {
            entry.below = Some(header.clone());
        }
    }
    Ok(entries)
}

/// Turns the parser's errors into mistakes, in the order of their lines.
fn explain_errors(text: &str, errors: &[toml::de::Error]) -> Vec<Mistake> {
    let mut mistakes: Vec<Mistake> = Vec::new();
    for error in errors {
        let line = line_of(text, error.span().map_or(text.len(), |span| span.start));

        // Further errors in the same line are consequences of the first.
        if mistakes.iter().all(|known| known.line != line) {
            let written = text.lines().nth(line - 1).unwrap_or_default();
            mistakes.push(Mistake {
                line,
                what: mistakes::explain(written, error.message()),
            });
        }
    }

    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes
}

/// The line and the text of the file's first table header.
fn first_header(text: &str) -> Option<(usize, String)> {
    (1..).zip(text.lines()).find_map(|(number, line)| {
        let (name, _) = line.trim_start().strip_prefix('[')?.split_once(']')?;
        Some((number, format!("[{name}]")))
    })
}

/// The number of the line, from 1, that contains the byte offset `at`.
fn line_of(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

/// Appends the values of `table` and of its nested tables to `entries`. `above` is the path of `table`.
///
/// `text` is the whole file, from which line numbers are computed. `Entry::below` is left `None`. The caller sets it to
/// the file's first table header, such as `[peer]`, in each entry that comes after that header.
fn flatten(table: &DeTable<'_>, above: &[String], text: &str, entries: &mut Vec<Entry>) {
    for (key, value) in table {
        let path: Vec<String> = above
            .iter()
            .cloned()
            .chain([key.get_ref().to_string()])
            .collect();
        if let DeValue::Table(inner) = value.get_ref() {
            flatten(inner, &path, text, entries);
            continue;
        }

        // `Strange` stands for a shape that no setting takes, such as a list of tables.
        let value = match value.get_ref() {
            DeValue::Array(items) => {
                let items: Option<Vec<String>> =
                    items.iter().map(|item| scalar(item.get_ref())).collect();
                items.map_or(Value::Strange, Value::Many)
            }
            item => scalar(item).map_or(Value::Strange, Value::One),
        };
        entries.push(Entry {
            path,
            line: line_of(text, key.span().start),
            value,
            below: None,
        });
    }
}

/// A single value as the text that a flag would take. Returns `None` for a list or a table.
fn scalar(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Boolean(value) => Some(value.to_string()),
        DeValue::Integer(number) => {
            let number = i128::from_str_radix(&number.as_str().replace('_', ""), number.radix());
            number.ok().map(|number| number.to_string())
        }
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Datetime(time) => Some(time.to_string()),
        DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(bytes: &[u8]) -> Vec<(String, usize, Value)> {
        let entries = entries(bytes).expect("is a file");
        entries
            .into_iter()
            .map(|entry| (entry.path.join("."), entry.line, entry.value))
            .collect()
    }

    fn one(text: &str) -> Value {
        Value::One(text.into())
    }

    #[test]
    fn values_have_their_lines() {
        let text = "# settings\nlisten = \"a:1\"\n\n[http]\n\tport = 7_243\nallowed-hosts = [\n  'a', # one\n  'b',\n]\n\
                    [dynamic]\nlimit.blobSize.error = 0x10\n";
        assert_eq!(
            values(text.as_bytes()),
            [
                ("listen".into(), 2, one("a:1")),
                ("http.port".into(), 5, one("7243")),
                (
                    "http.allowed-hosts".into(),
                    6,
                    Value::Many(vec!["a".into(), "b".into()])
                ),
                ("dynamic.limit.blobSize.error".into(), 11, one("16")),
            ]
        );
        assert_eq!(values(b""), []);
        assert_eq!(values(b"x = [{a = 1}]"), [("x".into(), 1, Value::Strange)]);
    }

    #[test]
    fn files_are_read_as_they_are_saved() {
        let text = "insecure = true\r\nshards = 4\r\n";
        let wanted = [
            ("insecure".into(), 1, one("true")),
            ("shards".into(), 2, one("4")),
        ];
        let little: Vec<u8> = [0xff, 0xfe]
            .into_iter()
            .chain(text.encode_utf16().flat_map(u16::to_le_bytes))
            .collect();
        let big: Vec<u8> = [0xfe, 0xff]
            .into_iter()
            .chain(text.encode_utf16().flat_map(u16::to_be_bytes))
            .collect();
        let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
        let old = text.replace('\n', "");
        for bytes in [text.as_bytes(), &marked, &little, &big, old.as_bytes()] {
            assert_eq!(values(bytes), wanted);
        }
        let latin = entries(b"a = 1\nb = \"caf\xe9\"\n");
        let what = "a character is not UTF-8; save the file as UTF-8".into();
        assert_eq!(latin, Err(vec![Mistake { line: 2, what }]));
    }

    #[test]
    fn each_wrong_line_is_named_once() {
        let wrong = entries(b"a = yes\nb = 1\nc = 500MiB\n").expect_err("two lines are wrong");
        assert_eq!(
            wrong.iter().map(|mistake| mistake.line).collect::<Vec<_>>(),
            [1, 3]
        );
    }
}
