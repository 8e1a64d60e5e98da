//! Runs a user's command, such as a test suite or a worker, against a server that this process has started. The command
//! gets its own process group, so that everything it starts can be killed with it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::process::{self, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

/// How often to check whether the process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The most bytes of output that an error message quotes.
const TAIL_BYTES: u64 = 8 << 10;
/// The most lines of output that an error message quotes.
const TAIL_LINES: usize = 20;
/// The prefixes of the variables that configure the connection to another server.
const CONNECTION_VARIABLES: [&str; 4] = [
    "TEMPORAL_API_KEY",
    "TEMPORAL_TLS",
    "TEMPORAL_PROFILE",
    "TEMPORAL_GRPC_META",
];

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

/// A running command. Dropping it kills its process group, and blocks for up to [`GRACE_PERIOD`].
pub struct Child {
    process: process::Child,
    /// The file that receives stdout and stderr.
    output: File,
}

/// Prepares the command `words` to connect to `server`. Credentials and profiles for other servers are removed from its
/// environment.
pub fn command(words: &[OsString], server: SocketAddr) -> Command {
    let mut command = Command::new(words.first().cloned().unwrap_or_default());

    for (name, _) in std::env::vars_os() {
        let has_prefix = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if CONNECTION_VARIABLES.iter().any(has_prefix) {
            command.env_remove(name);
        }
    }

    command
        .args(words.iter().skip(1))
        .env("TEMPORAL_ADDRESS", server.to_string())
        .env("TEMPORAL_CONFIG_FILE", "/dev/null");
    command
}

/// Joins words into a command line that a shell splits into the same words.
pub fn quoted(words: &[OsString]) -> String {
    let quote = |word: &OsString| {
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

    words.iter().map(quote).collect::<Vec<_>>().join(" ")
}

impl Child {
    /// Starts the command. Its stdout and stderr go to `output`, which must also be open for reading.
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

    /// The id of its process group.
    pub fn group(&self) -> u32 {
        self.process.id()
    }

    /// Waits until the process exits. Processes that it has started may still run.
    pub async fn ended(&mut self) -> ExitStatus {
        loop {
            if let Ok(Some(status)) = self.process.try_wait() {
                return status;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The last `bytes_max` bytes of the output, without color codes.
    pub fn output(&self, bytes_max: u64) -> String {
        let length = self.output.metadata().map_or(0, |metadata| metadata.len());
        let mut bytes = vec![0; length.min(bytes_max) as usize];
        let _unreadable = self
            .output
            .read_exact_at(&mut bytes, length.saturating_sub(bytes_max));

        without_colors(&String::from_utf8_lossy(&bytes))
    }

    /// The last lines of the output, as a clause to append to an error message.
    pub fn tail(&self) -> String {
        let text = self.output(TAIL_BYTES);
        let lines: Vec<&str> = text.lines().collect();
        let last_lines: String = lines[lines.len().saturating_sub(TAIL_LINES)..]
            .iter()
            .map(|line| format!("\n    {line}"))
            .collect();

        if last_lines.is_empty() {
            "; it printed nothing".into()
        } else {
            format!("; its last output:{last_lines}")
        }
    }
}

/// Removes ANSI escape sequences. Some SDKs color their log even when it goes to a file.
fn without_colors(text: &str) -> String {
    // A sequence begins with `ESC [` and ends with the first letter.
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
        // The results of all signals are ignored, since the processes may have exited already.
        let group = Pid::from_child(&self.process);
        let _ = kill_process_group(group, Signal::TERM);

        let signalled_at = Instant::now();
        loop {
            let is_running = self.process.try_wait().is_ok_and(|status| status.is_none())
                || test_kill_process_group(group).is_ok();
            if !is_running || signalled_at.elapsed() >= GRACE_PERIOD {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        // The process itself is killed too, in case it has left its group.
        let _ = kill_process_group(group, Signal::KILL);
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
