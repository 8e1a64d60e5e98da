//! `mainstay config preflight`: distinguishes a start that can never succeed from one that is worth a retry.
//!
//! `server start` exits with 1 for both. A false alarm here keeps a server down, so whatever depends on DNS, the clock,
//! other processes or the health of a disk passes, and is left to the start.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use clap::Command;
use mainstay_platform::is_on_writable_device;
use rustix::fs::{Access, access};

use super::{ConfigError, look, named_files, of_process};
use crate::data_dir::{self, Identity};
use crate::serve::dynamic_config::file::DynamicFile;
use crate::serve::not_bound;
use crate::serve::settings::Settings;
use crate::serve::tls::Ports;

/// Ports below this one may need a privilege.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Checks `server start` with these flags, in this process's environment and as its user. Writes nothing.
pub fn run(cli: &Command, flags: &[OsString]) -> Result<(), ConfigError> {
    let start = ["mainstay", "server", "start"].map(OsString::from);
    let settings = match look(cli, &[&start[..], flags].concat(), &of_process())?.settings {
        // A name that does not resolve now may resolve at the next attempt.
        Err(failure) if failure.is_unresolved() => return Ok(()),
        settings => settings?,
    };

    // The files that the settings name must be valid.
    if let Some(path) = &settings.dynamic_file {
        DynamicFile::read(path)?;
    }
    Ports::load(&settings.tls)?;
    named_files::check_callers(settings.callers.clone())?;

    // A relative path is left to the start, whose working directory may be another.
    if let Some(path) = settings
        .callers
        .audit_log
        .as_deref()
        .filter(|path| path.is_absolute())
    {
        check_writable(path).map_err(|source| ConfigError::AuditLogUnwritable {
            path: path.into(),
            source,
        })?;
    }

    // This fails only for a privileged port that this user may not bind. A port that is in use passes.
    check_ports(&settings)?;

    if let Some(path) = &settings.data {
        let node_name = settings
            .cluster
            .as_ref()
            .map_or("", |cluster| &cluster.name);
        check_data(path, node_name)?;
    }
    Ok(())
}

/// Fails if this user may not bind one of the privileged ports. A port that is in use passes.
fn check_ports(settings: &Settings) -> Result<(), ConfigError> {
    let addresses = [
        Some(settings.listen),
        settings.cluster.as_ref().map(|cluster| cluster.peer_listen),
        settings.http.as_ref().map(|http| http.listen),
        settings.ui.as_ref().map(|ui| ui.listen),
        settings.ops,
    ];
    let is_privileged =
        |address: &SocketAddr| (1..FIRST_UNPRIVILEGED_PORT).contains(&address.port());

    for address in addresses.into_iter().flatten().filter(is_privileged) {
        if let Err(error) = TcpListener::bind(address)
            && error.kind() == ErrorKind::PermissionDenied
        {
            return Err(not_bound(address, error).into());
        }
    }
    Ok(())
}

/// Fails if the node `node_name` may not use the data directory, or this user may not write to it.
fn check_data(path: &Path, node_name: &str) -> Result<(), ConfigError> {
    // A disk that fails may recover, so that is left to the start.
    let is_disk_fault = |error: io::Error| {
        !matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
        )
    };
    if fs::read_dir(path).is_err_and(is_disk_fault)
        || fs::read(path.join(data_dir::IDENTITY)).is_err_and(is_disk_fault)
    {
        return Ok(());
    }

    // `stored` is the directory's identity. A missing or empty directory has none, and any node may use it.
    if let Some(stored) = data_dir::look(path)? {
        let wanted = Identity {
            name: node_name.into(),
            ..Identity::default()
        };
        data_dir::may_run(path, &stored, &wanted)?;
    }

    check_writable(path).map_err(|error| data_dir::cannot("write to", path, error).into())
}

/// Fails if this user, or the service's sandbox, may not write to a path or create it.
fn check_writable(path: &Path) -> io::Result<()> {
    let existing = path
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(Path::new("."));

    match access(existing, Access::WRITE_OK).map_err(io::Error::from) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error),
        // On a writable device, only a sandbox makes a path read-only. A read-only device may be a fault that passes.
        Err(error)
            if error.kind() == ErrorKind::ReadOnlyFilesystem && is_on_writable_device(existing) =>
        {
            Err(error)
        }
        _ => Ok(()),
    }
}
