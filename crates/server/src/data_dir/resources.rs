//! The CPUs and the memory that a process may use. In a container or a systemd unit its control groups (cgroup v1 or
//! v2) allow less than the machine has, and the kernel kills a process that takes more memory.
//!
//! Threads need nothing from here: `available_parallelism` obeys the CPU quota of both versions.

use std::fmt;

use bytesize::ByteSize;
use mainstay_platform::Limits;

use super::memory_budget;

/// A server at full load needs about this much, even with its caches at their smallest.
const MEMORY_MIN: u64 = 512 << 20;

/// The limits of a process: the lowest ones of its control groups and of those above them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceLimits {
    /// The CPU quota, in thousandths of a CPU.
    pub millicores: Option<u64>,
    /// The memory limit, in bytes.
    pub memory: Option<u64>,
}

impl ResourceLimits {
    /// The limits of a process on this machine. A limit that cannot be read counts as absent.
    pub fn of(process: u32) -> Self {
        let Limits { millicores, memory } = Limits::of(process);
        Self { millicores, memory }
    }

    /// A warning if the memory limit is too low for a server under load.
    pub fn problem(&self) -> Option<String> {
        let memory = ByteSize(self.memory.filter(|memory| *memory < MEMORY_MIN)?);
        Some(format!(
            "the memory limit is {memory}, so the server may be killed under load: allow {} or more, with \
             resources.limits.memory in Kubernetes or MemoryMax in systemd",
            ByteSize(MEMORY_MIN)
        ))
    }
}

impl fmt::Display for ResourceLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.millicores {
            Some(millicores) => write!(
                f,
                "a limit of {}.{:02} CPUs",
                millicores / 1_000,
                millicores % 1_000 / 10
            )?,
            None => f.write_str("no CPU limit")?,
        }

        match self.memory {
            Some(memory) => write!(f, ", a memory limit of {}", ByteSize(memory)),
            None => f.write_str(", no memory limit"),
        }
    }
}

/// Sizes the caches of the stores that this process opens from now on for its memory budget. Returns its limits.
pub fn size_stores() -> ResourceLimits {
    if let Some(memory) = memory_budget::current(None) {
        mainstay_storage_rocksdb::limit_memory(memory);
    }
    ResourceLimits::of(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shown_and_little_memory_is_a_problem() {
        let small = ResourceLimits {
            millicores: Some(1_500),
            memory: Some(256 << 20),
        };
        assert_eq!(
            small.to_string(),
            "a limit of 1.50 CPUs, a memory limit of 256.0 MiB"
        );
        assert!(small.problem().is_some());
        assert_eq!(
            ResourceLimits {
                memory: Some(1 << 30),
                ..small
            }
            .problem(),
            None
        );
        assert_eq!(
            ResourceLimits::default().to_string(),
            "no CPU limit, no memory limit"
        );
    }
}
