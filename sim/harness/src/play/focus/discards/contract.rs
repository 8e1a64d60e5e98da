//! The contract of a verdict, checked with what every replica has really done with the entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_api::record::DiscardsRecord;
use mainstay_base::mark::Fact;
use mainstay_consensus::offline;
use mainstay_engine::{EntityKey, Row};
use mainstay_shard::Shard;
use mainstay_sim_runtime::{Disk, marks};
use mainstay_storage::StorageError;

use crate::engine_panic;
use crate::oracle::contracts;
use crate::play::focus::driving::reporter;
use crate::violation::Invariant;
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
    /// For each node: the rows that the struck workflows of each entry without a verdict had after its last batch.
    isolated_rows: BTreeMap<usize, IsolatedRows>,
    /// For each node: the ids of all workflows that entries without a verdict named after its last batch.
    waiting: BTreeMap<usize, Vec<String>>,
}

/// By the index of the entry and the namespace.
type IsolatedRows = BTreeMap<(u64, String), Vec<Row>>;

/// Watches a cluster until the end of the run: no verdict confirms an entry unless a majority has discarded it, and its
/// workflow stays as it is until then.
pub(super) fn watch(world: &World) {
    let report = reporter(world, Invariant::VerdictsAgree);
    let mut opinions = Opinions {
        disks: world.disks(),
        replicas: world.config.replicas as usize,
        groups: BTreeMap::new(),
    };
    contracts::listen(move |node, fact| {
        // Rows that a fault has made unreadable are no breach.
        if let Fact::Applied { group, index } = fact
            && let Ok(Some(breach)) = marks::unobserved(|| opinions.applied(node, group, index))
        {
            report(breach);
        }
    });
}

impl GroupOpinions {
    /// Tells the oracles which workflows have waited for a verdict up to this batch, which may have brought it.
    fn note_waiting(&mut self, node: usize, discards: &DiscardsRecord) {
        let names = discards
            .unconfirmed
            .iter()
            .flat_map(|entry| &entry.entities);
        let current = Vec::from_iter(names.map(|name| name.workflow_id.clone()));

        for id in self.waiting.insert(node, current).unwrap_or_default() {
            engine_panic::note_wait_for_verdict(&id);
        }
    }

    /// Another replica may have applied an entry that has no verdict. So the workflow for which it failed must not change here.
    fn check_isolation(
        &mut self,
        node: usize,
        shard: &Shard,
        discards: &DiscardsRecord,
    ) -> Result<Option<String>, StorageError> {
        let earlier = self.isolated_rows.remove(&node).unwrap_or_default();
        let mut current = IsolatedRows::new();

        for entry in &discards.unconfirmed {
            let names = entry.entities.iter();
            let struck =
                Vec::from_iter(names.filter(|name| engine_panic::has_struck(&name.workflow_id)));
            if struck.is_empty() && engine_panic::was_injected() {
                return Ok(Some(format!(
                    "{entry:?} does not isolate the workflow for which it failed"
                )));
            }

            for name in struck {
                let entity = EntityKey {
                    namespace_id: name.namespace_id.clone(),
                    workflow_id: name.workflow_id.clone(),
                };
                let mut rows = Vec::new();
                shard.rows_of(&entity, &mut |row| rows.push(row))?;

                let key = (entry.index, entity.namespace_id);
                if earlier.get(&key).is_some_and(|earlier| *earlier != rows) {
                    return Ok(Some(format!(
                        "a workflow has changed while {entry:?} has no verdict"
                    )));
                }
                current.insert(key, rows);
            }
        }
        self.isolated_rows.insert(node, current);
        Ok(None)
    }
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
        known.note_waiting(node, &discards);
        if let Some(breach) = known.check_isolation(node, &shard, &discards)? {
            return Ok(Some(format!("in group {group} of node {node}, {breach}")));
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
