//! Durations in flags, variables and files, in the units that their settings have. The grammar is `mainstay_calendar`'s.

use std::time::Duration;

use mainstay_base::Timestamp;
pub use mainstay_calendar::durations::{DAY, parse, parse_or_number};
use mainstay_calendar::rfc3339;

pub const DAY_S: u64 = DAY.as_secs();
pub const DAY_NS: i64 = DAY.as_nanos() as i64;

/// Seconds of a text such as `90d`.
pub fn seconds(text: &str) -> Result<u64, String> {
    parse(text).and_then(whole_seconds)
}

/// The same for a flag whose bare number is seconds.
pub fn seconds_or_number(text: &str) -> Result<u64, String> {
    parse_or_number(text, Duration::from_secs(1)).and_then(whole_seconds)
}

fn whole_seconds(span: Duration) -> Result<u64, String> {
    if span.subsec_nanos() == 0 {
        Ok(span.as_secs())
    } else {
        Err("it must be whole seconds".into())
    }
}

/// A span that is not empty.
pub fn some_seconds(text: &str) -> Result<u64, String> {
    seconds(text).and_then(|span| {
        if span == 0 {
            Err("it must be greater than zero".to_owned())
        } else {
            Ok(span)
        }
    })
}

/// A time for people: `2027-12-20 01:24 UTC`.
pub fn shown(nanos: i64) -> String {
    let text = rfc3339(Timestamp::from_nanos(nanos));
    format!("{} UTC", text.get(..16).unwrap_or(&text).replace('T', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read() {
        assert_eq!(
            (seconds("90d"), seconds("0s"), seconds("2w")),
            (Ok(7_776_000), Ok(0), Ok(1_209_600))
        );
        for wrong in ["", "d", "90", "1.5s", "-1d", "9€", "99999999999w", "36501d"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert!(some_seconds("0d").is_err());
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_flag() {
        assert_eq!(
            [seconds_or_number("600"), seconds_or_number("10m")],
            [Ok(600), Ok(600)]
        );
        assert_eq!(seconds_or_number(&u64::MAX.to_string()), Ok(u64::MAX));
        assert_eq!(
            parse_or_number("250", Duration::from_millis(1)),
            Ok(Duration::from_millis(250))
        );
    }

    #[test]
    fn times_are_short() {
        assert_eq!(shown(90_000_000_000), "1970-01-01 00:01 UTC");
    }
}
