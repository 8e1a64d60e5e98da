//! The namespaces in memory, and which revision of each every shard's log has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use mainstay_api::record::NamespaceRecord;
use mainstay_engine::Error;
use mainstay_shard::METADATA_GROUP;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::lock;
use crate::service::Namespace;

#[derive(Default)]
struct NamespaceIndex {
    /// The namespaces as the metadata group has them.
    by_id: BTreeMap<String, Namespace>,
    id_by_name: BTreeMap<String, String>,
    /// The revision of each shard's copy of a namespace: by namespace id, then by group.
    revisions: BTreeMap<String, BTreeMap<u32, u64>>,
}

impl NamespaceIndex {
    /// Removes a namespace and its name. The shards' revisions stay.
    fn remove(&mut self, id: &str) {
        let Some(record) = self.by_id.remove(id) else {
            return;
        };

        // The name may be another namespace's by now: a snapshot brings a renamed one and its successor in any order.
        let owner_of_name = self.id_by_name.get(&record.name);
        if owner_of_name.is_some_and(|owner| owner == id) {
            self.id_by_name.remove(&record.name);
        }
    }

    fn revision_in(&self, group: u32, id: &str) -> Option<u64> {
        self.revisions.get(id)?.get(&group).copied()
    }
}

/// Held by the one task that may put a namespace into a group's log.
type Turn = AsyncMutex<()>;

/// This node's cache of namespaces.
///
/// The metadata group has the current record of each namespace. A shard has a copy, which may be an older revision or
/// missing. Of those copies only the revisions are cached.
#[derive(Default)]
pub(crate) struct Registry {
    index: Mutex<NamespaceIndex>,
    /// See [`Registry::await_turn_to_put`]. By group and namespace id, for as long as a task has or awaits the turn.
    puts: Mutex<BTreeMap<(u32, String), Weak<Turn>>>,
    /// Whether the namespaces that this node declares were found complete since its start.
    pub(crate) has_declared: AtomicBool,
}

impl Registry {
    /// Notes that a group has applied an entry that stores a namespace.
    pub(crate) fn applied(&self, group: u32, record: NamespaceRecord) {
        let mut index = lock(&self.index);
        if group != METADATA_GROUP {
            let by_group = index.revisions.entry(record.id).or_default();
            by_group.insert(group, record.revision);
            return;
        }

        // The namespace may have had another name until now.
        index.remove(&record.id);
        index
            .id_by_name
            .insert(record.name.clone(), record.id.clone());
        index.by_id.insert(record.id.clone(), Arc::new(record));
    }

    /// Replaces what is cached of a group with `records`, which are all namespaces in its rows. Any others were deleted
    /// by entries that a snapshot has skipped.
    pub(crate) fn loaded(&self, group: u32, records: Vec<NamespaceRecord>) {
        let cached_ids: Vec<String> = {
            let index = lock(&self.index);
            if group == METADATA_GROUP {
                index.by_id.keys().cloned().collect()
            } else {
                index.revisions.keys().cloned().collect()
            }
        };

        let stored: BTreeSet<&str> = records.iter().map(|record| record.id.as_str()).collect();
        for id in &cached_ids {
            if !stored.contains(id.as_str()) {
                self.removed(group, id);
            }
        }

        for record in records {
            self.applied(group, record);
        }
    }

    /// Notes that a group has applied an entry that deletes a namespace.
    pub(crate) fn removed(&self, group: u32, id: &str) {
        let mut index = lock(&self.index);
        if group == METADATA_GROUP {
            index.revisions.remove(id);
            index.remove(id);
            return;
        }

        // A shard's replica may apply this after the metadata group's has forgotten the namespace.
        if let Some(by_group) = index.revisions.get_mut(id) {
            by_group.remove(&group);
            if by_group.is_empty() {
                index.revisions.remove(id);
            }
        }
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<Namespace> {
        let index = lock(&self.index);
        let id = index.id_by_name.get(name)?;
        index.by_id.get(id).cloned()
    }

    pub(crate) fn by_id(&self, id: &str) -> Option<Namespace> {
        lock(&self.index).by_id.get(id).cloned()
    }

    /// The namespaces that can be found by name, in the order of their names.
    pub(crate) fn all(&self) -> Vec<Namespace> {
        let index = lock(&self.index);
        index
            .id_by_name
            .values()
            .filter_map(|id| index.by_id.get(id))
            .cloned()
            .collect()
    }

    /// The ids of all namespaces, also of one whose name has passed to another.
    pub(crate) fn ids(&self) -> Vec<String> {
        lock(&self.index).by_id.keys().cloned().collect()
    }

    /// Waits until no other task of this node puts the namespace into the group's log. The turn lasts from the choice of a
    /// revision until it is applied: otherwise an older revision could follow a newer one, and take back its limits.
    pub(crate) async fn await_turn_to_put(&self, group: u32, id: &str) -> OwnedMutexGuard<()> {
        let turn = {
            let mut puts = lock(&self.puts);
            puts.retain(|_, turn| turn.strong_count() > 0);

            let entry = puts.entry((group, id.to_owned())).or_default();
            let turn = entry.upgrade().unwrap_or_default();
            *entry = Arc::downgrade(&turn);
            turn
        };
        turn.lock_owned().await
    }

    /// The revision of a namespace that a shard's log has.
    pub(crate) fn revision_in(&self, group: u32, id: &str) -> Option<u64> {
        lock(&self.index).revision_in(group, id)
    }

    /// Whether a shard's log has a later revision of a namespace than this node's metadata, or has a namespace that the
    /// metadata lack.
    pub(crate) fn is_ahead(&self, group: u32, id: &str) -> bool {
        let index = lock(&self.index);
        let in_metadata = index.by_id.get(id).map(|namespace| namespace.revision);
        index.revision_in(group, id) > in_metadata
    }

    /// The namespace, if this group's log lacks its latest revision. Fails if the namespace is not known.
    pub(crate) fn missing(&self, group: u32, id: &str) -> Result<Option<Namespace>, Error> {
        let index = lock(&self.index);
        let Some(namespace) = index.by_id.get(id) else {
            return Err(Error::NamespaceNotFound(id.to_string()));
        };

        if index.revision_in(group, id) == Some(namespace.revision) {
            return Ok(None);
        }
        Ok(Some(Arc::clone(namespace)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaded_keeps_a_name_that_has_passed_to_another_namespace() {
        let record = |id: &str, name: &str| NamespaceRecord {
            id: id.into(),
            name: name.into(),
            ..Default::default()
        };
        let registry = Registry::default();
        registry.applied(METADATA_GROUP, record("b", "orders"));

        registry.loaded(
            METADATA_GROUP,
            vec![record("a", "orders"), record("b", "orders-deleted-b")],
        );

        assert_eq!(
            registry.by_name("orders").map(|it| it.id.clone()),
            Some("a".into())
        );
        assert_eq!(registry.all().len(), 2);
    }
}
