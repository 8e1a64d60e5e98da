//! macOS, through `sysinfo` and `listeners`. It has no control groups.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::fs::symlink;
use std::os::unix::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use listeners::{Protocol, SocketState};
use rustix::process::{Resource, getpgid, getrlimit};
use sysinfo::{Pid, ProcessRefreshKind, ProcessesToUpdate, System, UpdateKind};

use crate::{Limits, Listener, Memory, Peer, Process, Socket};

/// Loads the selected `facts` of one process, and passes the process to `read`. `None` if there is no such process.
fn query_process<T>(
    id: u32,
    facts: ProcessRefreshKind,
    read: impl FnOnce(&sysinfo::Process) -> T,
) -> Option<T> {
    let mut system = System::new().ok()?;
    let id = Pid::from_u32(id);
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[id]), false, facts);
    system.process(id).map(read)
}

fn no_facts() -> ProcessRefreshKind {
    ProcessRefreshKind::nothing()
}

/// `linux::process` describes these methods.
impl Process {
    #[must_use]
    pub fn of(id: u32) -> Option<Self> {
        query_process(id, no_facts(), |process| Self {
            id,
            name: process.name().to_string_lossy().into_owned(),
        })
    }

    #[must_use]
    pub fn arguments(&self) -> Vec<OsString> {
        query_process(
            self.id,
            no_facts().with_cmd(UpdateKind::Always),
            |process| process.cmd().to_vec(),
        )
        .unwrap_or_default()
    }

    #[must_use]
    pub fn environment(&self) -> Vec<OsString> {
        query_process(
            self.id,
            no_facts().with_environ(UpdateKind::Always),
            |process| process.environ().to_vec(),
        )
        .unwrap_or_default()
    }

    #[must_use]
    pub fn executable(&self) -> Option<PathBuf> {
        let path = query_process(
            self.id,
            no_facts().with_exe(UpdateKind::Always),
            |process| process.exe().map(Path::to_owned),
        )??;
        path.canonicalize().ok()
    }

    #[must_use]
    pub fn group(&self) -> Option<u32> {
        let id = rustix::process::Pid::from_raw(self.id.try_into().ok()?)?;
        getpgid(Some(id)).ok()?.as_raw_pid().try_into().ok()
    }

    #[must_use]
    pub fn directory(&self) -> Option<PathBuf> {
        query_process(
            self.id,
            no_facts().with_cwd(UpdateKind::Always),
            |process| process.cwd().map(Path::to_owned),
        )?
    }

    #[must_use]
    pub fn log(&self) -> Option<PathBuf> {
        None
    }

    /// A process can read only its own limits.
    #[must_use]
    pub fn files_max(&self) -> Option<u64> {
        getrlimit(Resource::Nofile)
            .current
            .filter(|_| self.id == std::process::id())
    }

    #[must_use]
    pub fn open_files(&self) -> Option<usize> {
        query_process(self.id, no_facts(), sysinfo::Process::open_files)?
    }

    #[must_use]
    pub fn threads(&self) -> Option<u64> {
        None
    }

    #[must_use]
    pub fn cpu_time(&self) -> Option<Duration> {
        query_process(self.id, no_facts().with_cpu(), |process| {
            Duration::from_millis(process.accumulated_cpu_time())
        })
    }

    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        query_process(self.id, no_facts().with_memory(), |process| Memory {
            resident: process.memory(),
            ..Memory::default()
        })
    }
}

impl Limits {
    #[must_use]
    pub fn of(_process: u32) -> Self {
        Self::default()
    }
}

/// The TCP listeners of this user's processes.
#[must_use]
pub fn listeners() -> Vec<Listener> {
    let sockets = listeners::get_all().unwrap_or_default().into_iter();
    sockets
        .filter(|listener| {
            listener.protocol == Protocol::TCP && listener.state == SocketState::Listen
        })
        .map(|listener| Listener {
            address: listener.socket,
            process: Process::of(listener.process.pid),
        })
        .collect()
}

/// Always empty, since [`peers`] could tell nothing about them.
#[must_use]
pub fn open_sockets(_processes: &[Process]) -> BTreeSet<Socket> {
    BTreeSet::new()
}

/// Always empty: `listeners` does not tell the remote address of a connection.
#[must_use]
pub fn peers(_sockets: &BTreeSet<Socket>) -> Vec<Peer> {
    Vec::new()
}

/// The ids of this machine's processes.
#[must_use]
pub fn process_ids() -> Vec<u32> {
    let Ok(mut system) = System::new() else {
        return Vec::new();
    };
    system.refresh_processes_specifics(ProcessesToUpdate::All, false, no_facts());
    system.processes().keys().map(|id| id.as_u32()).collect()
}

/// The version of the system, the kernel and the memory of this machine, a line each.
#[must_use]
pub fn description() -> String {
    let memory = machine_memory().unwrap_or_default();
    let name = System::long_os_version().unwrap_or_default();
    let kernel = System::kernel_long_version().unwrap_or_default();
    format!("{name}\nkernel {kernel}\nMemTotal: {} kB", memory >> 10)
}

/// The physical memory of this machine, in bytes.
#[must_use]
pub fn machine_memory() -> Option<u64> {
    let mut system = System::new().ok()?;
    system.refresh_memory();
    Some(system.total_memory())
}

/// The type of the file system that holds a path.
#[must_use]
pub fn file_system(path: &Path) -> Option<String> {
    let name = rustix::fs::statfs(path).ok()?.f_fstypename;
    Some(
        name.iter()
            .take_while(|byte| **byte != 0)
            .map(|byte| char::from(byte.cast_unsigned()))
            .collect(),
    )
}

/// Always false: macOS has no mount namespaces, so a read-only mount is read-only for every process.
#[must_use]
pub fn is_on_writable_device(_path: &Path) -> bool {
    false
}

/// Whether this process was started with SIGHUP ignored, as by `nohup`.
///
/// A child inherits an ignored signal, so a shell that sends itself SIGHUP finds out without an unsafe call of `sigaction`.
#[must_use]
pub fn is_hangup_ignored() -> bool {
    Command::new("/bin/sh")
        .args(["-c", "kill -HUP $$"])
        .status()
        .is_ok_and(|status| status.signal().is_none())
}

/// The address of a Unix socket. macOS has no abstract namespace, so every name is a path.
pub fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(name)
}

/// Calls a function with a short path to a directory: a temporary symbolic link.
pub fn with_short_path<T>(
    directory: &Path,
    use_path: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    // TMPDIR alone takes half of the bytes that the path of a socket may have.
    let folder = tempfile::tempdir_in("/tmp")?;
    let link = folder.path().join("link");
    symlink(std::path::absolute(directory)?, &link)?;
    use_path(&link)
}
