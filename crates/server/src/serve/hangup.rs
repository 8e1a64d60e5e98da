//! SIGHUP asks a service to read its files again. It also comes when a terminal closes; a server that was started there
//! must end then, as every other program does, and not stay behind with its port.

use std::fs::File;
use std::future::pending;

use rustix::process::{Signal as Kind, getpid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Requests to read files again.
pub struct Hangups {
    /// None if the signal is ignored.
    signal: Option<Signal>,
    began_in_terminal: bool,
}

impl Hangups {
    /// Takes the signal from now on. Whoever ignores it, as `nohup` does, wants it ignored here, too.
    pub fn listen() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let signal = if is_ignored(&status) { None } else { signal(SignalKind::hangup()).ok() };
        Self { signal, began_in_terminal: has_terminal() }
    }

    /// Resolves at the next request. If the terminal has closed instead, the server is told to stop.
    pub async fn next(&mut self) {
        let Some(signal) = &mut self.signal else { return pending().await };
        signal.recv().await;
        if self.began_in_terminal && !has_terminal() {
            // As from outside: the second signal still ends the process at once.
            let _ = kill_process(getpid(), Kind::TERM);
            pending::<()>().await;
        }
    }
}

/// Once a terminal has closed, its processes have none any more.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether the process was started with SIGHUP ignored, as Linux tells it: a mask in which the lowest bit is signal 1.
fn is_ignored(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_hangup_is_seen() {
        assert!(is_ignored("Name:\tmainstay\nSigIgn:\t0000000000001001\nSigCgt:\t0\n"));
        assert!(!is_ignored("SigIgn:\t0000000000001000\n"));
        assert!(!is_ignored(""));
    }
}
