//! The files of a directory of certificates: their names, and how they are written.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use mainstay_tls::pem;

use crate::Failure;

/// Signs the certificates of servers and clients.
pub const CA: &str = "ca";
/// The CA that servers trust for client certificates. A node asks for them if this file exists.
pub const CLIENT_CA: &str = "client-ca";
/// Signs the peer certificates.
pub const PEER_CA: &str = "peer-ca";
/// A node's server certificate.
pub const NODE: &str = "node";
/// A node's certificate for mTLS between nodes.
pub const PEER: &str = "peer";
/// Names that no client can have.
pub const FIXED: [&str; 5] = [CA, CLIENT_CA, PEER_CA, NODE, PEER];

const FOR_ALL: u32 = 0o644;
const FOR_OWNER: u32 = 0o600;
const DIRECTORY: u32 = 0o700;

pub fn certificate(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.crt"))
}

pub fn key(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.key"))
}

/// All certificates of a directory, by name.
pub fn certificates(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failed = |error: std::io::Error| format!("{} cannot be read: {error}", directory.display());
    let found = fs::read_dir(directory)
        .map_err(failed)?
        .collect::<Result<Vec<_>, _>>()
        .map_err(failed)?;
    let is_certificate = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "crt");
    let mut paths: Vec<PathBuf> = found
        .into_iter()
        .map(|entry| entry.path())
        .filter(is_certificate)
        .collect();
    paths.sort();
    Ok(paths)
}

/// Makes the directory, for its owner only, if it is not there.
pub fn prepare(directory: &Path) -> Result<(), Failure> {
    let made = DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY)
        .create(directory);
    made.map_err(|error| format!("{} cannot be made: {error}", directory.display()))
}

/// Writes a certificate and its key. Each file is whole at any time, for a server that reads it meanwhile.
pub fn write_pair(
    directory: &Path,
    name: &str,
    pair: &super::issue::Pair,
) -> Result<[PathBuf; 2], Failure> {
    let (certificate, key) = (certificate(directory, name), key(directory, name));
    write(&key, &pair.key, FOR_OWNER)?;
    write(&certificate, &pair.certificate, FOR_ALL)?;
    Ok([certificate, key])
}

/// Writes certificates, which everybody may read.
pub fn write_certificates(path: &Path, text: &str) -> Result<(), Failure> {
    write(path, text, FOR_ALL)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let failed = |error| format!("{} cannot be written: {error}", path.display());
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    // What an interrupted command left may have another mode.
    match fs::remove_file(&new) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&new)
        .map_err(failed)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(failed)?;
    fs::rename(&new, path).map_err(failed)
}

/// Whether every user of the machine can read a file.
pub fn is_open_to_all(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o004 != 0)
}

pub fn read(path: &Path) -> Result<String, Failure> {
    pem::read(path)
}

/// Whether a file exists. Fails if this user may not look.
pub fn exists(path: &Path) -> Result<bool, Failure> {
    match path.try_exists() {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(pem::unreadable(path, &error))
        }
        found => Ok(found.unwrap_or(false)),
    }
}

/// The certificates of a file, each as the text that it has there.
pub fn split(text: &str) -> Vec<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    text.split_inclusive(END)
        .filter(|part| part.ends_with(END))
        .map(str::trim_start)
        .collect()
}

/// The flag that says the directory, if it is not the usual one; for commands that are proposed.
pub fn flag(directory: &Path) -> String {
    if directory == Path::new("certs") {
        String::new()
    } else {
        format!(" --dir {}", directory.display())
    }
}
