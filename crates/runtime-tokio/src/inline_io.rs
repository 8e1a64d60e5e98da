//! Runs a brief disk operation on the calling worker thread, which saves two thread wake-ups.
//!
//! The other workers may all be asleep, and then no thread polls sockets and timers. So a monitor thread wakes one of
//! them if the operation lasts.

use std::sync::{Condvar, LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use mainstay_base::sync::lock;
use tokio::runtime::Handle;

/// How often the monitor looks for a blocked worker. A disk that stalls delays other tasks by about this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

static STATE: Mutex<State> = Mutex::new(State {
    blocked: None,
    is_monitored: false,
    was_used: false,
});
/// Wakes the monitor, which is parked while no inline operations run.
static MONITOR_WAKE_UP: Condvar = Condvar::new();
/// Starts the monitor thread on first use, and holds whether that succeeded.
static HAS_MONITOR: LazyLock<bool> =
    LazyLock::new(|| crate::spawn_supervised_thread("inline-io", monitor).is_ok());

/// What the permit's holder and the monitor share.
struct State {
    /// The runtime whose worker is in an operation now.
    blocked: Option<Handle>,
    /// Whether the monitor is checking, and not parked.
    is_monitored: bool,
    /// Whether an operation has begun since the monitor last found no worker blocked.
    was_used: bool,
}

/// The right to block the current worker thread. A process has at most one at a time.
pub(crate) struct Permit(());

impl Permit {
    /// Returns `None` if no worker can be spared: the runtime has only one, another is already blocked, or the monitor
    /// could not be started.
    pub(crate) fn try_acquire() -> Option<Self> {
        let runtime = Handle::try_current()
            .ok()
            .filter(|runtime| runtime.metrics().num_workers() > 1 && *HAS_MONITOR)?;

        let mut state = lock(&STATE);
        if state.blocked.is_some() {
            return None;
        }

        if !state.is_monitored {
            MONITOR_WAKE_UP.notify_one();
        }
        *state = State {
            blocked: Some(runtime),
            is_monitored: true,
            was_used: true,
        };
        Some(Self(()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&STATE).blocked = None;
    }
}

/// The monitor thread: wakes another worker while one is blocked, and parks after an interval without operations.
fn monitor() {
    loop {
        drop(
            MONITOR_WAKE_UP
                .wait_while(lock(&STATE), |state| !state.is_monitored)
                .unwrap_or_else(PoisonError::into_inner),
        );
        thread::sleep(CHECK_INTERVAL);

        let mut state = lock(&STATE);
        match &state.blocked {
            // An empty task wakes a sleeping worker, which then polls sockets and timers.
            Some(runtime) => drop(runtime.spawn(async {})),
            None => state.is_monitored = std::mem::take(&mut state.was_used),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use mainstay_runtime::Runtime;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn inline_operation_that_stalls_leaves_timers_running() {
        let (fired, timer) = mpsc::channel();
        let stalled = tokio::spawn(async move {
            // So the worker that polls the timers is the one that blocks.
            tokio::time::sleep(Duration::from_millis(50)).await;
            let worker = thread::current().id();
            crate::TokioRuntime::brief_disk(move || {
                (
                    thread::current().id() == worker,
                    timer.recv_timeout(Duration::from_secs(20)),
                )
            })
            .await
        });
        tokio::time::sleep(Duration::from_millis(150)).await;
        fired.send(()).expect("the timer fires during the stall");
        assert_eq!(stalled.await.expect("ends"), (true, Ok(())));
    }
}
