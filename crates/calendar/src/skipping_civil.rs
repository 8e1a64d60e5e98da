//! Calendars of schedules at level 1: which local times one names, and the instants that they are.
//!
//! A local time that the clocks skip is no instant. One that comes twice is one instant: the second in zones east of Greenwich, the first
//! in zones west of it.
//!
//! Its results never change: old logs are applied with it for ever. Since [`mainstay_base::features::STEADY_CALENDARS`], [`crate::civil`] is used.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use mainstay_api::temporal::schedule::v1::StructuredCalendarSpec;

use crate::civil::{ALL_SIXTY, Calendar};

/// Names the same local times as at later levels, and other instants where the clocks change.
#[derive(Clone, Debug)]
pub(crate) struct SkippingCalendar(Calendar);

impl SkippingCalendar {
    pub(crate) fn new(spec: &StructuredCalendarSpec) -> Self {
        Self(Calendar::new(spec))
    }

    /// The first matching instant after this one, both in seconds since the epoch. Local times that the clocks skip
    /// never match.
    pub(crate) fn next(&self, zone: &TimeZone, after: i64) -> Option<i64> {
        let local = local(zone, after)?;
        // During the first pass of an hour that repeats, an earlier local time may still match in the second pass. So
        // the search begins earlier by the length of the repetition.
        let behind = instant(zone, local)
            .unwrap_or(after)
            .saturating_sub(after)
            .max(0);
        let mut from = local
            .checked_sub(jiff::SignedDuration::from_secs(behind))
            .ok()?;

        loop {
            let candidate = self.0.next_local(from, self.0.hours.all)?;
            if let Some(second) = instant(zone, candidate)
                && second > after
            {
                return Some(second);
            }
            from = candidate
                .checked_add(jiff::SignedDuration::from_secs(1))
                .ok()?;
        }
    }

    /// How many seconds in a row match, from this one to the end of its local hour at most; 0 if it does not match itself.
    pub(crate) fn covers(&self, zone: &TimeZone, second: i64) -> i64 {
        let Some(at) = local(zone, second).filter(|at| self.0.matches(*at)) else {
            return 0;
        };
        if self.0.seconds != ALL_SIXTY {
            return 1;
        }

        let minute = i64::from(at.minute());
        let second_of_minute = i64::from(at.second());
        let span = if self.0.minutes == ALL_SIXTY {
            3_600 - minute * 60 - second_of_minute
        } else {
            60 - second_of_minute
        };

        // If the clocks change within the span, only this second is certain.
        let offset = |second| {
            Timestamp::from_second(second)
                .map(|at| zone.to_offset(at))
                .ok()
        };
        if offset(second) == offset(second + span) {
            span
        } else {
            1
        }
    }
}

/// The local time of an instant.
fn local(zone: &TimeZone, second: i64) -> Option<DateTime> {
    Timestamp::from_second(second)
        .ok()
        .map(|at| zone.to_datetime(at))
}

/// The instant of a local time, in seconds since the epoch; none if the clocks skip it.
pub(crate) fn instant(zone: &TimeZone, at: DateTime) -> Option<i64> {
    let offset = |second: i64| {
        let at = Timestamp::from_second(second).ok()?;
        Some(i64::from(zone.to_offset(at).seconds()))
    };

    // The offset depends on the instant that is looked for. So it is guessed from the local time taken as UTC, and corrected once.
    let naive = at
        .to_zoned_datetime(TimeZone::UTC)
        .ok()?
        .timestamp()
        .as_second();
    let guess = naive - offset(naive)?;
    let second = naive - offset(guess)?;

    let maps_back = second + offset(second)? == naive;
    if maps_back { Some(second) } else { None }
}
