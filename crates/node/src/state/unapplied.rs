//! The commands that this node has proposed and not applied yet, by workflow.
//!
//! A command carries the speculative workflow task that its run had when it was proposed. A task that starts later is
//! unknown to it, and is void if the command writes an event. So the start of such a task waits for the commands before it.
//!
//! The commands of all workflows are listed, since a run's first update may arrive while one is on its way.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};

use mainstay_api::log::Command;
use mainstay_api::log::command::Op;
use mainstay_engine::EntityKey;
use tokio::sync::oneshot;

use crate::lock;

/// The commands between their proposal and its outcome.
#[derive(Default)]
pub(crate) struct UnappliedCommands(Arc<Mutex<Listing>>);

#[derive(Default)]
struct Listing {
    last_number: u64,
    /// The waits for each command, by the hash of a workflow and the command's number. A wait ends when its sender is dropped.
    waits: BTreeMap<(u64, u64), Vec<oneshot::Sender<()>>>,
}

/// Lists a command as unapplied until it is dropped.
#[must_use]
pub(crate) struct UnappliedGuard {
    listing: Arc<Mutex<Listing>>,
    number: u64,
    workflow_hashes: Vec<u64>,
}

impl Drop for UnappliedGuard {
    fn drop(&mut self) {
        let mut listing = lock(&self.listing);
        for hash in &self.workflow_hashes {
            listing.waits.remove(&(*hash, self.number));
        }
    }
}

impl UnappliedCommands {
    /// Lists a command for these workflows, given as namespace id and workflow id.
    ///
    /// Call it before speculative tasks are attached to the command. Then a task that starts at the same time is either
    /// attached as started, or finds the command here.
    pub(crate) fn list<'a>(
        &self,
        workflows: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> UnappliedGuard {
        let workflow_hashes: Vec<u64> = workflows.into_iter().map(hash_of).collect();

        let mut listing = lock(&self.0);
        listing.last_number += 1;
        let number = listing.last_number;
        for hash in &workflow_hashes {
            listing.waits.insert((*hash, number), Vec::new());
        }

        UnappliedGuard {
            listing: Arc::clone(&self.0),
            number,
            workflow_hashes,
        }
    }

    /// One receiver for each command of a workflow that is listed now. It is closed when that command is no longer listed.
    pub(crate) fn watch(&self, entity: &EntityKey) -> Vec<oneshot::Receiver<()>> {
        let hash = hash_of(ids_of(entity));
        let mut listing = lock(&self.0);

        let mut receivers = Vec::new();
        for (_, waits) in listing.waits.range_mut((hash, 0)..=(hash, u64::MAX)) {
            let (sender, receiver) = oneshot::channel();
            waits.push(sender);
            receivers.push(receiver);
        }
        receivers
    }
}

/// A hash saves copying the ids for each command. If two workflows share one, a start only waits for more commands.
fn hash_of(workflow: (&str, &str)) -> u64 {
    let mut hasher = DefaultHasher::new();
    workflow.hash(&mut hasher);
    hasher.finish()
}

/// The namespace id and workflow id of a workflow.
pub(crate) fn ids_of(entity: &EntityKey) -> (&str, &str) {
    (entity.namespace_id.as_str(), entity.workflow_id.as_str())
}

/// The namespace id and workflow id of each workflow that a command names, and so may change.
pub(crate) fn workflows_of(command: &Command) -> Vec<(&str, &str)> {
    match &command.op {
        Some(Op::FireTimers(fire)) => fire
            .rows
            .iter()
            .map(|row| (row.namespace_id.as_str(), row.workflow_id.as_str()))
            .collect(),
        Some(Op::DeliverMessages(deliver)) => deliver
            .messages
            .iter()
            .map(|message| (message.namespace_id.as_str(), message.workflow_id.as_str()))
            .collect(),
        _ => vec![(command.namespace_id.as_str(), command.workflow_id.as_str())],
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn a_wait_is_only_for_the_earlier_commands_of_its_workflow() {
        let commands = UnappliedCommands::default();
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let of_another = commands.list([("n", "other")]);
        let earlier = commands.list([("n", "other"), ("n", "w"), ("n", "w")]);

        let mut receivers = commands.watch(&entity);
        let later = commands.list([("n", "w")]);
        assert_eq!(receivers.len(), 1);
        assert_eq!(receivers[0].try_recv(), Err(TryRecvError::Empty));

        drop(earlier);
        assert_eq!(receivers[0].try_recv(), Err(TryRecvError::Closed));

        drop(of_another);
        drop(later);
        assert!(lock(&commands.0).waits.is_empty());
    }
}
