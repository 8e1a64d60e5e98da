//! What a process on this machine costs.

use std::time::Duration;

/// A process.
pub(crate) struct Process(mainstay_platform::Process);

/// Bytes resident.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub now: u64,
    pub peak: u64,
}

impl Process {
    pub fn of(pid: u32) -> Result<Self, String> {
        let process = mainstay_platform::Process::of(pid).map(Self);
        process.ok_or_else(|| format!("no process {pid} on this machine; leave out --pid"))
    }

    /// CPU time that it has used, in all threads.
    pub fn cpu(&self) -> Duration {
        self.0.cpu_time().unwrap_or_default()
    }

    pub fn memory(&self) -> Option<Memory> {
        self.0.memory().map(|memory| Memory {
            now: memory.resident,
            peak: memory.peak.unwrap_or(memory.resident),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_has_used_time_and_memory() {
        let own = Process::of(std::process::id()).expect("runs");
        while own.cpu() < Duration::from_millis(10) {}
        let memory = own.memory().expect("tells");
        assert!(memory.now > 0 && memory.now <= memory.peak);
        assert!(Process::of(u32::MAX).is_err());
    }
}
