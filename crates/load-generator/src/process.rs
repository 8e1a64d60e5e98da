//! The CPU time and the memory of a process on this machine.

use std::time::Duration;

/// The process of the measured server.
pub(crate) struct Process(mainstay_platform::Process);

/// The resident memory of a process, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub now: u64,
    pub peak: u64,
}

/// Measures the CPU time that a process uses from the call of [`Process::meter_cpu`] on.
pub(crate) struct CpuMeter<'a> {
    process: &'a Process,
    before: Duration,
}

impl CpuMeter<'_> {
    /// Ends the measurement.
    pub fn used(self) -> Duration {
        self.process.cpu().saturating_sub(self.before)
    }
}

impl Process {
    pub fn of(pid: u32) -> Result<Self, String> {
        let process = mainstay_platform::Process::of(pid).map(Self);
        process.ok_or_else(|| format!("no process {pid} on this machine; leave out --pid"))
    }

    /// The CPU time that all its threads have used. Zero if it cannot be read.
    pub fn cpu(&self) -> Duration {
        self.0.cpu_time().unwrap_or_default()
    }

    pub fn meter_cpu(&self) -> CpuMeter<'_> {
        CpuMeter {
            process: self,
            before: self.cpu(),
        }
    }

    /// Its resident memory. On a system that does not record the peak, the current value stands for it.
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
