//! The contract of a verdict, checked with what every replica has really done with the entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_base::mark::Fact;
use mainstay_consensus::offline;
use mainstay_shard::Shard;
use mainstay_sim_runtime::{Disk, marks};
use mainstay_storage::StorageError;
use tokio::sync::oneshot;

use crate::oracle::contracts;
use crate::violation::{Invariant, violated};
use crate::world::World;

/// What the replicas of all groups have done with failed entries.
struct Opinions {
    disks: Vec<Arc<Disk>>,
    replicas: usize,
    groups: BTreeMap<u32, GroupOpinions>,
}

#[derive(Default)]
struct GroupOpinions {
    /// The nodes that have ever discarded an entry, by its index. One may have restarted with a fix since.
    discarded_by: BTreeMap<u64, BTreeSet<usize>>,
    /// For each node: the last entry that it has applied while its rows could not be seen.
    unseen_through: BTreeMap<usize, u64>,
    /// The last entry of the newest verdict that was applied anywhere.
    confirmed_through: u64,
}

/// Watches a cluster until the end of the run: no verdict confirms an entry unless a majority has discarded it.
pub(super) fn watch(world: &World) {
    // A node would take a panic in its listener for a bug of the engine, so another task ends the run.
    let (sender, receiver) = oneshot::channel::<String>();
    drop(world.clients.spawn(async move {
        if let Ok(breach) = receiver.await {
            violated(Invariant::VerdictsAgree, breach);
        }
    }));

    let mut sender = Some(sender);
    let mut opinions = Opinions {
        disks: world.disks(),
        replicas: world.config.replicas as usize,
        groups: BTreeMap::new(),
    };
    contracts::listen(move |node, fact| {
        // Rows that a fault has made unreadable are no breach.
        if let Fact::Applied { group, index } = fact
            && let Ok(Some(breach)) = marks::unobserved(|| opinions.applied(node, group, index))
            && let Some(sender) = sender.take()
        {
            let _run_is_over = sender.send(breach);
        }
    });
}

impl Opinions {
    /// Looks at a replica that has just applied a batch. Returns the breach, if there is one.
    fn applied(
        &mut self,
        node: usize,
        group: u32,
        index: u64,
    ) -> Result<Option<String>, StorageError> {
        let known = self.groups.entry(group).or_default();
        let shard = Shard::new(group, self.disks[node].state());

        // The newest rows of a node that is starting cannot be seen.
        let position = offline::applied(shard.applied()?)?;
        if position.index < Some(index) {
            known.unseen_through.insert(node, index);
            return Ok(None);
        }

        let discards = shard.discards()?;
        for entry in &discards.unconfirmed {
            known
                .discarded_by
                .entry(entry.index)
                .or_default()
                .insert(node);
        }
        let confirmed = discards.confirmed_through;
        if confirmed <= known.confirmed_through {
            return Ok(None);
        }
        known.confirmed_through = confirmed;

        // A replica may also have got the discard with a snapshot.
        let holds_discard = |disk: &Disk| {
            let discards = Shard::new(group, disk.state())
                .discards()
                .unwrap_or_default();
            discards
                .unconfirmed
                .iter()
                .any(|entry| entry.index == confirmed)
        };
        let mut agreeing = known.discarded_by.remove(&confirmed).unwrap_or_default();
        agreeing.insert(node);
        for (other, disk) in self.disks.iter().enumerate() {
            if holds_discard(disk) || known.unseen_through.get(&other) >= Some(&confirmed) {
                agreeing.insert(other);
            }
        }

        // During a change of voters the position names the old and the new ones.
        let voters = position.voters.len().min(self.replicas);
        Ok((2 * agreeing.len() <= voters).then(|| {
            format!("entry {confirmed} of group {group} is confirmed, and only the nodes {agreeing:?} of {voters} have discarded it")
        }))
    }
}
