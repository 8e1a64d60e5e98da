//! Spellings of values that Temporal's JSON parser accepts beside the canonical ones, such as `"AllowDuplicate"` for an
//! enum value. They are rewritten to the canonical spelling, which is the only one that `prost_reflect` reads.

use prost_reflect::{EnumDescriptor, Kind};
use serde_json::{Number, Value};

/// Up to here a float holds every whole number exactly.
const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
/// No enum value has a longer name. The bound keeps a huge text from being compared with each of them.
const NAME_LENGTH_MAX: usize = 200;

/// The canonical JSON of a string that stands for a value of `kind`. What is invalid stays invalid, for the
/// deserializer to refuse.
pub(crate) fn canonical(kind: &Kind, text: &str) -> Value {
    let respelled = match kind {
        Kind::Bool | Kind::String | Kind::Float | Kind::Double => None,
        Kind::Bytes => Some(without_line_breaks(text).into()),
        Kind::Enum(values) if values.get_value_by_name(text).is_some() => None,
        Kind::Enum(values) => full_name(values, text).map(Value::from),
        Kind::Message(message) => match message.full_name() {
            "google.protobuf.Duration" => duration(text).map(Value::from),
            "google.protobuf.Timestamp" => Some(timestamp(text).into()),
            "google.protobuf.FieldMask" => Some(text.trim().into()),
            _ => None,
        },
        // All other kinds are integers, which may be written as `"1e3"` or `"5.0"`.
        _ if text.contains(['.', 'e', 'E']) => {
            integer(text).map(|number| number.to_string().into())
        }
        _ => None,
    };

    respelled.unwrap_or_else(|| text.into())
}

/// The value of a JSON number with a fraction or an exponent, if it is whole. A float would round it above 2^53.
fn integer(text: &str) -> Option<i128> {
    text.parse::<Number>().ok()?;
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let decimals = i32::try_from(fraction.len()).ok()?;
    let shift = exponent.parse::<i32>().ok()?.checked_sub(decimals)?;
    let scale = 10_i128.checked_pow(shift.unsigned_abs())?;

    if shift >= 0 {
        digits.checked_mul(scale)
    } else {
        (digits % scale == 0).then_some(digits / scale)
    }
}

/// A float as an integer, if it is exactly one.
pub(super) fn whole_number(number: f64) -> Option<Value> {
    let is_exact = number.fract() == 0.0 && number.abs() < EXACT_MAX;
    is_exact.then(|| (number as i64).into())
}

/// Removes the line breaks that MIME encoders and the command `base64` insert.
pub(crate) fn without_line_breaks(base64: &str) -> String {
    base64.replace(['\r', '\n'], "")
}

/// Finds the enum value for a name without its prefix, such as `TIMEOUT_TYPE_START_TO_CLOSE` for `StartToClose`. Case
/// and separators do not matter.
pub(super) fn full_name(values: &EnumDescriptor, short: &str) -> Option<String> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes()
            .filter(|byte| !b"_-. ".contains(byte))
            .map(|byte| byte.to_ascii_uppercase())
    }

    if short.len() > NAME_LENGTH_MAX {
        return None;
    }

    // The prefix is usually the name of the enum, but some enums have another.
    let default = values.default_value();
    let prefix = default
        .name()
        .strip_suffix("UNSPECIFIED")
        .unwrap_or_default();
    let is_meant = |name: &str| {
        letters(name.strip_prefix(prefix).unwrap_or(name)).eq(letters(short))
            || letters(name).eq(letters(values.name()).chain(letters(short)))
    };

    values
        .values()
        .find(|value| is_meant(value.name()))
        .map(|value| value.name().to_owned())
}

/// Gives `+1s`, `.5s` and `1.s` digits on both sides of the point, and no plus sign.
fn duration(text: &str) -> Option<String> {
    let number = text.strip_suffix('s')?;
    let (sign, digits) = match number.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", number.strip_prefix('+').unwrap_or(number)),
    };
    if digits.is_empty() {
        return None;
    }

    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    Some(format!("{sign}0{whole}.{fraction}0s"))
}

/// Go's parser of RFC 3339 also takes a comma before the fraction, and an hour of one digit.
fn timestamp(text: &str) -> String {
    let text = text.replacen(',', ".", 1);
    match text.split_once('T') {
        Some((date, time)) if time.find(':') == Some(1) => format!("{date}T0{time}"),
        _ => text,
    }
}
