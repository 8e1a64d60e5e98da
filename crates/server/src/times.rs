//! Parses points in time. All flags that take one share this grammar.

use jiff::civil::DateTime;
use jiff::tz::TimeZoneDatabase;
use mainstay_base::Timestamp;
use mainstay_calendar::read_time;

use crate::durations;

/// Why a text is not a point in time. The message does not repeat the text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error(
        "write it as 2026-12-26 16:45 UTC, 2026-12-26T17:45+01:00, 2026-12-26 17:45 Europe/Berlin, or 1h ago"
    )]
    Malformed,
    /// The words before `ago` are no duration.
    #[error("{reason}")]
    InvalidDuration { reason: String },
    #[error("it has both an offset and a time zone; leave one out")]
    OffsetAndZone,
    #[error("there is no time zone {zone:?}")]
    UnknownZone { zone: String },
    #[error(
        "the clocks of {zone} were changed then, and showed that time twice or never; write an offset instead"
    )]
    Ambiguous { zone: String },
    #[error("the year must be 1678 to 2261")]
    OutOfRange,
}

/// Parses a time in RFC 3339, optionally with a space before its offset or with a zone's name; or `now`; or a duration
/// followed by `ago`. A time without an offset or a zone is UTC, whatever the machine's zone is.
pub fn parse(text: &str, now: Timestamp) -> Result<Timestamp, TimeError> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_one_of = |word: &str, keywords: &[&str]| {
        keywords
            .iter()
            .any(|keyword| word.eq_ignore_ascii_case(keyword))
    };
    let is_offset = |word: &str| word.starts_with(['+', '-']);

    match words.as_slice() {
        [word] if is_one_of(word, &["now"]) => Ok(now),
        [duration @ .., last] if is_one_of(last, &["ago"]) => {
            let duration = durations::parse(&duration.join(" "))
                .map_err(|reason| TimeError::InvalidDuration { reason })?;
            in_range(i128::from(now.as_nanos()) - duration.as_nanos().cast_signed())
        }
        // Go prints the zone's abbreviation after the offset.
        [date, clock, offset] | [date, clock, offset, _]
            if is_offset(offset) && is_zone_abbreviation(&words[3..]) =>
        {
            with_offset(&format!("{date} {clock}{offset}"))
        }
        [time, offset] if is_offset(offset) => with_offset(&format!("{time}{offset}")),
        [time @ .., zone] if is_one_of(zone, &["UTC", "GMT", "Z"]) => {
            in_zone(&time.join(" "), "UTC")
        }
        [time @ .., zone] if !time.is_empty() && zone.contains('/') && !zone.contains('[') => {
            in_zone(&time.join(" "), zone)
        }
        _ => parse_compact(&words.join(" ")),
    }
}

/// Parses a time whose offset or zone, if it has one, is not a separate word.
fn parse_compact(text: &str) -> Result<Timestamp, TimeError> {
    match text.strip_suffix(']').and_then(|rest| rest.split_once('[')) {
        // `read_time` would ignore a zone in brackets. Brackets with `=` hold another annotation of RFC 9557.
        Some((time, zone)) if !zone.contains('=') => {
            with_offset(text).or_else(|_| in_zone(time.trim(), zone))
        }
        _ => read_time(text).ok_or(TimeError::Malformed),
    }
}

/// Whether the remaining words, if there are any, look like a zone's abbreviation, such as `CET`.
fn is_zone_abbreviation(rest: &[&str]) -> bool {
    rest.iter()
        .all(|word| word.len() >= 3 && word.chars().all(|c| c.is_ascii_uppercase()))
}

/// Parses a time with an offset.
fn with_offset(text: &str) -> Result<Timestamp, TimeError> {
    let time: jiff::Timestamp = text.parse().map_err(|_| TimeError::Malformed)?;
    in_range(time.as_nanosecond())
}

/// Parses a local time in the zone `name`. It fails if a change of the zone's offset has skipped or repeated that time.
fn in_zone(text: &str, name: &str) -> Result<Timestamp, TimeError> {
    if with_offset(text).is_ok() {
        return Err(TimeError::OffsetAndZone);
    }

    let time: DateTime = text.parse().map_err(|_| TimeError::Malformed)?;
    let zone = TimeZoneDatabase::bundled()
        .get(name)
        .map_err(|_| TimeError::UnknownZone { zone: name.into() })?;

    let time = zone
        .to_ambiguous_timestamp(time)
        .unambiguous()
        .map_err(|_| TimeError::Ambiguous { zone: name.into() })?;
    in_range(time.as_nanosecond())
}

/// Converts nanoseconds since 1970, if a [`Timestamp`] can hold them.
fn in_range(nanos: i128) -> Result<Timestamp, TimeError> {
    i64::try_from(nanos)
        .map(Timestamp::from_nanos)
        .map_err(|_| TimeError::OutOfRange)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Timestamp, String> {
        parse(text, read_time("2026-12-26T17:45Z").expect("is a time"))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        for text in [
            "2026-12-26T16:45:00Z",
            "2026-12-26 16:45",
            "2026-12-26T17:45+01:00",
            " 2026-12-26  16:45 UTC ",
            "2026-12-26T16:45 gmt",
            "2026-12-26 17:45:00 +0100",
            "2026-12-26T11:45 -05:00",
            "2026-12-26 17:45:00.000 +0100 CET",
            "2026-12-26 16:45:00 +0000 UTC",
            "2026-12-26 17:45 Europe/Berlin",
            "2026-12-26 17:45[Europe/Berlin]",
            "2026-12-26T17:45+01:00[Europe/Berlin]",
            "1h ago",
            "60 minutes ago",
        ] {
            assert_eq!(read(text).ok(), read_time("2026-12-26T16:45Z"), "{text}");
        }
        assert_eq!(read("now"), read("2026-12-26 17:45"));
        assert_eq!(read("2026-12-26 UTC"), read("2026-12-26T00:00Z"));
    }

    #[test]
    fn what_is_unclear_is_refused() {
        for (text, why) in [
            ("", "write it as"),
            ("yesterday", "write it as"),
            ("1h", "write it as"),
            ("16:45", "write it as"),
            ("12/26/2026", "write it as"),
            ("2026-12-26 17:45 CST", "write it as"),
            ("2026-12-26 05:45 +0100 PM", "write it as"),
            (
                "2026-12-26 17:45+01:00 UTC",
                "both an offset and a time zone",
            ),
            ("2026-12-26 17:45 Europe/Bern", "no time zone"),
            ("2026-10-25 02:30 Europe/Berlin", "twice or never"),
            ("9999-01-01 00:00 UTC", "the year"),
            ("long ago", "with its unit"),
        ] {
            assert!(
                read(text).is_err_and(|said| said.contains(why)),
                "{text}: {:?}",
                read(text)
            );
        }
    }
}
