//! `mainstay view PATH`: a report of `mainstay test`, or a history file, in the web interface, without a server.

use std::io::IsTerminal;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use mainstay_http::Events;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_ui::{Document, DocumentRun};

use super::replay::sources::read_file;
use super::test::report::{INDEX, Index};
use super::workflow::import;
use crate::Failure;
use crate::output::say;
use crate::serve::signals::{stop_requested, stop_signal};
use crate::serve::ui::UiSocket;

/// Of a longer chain the last runs are shown, and those with faults.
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

/// Serves until SIGINT or SIGTERM.
pub fn run(flags: &ViewFlags) -> Result<(), Failure> {
    let document = read(&flags.path)?;
    TokioRuntime::new(1).block_on(async {
        let stop =
            stop_signal(false).map_err(|error| format!("signals cannot be handled: {error}"))?;
        let socket = UiSocket::of_document(
            SocketAddr::from((Ipv4Addr::LOCALHOST, flags.port.unwrap_or(0))),
            document,
        )
        .await?;
        say(format_args!("{}  (Ctrl-C stops it)", socket.address()));
        if !flags.no_browser && std::io::stdout().is_terminal() {
            let mut opener = Command::new(if cfg!(target_os = "macos") {
                "open"
            } else {
                "xdg-open"
            });
            opener
                .arg(socket.address())
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            let _may_be_missing = opener.spawn();
        }
        socket
            .serve_document(stop_requested(stop))
            .await
            .map_err(|error| error.to_string())
    })
}

fn read(path: &Path) -> Result<Document, Failure> {
    let descriptor = Events::new()?;
    let events = |file: &Path| {
        let run = read_file(&descriptor, file, None)
            .map_err(|wrong| format!("{}: {wrong}", file.display()))?;
        Ok::<_, Failure>(run.history.encoded().to_vec())
    };
    if !path.is_dir() {
        let run = DocumentRun {
            events: events(path)?,
            ..DocumentRun::default()
        };
        return Ok(Document {
            title: path.display().to_string(),
            facts: Vec::new(),
            runs: vec![run],
        });
    }
    let index = import::read(&path.join(INDEX))
        .and_then(|text| Ok(serde_json::from_slice::<Index>(&text)?));
    let index = index.map_err(|error| {
        format!(
            "{} must be a history file or a report: {INDEX}: {error}",
            path.display()
        )
    })?;
    let mut runs = Vec::new();
    for (column, files) in [
        ("Without faults", index.without_faults),
        ("With faults", index.with_faults),
    ] {
        let count = files.len();
        let shown = files
            .into_iter()
            .zip(1..)
            .filter(|(file, number)| !file.faults.is_empty() || number + RUNS_MAX > count);
        for (file, number) in shown.take(2 * RUNS_MAX) {
            let events = events(&path.join(Path::new(&file.name).file_name().unwrap_or_default()))?;
            runs.push(DocumentRun {
                column,
                title: format!("Run {number} of {count}"),
                events,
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
