//! The contract of the commit floor in a cluster of whole nodes: an entry that one node has applied is the entry that
//! every node applies at that index, also after an old copy has come back.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use mainstay_base::mark::Fact;
use mainstay_sim_runtime::spawn_local;
use tokio::sync::oneshot;

use crate::oracle::contracts;
use crate::violation::{Invariant, violated};
use crate::world::World;

/// Compares, from now on, the stored entry with which each apply ends.
pub fn watch(world: &World) {
    let disks = world.disks();
    let shards = world.shards;
    let mut hashes = BTreeMap::new();
    let (breach_sender, breach) = oneshot::channel();
    let mut breach_sender = Some(breach_sender);

    contracts::listen(move |node, fact| {
        let Fact::Applied { group, index } = fact else {
            return;
        };

        // The log of a later group may begin again, after its split was aborted.
        if group > shards {
            return;
        }
        let Ok(entry) = disks[node].log().entries(group, index..index + 1) else {
            return;
        };

        let mut hasher = DefaultHasher::new();
        entry.hash(&mut hasher);
        let hash = hasher.finish();

        let is_replaced =
            !entry.is_empty() && *hashes.entry((group, index)).or_insert(hash) != hash;
        if let Some(sender) = breach_sender.take_if(|_| is_replaced) {
            let _over = sender.send(format!(
                "node {node} applies another entry {index} of group {group} than was committed"
            ));
        }
    });

    // A listener runs inside production code, where it must not panic.
    drop(spawn_local(async {
        if let Ok(breach) = breach.await {
            violated(Invariant::CommitFloorHolds, breach);
        }
    }));
}
