//! Loads and saves the clock history, by which the next start detects a jump of the clock (`clock::jumps`).

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mainstay_runtime::Runtime;

use crate::clock::jumps::{ClockHistory, ClockHistoryStore, SAVE_EVERY};
use crate::node::Node;

/// Loads the saved history. A data directory without one starts from `log_ns`, the latest time in its logs.
pub(crate) async fn load<R: Runtime>(
    store: Arc<dyn ClockHistoryStore>,
    log_ns: i64,
) -> ClockHistory {
    let history = store.load();
    if history.last_ns != 0 || log_ns == 0 {
        return history;
    }

    let history = ClockHistory {
        last_ns: log_ns,
        ..history
    };
    // Persist the history now: the next entry overwrites the logs' time with that of a clock which may be wrong.
    save::<R>(store, history.clone()).await;
    history
}

/// Saves the history now and then, and after each jump, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        // The call is made for its side effect: it adds a reading of the clock to the history.
        let _ = node.retention_time();
        save::<R>(
            Arc::clone(&node.config().clock_history),
            node.0.retention_clock.history(),
        )
        .await;

        node.sleep_or_wake(
            SAVE_EVERY.get(),
            node.0.retention_clock.must_save.notified(),
        )
        .await;
    }
}

/// Persists the history. A failure is only logged.
// Not an `async fn`: the compiler would not find the future of a node's start to be `Send`.
fn save<R: Runtime>(
    store: Arc<dyn ClockHistoryStore>,
    history: ClockHistory,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Err(error) = R::disk(move || store.save(&history)).await {
            tracing::warn!(component = "clock", %error, "the clock history was not saved; a restart may pause retention");
        }
    })
}
