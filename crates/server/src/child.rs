//! A user's command that runs against a server of ours: in a process group of its own, so that nothing of it is left behind.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(1);
const TAIL_BYTES: u64 = 8 << 10;
const TAIL_LINES: usize = 20;

/// Why the user's command did not start.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    #[error(
        "the command {program:?} was not found; give the program and each of its arguments behind --"
    )]
    NotFound { program: String },
    #[error("the command {program:?} cannot be started: {source}")]
    Failed { program: String, source: io::Error },
}

/// Dropping it ends the process and all that it has started.
pub struct Child {
    process: process::Child,
    output: File,
}

/// The command, told of this server alone: credentials and profiles that are meant for another are taken out of its environment.
pub fn command(words: &[OsString], server: SocketAddr) -> Command {
    let mut command = Command::new(words.first().cloned().unwrap_or_default());
    let of_connection = [
        "TEMPORAL_API_KEY",
        "TEMPORAL_TLS",
        "TEMPORAL_PROFILE",
        "TEMPORAL_GRPC_META",
    ];
    for (name, _) in std::env::vars_os() {
        if of_connection
            .iter()
            .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
        {
            command.env_remove(name);
        }
    }
    command
        .args(words.iter().skip(1))
        .env("TEMPORAL_ADDRESS", server.to_string())
        .env("TEMPORAL_CONFIG_FILE", "/dev/null");
    command
}

/// Words as a shell takes them.
pub fn quoted(words: &[OsString]) -> String {
    let one = |word: &OsString| {
        let word = word.to_string_lossy();
        let is_plain = !word.is_empty()
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_./=:,+@".contains(c));
        if is_plain {
            word.into_owned()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    };
    words.iter().map(one).collect::<Vec<_>>().join(" ")
}

impl Child {
    /// `output` gets stdout and stderr, and must be readable.
    pub fn spawn(command: &mut Command, output: File) -> Result<Self, SpawnError> {
        let mut spawn = || {
            command
                .stdin(Stdio::null())
                .stdout(output.try_clone()?)
                .stderr(output.try_clone()?)
                .process_group(0)
                .spawn()
        };
        match spawn() {
            Ok(process) => Ok(Self { process, output }),
            Err(error) => Err(not_started(command, error)),
        }
    }

    /// Waits for the process itself.
    pub async fn ended(&mut self) -> ExitStatus {
        loop {
            if let Ok(Some(status)) = self.process.try_wait() {
                return status;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// The end of its output, without colors.
    pub fn output(&self, bytes_max: u64) -> String {
        let length = self.output.metadata().map_or(0, |it| it.len());
        let mut bytes = vec![0; length.min(bytes_max) as usize];
        let _unreadable = self
            .output
            .read_exact_at(&mut bytes, length.saturating_sub(bytes_max));
        without_colors(&String::from_utf8_lossy(&bytes))
    }

    /// The end of its output, for a message.
    pub fn tail(&self) -> String {
        let text = self.output(TAIL_BYTES);
        let lines: Vec<&str> = text.lines().collect();
        let last: String = lines[lines.len().saturating_sub(TAIL_LINES)..]
            .iter()
            .map(|line| format!("\n    {line}"))
            .collect();
        if last.is_empty() {
            "; it printed nothing".into()
        } else {
            format!("; its last output:{last}")
        }
    }
}

/// Some SDKs color their log also in a file.
fn without_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| {
        part.split_once(|c: char| c.is_ascii_alphabetic())
            .map_or(part, |(_, text)| text)
    });
    std::iter::once(first).chain(rest).collect()
}

fn not_started(command: &Command, source: io::Error) -> SpawnError {
    let program = command.get_program().to_string_lossy().into_owned();
    match source.kind() {
        ErrorKind::NotFound => SpawnError::NotFound { program },
        _ => SpawnError::Failed { program, source },
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let group = Pid::from_child(&self.process);
        let (_may_be_gone, began) = (kill_process_group(group, Signal::TERM), Instant::now());
        while (self.process.try_wait().is_ok_and(|status| status.is_none())
            || test_kill_process_group(group).is_ok())
            && began.elapsed() < GRACE
        {
            std::thread::sleep(LOOK_EVERY);
        }
        let _may_be_gone = (
            kill_process_group(group, Signal::KILL),
            self.process.kill(),
            self.process.wait(),
        );
    }
}
