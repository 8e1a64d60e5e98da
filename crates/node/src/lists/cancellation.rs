//! Ends a blocking scan whose caller has gone. Dropping the future that waits for it would leave its thread running.

use std::sync::{Arc, Weak};

use mainstay_engine::Error;
use mainstay_runtime::Runtime;

/// What a scan checks at each row.
pub(crate) struct Cancellation(Weak<()>);

impl Cancellation {
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.0.strong_count() == 0 { Err(Error::Unavailable("the caller has gone".into())) } else { Ok(()) }
    }
}

/// Runs a scan off the runtime's threads. Dropping the future cancels it.
pub(crate) async fn scan<R: Runtime, T: Send + 'static>(
    scan: impl FnOnce(&Cancellation) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let caller = Arc::new(());
    let cancellation = Cancellation(Arc::downgrade(&caller));
    R::disk(move || cancellation.check().and_then(|()| scan(&cancellation))).await
}
