//! The errors of `mainstay test`. A test that fails is no error, but the command's verdict.

use std::io;
use std::path::PathBuf;

use mainstay_base::text::NotUtf8;

use super::flags::FAULTS_FILE_MAX;
use super::other_servers::OtherServer;
use crate::child::SpawnError;
use crate::commands::supervised::{NoVerdict, counted};
use crate::serve::ServeError;
use crate::serve::settings_file::SettingsFileError;

/// Why `test` has no verdict.
#[derive(Debug, thiserror::Error)]
pub enum TestError {
    #[error(transparent)]
    ProjectFile(#[from] ProjectFileError),
    #[error("--faults {path}: {source}")]
    FaultsFile {
        path: PathBuf,
        source: FaultsFileError,
    },
    #[error("--except leaves no fault")]
    NoFaultKinds,

    #[error(transparent)]
    Server(#[from] ServeError),
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    #[error("the temporary directory {path}: {source}")]
    SdkCache { path: PathBuf, source: io::Error },
    #[error("a downloaded server cannot be replaced: {0}")]
    ReplaceDownload(#[source] io::Error),
    /// A run's own directory in the report directory cannot be made or read.
    #[error("--report-dir {path}: {source}")]
    ReportDirectory { path: PathBuf, source: io::Error },
    #[error("{path}: {source}")]
    ReadJournal { path: PathBuf, source: io::Error },
    #[error("the report cannot be written to {path}: {source}")]
    WriteReport { path: PathBuf, source: io::Error },
    #[error("--junit {path}: {source}")]
    WriteJunit { path: PathBuf, source: io::Error },

    /// A run without faults was stopped after `seconds`. `details` has the cause, if it is known, and the end of its
    /// output.
    #[error(
        "without faults, the command did not end within {seconds} s, and started {}{details}",
        counted(*.workflows, "workflow")
    )]
    BaselineTimedOut {
        seconds: u64,
        workflows: usize,
        details: String,
    },
    #[error(
        "the command passed, but no workflow reached a server of this run. Its tests must connect to \
         TEMPORAL_ADDRESS, or start their server through the SDK, without a path or directory of their own; the in-process \
         test environments of Go and Java never do. A build tool must not take their results from its cache"
    )]
    NoWorkflow,
    #[error(transparent)]
    OtherServer(#[from] OtherServer),
}

impl NoVerdict for TestError {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::BaselineTimedOut { .. })
    }
}

/// Why `mainstay-test.toml` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProjectFileError {
    #[error("the working directory: {0}")]
    WorkingDirectory(#[source] io::Error),
    #[error(transparent)]
    Read(#[from] SettingsFileError),
    /// A mistake whose cure is known.
    #[error("{path}, line {line}: {reason}")]
    Mistake {
        path: PathBuf,
        line: usize,
        reason: String,
    },
    #[error("{path}, line {line}: {}; a line must be like spare.send_email = \"the reason\"", .source.message())]
    Malformed {
        path: PathBuf,
        line: usize,
        source: Box<toml::de::Error>,
    },
}

/// Why the file of `--faults` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FaultsFileError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it is not a file of at most {FAULTS_FILE_MAX} bytes")]
    NotASmallFile,
    #[error("invalid UTF-16")]
    InvalidUtf16,
    #[error("line {}: {source}", .source.line)]
    InvalidUtf8 {
        #[from]
        source: NotUtf8,
    },
    #[error("line {line}: {reason}")]
    Miscopied { line: usize, reason: String },
    #[error("line {line}: {source}")]
    InvalidFault {
        line: usize,
        source: mainstay_chaos::ParseError,
    },
    #[error("it has no fault")]
    Empty,
}
