//! A compiled spec: when a schedule acts. The union of its calendars and intervals, minus what is excluded, within start and
//! end, each time moved later by its jitter.

use jiff::tz::TimeZone;
use mainstay_api::temporal::schedule::v1::{IntervalSpec, ScheduleSpec};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{Prng, Timestamp, features};

use crate::canonical::{SpecError, canonical_at, nanos};
use crate::civil::{Calendar, Hit, shown};
use crate::skipping_civil::SkippingCalendar;
use crate::zones;

const NANOS_PER_MILLI: i64 = 1_000_000;
/// How many excluded hours or seconds the search for one time skips. If all of them are excluded, the schedule has no further time.
const SKIPS_MAX: usize = 20_000;
/// 2101-01-01: schedules end with the year 2100.
const END_OF_TIME_SECONDS: i64 = 4_133_980_800;

/// One time of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Occurrence {
    /// The time that the spec names, in whole seconds. The ids of scheduled workflows are made from it.
    pub nominal: Timestamp,
    /// The nominal time plus its jitter.
    pub actual: Timestamp,
}

/// A compiled schedule spec, which computes the schedule's times.
#[derive(Clone, Debug)]
pub struct Spec {
    zone: TimeZone,
    calendars: Calendars,
    intervals: Vec<Interval>,
    start: Option<Timestamp>,
    end: Option<Timestamp>,
    jitter_ns: i64,
}

/// Names the times that are `phase` after a multiple of `length`, counted from the epoch. Both are in seconds.
#[derive(Clone, Copy, Debug)]
struct Interval {
    length: i64,
    phase: i64,
}

impl Interval {
    /// Rounds an interval down to whole seconds.
    fn new(spec: &IntervalSpec) -> Self {
        let seconds = |duration: Option<&prost_types::Duration>| nanos(duration) / NANOS_PER_SECOND;
        Self {
            length: seconds(spec.interval.as_ref()).max(1),
            phase: seconds(spec.phase.as_ref()).max(0),
        }
    }

    /// Whether it names this second.
    fn matches(self, second: i64) -> bool {
        (second - self.phase).rem_euclid(self.length) == 0
    }

    /// The first second after this one that it names.
    fn next(self, after: i64) -> Option<i64> {
        let periods = (after - self.phase)
            .div_euclid(self.length)
            .checked_add(1)?;
        periods.checked_mul(self.length)?.checked_add(self.phase)
    }
}

/// The calendars that name times, and those that exclude some.
#[derive(Clone, Debug)]
enum Calendars {
    /// From the feature level `STEADY_CALENDARS` on: see [`crate::civil`].
    Steady {
        named: Vec<Calendar>,
        excluded: Vec<Calendar>,
    },
    /// At feature level 1: see [`crate::skipping_civil`].
    Skipping {
        named: Vec<SkippingCalendar>,
        excluded: Vec<SkippingCalendar>,
    },
}

impl Calendars {
    fn new(level: u32, spec: &ScheduleSpec) -> Self {
        let named = spec.structured_calendar.iter();
        let excluded = spec.exclude_structured_calendar.iter();

        if level >= features::STEADY_CALENDARS {
            Self::Steady {
                named: named.map(Calendar::new).collect(),
                excluded: excluded.map(Calendar::new).collect(),
            }
        } else {
            Self::Skipping {
                named: named.map(SkippingCalendar::new).collect(),
                excluded: excluded.map(SkippingCalendar::new).collect(),
            }
        }
    }

    /// The first second after this one that a calendar names.
    fn next(&self, zone: &TimeZone, after: i64) -> Option<i64> {
        match self {
            Self::Steady { named, .. } => named
                .iter()
                .filter_map(|calendar| calendar.next(zone, after))
                .map(|hit| hit.second)
                .min(),
            Self::Skipping { named, .. } => named
                .iter()
                .filter_map(|calendar| calendar.next(zone, after))
                .min(),
        }
    }
}

impl Spec {
    /// Compiles a spec.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn compile(spec: &ScheduleSpec) -> Result<Self, SpecError> {
        Self::compile_at(features::NEWEST, spec)
    }

    /// Compiles a spec as a feature level reads it.
    ///
    /// # Errors
    /// The first thing that is wrong with it.
    pub fn compile_at(level: u32, spec: &ScheduleSpec) -> Result<Self, SpecError> {
        let spec = canonical_at(level, spec)?;
        let time = |at: prost_types::Timestamp| Timestamp::from_parts(at.seconds, at.nanos);
        Ok(Self {
            zone: zone(&spec)?,
            calendars: Calendars::new(level, &spec),
            intervals: spec.interval.iter().map(Interval::new).collect(),
            start: spec.start_time.map(time),
            end: spec.end_time.map(time),
            jitter_ns: nanos(spec.jitter.as_ref()),
        })
    }

    /// The schedule's first occurrence whose nominal time, the time before jitter, is after `after`. `seed` decides the
    /// jitter, so that schedules with the same spec are not all due at one moment.
    ///
    /// `None` if the schedule has ended, or the search has skipped `SKIPS_MAX` excluded spans.
    pub fn next_after(&self, after: Timestamp, seed: u64) -> Option<Occurrence> {
        let mut second = after.to_parts().0;
        if let Some(start) = self.start
            && after < start
        {
            // The second of the start itself belongs to the range.
            let (seconds, nanos) = start.to_parts();
            second = seconds - i64::from(nanos == 0);
        }

        for _ in 0..SKIPS_MAX {
            let nominal = self.next_raw(second)?;
            let at = Timestamp::from_parts(nominal, 0);
            if self.end.is_some_and(|end| at > end) || nominal >= END_OF_TIME_SECONDS {
                return None;
            }

            let excluded_seconds = self.excluded_from(nominal);
            if excluded_seconds == 0 {
                return Some(Occurrence {
                    nominal: at,
                    actual: self.jittered(nominal, seed),
                });
            }
            // Search on from the last excluded second.
            second = nominal + excluded_seconds - 1;
        }
        None
    }

    /// How many seconds are excluded in a row, from this time on; 0 if the time is not excluded.
    fn excluded_from(&self, nominal: i64) -> i64 {
        let (named, excluded) = match &self.calendars {
            Calendars::Steady { excluded, .. } if excluded.is_empty() => return 0,
            Calendars::Steady { named, excluded } => (named, excluded),
            // The calendars of feature level 1 look only at the instant.
            Calendars::Skipping { excluded, .. } => {
                return excluded
                    .iter()
                    .map(|calendar| calendar.covers(&self.zone, nominal))
                    .max()
                    .unwrap_or(0);
            }
        };

        // Exclusions look at the local time that the calendar names, which clocks may have skipped. If two calendars name two local times
        // that come at this instant, both must be excluded.
        let by_calendar = named
            .iter()
            .flat_map(|calendar| calendar.hits(&self.zone, nominal));
        let is_interval = self
            .intervals
            .iter()
            .any(|interval| interval.matches(nominal));
        let by_interval = match shown(&self.zone, nominal) {
            Some(local) if is_interval => Some(Hit {
                second: nominal,
                local,
            }),
            _ => None,
        };

        let longest_exclusion = |hit: Hit| {
            excluded
                .iter()
                .map(|calendar| calendar.covers(&self.zone, hit))
                .max()
        };
        by_calendar
            .chain(by_interval)
            .filter_map(longest_exclusion)
            .min()
            .unwrap_or(0)
    }

    /// The first second after this one that a calendar or an interval names, without regard to exclusions, start and end.
    fn next_raw(&self, after: i64) -> Option<i64> {
        let by_calendar = self.calendars.next(&self.zone, after);
        let by_interval = self
            .intervals
            .iter()
            .filter_map(|interval| interval.next(after));
        by_calendar.into_iter().chain(by_interval).min()
    }

    /// A nominal time with its jitter, which never reaches beyond the next nominal time. Frozen: replicas must agree on it.
    fn jittered(&self, nominal: i64, seed: u64) -> Timestamp {
        let mut bound_ns = self.jitter_ns;
        if bound_ns >= NANOS_PER_MILLI
            && let Some(following) = self.next_raw(nominal)
        {
            bound_ns = bound_ns.min((following - nominal).saturating_mul(NANOS_PER_SECOND));
        }

        // The jitter depends on the seed and the nominal time alone, so it is the same whenever it is computed.
        let millis = u64::try_from(bound_ns / NANOS_PER_MILLI).unwrap_or(0);
        let mut prng = Prng::new((u128::from(seed) << 64) | u128::from(nominal.unsigned_abs()));
        let jitter_ns = prng.below(millis) as i64 * NANOS_PER_MILLI;
        Timestamp::from_nanos(
            Timestamp::from_parts(nominal, 0)
                .as_nanos()
                .saturating_add(jitter_ns),
        )
    }
}

/// The spec's time zone: the one in its own TZif data if it has any, and else the bundled one of that name.
fn zone(spec: &ScheduleSpec) -> Result<TimeZone, SpecError> {
    if !spec.timezone_data.is_empty() {
        let malformed = |_| SpecError("malformed time zone information".into());
        return TimeZone::tzif(&spec.timezone_name, &spec.timezone_data).map_err(malformed);
    }

    match spec.timezone_name.as_str() {
        "" | "UTC" => Ok(TimeZone::UTC),
        name => zones::get(name).ok_or_else(|| SpecError(format!("unknown time zone {name}"))),
    }
}

/// Formats a time in RFC 3339, in UTC and whole seconds. The ids of scheduled workflows end with this.
#[must_use]
pub fn rfc3339(at: Timestamp) -> String {
    jiff::Timestamp::from_second(at.to_parts().0)
        .map(|at| at.to_string())
        .unwrap_or_default()
}

/// Like [`rfc3339`], always with three decimal places.
#[must_use]
pub fn rfc3339_millis(at: Timestamp) -> String {
    let nanos = at.as_nanos().rem_euclid(NANOS_PER_SECOND);
    rfc3339(at).replace('Z', &format!(".{:03}Z", nanos / NANOS_PER_MILLI))
}

/// Like [`rfc3339`], always with nine decimal places. Nothing is lost, and the filter language can parse it.
#[must_use]
pub fn rfc3339_nanos(at: Timestamp) -> String {
    rfc3339(at).replace('Z', &format!(".{:09}Z", at.to_parts().1))
}

/// Parses a time in RFC 3339. The seconds may be left out, and so may the zone, which is then UTC.
#[must_use]
pub fn read_time(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    let exact = text.parse::<jiff::Timestamp>().ok();
    let civil = || {
        text.parse::<jiff::civil::DateTime>()
            .ok()?
            .to_zoned_datetime(jiff::tz::TimeZone::UTC)
            .ok()
    };

    let time = exact.or_else(|| civil().map(|time| time.timestamp()))?;
    i64::try_from(time.as_nanosecond())
        .ok()
        .map(Timestamp::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let seconds = |text: &str| read_time(text).map(|time| time.to_parts());
        for text in [
            "1970-01-02T00:00:00Z",
            "1970-01-02T00:00",
            "1970-01-02 00:00:00",
            "1970-01-02T01:00+01:00",
            "1970-01-02",
        ] {
            assert_eq!(seconds(text), Some((86_400, 0)), "{text}");
        }
        assert_eq!(seconds("1970-01-01T00:00:01.5Z"), Some((1, 500_000_000)));
        for text in ["", "yesterday", "12:00", "1970-13-01T00:00Z"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn times_are_written_as_rfc_3339() {
        let at = |seconds, nanos| rfc3339_nanos(Timestamp::from_parts(seconds, nanos));
        assert_eq!(at(0, 0), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(at(951_827_696, 5), "2000-02-29T12:34:56.000000005Z");
        assert_eq!(at(-1, 0), "1969-12-31T23:59:59.000000000Z");
        assert_eq!(at(4_000_000_000, 0), "2096-10-02T07:06:40.000000000Z");
        // The first and the last time that there are: whatever a client gives becomes one of them at most.
        assert_eq!(at(i64::MIN, 0), "1677-09-21T00:12:43.145224192Z");
        assert_eq!(at(i64::MAX, 0), "2262-04-11T23:47:16.854775807Z");
    }
}
