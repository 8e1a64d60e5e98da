//! Work that runs beside the log upload, and ends with it.

use futures_util::future::{AbortHandle, abortable};
use mainstay_runtime::Runtime;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::error::ArchiverError;

/// A task that is cancelled when this is dropped.
pub struct Task<T> {
    abort: AbortHandle,
    outcome: oneshot::Receiver<Result<T, ArchiverError>>,
}

impl<T: Send + 'static> Task<T> {
    pub fn spawn<R: Runtime>(
        work: impl Future<Output = Result<T, ArchiverError>> + Send + 'static,
    ) -> Self {
        let (sender, outcome) = oneshot::channel();
        let (work, abort) = abortable(work);
        R::spawn_supervised("archive upkeep", async move {
            if let Ok(result) = work.await {
                let _unwanted = sender.send(result);
            }
        });
        Self { abort, outcome }
    }

    /// Takes the task's outcome without waiting. `None` while it is running.
    pub fn try_join(&mut self) -> Option<Result<T, ArchiverError>> {
        match self.outcome.try_recv() {
            Ok(result) => Some(result),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some(Err(ArchiverError::Abandoned)),
        }
    }

    /// Cancels the task, and waits until it has stopped.
    pub async fn cancel(mut self) {
        self.abort.abort();
        let _ended = (&mut self.outcome).await;
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.abort.abort();
    }
}
