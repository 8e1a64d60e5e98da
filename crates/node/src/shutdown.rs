//! The timeouts of a graceful shutdown. A process drains its clients' calls, ends its archiver, and then stops its
//! node. What does not end in time is left to the next start, which recovers from a crash anyway.

use std::time::Duration;

use mainstay_base::Knob;
use mainstay_runtime::Runtime;

use crate::node::Node;

/// How long calls in progress may go on after a stop was asked for.
pub const DRAIN_TIMEOUT: Knob<Duration> =
    Knob::near("shutdown: drain within", Duration::from_secs(2));
/// How long the node may take to stop after them.
const STOP_TIMEOUT: Knob<Duration> = Knob::near("shutdown: stop within", Duration::from_secs(2));

impl<R: Runtime> Node<R> {
    /// [`Node::stop`] with a timeout, for a process that is about to exit.
    pub async fn shut_down(&self) {
        if R::timeout(STOP_TIMEOUT.get(), self.stop()).await.is_err() {
            tracing::warn!("the node did not stop in time; the next start recovers");
        }
    }
}
