//! While the CPUs are contended, the proposals of a busy group wait for the batch before them, and go to openraft together. A batch
//! costs little more to append, replicate and apply than one entry. At other times nothing waits here.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::oneshot;

use crate::wire::types::{Command, Types};
use crate::{CpuLoad, Group, Machine};

/// A slow disk or link still has several batches in flight.
const WAIT_MAX: Knob<Duration> = Knob::new(
    "proposals: wait for the batch before",
    Duration::from_millis(20),
    &[Duration::from_millis(2)],
);
/// With fewer proposals under way, batches would be too small to pay for their task.
const PENDING_MIN: usize = 4;
/// Simulated CPUs are never contended.
const ALWAYS: Knob<bool> = Knob::new("proposals: batched without load", false, &[true]);

type Outcome<R, M> = ClientWriteResult<Types<R, <M as Machine>::Reply>>;
type Responder<R, M> = ProgressResponder<Types<R, <M as Machine>::Reply>, Outcome<R, M>>;

/// The next batch. None while no task sends batches.
pub(super) struct NextBatch<R: Runtime, M: Machine>(Mutex<Option<Batch<R, M>>>);

struct Batch<R: Runtime, M: Machine> {
    /// Each command belongs to its caller, whose bytes the group has admitted. That of a caller who has gone is not proposed.
    proposals: Vec<(Weak<Command>, Responder<R, M>)>,
    /// Each caller holds it until it has its outcome.
    waiting: Arc<oneshot::Sender<()>>,
    answered: oneshot::Receiver<()>,
}

impl<R: Runtime, M: Machine> NextBatch<R, M> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Takes the batch. None if it is empty, and then the caller's task must end.
    fn take(&self) -> Option<Batch<R, M>> {
        let mut next = lock(&self.0);
        let batch = next.take().filter(|batch| !batch.proposals.is_empty())?;
        *next = Some(Batch::new());
        Some(batch)
    }
}

impl<R: Runtime, M: Machine> Batch<R, M> {
    fn new() -> Self {
        let (waiting, answered) = oneshot::channel();
        Self {
            proposals: Vec::new(),
            waiting: Arc::new(waiting),
            answered,
        }
    }
}

impl<R: Runtime, M: Machine> Group<R, M> {
    fn is_busy(&self) -> bool {
        ALWAYS.get()
            || (self.0.pending.load(Ordering::Relaxed) >= PENDING_MIN
                && self.0.node_log.cpu_load() == CpuLoad::Contended)
    }

    /// Also while earlier proposals may wait here, so that none is overtaken.
    pub(super) fn should_batch(&self) -> bool {
        self.is_busy() || lock(&self.0.next_batch.0).is_some()
    }

    /// None if the outcome is unknown.
    pub(super) async fn write_in_batch(&self, command: Command) -> Option<Outcome<R, M>> {
        let (command, (responder, outcome)) =
            (Arc::new(command), ProgressResponder::complete_only());
        let (is_first, _waiting) = {
            let mut next = lock(&self.0.next_batch.0);
            let is_first = next.is_none();
            let batch = next.get_or_insert_with(Batch::new);
            // While the group is stalled, callers time out and others come.
            if batch.proposals.len() >= 2 * Arc::strong_count(&batch.waiting) {
                batch
                    .proposals
                    .retain(|(command, _)| command.strong_count() > 0);
            }
            batch.proposals.push((Arc::downgrade(&command), responder));
            (is_first, Arc::clone(&batch.waiting))
        };
        if is_first {
            R::spawn_supervised("proposal batches", self.clone().send_batches());
        }
        outcome.await.ok()
    }

    async fn send_batches(self) {
        while let Some(Batch {
            proposals,
            waiting,
            answered,
        }) = self.0.next_batch.take()
        {
            sometimes!(proposals.len() > 1, "proposal: batched with others");
            let in_flight = self.0.barrier.begin_proposal().await;
            if self.wake().await.is_err() {
                continue;
            }
            for (command, responder) in proposals {
                let Some(command) = command.upgrade() else {
                    continue;
                };
                // If the group has stopped, the responder is dropped.
                let _sent = self
                    .0
                    .raft
                    .write(Command::clone(&command))
                    .responder(responder)
                    .await;
            }
            drop((in_flight, waiting));
            if self.is_busy() {
                let _in_time = R::timeout(WAIT_MAX.get(), answered).await;
            }
        }
    }
}
