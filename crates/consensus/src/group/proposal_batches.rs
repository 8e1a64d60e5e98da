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

/// The longest wait for the batch before. So a slow disk or link still has several batches in flight.
const WAIT_MAX: Knob<Duration> = Knob::new(
    "proposals: wait for the batch before",
    Duration::from_millis(20),
    &[Duration::from_millis(2)],
);
/// With fewer proposals under way, batches would be too small to pay for their task.
const PENDING_MIN: usize = 4;
/// Batches proposals without load. The simulator needs it, since its CPUs are never contended.
const ALWAYS: Knob<bool> = Knob::new("proposals: batched without load", false, &[true]);

type Outcome<R, M> = ClientWriteResult<Types<R, <M as Machine>::Reply>>;
type Responder<R, M> = ProgressResponder<Types<R, <M as Machine>::Reply>, Outcome<R, M>>;

/// The batch that is gathering. None while no task sends batches.
pub(super) struct NextBatch<R: Runtime, M: Machine>(Mutex<Option<Batch<R, M>>>);

struct Batch<R: Runtime, M: Machine> {
    /// The commands are weak references: each belongs to its caller, whose bytes the group has admitted. That of a caller that has gone is not proposed.
    proposals: Vec<(Weak<Command>, Responder<R, M>)>,
    /// Each caller holds a clone until it has its outcome. Nothing is ever sent.
    waiting: Arc<oneshot::Sender<()>>,
    /// Resolves when the last clone of `waiting` is dropped.
    answered: oneshot::Receiver<()>,
}

impl<R: Runtime, M: Machine> NextBatch<R, M> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Takes the batch, and begins the next one. None if it is empty; the sending task must then end, and the next proposal starts another.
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
    /// Whether batching pays at the moment.
    fn is_busy(&self) -> bool {
        ALWAYS.get()
            || (self.0.pending.load(Ordering::Relaxed) >= PENDING_MIN
                && self.0.node_log.cpu_load() == CpuLoad::Contended)
    }

    /// Whether a proposal must go through a batch. That also holds while earlier ones may wait in one, so that none is overtaken.
    pub(super) fn should_batch(&self) -> bool {
        self.is_busy() || lock(&self.0.next_batch.0).is_some()
    }

    /// Proposes a command with the next batch, and waits for its outcome. None if the outcome is unknown.
    pub(super) async fn write_in_batch(&self, command: Command) -> Option<Outcome<R, M>> {
        let command = Arc::new(command);
        let (responder, outcome) = ProgressResponder::complete_only();

        let (is_first, _waiting) = {
            let mut next = lock(&self.0.next_batch.0);
            let is_first = next.is_none();
            let batch = next.get_or_insert_with(Batch::new);

            // While the group is stalled, callers time out and others come. Each caller that still waits holds a clone
            // of `waiting`. The proposals of the others are dropped once they are half of the batch.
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

    /// Hands one batch of proposals after the other to openraft, until one is empty. It runs as a task, which the first
    /// proposal spawns. Batching saves CPU time, since a batch costs little more to replicate and apply than one entry.
    async fn send_batches(self) {
        while let Some(Batch {
            proposals,
            waiting,
            answered,
        }) = self.0.next_batch.take()
        {
            sometimes!(proposals.len() > 1, "proposal: batched with others");

            // Wait while a write barrier pauses proposals for a backup's restore point. The guard makes the next
            // barrier wait until this batch is handed over.
            let in_flight = self.0.barrier.begin_proposal().await;

            // A quiesced group, which is idle and sends no heartbeats, must first confirm its leader. If that fails,
            // the responders are dropped, and the callers learn no outcome.
            if self.wake().await.is_err() {
                continue;
            }

            // A command whose caller has gone is not proposed.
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

            // `answered` resolves when the last clone of `waiting` is dropped, that is, when every caller has its
            // outcome or has gone.
            drop((in_flight, waiting));

            // While the CPUs are contended and several proposals are pending, let the next batch grow until this one is
            // answered, for at most `WAIT_MAX`.
            if self.is_busy() {
                let _in_time = R::timeout(WAIT_MAX.get(), answered).await;
            }
        }
    }
}
