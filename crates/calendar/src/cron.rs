//! Workflow cron, as robfig/cron v3 reads it, which Temporal uses: five fields, or `@hourly` and its like, or `@every <duration>`, after an
//! optional `CRON_TZ=Zone`. Besides, Sunday may be 7.
//!
//! For daylight saving time, see [`crate::civil`].

use jiff::tz::TimeZone;
use mainstay_api::temporal::schedule::v1::Range;
use mainstay_base::features;
use mainstay_base::time::NANOS_PER_SECOND;

use crate::civil::{Calendar, Hours, Pass, bits};
use crate::skipping_cron::SkippingCron;
use crate::{span, zones};

/// Why a cron expression is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    /// It cannot be parsed. The text says which part is wrong, and how.
    #[error("invalid CronSchedule. {0}")]
    Unreadable(String),
    /// It never matches, like the 30th of February.
    #[error("invalid CronSchedule, no time can be found to satisfy the schedule")]
    Never,
}

impl CronError {
    /// The error without its details, which is Temporal's text.
    #[must_use]
    pub fn in_short(&self) -> String {
        match self {
            Self::Unreadable(_) => "invalid CronSchedule.".into(),
            Self::Never => self.to_string(),
        }
    }
}

/// A parsed cron expression.
#[derive(Clone, Debug)]
pub struct CronSchedule {
    zone: TimeZone,
    rule: Rule,
}

#[derive(Clone, Debug)]
enum Rule {
    /// Every so many seconds after the previous time.
    Every(i64),
    Calendar(Box<Calendar>),
    /// The whole expression as feature level 1 interprets it, with its own zone.
    Skipping(SkippingCron),
}

/// One field's bounds and names.
struct Field {
    name: &'static str,
    low: i32,
    high: i32,
    /// The last value of `*`. It is less than `high` for weekdays, since Sunday is both 0 and 7.
    top: i32,
    names: &'static [&'static str],
}

/// A parsed field.
struct FieldRanges {
    ranges: Vec<Range>,
    /// Whether every value matches because of a `*` or `?` without a step.
    is_open: bool,
}

/// One comma-separated part of a field.
struct Part {
    range: Range,
    /// Whether it is a `*` or `?` without a step.
    is_open: bool,
}

const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const MINUTE: Field = Field {
    name: "minute",
    low: 0,
    high: 59,
    top: 59,
    names: &[],
};
const HOUR: Field = Field {
    name: "hour",
    low: 0,
    high: 23,
    top: 23,
    names: &[],
};
const DAY_OF_MONTH: Field = Field {
    name: "day of month",
    low: 1,
    high: 31,
    top: 31,
    names: &[],
};
const MONTH: Field = Field {
    name: "month",
    low: 1,
    high: 12,
    top: 12,
    names: &MONTHS,
};
const DAY_OF_WEEK: Field = Field {
    name: "day of week",
    low: 0,
    high: 7,
    top: 6,
    names: &WEEKDAYS,
};

impl CronSchedule {
    /// Parses an expression as the newest feature level does.
    ///
    /// # Errors
    /// Names the field and what is wrong with it, or says that it never comes.
    pub fn parse(text: &str) -> Result<Self, CronError> {
        let text = text.trim();
        let (zone, rest) = match text
            .strip_prefix("CRON_TZ=")
            .or_else(|| text.strip_prefix("TZ="))
        {
            Some(tail) => {
                let (name, rest) = tail
                    .split_once(' ')
                    .ok_or_else(|| unreadable("nothing follows the zone"))?;
                (zone(name)?, rest.trim())
            }
            None => (TimeZone::UTC, text),
        };

        Ok(Self {
            zone,
            rule: parse_rule(rest)?,
        })
    }

    /// Parses an expression as the feature level `level` does.
    ///
    /// # Errors
    /// Names the field and what is wrong with it, or says that it never comes.
    pub fn parse_at(level: u32, text: &str) -> Result<Self, CronError> {
        if level >= features::STEADY_CALENDARS {
            return Self::parse(text);
        }
        Ok(Self {
            zone: TimeZone::UTC,
            rule: Rule::Skipping(SkippingCron::parse(text)?),
        })
    }

    /// The first matching time after this one, both in seconds since the epoch. None after the year 2100.
    #[must_use]
    pub fn next_after(&self, unix_seconds: i64) -> Option<i64> {
        match &self.rule {
            Rule::Every(seconds) => unix_seconds.checked_add(*seconds),
            Rule::Calendar(calendar) => calendar
                .next(&self.zone, unix_seconds)
                .map(|hit| hit.second),
            Rule::Skipping(cron) => cron.next_after(unix_seconds),
        }
    }

    /// How long the next run waits, in nanoseconds rounded up to whole seconds: from `now_ns` to the first time that has not passed. Times are
    /// counted from `due_ns`, when the last run was due, so that `@every 4s` keeps its step however long runs take.
    #[must_use]
    pub fn backoff(&self, due_ns: i64, now_ns: i64) -> Option<i64> {
        if let Rule::Skipping(cron) = &self.rule {
            return cron.backoff(due_ns, now_ns);
        }

        let next_ns = if now_ns < due_ns {
            due_ns
        } else {
            self.next_due(due_ns, now_ns)?
                .checked_mul(NANOS_PER_SECOND)?
        };

        let wait = next_ns.saturating_sub(now_ns);
        Some(wait.saturating_add(NANOS_PER_SECOND - 1) / NANOS_PER_SECOND * NANOS_PER_SECOND)
    }

    /// The first time after `due_ns` that is not before `now_ns`, in seconds since the epoch.
    fn next_due(&self, due_ns: i64, now_ns: i64) -> Option<i64> {
        let due = due_ns.div_euclid(NANOS_PER_SECOND);
        // The last whole second before now. A time that is exactly now still counts as ahead.
        let passed = now_ns.saturating_sub(1).div_euclid(NANOS_PER_SECOND);

        match &self.rule {
            Rule::Every(seconds) => {
                let steps = passed
                    .checked_sub(due)?
                    .div_euclid(*seconds)
                    .max(0)
                    .checked_add(1)?;
                due.checked_add(steps.checked_mul(*seconds)?)
            }
            Rule::Calendar(_) | Rule::Skipping(_) => self.next_after(due.max(passed)),
        }
    }
}

/// The fields that a nickname like `@daily` stands for; any other text as it is.
pub(crate) fn without_nickname(text: &str) -> &str {
    match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        other => other,
    }
}

pub(crate) fn unreadable(why: impl Into<String>) -> CronError {
    CronError::Unreadable(why.into())
}

/// The time zone with this name; UTC if the name is empty.
fn zone(name: &str) -> Result<TimeZone, CronError> {
    if name.is_empty() {
        return Ok(TimeZone::UTC);
    }
    zones::get(name).ok_or_else(|| unreadable(format!("unknown time zone {name}")))
}

/// Parses an expression without its zone. The order in which fields are parsed decides which mistake is reported.
fn parse_rule(text: &str) -> Result<Rule, CronError> {
    if let Some(span) = text.strip_prefix("@every ") {
        // Schedules know days as a unit, cron does not.
        let nanos = match span::parse(features::NEWEST, span.trim()) {
            Ok(nanos) if !span.contains('d') => nanos,
            _ => return Err(unreadable(format!("bad duration {span}"))),
        };
        return Ok(Rule::Every((nanos / NANOS_PER_SECOND).max(1)));
    }

    let parts: Vec<&str> = without_nickname(text).split_whitespace().collect();
    let [minutes, hours, days, months, weekdays] = parts.as_slice() else {
        return Err(unreadable(format!(
            "expected 5 fields, found {}",
            parts.len()
        )));
    };

    let days = parse_field(&DAY_OF_MONTH, days)?;
    let weekdays = parse_field(&DAY_OF_WEEK, weekdays)?;
    let weekday_bits = bits(&weekdays.ranges);
    let mut hours_of_day = Hours::default();
    for range in &parse_field(&HOUR, hours)?.ranges {
        hours_of_day.add(range);
    }

    let calendar = Calendar {
        // A bit set: only second 0 matches.
        seconds: 1,
        minutes: bits(&parse_field(&MINUTE, minutes)?.ranges),
        hours: hours_of_day,
        days: bits(&days.ranges),
        months: bits(&parse_field(&MONTH, months)?.ranges),
        // Sunday is 0 and 7.
        weekdays: weekday_bits | (weekday_bits >> 7 & 1),
        // With both a day of the month and a weekday given, either is enough: `0 0 13 * FRI` comes on each 13th and on each Friday.
        by_either_day: !days.is_open && !weekdays.is_open,
        years: None,
        pass: Pass::First,
    };

    if calendar.ever_comes() {
        Ok(Rule::Calendar(Box::new(calendar)))
    } else {
        Err(CronError::Never)
    }
}

fn parse_field(field: &Field, text: &str) -> Result<FieldRanges, CronError> {
    let mut parsed = FieldRanges {
        ranges: Vec::new(),
        is_open: false,
    };
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let Part { range, is_open } = parse_part(field, part)
            .ok_or_else(|| unreadable(format!("bad {}: {part}", field.name)))?;
        parsed.ranges.push(range);
        parsed.is_open |= is_open;
    }
    Ok(parsed)
}

/// Parses `*`, `5` or `1-5`, each with an optional `/STEP`. Returns `None` if it is malformed or out of the field's
/// bounds. The part is *open* if it is a plain star, and so does not restrict its field.
fn parse_part(field: &Field, part: &str) -> Option<Part> {
    let (span, step) = match part.split_once('/') {
        Some((span, step)) => (
            span,
            Some(step.parse::<i32>().ok().filter(|step| *step > 0)?),
        ),
        None => (part, None),
    };
    let (first, last) = span
        .split_once('-')
        .map_or((span, None), |(first, last)| (first, Some(last)));

    // `field.top` is the last value of a star. For weekdays it is less than `high`, since Sunday is both 0 and 7.
    let is_star = matches!(first, "*" | "?");
    let (start, end) = match last {
        // `*-5` is read as `*`, as robfig/cron does.
        _ if is_star => (field.low, field.top),
        Some(last) => (parse_value(field, first)?, parse_value(field, last)?),
        // `5/10` means `5-59/10`.
        None => {
            let start = parse_value(field, first)?;
            (start, if step.is_some() { field.top } else { start })
        }
    };
    let is_in_bounds = field.low <= start && start <= end && end <= field.high;
    if !is_in_bounds {
        return None;
    }

    let step = step.unwrap_or(1);
    Some(Part {
        range: Range { start, end, step },
        is_open: is_star && step == 1,
    })
}

/// Parses a number, or the name of a month or a weekday.
fn parse_value(field: &Field, text: &str) -> Option<i32> {
    let lower = text.to_ascii_lowercase();
    match field.names.iter().position(|name| *name == lower) {
        // Months count from 1, and weekdays from 0.
        Some(at) => Some(at as i32 + i32::from(field.names.len() == MONTHS.len())),
        None => text.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_expressions_name_the_field() {
        for (text, field) in [
            ("61 * * * *", "minute"),
            ("* 5-3 * * *", "hour"),
            ("* * 1-2-3 * *", "day of month"),
            ("* * * 13 *", "month"),
            ("* * * * x", "day of week"),
            ("*/0 * * * *", "minute"),
            ("*/2/2 * * * *", "minute"),
            ("x", "5 fields"),
            ("0 0 0 * * *", "5 fields"),
            ("@every 2d", "duration"),
            ("@every 5", "duration"),
            ("CRON_TZ=Nowhere/X * * * * *", "Nowhere/X"),
            ("CRON_TZ=Europe/Berlin", "zone"),
        ] {
            let error = CronSchedule::parse(text).expect_err("is bad");
            assert!(
                error.to_string().starts_with("invalid CronSchedule.")
                    && error.to_string().contains(field),
                "{error}"
            );
            assert_eq!(error.in_short(), "invalid CronSchedule.");
        }
    }

    #[test]
    fn what_never_comes_is_refused() {
        for text in [
            "0 0 30 2 *",
            "0 0 31 2,4,6,9,11 *",
            "0 0 30-31 2 ?",
            ", * * * *",
            "* * , * *",
        ] {
            let error = CronSchedule::parse(text).expect_err(text);
            assert_eq!(
                error.in_short(),
                "invalid CronSchedule, no time can be found to satisfy the schedule"
            );
        }
        for text in ["0 0 29 2 *", "0 0 30 2 MON", "0 0 31 2,3 *", "0 0 30 */2 *"] {
            assert!(CronSchedule::parse(text).is_ok(), "{text}");
        }
    }

    /// Answers of robfig/cron: see the file.
    #[test]
    fn lines_mean_what_robfig_cron_makes_of_them() {
        let second = |text: &str| text.parse::<jiff::Timestamp>().expect("a time").as_second();
        let table = include_str!("../tests/cron.txt")
            .lines()
            .filter(|line| !line.starts_with('#'));
        for line in table {
            let mut parts = line.split(" | ");
            let text = parts.next().expect("a line");
            let answer = parts.next().expect("an answer");
            let parsed = CronSchedule::parse(text);
            match answer {
                "refused" => assert!(matches!(parsed, Err(CronError::Unreadable(_))), "{line}"),
                "never" => assert_eq!(parsed.err(), Some(CronError::Never), "{line}"),
                times => {
                    let (schedule, times) = (
                        parsed.expect(line),
                        times.split(' ').map(second).collect::<Vec<_>>(),
                    );
                    for pair in times.windows(2) {
                        assert_eq!(schedule.next_after(pair[0]), Some(pair[1]), "{line}");
                    }
                    let due_ns = times[0] * NANOS_PER_SECOND;
                    let wait: i64 = parts
                        .next()
                        .and_then(|seconds| seconds.parse().ok())
                        .expect(line);
                    let backoff = schedule.backoff(due_ns, due_ns + 100_003_250_000_000);
                    assert_eq!(backoff, Some(wait * NANOS_PER_SECOND), "{line}");
                }
            }
        }
    }

    #[test]
    fn a_run_that_ends_before_it_was_due_waits_until_then() {
        let schedule = CronSchedule::parse("@every 30m").expect("is good");
        let at = |minutes: i64| minutes * 60 * NANOS_PER_SECOND;
        assert_eq!(schedule.backoff(at(60), at(45)), Some(at(15)));
        assert_eq!(schedule.backoff(at(60), at(60)), Some(at(30)));
        // What is due now has not passed.
        assert_eq!(schedule.backoff(at(60), at(90)), Some(0));
        assert_eq!(schedule.backoff(at(60), at(90) + 1), Some(at(30)));
    }

    #[test]
    fn sunday_may_be_seven() {
        let next = |text| CronSchedule::parse(text).expect("is good").next_after(0);
        assert_eq!(next("0 12 * * 7"), next("0 12 * * SUN"));
        assert_eq!(next("0 12 * * 5-7"), next("0 12 * * FRI,SAT,SUN"));
    }
}
