//! Retries for commands. A restore sends thousands of requests, and needs every one of them to succeed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use mainstay_base::Backoff;
use tokio::time::{Instant, sleep};

use crate::fault::Fault;

/// How long a request is retried before the store has ever responded. The address may be wrong, and nothing is lost yet.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request that makes no progress is retried once the store has responded.
const RETRY_TIMEOUT: Duration = Duration::from_mins(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
/// The user is told about retries at most this often.
const NOTIFY_EVERY: Duration = Duration::from_secs(30);

/// The retry state that all requests to one store share.
pub(crate) struct RetryPolicy {
    notify: fn(&str),
    /// When `notify` was last called.
    notified: Mutex<Option<Instant>>,
    has_responded: AtomicBool,
}

/// The attempts of one request.
pub(crate) struct Attempts {
    begun: Instant,
    backoff: Backoff,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self {
            begun: Instant::now(),
            backoff: BACKOFF,
        }
    }
}

impl RetryPolicy {
    /// `notify` is called with a sentence that tells the user why the command makes no progress.
    pub(crate) fn new(notify: fn(&str)) -> Self {
        Self {
            notify,
            notified: Mutex::default(),
            has_responded: AtomicBool::new(false),
        }
    }

    /// Records that the store has served a request.
    pub(crate) fn responded(&self) {
        self.has_responded.store(true, Ordering::Relaxed);
    }

    /// Waits until the request is to be sent again, or returns the fault if it is not.
    pub(crate) async fn wait(&self, attempts: &mut Attempts, fault: Fault) -> Result<(), Fault> {
        // Until the store has responded once, the address may be wrong, so retries end soon and are not announced.
        let has_responded = self.has_responded.load(Ordering::Relaxed);
        let timeout = if has_responded {
            RETRY_TIMEOUT
        } else {
            FIRST_CONTACT_TIMEOUT
        };
        let reason = match fault {
            Fault::Transient(reason) if attempts.begun.elapsed() < timeout => reason,
            fault => return Err(fault),
        };

        if has_responded && self.is_notice_due() {
            (self.notify)(&format!(
                "a request to the object store failed: {reason}; retrying for up to {} minutes",
                RETRY_TIMEOUT.as_secs() / 60
            ));
        }

        sleep(attempts.backoff.advance()).await;
        Ok(())
    }

    /// Whether to notify the user now. If so, the next notice is not due for [`NOTIFY_EVERY`].
    fn is_notice_due(&self) -> bool {
        let mut notified = self.notified.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = notified.is_none_or(|last| last.elapsed() >= NOTIFY_EVERY);
        if is_due {
            *notified = Some(Instant::now());
        }
        is_due
    }
}
