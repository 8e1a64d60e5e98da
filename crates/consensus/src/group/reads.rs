//! Linearizable reads. A reader must see everything that was committed before it asked. So the leader first makes sure
//! that it still leads, and that it has applied what was committed.
//!
//! One round of heartbeats confirms this for all readers that waited when the round began. Readers that come meanwhile
//! wait for the next round. Reads do not rely on a leader's lease, because clocks are not trusted.

use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use openraft::errors::{Fatal, LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy;
use tokio::sync::oneshot;

use crate::group::Inner;
use crate::{Error, Group, Machine};

/// The readers that wait for the next round of heartbeats.
#[derive(Default)]
pub(crate) struct Readers(Mutex<ReadQueue>);

#[derive(Default)]
struct ReadQueue {
    next: Vec<oneshot::Sender<Result<(), Error>>>,
    /// Whether a task is running [`rounds`].
    busy: bool,
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Returns when everything that was committed before the call is applied here, if this node leads: what is read
    /// from the machine after it is up to date. A group's only member answers at once.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::NoQuorum`] if this node cannot know whether it leads.
    pub async fn read_index(&self) -> Result<(), Error> {
        // A single node needs no confirmation, since no other can lead.
        if self.is_single_node() {
            let leading = self.leadership().leading;
            return if leading {
                Ok(())
            } else {
                Err(Error::NotLeader {
                    leader: self.leader(),
                })
            };
        }

        let (sender, confirmed) = oneshot::channel();
        let is_first = {
            let mut waiting = lock(&self.0.readers.0);
            debug_assert!(
                waiting.busy || waiting.next.is_empty(),
                "who came before waits, and nobody does a round"
            );
            waiting.next.push(sender);
            !std::mem::replace(&mut waiting.busy, true)
        };

        if is_first {
            // The rounds have a task of their own, so that they go on for the others if this reader is cancelled.
            R::spawn_supervised("read index", rounds(self.0.clone()));
        }
        confirmed.await.unwrap_or(Err(Error::Stopped))
    }
}

/// Confirms the leadership for one group of readers after the other, until none waits.
async fn rounds<R: Runtime, M: Machine>(group: Arc<Inner<R, M>>) {
    loop {
        let readers = {
            let mut waiting = lock(&group.readers.0);
            debug_assert!(waiting.busy, "one task does the rounds");
            waiting.busy = !waiting.next.is_empty();
            std::mem::take(&mut waiting.next)
        };
        if readers.is_empty() {
            return;
        }

        let result = round(&Group(group.clone())).await;
        for reader in readers {
            let _gone = reader.send(result.clone());
        }
    }
}

/// Returns when a quorum has confirmed this leader after the call began, and all that was committed by then is applied.
async fn round<R: Runtime, M: Machine>(group: &Group<R, M>) -> Result<(), Error> {
    let Inner {
        confirmations,
        node,
        ..
    } = &*group.0;
    let began = confirmations.next_sequence();

    // openraft's word is checked against the order of the appends. See `confirmations`.
    loop {
        let term = ensure_linearizable(&group.0).await?;
        if confirmations.has_quorum(&group.voter_sets(), *node, term, began) {
            return Ok(());
        }
    }
}

/// Runs openraft's ReadIndex protocol, and returns the term in which this node leads according to it.
async fn ensure_linearizable<R: Runtime, M: Machine>(group: &Inner<R, M>) -> Result<u64, Error> {
    match group.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
        Ok(read) => Ok(read.committed_leader_id().term),
        Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
            Err(Error::NotLeader {
                leader: to.leader_id,
            })
        }
        Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
            group.last_refusal.note();
            Err(Error::NoQuorum)
        }
        Err(RaftError::Fatal(Fatal::Stopped)) => Err(Error::Stopped),
        Err(RaftError::Fatal(fatal)) => group.log.health().fatal(&fatal.to_string()),
    }
}
