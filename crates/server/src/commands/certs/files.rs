//! The files of a directory of certificates: their names, and how they are written.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use mainstay_tls::{CertificateInfo, pem};

use super::CertsError;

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
/// The file names that are reserved, so that no client can have them.
pub const FIXED: [&str; 5] = [CA, CLIENT_CA, PEER_CA, NODE, PEER];

const CERTIFICATE_MODE: u32 = 0o644;
const KEY_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;

/// The path of the certificate with this name.
pub fn certificate(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.crt"))
}

/// The path of the private key with this name.
pub fn key(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.key"))
}

/// Lists the `.crt` files of a directory, sorted by name.
pub fn certificates(directory: &Path) -> Result<Vec<PathBuf>, CertsError> {
    let failed = |source| CertsError::ReadDirectory {
        path: directory.to_owned(),
        source,
    };
    let entries = fs::read_dir(directory)
        .map_err(failed)?
        .collect::<Result<Vec<_>, _>>()
        .map_err(failed)?;

    let is_certificate = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "crt");
    let mut paths: Vec<PathBuf> = entries
        .into_iter()
        .map(|entry| entry.path())
        .filter(is_certificate)
        .collect();
    paths.sort();
    Ok(paths)
}

/// Creates the directory if it is missing. Only its owner can enter a new one.
pub fn prepare(directory: &Path) -> Result<(), CertsError> {
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(directory)
        .map_err(|source| CertsError::CreateDirectory {
            path: directory.to_owned(),
            source,
        })
}

/// Writes a certificate and its key, and returns their paths. Each file is replaced atomically, since a running server
/// may reload it at any time.
pub fn write_pair(
    directory: &Path,
    name: &str,
    pair: &super::issue::Pair,
) -> Result<[PathBuf; 2], CertsError> {
    let certificate = certificate(directory, name);
    let key = key(directory, name);

    write(&key, &pair.key, KEY_MODE)?;
    write(&certificate, &pair.certificate, CERTIFICATE_MODE)?;
    Ok([certificate, key])
}

/// Writes a world-readable file of certificates.
pub fn write_certificates(path: &Path, text: &str) -> Result<(), CertsError> {
    write(path, text, CERTIFICATE_MODE)
}

/// Replaces a file atomically: writes and syncs a temporary file, then renames it.
/// `mode` is the new file's Unix permissions.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let failed = |source| CertsError::Write {
        path: path.to_owned(),
        source,
    };
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".new");

    // A temporary file that an interrupted command left behind may have another mode.
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
        _ => {}
    }

    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&temporary)
        .map_err(failed)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(failed)?;

    fs::rename(&temporary, path).map_err(failed)
}

/// Whether every user of the machine can read a file.
pub fn is_open_to_all(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0)
}

/// Reads the text of a PEM file.
pub fn read(path: &Path) -> Result<String, CertsError> {
    pem::read(path).map_err(CertsError::unusable_file)
}

/// Reads and parses the certificates of a PEM file, in their order.
pub fn parse(path: &Path) -> Result<Vec<CertificateInfo>, CertsError> {
    mainstay_tls::read_certificates(path).map_err(CertsError::unusable_file)
}

/// Whether a file exists. Fails if the user lacks the permission to find out.
pub fn exists(path: &Path) -> Result<bool, CertsError> {
    match path.try_exists() {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Err(CertsError::unusable_file(pem::unreadable(path, &error)))
        }
        exists => Ok(exists.unwrap_or(false)),
    }
}

/// Splits the text of a PEM file into the texts of its certificates.
pub fn split(text: &str) -> Vec<&str> {
    const END: &str = "-----END CERTIFICATE-----";
    text.split_inclusive(END)
        .filter(|part| part.ends_with(END))
        .map(str::trim_start)
        .collect()
}

/// The `--dir` flag to append to a suggested command. Empty for the default directory.
pub fn dir_flag(directory: &Path) -> String {
    if directory == Path::new("certs") {
        String::new()
    } else {
        format!(" --dir {}", directory.display())
    }
}
