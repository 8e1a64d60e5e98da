//! SIGHUP asks a service to read its files again. It also comes when a terminal closes; a server that was started there
//! must end then, as every other program does, and not stay behind with its port.

use std::fs::File;
use std::future::pending;

use rustix::process::{Signal as Kind, getpid, kill_process};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The stream of reload requests that arrive as SIGHUP.
pub struct Hangups {
    /// None if the signal is ignored.
    signal: Option<Signal>,
    began_in_terminal: bool,
}

impl Hangups {
    /// Installs the signal handler, unless the process was started with SIGHUP ignored, as by `nohup`.
    pub fn listen() -> Self {
        let signal = if mainstay_platform::is_hangup_ignored() {
            None
        } else {
            signal(SignalKind::hangup()).ok()
        };

        Self {
            signal,
            began_in_terminal: has_terminal(),
        }
    }

    /// Resolves at the next request. If the terminal has closed instead, the server is told to stop.
    pub async fn next(&mut self) {
        let Some(signal) = &mut self.signal else {
            return pending().await;
        };
        signal.recv().await;

        if self.began_in_terminal && !has_terminal() {
            // Stop through SIGTERM, so that a second signal still ends the process at once.
            let _ = kill_process(getpid(), Kind::TERM);
            pending::<()>().await;
        }
    }
}

/// Whether the process has a controlling terminal. It loses it when the terminal closes.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}
