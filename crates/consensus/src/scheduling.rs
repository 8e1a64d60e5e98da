//! Batching without a timer.

use std::future::poll_fn;
use std::mem::replace;
use std::task::Poll;

/// Yields once, so that the other tasks that are ready run first. Under load they queue more operations, and one system call serves them
/// all; a lone operation is not delayed.
pub async fn let_others_run() {
    let mut has_waited = false;
    poll_fn(|context| {
        if replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
