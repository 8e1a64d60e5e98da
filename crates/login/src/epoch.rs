//! Epoch counter for cache invalidation: it advances whenever an authentication result may change, and wakes waiters.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Counts changes of what authentication depends on: the rules, the admin keys and the JWKS sources.
#[derive(Debug, Default)]
pub struct Epoch {
    count: AtomicU64,
    raised: Notify,
}

impl Epoch {
    /// The current epoch.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Advances the epoch.
    pub fn raise(&self) {
        self.count.fetch_add(1, Ordering::Release);
        self.raised.notify_waiters();
    }

    /// Waits until the epoch differs from `epoch`.
    pub async fn changed_since(&self, epoch: u64) {
        loop {
            // Subscribe before reading, so that no change is missed.
            let raised = self.raised.notified();
            if self.now() != epoch {
                return;
            }
            raised.await;
        }
    }
}
