//! The one grammar of durations in Mainstay's own flags, variables, files and forms. Durations inside of cron
//! expressions and schedule specs are replicated, and keep Temporal's grammar: see `span`.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// A day, in every duration.
pub const DAY: Duration = Duration::from_hours(24);

/// Anything longer is a typo.
const LONGEST: Duration = Duration::from_secs(100 * 365 * DAY.as_secs());
const HOW: &str = "write a duration with its unit, such as 30s, 1h30m or 14d";
const TOO_LONG: &str = "that is longer than a hundred years";

/// A duration such as `30s`, `30 s`, `1h30m`, `1.5h`, `2 weeks` or `PT90S`. A day has 24 hours and a year 365 days.
///
/// # Errors
/// Why it is none, or that it is longer than a hundred years.
pub fn parse(text: &str) -> Result<Duration, String> {
    let span = unbounded(text)?;
    if span > LONGEST {
        return Err(TOO_LONG.into());
    }
    Ok(span)
}

/// Parses a duration such as `1h30m` or `1.5d`, like [`parse`] but without its limit of a hundred years.
fn unbounded(text: &str) -> Result<Duration, String> {
    let text = text.trim();

    // jiff takes `1,500s` as one and a half seconds.
    let has_comma_in_number = text
        .match_indices(',')
        .any(|(at, _)| text[at + 1..].starts_with(|c: char| c.is_ascii_digit()));
    if has_comma_in_number {
        return Err("a comma in a number is ambiguous; write 1.5h or 1500s".into());
    }

    if let Ok(span) = text.parse() {
        return Ok(length(span)?);
    }

    // Temporal takes units in any order, a fraction before a further unit, and fractions of days; jiff does not.
    let mut sum = Duration::ZERO;
    for term in terms(text) {
        // Days are parsed as hours, which may have a fraction, and then multiplied.
        let (term, factor) = match term.strip_suffix('d') {
            Some(days) => (format!("{days}h"), 24),
            None => (term.to_owned(), 1),
        };
        let span = term.parse().map_err(|_| HOW)?;
        sum = sum.saturating_add(length(span)?.saturating_mul(factor));
    }
    Ok(sum)
}

/// The text, cut between each unit and the next number.
fn terms(text: &str) -> Vec<&str> {
    let mut terms = Vec::new();
    let mut start = 0;
    let mut has_unit = false;

    for (at, c) in text.char_indices() {
        if has_unit && c.is_ascii_digit() {
            terms.push(text[start..at].trim());
            start = at;
            has_unit = false;
        }
        has_unit |= c.is_alphabetic();
    }
    terms.push(&text[start..]);
    terms
}

/// Converts a span to a duration, with 24 hours a day and 365 days a year. Months and negative spans are refused.
fn length(span: Span) -> Result<Duration, &'static str> {
    if span.is_negative() {
        return Err("a duration cannot be negative");
    }
    if span.get_months() != 0 {
        return Err("months differ in length; write days, such as 30d");
    }

    let years = DAY * 365 * u32::from(span.get_years().unsigned_abs());
    let rest = span
        .years(0)
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .map_err(|_| TOO_LONG)?;
    Ok(years.saturating_add(rest.unsigned_abs()))
}

/// The same as [`parse`] for a setting whose bare number has a unit, such as seconds. It has no upper bound: people
/// write a huge value for "never".
///
/// # Errors
/// Why it is neither a whole number nor a duration.
pub fn parse_or_number(text: &str, unit: Duration) -> Result<Duration, String> {
    let Ok(number) = text.trim().parse::<u64>() else {
        return unbounded(text);
    };
    let nanos = unit.as_nanos().saturating_mul(u128::from(number));
    Ok(Duration::from_nanos_u128(
        nanos.min(Duration::MAX.as_nanos()),
    ))
}

/// Seconds, for a flag whose bare number may have a fraction.
///
/// # Errors
/// Why it is neither a number nor a duration.
pub fn fractional_seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number <= LONGEST.as_secs_f64() => Ok(number),
        _ => parse(text).map(|span| span.as_secs_f64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        for (texts, millis) in [
            (
                &[
                    "30s",
                    "30 s",
                    " 30 seconds ",
                    "+30s",
                    "030s",
                    "PT30S",
                    "0.5m",
                    "30000ms",
                    "15s15s",
                ][..],
                30_000,
            ),
            (
                &[
                    "1h30m",
                    "1h 30m",
                    "1 hour, 30 minutes",
                    "1.5h",
                    "1h30m0s",
                    "30m1h",
                    "0.5h60m",
                    "01:30:00",
                ],
                5_400_000,
            ),
            (
                &["14d", "2w", "2 weeks", "P14D", "336h", "1w7d", "13.5d12h"],
                1_209_600_000,
            ),
            (&["1y", "365d"], 31_536_000_000),
            (
                &["100y", "36500d", "3153600000s", "52560000m"],
                3_153_600_000_000,
            ),
            (&["250ms", "0.25s"], 250),
        ] {
            for text in texts {
                assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            }
        }
    }

    #[test]
    fn what_is_no_duration_says_why() {
        for (text, why) in [
            ("90", "with its unit"),
            ("1h30", "with its unit"),
            ("1M", "with its unit"),
            ("1h ago", "negative"),
            ("1mo", "months differ"),
            ("1,500s", "ambiguous"),
            ("101y", "hundred years"),
            ("19998y19998y", "hundred years"),
        ] {
            assert!(
                parse(text).is_err_and(|said| said.contains(why)),
                "{text}: {:?}",
                parse(text)
            );
        }
    }

    #[test]
    fn a_bare_number_may_have_a_fraction_where_it_always_could() {
        assert_eq!(
            ["0.5", "500ms", "5e-1"].map(fractional_seconds),
            [Ok(0.5), Ok(0.5), Ok(0.5)]
        );
        assert!(
            ["inf", "NaN", "1e300", "soon"]
                .map(fractional_seconds)
                .iter()
                .all(Result::is_err)
        );
    }
}
