//! Runs a brief disk operation on the calling worker thread, which saves two thread wake-ups.
//!
//! The other workers may all be asleep, and then nobody polls sockets and timers. So a monitor wakes one if the operation lasts.

use std::sync::{Condvar, LazyLock, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use mainstay_base::sync::lock;
use tokio::runtime::Handle;

/// A disk that stalls holds other tasks up for so long.
const CHECK_EVERY: Duration = Duration::from_millis(25);

static STATE: Mutex<State> = Mutex::new(State {
    blocked: None,
    is_monitored: false,
    was_used: false,
});
static BEGUN: Condvar = Condvar::new();
static HAS_MONITOR: LazyLock<bool> =
    LazyLock::new(|| crate::spawn_supervised_thread("inline-io", monitor).is_ok());

struct State {
    /// The runtime whose worker is in an operation.
    blocked: Option<Handle>,
    is_monitored: bool,
    /// Since the monitor's last check.
    was_used: bool,
}

/// Its holder may block its worker. A process has one at a time.
pub(crate) struct Permit(());

impl Permit {
    /// None if no worker can be spared.
    pub(crate) fn try_acquire() -> Option<Self> {
        let runtime = Handle::try_current()
            .ok()
            .filter(|runtime| runtime.metrics().num_workers() > 1 && *HAS_MONITOR)?;
        let mut state = lock(&STATE);
        if state.blocked.is_some() {
            return None;
        }
        if !state.is_monitored {
            BEGUN.notify_one();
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

fn monitor() {
    loop {
        drop(
            BEGUN
                .wait_while(lock(&STATE), |state| !state.is_monitored)
                .unwrap_or_else(PoisonError::into_inner),
        );
        thread::sleep(CHECK_EVERY);
        let mut state = lock(&STATE);
        match &state.blocked {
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
