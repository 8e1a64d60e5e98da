//! Reads the text of a configuration file. Editors save files in many encodings: those that identify themselves (a
//! byte-order mark, UTF-16) are decoded, and any other is reported with its line and the fix.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;

/// A larger file is taken for something other than a configuration file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a configuration file cannot be read. Errors can be compared, so that a reload reports each only once.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SettingsFileError {
    #[error("{path} is larger than 1 MiB, so it is not a configuration file")]
    TooLarge { path: PathBuf },
    #[error("the configuration file {path} does not exist")]
    NotFound { path: PathBuf },
    #[error("{path} is a directory; name the file in it")]
    IsDirectory { path: PathBuf },
    #[error("this user may not read the configuration file {path}")]
    PermissionDenied { path: PathBuf },
    #[error("the configuration file {path} cannot be read: {source}")]
    Unreadable {
        path: PathBuf,
        source: ComparableIoError,
    },
}

/// An I/O error that equals any other of the same kind and error number.
#[derive(Clone, Debug, Error)]
#[error(transparent)]
pub struct ComparableIoError(Arc<io::Error>);

impl PartialEq for ComparableIoError {
    fn eq(&self, other: &Self) -> bool {
        self.0.kind() == other.0.kind() && self.0.raw_os_error() == other.0.raw_os_error()
    }
}

impl Eq for ComparableIoError {}

/// A diagnostic for one line of a file; lines count from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    pub line: usize,
    pub what: String,
}

/// Reads the whole file.
pub fn read(path: &Path) -> Result<Vec<u8>, SettingsFileError> {
    // One byte beyond the limit shows that the file is too large.
    let mut bytes = Vec::new();
    let outcome =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));

    let path = path.to_owned();
    match outcome {
        Ok(_) if bytes.len() as u64 > FILE_BYTES_MAX => Err(SettingsFileError::TooLarge { path }),
        Ok(_) => Ok(bytes),
        Err(error) => Err(match error.kind() {
            ErrorKind::NotFound => SettingsFileError::NotFound { path },
            ErrorKind::IsADirectory => SettingsFileError::IsDirectory { path },
            ErrorKind::PermissionDenied => SettingsFileError::PermissionDenied { path },
            _ => SettingsFileError::Unreadable {
                path,
                source: ComparableIoError(Arc::new(error)),
            },
        }),
    }
}

/// Decodes the bytes of a file.
pub fn text(bytes: &[u8]) -> Result<String, Mistake> {
    let bytes =
        mainstay_base::text::to_utf8(bytes).unwrap_or_else(|lossy| lossy.into_bytes().into());

    match mainstay_base::text::validated(&bytes) {
        // Old editors end lines with a carriage return alone.
        Ok(text) if !text.contains('\n') => Ok(text.replace('\r', "\n")),
        Ok(text) => Ok(text.to_owned()),
        Err(error) => Err(Mistake {
            line: error.line,
            what: error.to_string(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_that_is_no_file_is_said() {
        let folder = tempfile::tempdir().expect("there is room");
        let said = read(folder.path()).expect_err("a directory").to_string();
        assert!(
            said.ends_with("is a directory; name the file in it"),
            "{said}"
        );
        let said = read(&folder.path().join("x"))
            .expect_err("nothing")
            .to_string();
        assert!(said.ends_with("does not exist"), "{said}");
    }
}
