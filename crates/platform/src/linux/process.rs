//! One process, from `/proc/PID`.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::read;
use crate::{Memory, Process};

impl Process {
    /// Finds the process with this id, if there is one.
    #[must_use]
    pub fn of(id: u32) -> Option<Self> {
        let name = fs::read_to_string(proc_file(id, "comm")).ok()?;
        Some(Self {
            id,
            name: name.trim().to_owned(),
        })
    }

    fn file(&self, name: &str) -> PathBuf {
        proc_file(self.id, name)
    }

    /// Its command line, beginning with the program.
    #[must_use]
    pub fn arguments(&self) -> Vec<OsString> {
        read_nul_terminated(&self.file("cmdline"))
    }

    /// The environment with which it was started, each variable as `NAME=VALUE`.
    #[must_use]
    pub fn environment(&self) -> Vec<OsString> {
        read_nul_terminated(&self.file("environ"))
    }

    /// The file that it executes, with symbolic links resolved.
    #[must_use]
    pub fn executable(&self) -> Option<PathBuf> {
        fs::read_link(self.file("exe")).ok()
    }

    /// The id of its process group.
    #[must_use]
    pub fn group(&self) -> Option<u32> {
        // The name in parentheses may hold anything; the group is the third field after it.
        let text = read(self.file("stat"));
        let (_, fields) = text.rsplit_once(')')?;
        fields.split_whitespace().nth(2)?.parse().ok()
    }

    /// Its working directory.
    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        fs::read_link(self.file("cwd")).ok()
    }

    /// Its standard error, if that is a file.
    #[must_use]
    pub fn log(&self) -> Option<PathBuf> {
        fs::read_link(self.file("fd/2"))
            .ok()
            .filter(|path| path.is_file())
    }

    /// Its soft limit of open files.
    #[must_use]
    pub fn files_max(&self) -> Option<u64> {
        number(&read(self.file("limits")), "Max open files")
    }

    /// The number of its open file descriptors.
    #[must_use]
    pub fn open_files(&self) -> Option<usize> {
        fs::read_dir(self.file("fd")).ok().map(Iterator::count)
    }

    /// The number of its threads.
    #[must_use]
    pub fn threads(&self) -> Option<u64> {
        number(&read(self.file("status")), "Threads:")
    }

    /// The CPU time of all its threads, in user and in kernel mode.
    #[must_use]
    pub fn cpu_time(&self) -> Option<Duration> {
        let text = read(self.file("stat"));

        // The name in parentheses may hold anything; the two times are the 12th and 13th field after it.
        let mut times = text
            .rsplit_once(')')?
            .1
            .split_whitespace()
            .skip(11)
            .map(str::parse::<u64>);
        let ticks = times.next()?.ok()? + times.next()?.ok()?;
        Some(Duration::from_millis(
            ticks * 1_000 / rustix::param::clock_ticks_per_second().max(1),
        ))
    }

    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        let status = read(self.file("status"));
        let bytes = |name| number(&status, name).map(|kib| kib << 10);
        let resident = bytes("VmRSS:")?;
        Some(Memory {
            resident,
            peak: bytes("VmHWM:"),
            anonymous: bytes("RssAnon:"),
            stack: bytes("VmStk:"),
        })
    }
}

/// The ids of this machine's processes.
#[must_use]
pub fn process_ids() -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// The path of a file in a process's directory in `/proc`.
fn proc_file(id: u32, name: &str) -> PathBuf {
    // In a PID namespace without a `/proc` of its own, this process has another number there.
    let directory = if id == std::process::id() {
        "self".into()
    } else {
        id.to_string()
    };
    Path::new("/proc").join(directory).join(name)
}

/// Whether this process was started with SIGHUP ignored, as by `nohup`.
#[must_use]
pub fn is_hangup_ignored() -> bool {
    ignores_hangup(&read("/proc/self/status"))
}

/// Reads the mask of ignored signals from the text of `/proc/PID/status`. Its lowest bit is signal 1, SIGHUP.
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

/// The number that follows `name` on the first line that begins with `name`.
fn number(text: &str, name: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(name))?
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// Reads a file of NUL-terminated strings. An empty or unreadable file has none.
fn read_nul_terminated(path: &Path) -> Vec<OsString> {
    let bytes = fs::read(path).unwrap_or_default();
    if bytes.is_empty() {
        return Vec::new();
    }

    bytes
        .strip_suffix(&[0])
        .unwrap_or(&bytes)
        .split(|byte| *byte == 0)
        .map(|part| OsString::from_vec(part.to_vec()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_hangup_is_seen() {
        assert!(ignores_hangup(
            "Name:\tmainstay\nSigIgn:\t0000000000001001\nSigCgt:\t0\n"
        ));
        assert!(!ignores_hangup("SigIgn:\t0000000000001000\n"));
        assert!(!ignores_hangup(""));
    }

    #[test]
    fn memory_has_all_its_parts() {
        let own = Process::own().expect("runs");
        let Memory {
            resident,
            peak,
            anonymous,
            stack,
        } = own.memory().expect("is known");
        assert!(
            peak >= Some(resident)
                && stack > Some(0)
                && anonymous.is_some_and(|bytes| bytes <= resident)
        );
        assert!(own.threads() >= Some(1));
    }
}
