//! The watchdog of a run: a timeout in real time that leaves out the time in which the run waited for a CPU.
//!
//! Seeds may be played at the lowest priority, where a sound run gets a hundredth of a core for minutes.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Waits for a thread's result until it has run or slept for `timeout`.
///
/// `statistics` is the thread's `schedstat` file. Without it, waits for a CPU count towards the timeout.
pub(crate) fn receive<T>(
    result: &Receiver<T>,
    timeout: Duration,
    statistics: Option<&Path>,
) -> Result<T, RecvTimeoutError> {
    let begun = Instant::now();
    loop {
        let starved = statistics.and_then(run_queue_delay).unwrap_or_default();
        let remaining = (timeout + starved).saturating_sub(begun.elapsed());
        match result.recv_timeout(remaining) {
            Err(RecvTimeoutError::Timeout) if !remaining.is_zero() => {}
            received => return received,
        }
    }
}

/// Reads for how long a thread has waited for a CPU, which is the second field of its `schedstat` file.
fn run_queue_delay(statistics: &Path) -> Option<Duration> {
    let text = std::fs::read_to_string(statistics).ok()?;
    text.split_whitespace()
        .nth(1)?
        .parse()
        .ok()
        .map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn only_waiting_for_a_cpu_extends_the_timeout() {
        let (sender, receiver) = channel();
        let timeout = Duration::from_millis(1);
        assert_eq!(
            receive(&receiver, timeout, None),
            Err(RecvTimeoutError::Timeout)
        );
        let statistics =
            std::env::temp_dir().join(format!("mainstay-schedstat-{}", std::process::id()));
        std::fs::write(&statistics, "5 600000000000 7\n").expect("is written");
        std::thread::spawn(move || {
            std::thread::sleep(50 * timeout);
            sender.send(())
        });
        let received = receive(&receiver, timeout, Some(&statistics));
        std::fs::remove_file(statistics).expect("is removed");
        assert_eq!(received, Ok(()));
    }
}
