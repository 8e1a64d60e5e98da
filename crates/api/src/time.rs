//! Protobuf's times and durations as nanoseconds, which rows store. Absent is 0, and values out of range saturate.

use mainstay_base::time::NANOS_PER_SECOND;
use prost_types::{Duration, Timestamp};

/// The length of a duration.
#[must_use]
pub fn nanos(duration: Option<&Duration>) -> i64 {
    duration.map_or(0, |duration| {
        duration
            .seconds
            .saturating_mul(NANOS_PER_SECOND)
            .saturating_add(duration.nanos.into())
    })
}

/// A duration field, which is present also if it is 0.
#[must_use]
pub fn duration(nanos: i64) -> Option<Duration> {
    Some(Duration {
        seconds: nanos / NANOS_PER_SECOND,
        nanos: (nanos % NANOS_PER_SECOND) as i32,
    })
}

/// A time field, which is absent if it is 0.
#[must_use]
pub fn time(ns: i64) -> Option<Timestamp> {
    if ns == 0 {
        return None;
    }

    let (seconds, nanos) = mainstay_base::Timestamp::from_nanos(ns).to_parts();
    Some(Timestamp { seconds, nanos })
}

/// Nanoseconds since the epoch.
#[must_use]
pub fn time_ns(time: Option<&Timestamp>) -> i64 {
    time.map_or(0, |time| {
        mainstay_base::Timestamp::from_parts(time.seconds, time.nanos).as_nanos()
    })
}
