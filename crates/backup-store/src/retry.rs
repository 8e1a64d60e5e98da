//! Retries for commands. A restore sends thousands of requests, and needs every one of them to succeed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use mainstay_base::Backoff;
use tokio::time::{Instant, sleep};

use crate::fault::Fault;

/// How long a request is retried before the store has ever responded. The address may be wrong, and nothing is lost yet.
const AT_FIRST_FOR: Duration = Duration::from_secs(5);
/// How long a request that makes no progress is retried after that.
const LATER_FOR: Duration = Duration::from_mins(15);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
const NOTIFY_EVERY: Duration = Duration::from_secs(30);

/// What the requests to one store share.
pub(crate) struct RetryPolicy {
    notify: fn(&str),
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
    /// `notify` tells the user why nothing moves.
    pub(crate) fn new(notify: fn(&str)) -> Self {
        Self {
            notify,
            notified: Mutex::default(),
            has_responded: AtomicBool::new(false),
        }
    }

    /// The store has served a request.
    pub(crate) fn responded(&self) {
        self.has_responded.store(true, Ordering::Relaxed);
    }

    /// Waits until the request is to be sent again, or returns the fault if it is not.
    pub(crate) async fn wait(&self, attempts: &mut Attempts, fault: Fault) -> Result<(), Fault> {
        let has_responded = self.has_responded.load(Ordering::Relaxed);
        let limit = if has_responded {
            LATER_FOR
        } else {
            AT_FIRST_FOR
        };
        let reason = match fault {
            Fault::Transient(reason) if attempts.begun.elapsed() < limit => reason,
            fault => return Err(fault),
        };
        if has_responded && self.is_notice_due() {
            (self.notify)(&format!(
                "a request to the object store failed: {reason}; retrying for up to {} minutes",
                LATER_FOR.as_secs() / 60
            ));
        }
        sleep(attempts.backoff.advance()).await;
        Ok(())
    }

    fn is_notice_due(&self) -> bool {
        let mut notified = self.notified.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = notified.is_none_or(|last| last.elapsed() >= NOTIFY_EVERY);
        if is_due {
            *notified = Some(Instant::now());
        }
        is_due
    }
}
