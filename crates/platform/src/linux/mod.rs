//! Linux, from the files in `/proc`.

mod cgroups;
mod mounts;
mod process;
mod sockets;

use std::fs;
use std::path::Path;

pub use mounts::{file_system, is_on_writable_device};
pub use process::{is_hangup_ignored, process_ids};
pub use sockets::{listeners, open_sockets, peers, socket_address, with_short_path};

/// The distribution, the kernel and the memory of this machine, a line each.
#[must_use]
pub fn description() -> String {
    let release = read("/etc/os-release");
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .unwrap_or_default();
    let memory = read("/proc/meminfo");

    format!(
        "{name}\nkernel {}\n{}",
        read("/proc/version").trim_end(),
        memory.lines().next().unwrap_or_default()
    )
}

/// The physical memory of this machine, in bytes.
#[must_use]
pub fn machine_memory() -> Option<u64> {
    let table = read("/proc/meminfo");
    let total = table
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    Some(kib << 10)
}

/// Reads a text file. Returns an empty string if it cannot be read.
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
