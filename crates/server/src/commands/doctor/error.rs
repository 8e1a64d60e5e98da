//! The errors of `mainstay doctor`.

use std::io;
use std::path::PathBuf;

use crate::client::ClientError;
use crate::output::UnknownFormat;

/// Why the command itself has failed. What its checks find is no error, but a remark.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    #[error(transparent)]
    OutputFormat(#[from] UnknownFormat),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the log {path} cannot be read: {source}")]
    ReadLog { path: PathBuf, source: io::Error },
    #[error("{path} cannot be written: {source}; choose another --bundle")]
    WriteBundle { path: PathBuf, source: io::Error },
}
