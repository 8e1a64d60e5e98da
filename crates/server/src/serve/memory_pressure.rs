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

use super::ServeError;
use crate::data_dir::memory_budget;

/// How often the resident memory is checked below half of the budget, and above it.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_INTERVAL_UNDER_PRESSURE: Duration = Duration::from_millis(25);
/// How often the memory limit is read. Kubernetes and systemd change it in place, and do not tell the process.
const READ_LIMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the thread that keeps the process within its budget. `configured` is `--memory-budget`.
///
/// It is a thread and not a task, since the runtime is busiest when memory is scarce.
pub fn watch(configured: Option<u64>, resources: Resources) -> Result<(), ServeError> {
    if let Some(configured) = configured.filter(|configured| *configured > resources.memory) {
        tracing::warn!(
            component = "process",
            "--memory-budget is {}, but the process may use only {}, so that is its budget",
            ByteSize(configured),
            ByteSize(resources.memory)
        );
    }

    spawn_supervised_thread("memory pressure", move || {
        follow_budget(configured, &resources)
    })
    .map(drop)
    .map_err(ServeError::Thread)
}

/// Follows the memory limit and returns freed memory, for as long as the process runs.
fn follow_budget(configured: Option<u64>, resources: &Resources) {
    let mut pressure = Pressure {
        budget: resources.memory,
        lowest: 0,
    };

    loop {
        // `configured` is the budget from the settings, if they have one. `limit` is `None` if nothing limits the
        // process.
        let limit = memory_budget::current(configured);
        let budget = resources.resize(limit);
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
        if limit.is_some() {
            // For this interval, watch the resident size and return freed memory whenever that is due.
            pressure.relieve_for(READ_LIMIT_INTERVAL);
        } else {
            thread::sleep(READ_LIMIT_INTERVAL);
        }
    }
}

/// Decides when freed memory is returned to the system.
struct Pressure {
    budget: u64,
    /// The lowest resident size since the last release, in bytes.
    lowest: u64,
}

impl Pressure {
    /// Watches the resident size for `duration`, and returns freed memory whenever that is due.
    fn relieve_for(&mut self, duration: Duration) {
        let started = Instant::now();
        while started.elapsed() < duration {
            let resident = resident_bytes().unwrap_or_default();
            if self.needs_release(resident) {
                release_freed_memory();
            }

            thread::sleep(if resident > self.budget / 2 {
                CHECK_INTERVAL_UNDER_PRESSURE
            } else {
                CHECK_INTERVAL
            });
        }
    }

    /// Whether the process is above half of its budget, and has grown by a sixteenth of it since its lowest point.
    ///
    /// Growth is required because memory that is in use cannot be returned, and each attempt costs CPU time.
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
