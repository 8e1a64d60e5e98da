//! `mainstay config preflight`: tells a start that can never succeed from one that is worth a retry.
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
use crate::serve::settings::Settings;
use crate::serve::tls::Ports;
use crate::serve::{addresses, not_bound};

/// Ports below this one may need a privilege.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Checks `server start` with these flags, in this process's environment and as its user. Writes nothing.
pub fn run(cli: &Command, flags: &[OsString]) -> Result<(), ConfigError> {
    let start = ["mainstay", "server", "start"].map(OsString::from);
    let settings = match look(cli, &[&start[..], flags].concat(), &of_process())?.settings {
        Err(failure) if addresses::is_unresolved(&failure.to_string()) => return Ok(()),
        settings => settings?,
    };
    if let Some(path) = &settings.dynamic_file {
        DynamicFile::read(path).map_err(ConfigError::serve)?;
    }
    Ports::load(&settings.tls).map_err(ConfigError::serve)?;
    named_files::check_callers(settings.callers.clone())?;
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
    check_ports(&settings)?;
    let name = settings
        .cluster
        .as_ref()
        .map_or("", |cluster| &cluster.name);
    settings
        .data
        .as_deref()
        .map_or(Ok(()), |path| check_data(path, name))
}

fn check_ports(settings: &Settings) -> Result<(), ConfigError> {
    let all = [
        Some(settings.listen),
        settings.cluster.as_ref().map(|cluster| cluster.peer_listen),
        settings.http.as_ref().map(|http| http.listen),
        settings.ui.as_ref().map(|ui| ui.listen),
        settings.ops,
    ];
    let is_privileged =
        |address: &SocketAddr| (1..FIRST_UNPRIVILEGED_PORT).contains(&address.port());
    all.into_iter()
        .flatten()
        .filter(is_privileged)
        .try_for_each(|address| match TcpListener::bind(address) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Err(ConfigError::serve(not_bound(address, &error)))
            }
            _ => Ok(()),
        })
}

fn check_data(path: &Path, name: &str) -> Result<(), ConfigError> {
    let is_of_disk = |error: io::Error| {
        !matches!(
            error.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
        )
    };
    if fs::read_dir(path).is_err_and(is_of_disk)
        || fs::read(path.join(data_dir::IDENTITY)).is_err_and(is_of_disk)
    {
        return Ok(());
    }
    if let Some(found) = data_dir::look(path)? {
        data_dir::may_run(
            path,
            &found,
            &Identity {
                name: name.into(),
                ..Identity::default()
            },
        )?;
    }
    check_writable(path).map_err(|error| data_dir::cannot("write to", path, error).into())
}

/// Fails if this user, or the service's sandbox, may not write to a path or create it.
fn check_writable(path: &Path) -> io::Result<()> {
    let place = path
        .ancestors()
        .find(|place| place.exists())
        .unwrap_or(Path::new("."));
    match access(place, Access::WRITE_OK).map_err(io::Error::from) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Err(error),
        Err(error)
            if error.kind() == ErrorKind::ReadOnlyFilesystem && is_on_writable_device(place) =>
        {
            Err(error)
        }
        _ => Ok(()),
    }
}
