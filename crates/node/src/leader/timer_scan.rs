//! Scans a shard's timer index in ranges, the near future first.
//!
//! Each task that ends in time leaves a deleted timeout in the index, some seconds ahead. Before a scan can visit its first row, the
//! store must step over all of those up to its first live row, or to the end of the range. On a busy shard they are thousands, while
//! the next timer is milliseconds away and only in the write-back cache. A short range ends that search early.

use std::time::Duration;

use mainstay_api::record::TimerRow;
use mainstay_base::{Knob, sometimes};
use mainstay_shard::Shard;
use mainstay_storage::StorageError;

use crate::routing::admission::nanos;

/// How far after the present each range ends. A last one has the rest of the index.
type RangeEnds = [Duration; 2];

const RANGE_ENDS: Knob<RangeEnds> = Knob::new(
    "timers: ranges of a scan",
    [Duration::from_millis(50), Duration::from_secs(1)],
    &[
        [Duration::ZERO, Duration::ZERO],
        [Duration::ZERO, Duration::from_secs(10)],
    ],
);

/// Visits the timers that are due at `from_ns` or later, earliest first, until `visit` returns false.
///
/// The ranges are not read at one moment, so a timer that is added meanwhile may be missed.
pub(super) fn scan(
    shard: &Shard,
    mut from_ns: i64,
    now_ns: i64,
    visit: &mut dyn FnMut(TimerRow) -> bool,
) -> Result<(), StorageError> {
    for ahead in RANGE_ENDS.get() {
        let until_ns = now_ns.saturating_add(nanos(ahead).as_nanos());
        if until_ns <= from_ns {
            continue;
        }

        let mut wants_more = true;
        shard.timers_between(from_ns, until_ns, &mut |row| {
            wants_more = visit(row);
            wants_more
        })?;
        if !wants_more {
            sometimes!("timers: scan ended in the near future");
            return Ok(());
        }
        from_ns = until_ns;
    }

    shard.timers_from(from_ns, visit)
}
