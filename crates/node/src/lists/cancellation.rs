//! Ends a blocking scan whose caller has gone. Dropping the future that waits for it would leave its thread running.

use std::sync::{Arc, Weak};

use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::resources::SCAN_BYTES;

/// What a scan checks at each row. The future that waits for the scan holds the only strong reference.
pub(crate) struct Cancellation(Weak<()>);

impl Cancellation {
    /// Fails if the scan's caller has gone.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.0.strong_count() == 0 {
            Err(Self::error())
        } else {
            Ok(())
        }
    }

    pub(crate) fn error() -> Error {
        Error::Unavailable("the caller has gone".into())
    }
}

/// Runs a scan off the runtime's threads, once the namespace has memory for it. Dropping the future cancels it.
pub(crate) async fn scan<R: Runtime, T: Send + 'static>(
    node: &Node<R>,
    namespace_id: String,
    scan: impl FnOnce(&Cancellation) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let memory = node
        .config()
        .resources
        .scans
        .reserve(&namespace_id, SCAN_BYTES)
        .await;

    // The scan holds only a weak reference to this, and is cancelled when it is dropped with the future.
    let caller = Arc::new(());
    let cancellation = Cancellation(Arc::downgrade(&caller));
    R::disk(move || {
        // The memory stays reserved until the thread has ended, even if the caller has gone earlier.
        let _memory = memory;
        cancellation.check().and_then(|()| scan(&cancellation))
    })
    .await
}
