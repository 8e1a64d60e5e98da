//! A poll in its queue, as its caller holds it.

use mainstay_engine::Error;
use mainstay_matching::{Event, PollerId};
use tokio::sync::oneshot;

use crate::clock::Now;
use crate::lock;
use crate::state::matching::Dispatch;
use crate::state::matching::matched_task::MatchedTask;

/// A waiting poll. When it is dropped, the poll ends, and a task that it got but did not take is offered again.
pub(crate) struct WaitingPoll<'a> {
    pub(super) dispatch: &'a Dispatch,
    pub(super) id: PollerId,
    pub(super) receiver: oneshot::Receiver<Option<MatchedTask>>,
    pub(super) now: Now,
}

impl WaitingPoll<'_> {
    /// Waits for a task. None if the poll is to end without one.
    ///
    /// # Errors
    /// The queue has another owner now.
    pub(crate) async fn matched(&mut self) -> Result<Option<MatchedTask>, Error> {
        (&mut self.receiver).await.map_err(|_| Error::Moved)
    }

    /// Ends the poll and returns what it got: nothing, or the task that is being started for it.
    ///
    /// # Errors
    /// The queue has another owner now.
    pub(crate) async fn ended(&mut self) -> Result<Option<MatchedTask>, Error> {
        self.dispatch.end_poll(self.id, (self.now)());
        self.matched().await
    }
}

impl Drop for WaitingPoll<'_> {
    fn drop(&mut self) {
        let now = (self.now)();
        let mut inner = lock(&self.dispatch.inner);
        if inner.tasks.pollers.remove(&self.id).is_some() {
            let outputs = inner
                .matching
                .handle(Event::EndPoll { poller: self.id }, now);
            self.dispatch.carry_out(&mut inner, outputs, now);
        }
        drop(inner);

        // A task may have been sent before the poll left its queue.
        self.receiver.close();
        if let Ok(Some(matched)) = self.receiver.try_recv() {
            if let MatchedTask::Row { group, row } = &matched {
                self.dispatch.permit_returned(*group, row, now);
            }
            self.dispatch.give_back(matched, now);
        }
    }
}
