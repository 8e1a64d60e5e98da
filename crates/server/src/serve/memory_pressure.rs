//! Keeps the process within its memory budget. It follows a limit that changes while the server runs, and has the allocators return freed
//! memory when the process nears the budget.
//!
//! They keep it for reuse, which saves page faults. With payloads of megabytes that is a third of the resident memory.

use std::thread;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use mainstay_node::Resources;
use mainstay_ops::resident_bytes;
use mainstay_runtime_tokio::spawn_supervised_thread;
use mainstay_storage_rocksdb::release_freed_memory;

use crate::Failure;
use crate::data_dir::memory_budget;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_EVERY_UNDER_PRESSURE: Duration = Duration::from_millis(25);
/// Kubernetes and systemd change limits in place, and do not tell the process.
const READ_LIMIT_EVERY: Duration = Duration::from_secs(5);

/// On a thread of its own, since the runtime is busiest when it is needed. `flag`: `--memory-budget`.
pub fn watch(flag: Option<u64>, resources: Resources) -> Result<(), Failure> {
    if let Some(flag) = flag.filter(|flag| *flag > resources.memory) {
        tracing::warn!(
            component = "process",
            "--memory-budget is {}, but the process may use only {}, so that is its budget",
            ByteSize(flag),
            ByteSize(resources.memory)
        );
    }

    spawn_supervised_thread("memory pressure", move || follow_budget(flag, &resources))
        .map(drop)
        .map_err(|error| format!("cannot start a thread: {error}"))
}

fn follow_budget(flag: Option<u64>, resources: &Resources) {
    let mut pressure = Pressure {
        budget: resources.memory,
        lowest: 0,
    };
    loop {
        let limited = memory_budget::current(flag);
        let budget = resources.resize(limited);
        if budget != pressure.budget {
            tracing::warn!(
                component = "process",
                "the memory limit has changed, so the budget is {} instead of {}; caches keep their sizes until a restart",
                ByteSize(budget),
                ByteSize(pressure.budget)
            );
            pressure.budget = budget;
        }

        // A process that nothing limits keeps its freed memory.
        if limited.is_some() {
            pressure.relieve_for(READ_LIMIT_EVERY);
        } else {
            thread::sleep(READ_LIMIT_EVERY);
        }
    }
}

struct Pressure {
    budget: u64,
    /// Resident bytes since the last release.
    lowest: u64,
}

impl Pressure {
    /// Returns freed memory whenever that is due, for so long.
    fn relieve_for(&mut self, duration: Duration) {
        let begun = Instant::now();
        while begun.elapsed() < duration {
            let resident = resident_bytes().unwrap_or_default();
            if self.needs_release(resident) {
                release_freed_memory();
            }
            thread::sleep(if resident > self.budget / 2 {
                LOOK_EVERY_UNDER_PRESSURE
            } else {
                LOOK_EVERY
            });
        }
    }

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
