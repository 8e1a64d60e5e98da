//! Checks the value of a search attribute against the attribute's type, without re-encoding it.

use bytes::Bytes;
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::enums::v1::IndexedValueType as Type;
use mainstay_base::features;
use serde_json::Value;

/// Checks that a payload has the type `kind`, and returns whether it holds a value. Null and an
/// empty list hold none, and fit every type. `level` is the feature level.
///
/// # Errors
/// The offending value, formatted for Temporal's error text.
pub(crate) fn check(kind: Type, payload: &Payload, level: u32) -> Result<bool, String> {
    if payload.metadata.get("encoding").map(Bytes::as_ref) == Some(b"binary/null") {
        return Ok(false);
    }
    let Ok(value) = serde_json::from_slice::<Value>(&payload.data) else {
        return Err("value from <payload that is not JSON>".into());
    };

    let is_valid = match &value {
        Value::Null => return Ok(false),
        Value::Array(items) if items.is_empty() => return Ok(false),
        Value::Array(items) if kind != Type::KeywordList => {
            // A list of one item has always stood for that item.
            let is_allowed = items.len() == 1 || level >= features::LISTS_IN_ANY_ATTRIBUTE;
            is_allowed && items.iter().all(|item| has_type(item, kind))
        }
        other => has_type(other, kind),
    };
    if is_valid {
        Ok(true)
    } else {
        Err(format_like_go(&value))
    }
}

/// Whether a payload is a list of two or more items.
pub(crate) fn has_several_items(payload: &Payload) -> bool {
    // Every write of a visibility record comes here, and few values are worth parsing.
    payload.data.trim_ascii_start().starts_with(b"[")
        && serde_json::from_slice::<Vec<Value>>(&payload.data).is_ok_and(|items| items.len() > 1)
}

fn has_type(value: &Value, kind: Type) -> bool {
    match kind {
        Type::Text | Type::Keyword => value.is_string(),
        Type::KeywordList => value
            .as_array()
            .is_some_and(|items| items.iter().all(Value::is_string)),
        Type::Int => value.is_i64(),
        Type::Double => value.is_number(),
        Type::Bool => value.is_boolean(),
        Type::Datetime => value.as_str().is_some_and(is_time),
        Type::Unspecified => false,
    }
}

/// Whether a text is a time in RFC 3339, as strictly as Go parses it.
///
/// Date libraries differ from Go: they accept a small `z`, a space for the `T` or a 60th second,
/// and refuse fractions of more than nine digits.
fn is_time(text: &str) -> bool {
    let Some((date_time, mut rest)) = text
        .as_bytes()
        .split_at_checked("2006-01-02T15:04:05".len())
    else {
        return false;
    };
    if !is_date(&date_time[..10]) || date_time[10] != b'T' || !is_time_of_day(&date_time[11..]) {
        return false;
    }

    // An optional fraction of a second has at least one digit.
    if let [b'.', fraction @ ..] = rest {
        let digit_count = fraction.iter().take_while(|b| b.is_ascii_digit()).count();
        if digit_count == 0 {
            return false;
        }
        rest = &fraction[digit_count..];
    }

    match rest {
        [b'Z'] => true,
        [b'+' | b'-', offset @ ..] => is_hour_and_minute(offset),
        _ => false,
    }
}

/// Whether the bytes are a valid `YYYY-MM-DD`.
fn is_date(bytes: &[u8]) -> bool {
    let &[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = bytes else {
        return false;
    };
    let year = parse_digits(&[y1, y2, y3, y4]);
    let month = parse_digits(&[m1, m2]);
    let day = parse_digits(&[d1, d2]);

    match (year, month, day) {
        (Some(year), Some(month @ 1..=12), Some(day @ 1..)) => day <= days_in_month(year, month),
        _ => false,
    }
}

/// Whether the bytes are a valid `hh:mm:ss`.
fn is_time_of_day(bytes: &[u8]) -> bool {
    let &[ref hour_and_minute @ .., b':', s1, s2] = bytes else {
        return false;
    };
    is_hour_and_minute(hour_and_minute) && matches!(parse_digits(&[s1, s2]), Some(0..60))
}

/// Whether the bytes are a valid `hh:mm`.
fn is_hour_and_minute(bytes: &[u8]) -> bool {
    let &[h1, h2, b':', m1, m2] = bytes else {
        return false;
    };
    matches!(parse_digits(&[h1, h2]), Some(0..24)) && matches!(parse_digits(&[m1, m2]), Some(0..60))
}

/// Parses a decimal number. Unlike `str::parse`, it refuses a sign.
fn parse_digits(digits: &[u8]) -> Option<u32> {
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn days_in_month(year: u32, month: u32) -> u32 {
    let is_leap_year =
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if is_leap_year => 29,
        2 => 28,
        _ => 31,
    }
}

/// Formats a JSON value as Go prints it, so that error texts equal Temporal's.
fn format_like_go(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(format_like_go).collect();
            format!("[{}]", items.join(" "))
        }
        Value::Object(fields) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|(key, value)| format!("{key}:{}", format_like_go(value)))
                .collect();
            format!("map[{}]", fields.join(" "))
        }
        Value::Number(number) => match number.as_f64() {
            Some(float) => float.to_string(),
            None => number.to_string(),
        },
        Value::Null => "<nil>".into(),
        Value::Bool(value) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(json: &str) -> Payload {
        Payload {
            data: json.as_bytes().to_vec().into(),
            ..Payload::default()
        }
    }

    #[test]
    fn values_have_their_type() {
        let check = |kind, json| check(kind, &value(json), features::NEWEST);
        assert_eq!(check(Type::Int, "42"), Ok(true));
        assert_eq!(check(Type::Int, "4.0"), Err("4".into()));
        assert_eq!(check(Type::Keyword, r#"["one"]"#), Ok(true));
        assert_eq!(check(Type::KeywordList, "[1]"), Err("[1]".into()));
        assert_eq!(
            check(Type::Datetime, "\"yesterday\""),
            Err("yesterday".into())
        );
        assert_eq!(check(Type::Bool, "null"), Ok(false));
    }

    #[test]
    fn any_type_takes_a_list_from_its_level_on() {
        let level = features::LISTS_IN_ANY_ATTRIBUTE;
        let list = value(r#"["a","b"]"#);
        assert_eq!(check(Type::Keyword, &list, level), Ok(true));
        assert_eq!(check(Type::Keyword, &list, level - 1), Err("[a b]".into()));

        for mixed in ["[1,\"2\"]", "[1,null]", "[1,[2]]"] {
            assert!(check(Type::Int, &value(mixed), level).is_err(), "{mixed}");
        }
    }

    #[test]
    fn times_are_rfc_3339() {
        for good in [
            "2024-01-02T03:04:05Z",
            "2011-03-04T07:06:07.5+02:00",
            "2024-02-29T00:00:00.123456789Z",
        ] {
            assert!(is_time(good), "{good}");
        }
        for bad in [
            "2012-06-01",
            "2012-06-01T00:00:00",
            "2012-06-01T00:00:00z",
            "2023-02-29T00:00:00Z",
            "",
            "2024-01-02T03:04:05.Z",
        ] {
            assert!(!is_time(bad), "{bad}");
        }
    }
}
