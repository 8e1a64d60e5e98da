//! Reads the values of settings, as flags and files write them.

use std::time::Duration;

use bytesize::ByteSize;
use mainstay_base::limits::BLOB_SIZE_CEILING;

use super::ValueError;
use crate::durations;

/// Parses the limit on a payload's size. Its ceiling is what rows and messages between nodes can hold.
pub fn blob_size(key: &str, value: &str) -> Result<u64, ValueError> {
    let size = bytes(key, value)?;
    let key = key.to_owned();

    match u64::try_from(size) {
        Ok(bytes) if bytes > BLOB_SIZE_CEILING as u64 => {
            Err(ValueError::BlobSizeTooLarge { key, size })
        }
        Ok(bytes @ 1..) => Ok(bytes),
        _ => Err(ValueError::BlobSizeTooSmall { key, size }),
    }
}

/// Parses a number of bytes, which may have a unit. A plain number may be negative.
pub fn bytes(key: &str, value: &str) -> Result<i64, ValueError> {
    match size(value).and_then(|size| size.try_into().ok()) {
        Some(bytes) => Ok(bytes),
        None => parsed(key, value, "a number of bytes"),
    }
}

/// Parses a number, or a size with its unit as `--disk-budget` takes it.
pub fn size(value: &str) -> Option<u64> {
    match number(value) {
        Some(number) => number.try_into().ok(),
        None => unquoted(value)
            .parse::<ByteSize>()
            .ok()
            .map(|size| size.as_u64()),
    }
}

/// Parses a count of at least 1.
pub fn count(key: &str, value: &str) -> Result<u32, ValueError> {
    match parsed(key, value, "a number")? {
        0 => Err(ValueError::BelowOne {
            key: key.to_owned(),
            value: 0.to_string(),
        }),
        count => Ok(count),
    }
}

/// Parses a duration as Temporal writes it, such as `"1m30s"`. A bare number is seconds, and only it may be zero.
pub fn duration(key: &str, value: &str) -> Result<Duration, ValueError> {
    let invalid = || wrong_type(key, value, "a duration such as \"3m\" or \"15s\"");
    let text = unquoted(value);

    let fractional_seconds = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let span = durations::parse_or_number(text, Duration::from_secs(1))
        .ok()
        .or_else(fractional_seconds)
        .ok_or_else(invalid)?;

    if span.is_zero() && number(text) != Some(0) {
        Err(invalid())
    } else {
        Ok(span)
    }
}

/// Parses a boolean, in any of its usual spellings.
pub fn boolean(key: &str, value: &str) -> Result<bool, ValueError> {
    match unquoted(value).to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "off" | "0" => Ok(false),
        _ => Err(wrong_type(key, value, "true or false")),
    }
}

/// Parses a whole number that fits into `T`. `expected` describes it in the error.
pub fn parsed<T: TryFrom<i64>>(
    key: &str,
    value: &str,
    expected: &'static str,
) -> Result<T, ValueError> {
    number(value)
        .and_then(|number| number.try_into().ok())
        .ok_or_else(|| wrong_type(key, value, expected))
}

/// Parses a whole number, also as `1_000`, `0x10`, or as Helm writes a large one: `2.097152e+06`. `1.000` is refused,
/// since it may mean 1 or 1000.
fn number(value: &str) -> Option<i64> {
    let text = unquoted(value).replace('_', "");

    let scientific = || {
        text.parse::<f64>()
            .ok()
            .filter(|_| text.contains(['e', 'E']))?
            .to_string()
            .parse()
            .ok()
    };
    let prefixed = |(prefix, radix): &(&str, u32)| {
        i64::from_str_radix(text.strip_prefix(prefix)?, *radix).ok()
    };

    text.parse()
        .ok()
        .or_else(scientific)
        .or_else(|| [("0x", 16), ("0o", 8), ("0b", 2)].iter().find_map(prefixed))
}

/// Strips the quotes that a string has in the flag's JSON.
fn unquoted(value: &str) -> &str {
    value.trim().trim_matches('"')
}

/// Parses a duration into nanoseconds. Unlike [`duration`], it accepts `0s`.
pub fn nanos(key: &str, value: &str) -> Result<i64, ValueError> {
    if unquoted(value) == "0s" {
        return Ok(0);
    }
    duration(key, value).map(|span| span.as_nanos().try_into().unwrap_or(i64::MAX))
}

/// Parses a JSON list of strings.
pub fn texts(key: &str, value: &str) -> Result<Vec<String>, ValueError> {
    serde_json::from_str(value).map_err(|_| wrong_type(key, value, r#"a list such as ["a", "b"]"#))
}

fn wrong_type(key: &str, value: &str, expected: &'static str) -> ValueError {
    ValueError::WrongType {
        key: key.to_owned(),
        value: value.to_owned(),
        expected,
    }
}
