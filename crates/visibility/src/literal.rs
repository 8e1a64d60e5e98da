//! Values as a filter writes them: numbers, strings, times, durations, names of a status.

use jiff::civil::{Date, Time, date};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_base::time::NANOS_PER_DAY;

/// A value that a row is compared with.
#[derive(Clone, PartialEq, Debug)]
pub enum Literal {
    Text(String),
    Int(i64),
    Double(f64),
    Bool(bool),
    /// Microseconds since the epoch: what visibility keeps of a time.
    Time(i64),
}

impl Literal {
    /// As error texts show it.
    pub fn show(&self) -> String {
        match self {
            Self::Text(text) => format!("'{}'", text.replace('\'', "''")),
            Self::Int(value) | Self::Time(value) => value.to_string(),
            Self::Double(value) => value.to_string(),
            Self::Bool(value) => value.to_string(),
        }
    }
}

/// Parses an integer, or else a finite float.
pub fn number(text: &str) -> Option<Literal> {
    if let Ok(int) = text.parse() {
        return Some(Literal::Int(int));
    }

    let float: f64 = text.parse().ok()?;
    if float.is_finite() {
        Some(Literal::Double(float))
    } else {
        None
    }
}

/// Parses a boolean as Postgres does: in any case, and cut short as far as it stays clear.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "t" | "tr" | "tru" | "true" | "y" | "ye" | "yes" | "on" | "1" => Some(true),
        "f" | "fa" | "fal" | "fals" | "false" | "n" | "no" | "of" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Rounds nanoseconds down to microseconds, the precision of times in visibility.
pub fn micros(nanos: i64) -> i64 {
    nanos.div_euclid(1_000)
}

/// Parses a time in RFC 3339 to microseconds since the epoch. Capital letters, seconds and a zone are required.
pub fn time(text: &str) -> Option<i64> {
    // `YYYY-MM-DDThh:mm:ss` has a fixed width.
    for (at, separator) in [(4, b'-'), (7, b'-'), (10, b'T'), (13, b':'), (16, b':')] {
        if text.as_bytes().get(at) != Some(&separator) {
            return None;
        }
    }
    let field = |from: usize, to: usize| digits(text.get(from..to)?);
    let day = Date::new(field(0, 4)? as i16, field(5, 7)? as i8, field(8, 10)? as i8).ok()?;
    let clock = Time::new(
        field(11, 13)? as i8,
        field(14, 16)? as i8,
        field(17, 19)? as i8,
        0,
    )
    .ok()?;
    let mut rest = text.get(19..)?;

    // Digits beyond the microsecond are dropped.
    let mut fraction_micros = 0;
    if let Some(fraction) = rest.strip_prefix(['.', ',']) {
        let length = fraction.bytes().take_while(u8::is_ascii_digit).count();
        if length == 0 {
            return None;
        }
        let significant = &fraction[..length.min(6)];
        fraction_micros = format!("{significant:0<6}").parse().ok()?;
        rest = &fraction[length..];
    }

    let offset_seconds = zone_offset(rest)?;
    let midnight_seconds = day.duration_since(date(1970, 1, 1)).as_secs();
    let seconds_of_day = i64::from(clock.hour()) * 3_600
        + i64::from(clock.minute()) * 60
        + i64::from(clock.second());
    Some((midnight_seconds + seconds_of_day - offset_seconds) * 1_000_000 + fraction_micros)
}

/// Parses `Z`, `+hh:mm` or `-hh:mm` to seconds east of UTC.
fn zone_offset(zone: &str) -> Option<i64> {
    let sign = match zone.as_bytes() {
        [b'Z'] => return Some(0),
        [b'+', _, _, b':', _, _] => 1,
        [b'-', _, _, b':', _, _] => -1,
        _ => return None,
    };

    let hours = digits(zone.get(1..3)?)?;
    let minutes = digits(zone.get(4..6)?)?;
    if hours > 24 || minutes >= 60 {
        return None;
    }
    Some(sign * (hours * 3_600 + minutes * 60))
}

/// Parses a number that consists of ASCII digits only, without a sign.
fn digits(text: &str) -> Option<i64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    text.parse().ok()
}

/// A duration in nanoseconds: a number of them, `1h30m` with units from `ns` to `d`, or `hh:mm:ss`.
///
/// # Errors
/// What is wrong with it.
pub fn duration(text: &str) -> Result<i64, &'static str> {
    if let Ok(nanos) = text.parse() {
        return Ok(nanos);
    }
    units(text).map_or_else(|| clock(text), Ok)
}

/// Parses a duration such as `1h30m` or `-1.5d` to nanoseconds.
fn units(text: &str) -> Option<i64> {
    let (negative, mut rest) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    if rest.is_empty() {
        return None;
    }

    let mut fractional_nanos = 0f64;
    let mut exact_nanos = 0i64;
    while !rest.is_empty() {
        let length = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (amount, tail) = rest.split_at(length);
        let unit_length = tail
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_length);

        let scale: i64 = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "d" => NANOS_PER_DAY,
            _ => return None,
        };

        // Whole amounts stay exact.
        match amount.parse::<i64>() {
            Ok(amount) => exact_nanos = exact_nanos.checked_add(amount.checked_mul(scale)?)?,
            Err(_) => fractional_nanos += amount.parse::<f64>().ok()? * scale as f64,
        }
        rest = tail;
    }

    let nanos = exact_nanos.checked_add(fractional_nanos as i64)?;
    Some(if negative { -nanos } else { nanos })
}

/// Parses a duration of the form `hh:mm:ss` to nanoseconds.
fn clock(text: &str) -> Result<i64, &'static str> {
    const INVALID: &str = "invalid duration";

    let mut parts = text.splitn(3, ':');
    let mut next = |is_last: bool| -> Option<i64> {
        let part = parts.next()?.trim_start_matches(' ');
        let sign = usize::from(part.starts_with(['-', '+']));
        let end = part[sign..]
            .find(|c: char| !c.is_ascii_digit())
            .map_or(part.len(), |at| at + sign);
        // What follows the seconds is ignored.
        if end < part.len() && !is_last {
            None
        } else {
            part[..end].parse().ok()
        }
    };
    let hours = next(false).ok_or(INVALID)?;
    let minutes = next(false).ok_or(INVALID)?;
    let seconds = next(true).ok_or(INVALID)?;

    if hours < 0 {
        return Err("invalid duration: hours must be positive number");
    }
    if !(0..60).contains(&minutes) {
        return Err("invalid duration: minutes must be from 0 to 59");
    }
    if !(0..60).contains(&seconds) {
        return Err("invalid duration: seconds must be from 0 to 59");
    }

    let total = hours
        .saturating_mul(3_600)
        .saturating_add(minutes * 60 + seconds);
    Ok(total.saturating_mul(1_000_000_000))
}

/// The short name of a status: `TimedOut`.
pub fn status_name(status: Status) -> String {
    let long = status.as_str_name();
    let words = long
        .strip_prefix("WORKFLOW_EXECUTION_STATUS_")
        .unwrap_or(long)
        .split('_');
    words
        .map(|word| word[..1].to_string() + &word[1..].to_lowercase())
        .collect()
}

/// A status by its short or its long name.
pub fn status(text: &str) -> Option<Status> {
    let short = || {
        (0..=16)
            .filter_map(|n| Status::try_from(n).ok())
            .find(|status| status_name(*status) == text)
    };
    Status::from_str_name(text).or_else(short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc_3339_and_nothing_else() {
        assert_eq!(time("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(
            time("2011-03-04T07:06:07.5+02:00"),
            Some(1_299_215_167_500_000)
        );
        assert_eq!(
            time("2013-03-04T05:06:07.123456789Z"),
            Some(1_362_373_567_123_456)
        );
        assert_eq!(
            time("1969-12-31T23:59:59.999999-00:30"),
            Some(1_800_000_000 - 1)
        );
        assert_eq!(time("9999-12-31T23:59:59Z"), Some(253_402_300_799_000_000));
        for wrong in [
            "2012-06-01",
            "2012-06-01T00:00:00",
            "2012-06-01 00:00:00Z",
            "2012-06-01T00:00Z",
            "2012-06-01T00:00:00z",
            "2012-02-30T00:00:00Z",
            "2012-06-01T24:00:00Z",
            "2012-06-01T00:00:00.Z",
            "2012-06-01T00:00:00Zx",
            "2012-06-01T00:00:00+0200",
            "2012-06-01T00:00:00+02:é",
            "+012-06-01T00:00:00Z",
            "yesterday",
            "",
        ] {
            assert_eq!(time(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn durations_in_three_forms() {
        const HOUR: i64 = 3_600_000_000_000;
        let right = [
            ("1h", HOUR),
            ("1h30m", HOUR + HOUR / 2),
            ("-1.5h", -HOUR - HOUR / 2),
            ("1d", 24 * HOUR),
            ("400ms", 400_000_000),
            ("01:30:00", HOUR + HOUR / 2),
            ("24:00:00", 24 * HOUR),
            ("3600000000000", HOUR),
            ("-5", -5),
        ];
        for (text, nanos) in right {
            assert_eq!(duration(text), Ok(nanos), "{text}");
        }
        for wrong in ["1:00", "PT1H", "x", "", "-", "1h é", "é"] {
            assert_eq!(duration(wrong), Err("invalid duration"), "{wrong}");
        }
        assert_eq!(
            duration("00:99:00"),
            Err("invalid duration: minutes must be from 0 to 59")
        );
    }

    #[test]
    fn statuses_have_two_names() {
        assert_eq!(status("TimedOut"), Some(Status::TimedOut));
        assert_eq!(status("ContinuedAsNew"), Some(Status::ContinuedAsNew));
        assert_eq!(
            status("WORKFLOW_EXECUTION_STATUS_RUNNING"),
            Some(Status::Running)
        );
        assert_eq!(status("running"), None);
        assert_eq!(status_name(Status::Unspecified), "Unspecified");
    }
}
