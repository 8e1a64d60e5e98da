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

use super::findings::Findings;
use super::subject::Subject;
use super::{ports, secrets};
use crate::Failure;
use crate::client::Target;
use crate::commands::cluster::json;
use crate::output::{printable_record, tell};
use crate::processes::{Listener, Process};

/// The directory that the archive unpacks to.
const FOLDER: &str = "mainstay-report";
/// The end of a log that is taken.
const LOG_LONGEST: u64 = 1 << 20;
const JOURNAL_LINES: &str = "5000";
const FOR_OWNER: u32 = 0o600;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// What is known, for the archive.
pub struct Evidence<'a> {
    pub found: &'a Findings,
    pub subject: &'a Subject,
    pub target: &'a Target,
    pub status: Option<&'a GetClusterStatusResponse>,
    pub listeners: &'a [Listener],
    pub log: Option<&'a Path>,
}

/// Writes the archive; answers the names of its files.
pub async fn write(path: &Path, known: &Evidence<'_>) -> Result<Vec<&'static str>, Failure> {
    let mut files = vec![
        ("doctor.txt", known.found.text()),
        ("doctor.json", known.found.json()),
        ("versions.txt", versions()),
    ];
    if let Some(Ok(looked)) = &known.subject.start {
        files.push(("settings.txt", looked.lines.clone()));
    }
    files.extend(
        known
            .status
            .map(|found| ("status.json", json::status(found))),
    );
    let metrics = metrics(known).await.unwrap_or_else(|reasons| {
        tell(
            "the bundle has no metrics, and metrics.txt says why: the server needs --metrics-port, and this command \
             --data-dir or a key with the role cluster:read",
        );
        reasons
    });
    files.push(("metrics.txt", metrics));
    files.extend(log(known)?.map(|text| ("log.txt", text)));
    let written = archive(path, &files);
    written.map_err(|error| {
        format!(
            "{} cannot be written: {error}; choose another --bundle",
            path.display()
        )
    })?;
    Ok(files.into_iter().map(|(name, _)| name).collect())
}

fn archive(path: &Path, files: &[(&'static str, String)]) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(FOR_OWNER)
        .open(path)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());
    for (name, text) in files {
        let text = secrets::without(&printable_record(text));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(FOR_OWNER);
        header.set_mtime(now);
        archive.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}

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

/// From the admin socket, from the port that the settings name, or from whichever port of the server's process has
/// them. Otherwise what each attempt met.
async fn metrics(known: &Evidence<'_>) -> Result<String, String> {
    if let Some(text) = known.target.local_metrics().await {
        return Ok(text);
    }
    let named = known.subject.settings().into_iter().flat_map(ports::of);
    let named = named
        .filter(|(_, purpose)| *purpose == "metrics")
        .map(|(address, _)| address);
    let process = known.subject.process.as_ref();
    let own = known
        .listeners
        .iter()
        .filter(|known| process.is_some() && known.process.as_ref() == process);
    let mut missing = String::from("no port with metrics was found\n");
    for address in named.chain(own.map(|known| known.address)) {
        match timeout(
            ANSWER_WITHIN,
            page(known.target, &address.to_string(), "/metrics"),
        )
        .await
        {
            Ok(Ok(text)) => return Ok(text),
            Ok(Err(reason)) => missing += &format!("{reason}\n"),
            // It speaks something else.
            Err(_) => {}
        }
    }
    Err(missing)
}

/// The newest lines of the named log, or of where the server's process writes to.
fn log(known: &Evidence<'_>) -> Result<Option<String>, Failure> {
    let process = known.subject.process.as_ref();
    if let Some(path) = known.log {
        return tail(path)
            .map(Some)
            .map_err(|error| format!("the log {} cannot be read: {error}", path.display()));
    }
    let own = process
        .and_then(Process::log)
        .and_then(|path| tail(&path).ok());
    Ok(own.or_else(|| process.and_then(journal)))
}

fn tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let from = file.metadata()?.len().saturating_sub(LOG_LONGEST);
    file.seek(SeekFrom::Start(from))?;
    let mut end = Vec::new();
    file.take(LOG_LONGEST).read_to_end(&mut end)?;
    let text = String::from_utf8_lossy(&end);
    // The first line is cut, unless it is the file's.
    Ok(if from == 0 {
        text.into_owned()
    } else {
        text.split_once('\n')
            .map(|(_, rest)| rest.to_owned())
            .unwrap_or_default()
    })
}

/// What systemd has of a process.
fn journal(process: &Process) -> Option<String> {
    let of = format!("_PID={}", process.id);
    let output = Command::new("journalctl")
        .args(["--quiet", "--no-pager", "--lines", JOURNAL_LINES, &of])
        .output()
        .ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned()).filter(|text| !text.is_empty())
}
