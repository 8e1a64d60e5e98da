//! The shutdown signal. When it begins, accepting ends, long polls answer empty, and connections shut down gracefully.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::FutureExt;
use mainstay_engine::Error;
use mainstay_runtime::{Select2, select2};
use tokio::sync::Notify;

/// The error of a call that the shutdown cuts short. Clients retry it, at another node if there is one.
pub(crate) fn stopping() -> Error {
    Error::Unavailable("server is shutting down".into())
}

/// A signal that any number of tasks can wait for. Once it has begun, it stays so. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShutdownSignal(Arc<State>);

#[derive(Debug, Default)]
struct State {
    begun: AtomicBool,
    notify: Notify,
}

impl ShutdownSignal {
    /// Begins the shutdown, and wakes all waiting tasks.
    pub(crate) fn begin(&self) {
        self.0.begun.store(true, Ordering::Release);
        self.0.notify.notify_waiters();
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.0.begun.load(Ordering::Acquire)
    }

    /// Returns when the server begins to stop.
    pub(crate) async fn begun(&self) {
        let mut notified = pin!(self.0.notify.notified());
        // The wait is registered before the flag is read, so that no signal is missed.
        notified.as_mut().enable();
        if !self.has_begun() {
            notified.await;
        }
    }

    /// Runs a long poll to its end. If the server begins to stop meanwhile, it ends with `empty`, as when its time is up:
    /// SDKs retry an error only within seconds of the call's beginning, and poll again after such a response. A poll
    /// that begins later is refused, or its caller would poll in a loop.
    pub(crate) async fn long_poll<T>(
        &self,
        poll: impl Future<Output = Result<T, Error>>,
        empty: impl FnOnce() -> T,
    ) -> Result<T, Error> {
        let is_late = self.has_begun();
        match self.unless(poll).await {
            Some(result) => result,
            None if is_late => Err(stopping()),
            None => Ok(empty()),
        }
    }

    /// Runs a future to its end. Returns `None` if the shutdown begins before that.
    pub(crate) fn unless<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        either(work, self.begun())
    }
}

/// The output of `work`, or `None` if `end` is ready before it. `work` is always polled first.
pub(crate) fn either<T>(
    work: impl Future<Output = T>,
    end: impl Future<Output = ()>,
) -> impl Future<Output = Option<T>> {
    select2(work, end).map(|first| match first {
        Select2::First(result) => Some(result),
        Select2::Second(()) => None,
    })
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test runs on tokio itself")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_ends_when_closing_begins_before_or_after() {
        let closing = ShutdownSignal::default();
        assert_eq!(closing.unless(async { 1 }).await, Some(1));
        let waiter = tokio::spawn({
            let closing = closing.clone();
            async move { closing.unless(std::future::pending::<()>()).await }
        });
        tokio::task::yield_now().await;
        closing.begin();
        assert_eq!(waiter.await.unwrap(), None);
        assert_eq!(closing.unless(std::future::pending::<()>()).await, None);
    }
}
