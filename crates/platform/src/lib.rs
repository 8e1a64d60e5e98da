//! What differs between Linux and macOS. No other crate of the server reads `/proc` or knows of control groups.
//!
//! A value that a system does not provide, or hides from this user, is `None` or empty.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
#[cfg(test)]
mod tests;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Mainstay must be built for Linux or macOS; on Windows, use WSL");

use std::net::SocketAddr;

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(target_os = "macos")]
use macos as system;
pub use system::{
    description, file_system, is_hangup_ignored, is_on_writable_device, listeners, machine_memory,
    open_sockets, peers, process_ids, socket_address, with_short_path,
};

/// A process of this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: u32,
    pub name: String,
}

impl Process {
    /// The current process.
    #[must_use]
    pub fn own() -> Option<Self> {
        Self::of(std::process::id())
    }
}

/// The memory of a process, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    pub resident: u64,
    /// The peak of the resident memory.
    pub peak: Option<u64>,
    /// The resident memory that is not mapped from a file.
    pub anonymous: Option<u64>,
    /// The size of the main thread's stack.
    pub stack: Option<u64>,
}

/// The lowest limits of a process's control groups and of those above them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// In thousandths of a CPU.
    pub millicores: Option<u64>,
    /// In bytes.
    pub memory: Option<u64>,
}

/// A TCP address on which a process listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub address: SocketAddr,
    /// `None` if the process belongs to another user.
    pub process: Option<Process>,
}

impl Listener {
    /// Whether this listener prevents another one from binding `address`.
    #[must_use]
    pub fn is_in_the_way(&self, address: SocketAddr) -> bool {
        let has_wildcard = self.address.ip().is_unspecified() || address.ip().is_unspecified();
        self.address.port() == address.port() && (has_wildcard || self.address.ip() == address.ip())
    }
}

/// A socket of any kind that a process has open.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Socket {
    /// The system's name for it, which no other open socket has.
    pub name: String,
}

/// The other end of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub address: SocketAddr,
    /// Whether it is on this machine, be it reached by loopback or by another of the machine's addresses.
    pub is_local: bool,
}
