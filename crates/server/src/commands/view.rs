//! `mainstay view PATH`: a report of `mainstay test`, or a history file, in the web interface, without a server.

use std::io::{self, IsTerminal};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use mainstay_http::Events;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_ui::{Document, DocumentRun};

use super::replay::error::HistoryFileError;
use super::replay::sources::read_file;
use super::test::report::{INDEX, Index};
use super::workflow::import::{self, ReadError};
use crate::output::say;
use crate::serve::BindError;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::serve::ui::UiSocket;

/// Of a longer chain of runs, only this many last ones are shown, and those with faults.
const RUNS_MAX: usize = 10;

/// Flags of `view`.
#[derive(Debug, Args)]
pub struct ViewFlags {
    /// The directory of a report, or a history as JSON.
    #[arg(value_name = "PATH")]
    pub path: PathBuf,
    /// The port on 127.0.0.1. Default: a free one.
    #[arg(long)]
    pub port: Option<u16>,
    /// Only prints the address.
    #[arg(long)]
    pub no_browser: bool,
}

/// Why a path cannot be shown.
#[derive(Debug, thiserror::Error)]
pub enum ViewError {
    /// The descriptors with which events are read from JSON cannot be loaded.
    #[error("{reason}")]
    Descriptors { reason: String },
    #[error("{path}: {source}")]
    History {
        path: PathBuf,
        source: HistoryFileError,
    },
    #[error("{path} must be a history file or a report: {INDEX}: {source}")]
    NoReport { path: PathBuf, source: IndexError },
    #[error("signals cannot be handled: {0}")]
    Signals(#[source] io::Error),
    #[error(transparent)]
    Listen(#[from] BindError),
    /// The task that serves the pages has panicked.
    #[error(transparent)]
    Serve(#[from] tokio::task::JoinError),
}

/// Why the index of a report cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// Serves a report or a history on the loopback interface, until SIGINT or SIGTERM.
pub fn run(flags: &ViewFlags) -> Result<(), ViewError> {
    let document = read(&flags.path)?;

    TokioRuntime::new(1).block_on(async {
        let stop = stop_signal(false).map_err(ViewError::Signals)?;
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, flags.port.unwrap_or(0)));
        let socket = UiSocket::of_document(listen, document).await?;

        say(format_args!("{}  (Ctrl-C stops it)", socket.address()));
        if !flags.no_browser && io::stdout().is_terminal() {
            open_browser(&socket.address());
        }

        Ok(socket.serve_document(stop_requested(stop)).await?)
    })
}

/// Opens the user's browser, if the system has a program for that.
fn open_browser(url: &str) {
    let opener = if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    };
    let _may_be_missing = Command::new(opener)
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
}

/// Reads a directory as a report, and anything else as a history.
fn read(path: &Path) -> Result<Document, ViewError> {
    let descriptors = Events::new().map_err(|reason| ViewError::Descriptors { reason })?;
    if path.is_dir() {
        return read_report(&descriptors, path);
    }

    let run = DocumentRun {
        events: read_events(&descriptors, path)?,
        ..DocumentRun::default()
    };
    Ok(Document {
        title: path.display().to_string(),
        facts: Vec::new(),
        runs: vec![run],
    })
}

/// Reads the runs of a report into two columns, without and with faults.
fn read_report(descriptors: &Events, directory: &Path) -> Result<Document, ViewError> {
    let index = read_index(directory).map_err(|source| ViewError::NoReport {
        path: directory.into(),
        source,
    })?;

    let mut runs = Vec::new();
    for (column, files) in [
        ("Without faults", index.without_faults),
        ("With faults", index.with_faults),
    ] {
        let count = files.len();
        // Of a long chain of runs, only the last ones and those with faults are shown.
        let shown = files
            .into_iter()
            .zip(1..)
            .filter(|(file, number)| !file.faults.is_empty() || number + RUNS_MAX > count);

        for (file, number) in shown.take(2 * RUNS_MAX) {
            // An index must not lead to files outside its directory.
            let name = Path::new(&file.name).file_name().unwrap_or_default();
            runs.push(DocumentRun {
                column,
                title: format!("Run {number} of {count}"),
                events: read_events(descriptors, &directory.join(name))?,
                faults: file.faults,
            });
        }
    }

    Ok(Document {
        title: index.headline,
        facts: index.lines,
        runs,
    })
}

fn read_index(directory: &Path) -> Result<Index, IndexError> {
    let text = import::read(&directory.join(INDEX))?;
    Ok(serde_json::from_slice(&text)?)
}

/// Returns the encoded events of a history file.
fn read_events(descriptors: &Events, path: &Path) -> Result<Vec<prost::bytes::Bytes>, ViewError> {
    let run = read_file(descriptors, path, None).map_err(|source| ViewError::History {
        path: path.into(),
        source,
    })?;
    Ok(run.history.encoded().to_vec())
}
