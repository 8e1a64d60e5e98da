//! Reads the values of settings, as flags and files write them.

use std::time::Duration;

use bytesize::ByteSize;
use mainstay_base::limits::BLOB_SIZE_CEILING;

use crate::{Failure, durations};

/// No larger than what rows and messages between nodes can hold, with what goes with it.
pub fn blob_size(key: &str, value: &str) -> Result<u64, Failure> {
    let size = bytes(key, value)?;
    let wrong = format!("{key} is {size}, and must be 1 to {BLOB_SIZE_CEILING}");
    match u64::try_from(size) {
        Ok(size) if size > BLOB_SIZE_CEILING as u64 => Err(format!(
            "{wrong}: payloads over {} MiB are not supported. Lower the value, and keep larger data outside of workflows",
            BLOB_SIZE_CEILING >> 20
        )),
        Ok(size @ 1..) => Ok(size),
        _ => Err(wrong),
    }
}

pub fn bytes(key: &str, value: &str) -> Result<i64, Failure> {
    size(value)
        .and_then(|size| size.try_into().ok())
        .map_or_else(|| parsed(key, value, "a number of bytes"), Ok)
}

/// A number, or a size with its unit as `--disk-budget` takes it.
pub fn size(value: &str) -> Option<u64> {
    match number(value) {
        Some(number) => number.try_into().ok(),
        None => unquoted(value)
            .parse::<ByteSize>()
            .ok()
            .map(|size| size.as_u64()),
    }
}

/// How many there may be of something: one at least.
pub fn count(key: &str, value: &str) -> Result<u32, Failure> {
    match parsed(key, value, "a number")? {
        0 => Err(format!("{key} is 0, and must be at least 1")),
        count => Ok(count),
    }
}

/// A time as Temporal writes it, such as `"1m30s"`; a bare number is seconds.
pub fn duration(key: &str, value: &str) -> Result<Duration, Failure> {
    let wrong = || format!("{key} must be a duration such as \"3m\" or \"15s\", not {value}");
    let text = unquoted(value);
    let fraction = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let span = durations::parse_or_number(text, Duration::from_secs(1))
        .ok()
        .or_else(fraction)
        .ok_or_else(wrong)?;
    if span.is_zero() && number(text) != Some(0) {
        Err(wrong())
    } else {
        Ok(span)
    }
}

pub fn truth(key: &str, value: &str) -> Result<bool, Failure> {
    match unquoted(value).to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{key} must be true or false, not {value}")),
    }
}

pub fn parsed<T: TryFrom<i64>>(key: &str, value: &str, what: &str) -> Result<T, Failure> {
    number(value)
        .and_then(|number| number.try_into().ok())
        .ok_or_else(|| format!("{key} must be {what}, not {value}"))
}

/// A whole number, also as `1_000`, or as Helm writes a large one: `2.097152e+06`. `1.000` may mean 1 or 1000, and is none.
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

/// The flag takes JSON, in which a text has quotes.
fn unquoted(value: &str) -> &str {
    value.trim().trim_matches('"')
}

/// A duration in nanoseconds, which may be zero.
pub fn nanos(key: &str, value: &str) -> Result<i64, Failure> {
    if unquoted(value) == "0s" {
        return Ok(0);
    }
    duration(key, value).map(|span| span.as_nanos().try_into().unwrap_or(i64::MAX))
}

pub fn texts(key: &str, value: &str) -> Result<Vec<String>, Failure> {
    serde_json::from_str(value)
        .map_err(|_| format!(r#"{key} must be a list such as ["a", "b"], not {value}"#))
}
