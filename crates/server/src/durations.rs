//! Parses durations in flags, variables and files into the units of their settings. The grammar is
//! `mainstay_calendar`'s. The errors are text, because clap and the configuration file quote them.

use std::time::Duration;

use mainstay_base::Timestamp;
pub use mainstay_calendar::durations::{DAY, parse, parse_or_number};
use mainstay_calendar::rfc3339;

pub const DAY_S: u64 = DAY.as_secs();
pub const DAY_NS: i64 = DAY.as_nanos() as i64;

/// Parses a duration such as `90d` into whole seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    parse(text).and_then(whole_seconds)
}

/// Like [`seconds`], but a bare number means seconds.
pub fn seconds_or_number(text: &str) -> Result<u64, String> {
    parse_or_number(text, Duration::from_secs(1)).and_then(whole_seconds)
}

fn whole_seconds(duration: Duration) -> Result<u64, String> {
    if duration.subsec_nanos() == 0 {
        Ok(duration.as_secs())
    } else {
        Err("it must be whole seconds".into())
    }
}

/// Like [`seconds`], but rejects zero.
pub fn some_seconds(text: &str) -> Result<u64, String> {
    match seconds(text)? {
        0 => Err("it must be greater than zero".to_owned()),
        seconds => Ok(seconds),
    }
}

/// Formats nanoseconds since 1970 to the minute: `2027-12-20 01:24 UTC`.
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
