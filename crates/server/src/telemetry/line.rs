//! Formats a log line: as JSON with the keys that log pipelines for Temporal expect (`level`, `ts`, `msg`, `component`,
//! `wf-id`, ...), or as text with `key=value`. Both escape line breaks and control characters, so that an event is
//! always one line.

use std::fmt::{Debug, Write};
use std::time::SystemTime;

use mainstay_base::Timestamp;
use mainstay_base::escape::is_unprintable;
use mainstay_calendar::rfc3339;
use tracing::field::{Field, Visit};
use tracing::{Level, Metadata};

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Json,
    Text { colour: bool },
}

/// The keys that every JSON line has.
pub const KEYS: [&str; 5] = ["level", "ts", "msg", "logger", "logging-call-at"];

/// The value of an event's field.
enum Value {
    Text(String),
    /// A number or a boolean, which needs no quotes.
    Bare(String),
}

/// The message and the fields of an event.
#[derive(Default)]
pub struct Fields {
    message: String,
    fields: Vec<(&'static str, Value)>,
}

impl Fields {
    pub fn add_text(&mut self, name: &'static str, text: &str) {
        self.fields.push((name, Value::Text(text.to_owned())));
    }

    pub fn add_number(&mut self, name: &'static str, number: u64) {
        self.fields.push((name, Value::Bare(number.to_string())));
    }

    /// Formats the event as a line, including its newline.
    pub fn line(&self, metadata: &Metadata<'_>, now: SystemTime, style: Style) -> String {
        let ts = timestamp(now);
        match style {
            Style::Json => self.json(metadata, &ts),
            Style::Text { colour } => self.text(metadata, &ts, colour),
        }
    }

    /// Formats the event as one line of JSON, including the newline. `ts` is the formatted time.
    fn json(&self, metadata: &Metadata<'_>, ts: &str) -> String {
        let level = metadata.level().as_str().to_ascii_lowercase();
        let [level_key, ts_key, message_key, logger_key, at_key] = KEYS;

        let mut line =
            format!("{{\"{level_key}\":\"{level}\",\"{ts_key}\":\"{ts}\",\"{message_key}\":");
        quote(&mut line, &self.message);
        line += &format!(",\"{logger_key}\":");
        quote(&mut line, metadata.target());

        for (name, value) in &self.fields {
            line.push(',');
            quote(&mut line, name);
            line.push(':');
            match value {
                Value::Text(text) => quote(&mut line, text),
                Value::Bare(text) => line += text,
            }
        }

        if let (Some(file), Some(number)) = (metadata.file(), metadata.line()) {
            line += &format!(",\"{at_key}\":");
            let file_name = file.rsplit('/').next().unwrap_or(file);
            quote(&mut line, &format!("{file_name}:{number}"));
        }

        line + "}\n"
    }

    /// Formats the event as one line of text: the time `ts`, the level, the message, and the fields as `key=value`.
    fn text(&self, metadata: &Metadata<'_>, ts: &str, colour: bool) -> String {
        let level = *metadata.level();
        let mut line = format!("{ts} ");

        let colour_code = match level {
            Level::ERROR => "\x1b[31m",
            Level::WARN => "\x1b[33m",
            Level::INFO => "\x1b[32m",
            _ => "\x1b[2m",
        };
        let _ = if colour {
            write!(line, "{colour_code}{level:<5}\x1b[0m ")
        } else {
            write!(line, "{level:<5} ")
        };
        escape(&mut line, &self.message);

        for (name, value) in &self.fields {
            let _ = write!(line, " {name}=");
            match value {
                Value::Text(text) if is_plain(text) => line += text,
                Value::Text(text) => quote(&mut line, text),
                Value::Bare(text) => line += text,
            }
        }

        line.push('\n');
        line
    }
}

/// Whether a value can follow `key=` without quotes.
fn is_plain(text: &str) -> bool {
    let plain =
        |c: char| !c.is_whitespace() && !is_unprintable(c) && c != '"' && c != '\\' && c != '=';
    !text.is_empty() && text.chars().all(plain)
}

/// Appends `text` as a JSON string.
fn quote(line: &mut String, text: &str) {
    line.push('"');
    escape(line, text);
    line.push('"');
}

/// Appends `text` with JSON's escapes.
fn escape(line: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '"' => line.push_str("\\\""),
            '\\' => line.push_str("\\\\"),
            '\n' => line.push_str("\\n"),
            c if is_unprintable(c) => drop(write!(line, "\\u{:04x}", u32::from(c))),
            c => line.push(c),
        }
    }
}

/// Formats a time in RFC 3339, always with three digits of milliseconds.
fn timestamp(now: SystemTime) -> String {
    let since_epoch = now
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();

    let whole_seconds = rfc3339(Timestamp::from_nanos(
        i64::try_from(since_epoch.as_secs()).unwrap_or_default() * 1_000_000_000,
    ));
    format!(
        "{}.{:03}Z",
        whole_seconds.trim_end_matches('Z'),
        since_epoch.subsec_millis()
    )
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message = value.to_owned();
        } else {
            self.add_text(field.name(), value);
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.fields
            .push((field.name(), Value::Bare(value.to_string())));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.fields
            .push((field.name(), Value::Bare(value.to_string())));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        // JSON has no numbers for infinity and NaN.
        let value = if value.is_finite() {
            Value::Bare(value.to_string())
        } else {
            Value::Text(value.to_string())
        };
        self.fields.push((field.name(), value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.fields
            .push((field.name(), Value::Bare(value.to_string())));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line_whatever_is_in_it() {
        let mut line = String::new();
        quote(&mut line, "a\"b\\c\nd\u{1}é");
        assert_eq!(line, r#""a\"b\\c\nd\u0001é""#);
        assert!(!is_plain("a\u{202e}b"));
        assert!(is_plain("n-1") && !is_plain("a b") && !is_plain("") && !is_plain("a=b"));
    }

    #[test]
    fn times_have_milliseconds() {
        let at = |ms| timestamp(SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(ms));
        assert_eq!(
            [at(0), at(1_700_000_000_007)],
            ["1970-01-01T00:00:00.000Z", "2023-11-14T22:13:20.007Z"]
        );
    }
}
