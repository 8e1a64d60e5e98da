//! Durations as people write them (`90d`), and the length of a day.

use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

pub const DAY: Duration = Duration::from_hours(24);
pub const DAY_S: u64 = DAY.as_secs();
pub const DAY_NS: i64 = DAY.as_nanos() as i64;

const UNITS: [(char, u64); 5] = [('s', 1), ('m', 60), ('h', 3_600), ('d', DAY_S), ('w', 7 * DAY_S)];
/// Anything longer is a typo.
const LONGEST_S: u64 = 100 * 365 * DAY_S;

/// Seconds of a text such as `90d`.
pub fn seconds(text: &str) -> Result<u64, String> {
    let wrong = || "write a number followed by s, m, h, d or w, such as 90d".to_owned();
    let unit = text.chars().next_back().ok_or_else(wrong)?;
    let (_, each) = UNITS.iter().find(|(known, _)| *known == unit).ok_or_else(wrong)?;
    let number: u64 = text[..text.len() - unit.len_utf8()].parse().map_err(|_| wrong())?;
    let span = number.checked_mul(*each).filter(|span| *span <= LONGEST_S);
    span.ok_or_else(|| "that is longer than a hundred years".to_owned())
}

/// A span that is not empty.
pub fn some_seconds(text: &str) -> Result<u64, String> {
    seconds(text).and_then(|span| if span == 0 { Err("it must be greater than zero".to_owned()) } else { Ok(span) })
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
        assert_eq!((seconds("90d"), seconds("0s"), seconds("2w")), (Ok(7_776_000), Ok(0), Ok(1_209_600)));
        for wrong in ["", "d", "90", "1.5h", "-1d", "9€", "99999999999w", "36501d"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert!(some_seconds("0d").is_err());
    }

    #[test]
    fn times_are_short() {
        assert_eq!(shown(90_000_000_000), "1970-01-01 00:01 UTC");
    }
}
