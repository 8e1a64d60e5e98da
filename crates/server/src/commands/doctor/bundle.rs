//! The support bundle: doctor's findings, versions, settings, status, metrics and the end of the log. None of these
//! contains payloads.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_base::features;
use mainstay_load_generator::page;
use tokio::time::timeout;

use super::error::DoctorError;
use super::findings::Findings;
use super::subject::Subject;
use super::{ports, secrets};
use crate::client::Target;
use crate::commands::cluster::json;
use crate::output::{printable_record, tell};
use crate::processes::{Listener, Process};

/// The directory that the bundle unpacks to.
const FOLDER: &str = "mainstay-report";
/// How much of the end of a log file goes into the bundle.
const LOG_BYTES_MAX: u64 = 1 << 20;
const JOURNAL_LINES: &str = "5000";
const OWNER_ONLY_MODE: u32 = 0o600;
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

/// What the checks have gathered, from which the bundle is made.
pub struct Evidence<'a> {
    pub findings: &'a Findings,
    pub subject: &'a Subject,
    pub target: &'a Target,
    pub status: Option<&'a GetClusterStatusResponse>,
    pub listeners: &'a [Listener],
    /// The log file that `--log` names.
    pub log: Option<&'a Path>,
}

/// No port has given metrics. The message takes their place in the bundle.
#[derive(Debug, Default, thiserror::Error)]
#[error("no port with metrics was found\n{}", .attempts.concat())]
struct NoMetrics {
    /// A line for each port that has failed.
    attempts: Vec<String>,
}

/// Writes the bundle, and returns the names of its files.
pub async fn write(path: &Path, evidence: &Evidence<'_>) -> Result<Vec<&'static str>, DoctorError> {
    let mut files = vec![
        ("doctor.txt", evidence.findings.text()),
        ("doctor.json", evidence.findings.json()),
        ("versions.txt", versions()),
    ];
    if let Some(Ok(inspection)) = &evidence.subject.start {
        files.push(("settings.txt", inspection.lines.clone()));
    }
    if let Some(status) = evidence.status {
        files.push(("status.json", json::status(status)));
    }

    let metrics = metrics(evidence).await.unwrap_or_else(|error| {
        tell(
            "the bundle has no metrics, and metrics.txt says why: the server needs --metrics-port, and this command \
             --data-dir or a key with the role cluster:read",
        );
        error.to_string()
    });
    files.push(("metrics.txt", metrics));
    if let Some(text) = log(evidence)? {
        files.push(("log.txt", text));
    }

    write_tarball(path, &files).map_err(|source| DoctorError::WriteBundle {
        path: path.into(),
        source,
    })?;
    Ok(files.into_iter().map(|(name, _)| name).collect())
}

/// Writes the files as a gzipped tar that only its owner can read. Secrets of a recognized form are redacted.
fn write_tarball(path: &Path, files: &[(&'static str, String)]) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(OWNER_ONLY_MODE)
        .open(path)?;
    let mut tarball = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());

    for (name, text) in files {
        let text = secrets::without(&printable_record(text));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(OWNER_ONLY_MODE);
        header.set_mtime(now);
        tarball.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
    }

    tarball.into_inner()?.finish()?.flush()
}

/// Describes this release and this machine.
fn versions() -> String {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    format!(
        "mainstay {}, which knows feature level {}\nsystem {} {} {}\nCPUs {cpus}\n",
        env!("CARGO_PKG_VERSION"),
        features::NEWEST,
        std::env::consts::OS,
        std::env::consts::ARCH,
        mainstay_platform::description(),
    )
}

/// Fetches the server's metrics: from the admin socket, from the port that the settings name, or from any port of the
/// server's process.
async fn metrics(evidence: &Evidence<'_>) -> Result<String, NoMetrics> {
    if let Some(text) = evidence.target.local_metrics().await {
        return Ok(text);
    }

    let configured = evidence
        .subject
        .settings()
        .into_iter()
        .flat_map(ports::of)
        .filter(|(_, purpose)| *purpose == "metrics")
        .map(|(address, _)| address);
    let process = evidence.subject.process.as_ref();
    let of_process = evidence
        .listeners
        .iter()
        .filter(|listener| process.is_some() && listener.process.as_ref() == process)
        .map(|listener| listener.address);

    let mut error = NoMetrics::default();
    for address in configured.chain(of_process) {
        let address = address.to_string();
        match timeout(METRICS_TIMEOUT, page(evidence.target, &address, "/metrics")).await {
            Ok(Ok(text)) => return Ok(text),
            Ok(Err(reason)) => error.attempts.push(format!("{reason}\n")),
            // The port speaks another protocol.
            Err(_) => {}
        }
    }
    Err(error)
}

/// Returns the end of the file that `--log` names, or else of the server's own log file or journal.
fn log(evidence: &Evidence<'_>) -> Result<Option<String>, DoctorError> {
    if let Some(path) = evidence.log {
        return tail(path).map(Some).map_err(|source| DoctorError::ReadLog {
            path: path.into(),
            source,
        });
    }

    let Some(process) = &evidence.subject.process else {
        return Ok(None);
    };
    let from_file = process.log().and_then(|path| tail(&path).ok());
    Ok(from_file.or_else(|| journal(process)))
}

/// Returns the whole lines within the last [`LOG_BYTES_MAX`] of a file.
fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(from))?;

    let mut end = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut end)?;
    let text = String::from_utf8_lossy(&end);
    if from == 0 {
        return Ok(text.into_owned());
    }

    // The read probably began within a line.
    let (_, whole_lines) = text.split_once('\n').unwrap_or_default();
    Ok(whole_lines.to_owned())
}

/// Returns the last lines that systemd's journal has of a process, if it has any.
fn journal(process: &Process) -> Option<String> {
    let filter = format!("_PID={}", process.id);
    let output = Command::new("journalctl")
        .args(["--quiet", "--no-pager", "--lines", JOURNAL_LINES, &filter])
        .output()
        .ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned()).filter(|text| !text.is_empty())
}
