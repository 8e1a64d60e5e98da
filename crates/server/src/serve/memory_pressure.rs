//! Has the allocators return freed memory when the process nears its budget.
//!
//! They keep it for reuse, which saves page faults. With payloads of megabytes that is a third of the resident memory.

use std::thread;
use std::time::Duration;

use mainstay_ops::resident_bytes;
use mainstay_runtime_tokio::spawn_supervised_thread;
use mainstay_storage_rocksdb::release_freed_memory;

use crate::Failure;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY_UNDER_PRESSURE: Duration = Duration::from_millis(25);

/// On a thread of its own, since the runtime is busiest when it is needed.
pub fn watch(budget: u64) -> Result<(), Failure> {
    let mut pressure = Pressure { budget, lowest: 0 };
    let watching = spawn_supervised_thread("memory pressure", move || {
        while let Some(resident) = resident_bytes() {
            if pressure.needs_release(resident) {
                release_freed_memory();
            }
            thread::sleep(if resident > budget / 2 {
                LOOK_EVERY_UNDER_PRESSURE
            } else {
                LOOK_EVERY
            });
        }
    });
    watching
        .map(drop)
        .map_err(|error| format!("cannot start a thread: {error}"))
}

struct Pressure {
    budget: u64,
    /// Resident bytes since the last release.
    lowest: u64,
}

impl Pressure {
    /// Only after growth: memory that is in use cannot be returned, and each try costs CPU time.
    fn needs_release(&mut self, resident: u64) -> bool {
        let is_due = resident > (self.budget / 2).max(self.lowest + self.budget / 16);
        self.lowest = if is_due {
            resident
        } else {
            self.lowest.min(resident)
        };
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_needs_half_of_the_budget_and_growth() {
        let mut pressure = Pressure {
            budget: 1_600,
            lowest: 0,
        };
        let releases =
            [800, 900, 1_000, 1_001, 810, 911].map(|resident| pressure.needs_release(resident));
        assert_eq!(releases, [false, true, false, true, false, true]);
    }
}
