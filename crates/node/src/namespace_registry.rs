//! The namespaces in memory, and which revision of each every shard's log has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};

use mainstay_api::record::NamespaceRecord;
use mainstay_engine::Error;
use mainstay_shard::METADATA_GROUP;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::lock;
use crate::service::Namespace;

#[derive(Default)]
struct NamespaceIndex {
    by_id: BTreeMap<String, Namespace>,
    id_by_name: BTreeMap<String, String>,
    /// By namespace id, then by group.
    revisions: BTreeMap<String, BTreeMap<u32, u64>>,
}

impl NamespaceIndex {
    /// The name may be another namespace's by now: a snapshot brings a renamed one and its successor in any order.
    fn remove(&mut self, id: &str) {
        if let Some(record) = self.by_id.remove(id)
            && self
                .id_by_name
                .get(&record.name)
                .is_some_and(|found| found == id)
        {
            self.id_by_name.remove(&record.name);
        }
    }
}

/// Held by the one task that may put a namespace into a group's log.
type Turn = AsyncMutex<()>;

/// Namespaces in memory.
#[derive(Default)]
pub(crate) struct Registry {
    known: Mutex<NamespaceIndex>,
    /// See [`Registry::await_turn_to_put`]. By group and namespace id, for as long as a task has or awaits the turn.
    puts: Mutex<BTreeMap<(u32, String), Weak<Turn>>>,
}

impl Registry {
    /// A group's log has stored a namespace.
    pub(crate) fn applied(&self, group: u32, record: NamespaceRecord) {
        let mut known = lock(&self.known);
        if group != METADATA_GROUP {
            known
                .revisions
                .entry(record.id)
                .or_default()
                .insert(group, record.revision);
            return;
        }
        known.remove(&record.id);
        known
            .id_by_name
            .insert(record.name.clone(), record.id.clone());
        known.by_id.insert(record.id.clone(), Arc::new(record));
    }

    /// These are all namespaces in a group's rows. Others were deleted by entries that a snapshot has skipped.
    pub(crate) fn loaded(&self, group: u32, records: Vec<NamespaceRecord>) {
        let known: Vec<String> = {
            let known = lock(&self.known);
            if group == METADATA_GROUP {
                known.by_id.keys().cloned().collect()
            } else {
                known.revisions.keys().cloned().collect()
            }
        };
        let stored: BTreeSet<&str> = records.iter().map(|record| record.id.as_str()).collect();
        known
            .iter()
            .filter(|id| !stored.contains(id.as_str()))
            .for_each(|id| self.removed(group, id));
        records
            .into_iter()
            .for_each(|record| self.applied(group, record));
    }

    /// A group's log has deleted a namespace.
    pub(crate) fn removed(&self, group: u32, id: &str) {
        let mut known = lock(&self.known);
        if group != METADATA_GROUP {
            // A replica may apply this after the metadata group's has forgotten the namespace.
            if let Some(groups) = known.revisions.get_mut(id) {
                groups.remove(&group);
                if groups.is_empty() {
                    known.revisions.remove(id);
                }
            }
            return;
        }
        known.revisions.remove(id);
        known.remove(id);
    }

    pub(crate) fn by_name(&self, name: &str) -> Option<Namespace> {
        let known = lock(&self.known);
        known
            .id_by_name
            .get(name)
            .and_then(|id| known.by_id.get(id))
            .cloned()
    }

    pub(crate) fn by_id(&self, id: &str) -> Option<Namespace> {
        lock(&self.known).by_id.get(id).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Namespace> {
        let known = lock(&self.known);
        known
            .id_by_name
            .values()
            .filter_map(|id| known.by_id.get(id))
            .cloned()
            .collect()
    }

    /// The ids of all namespaces, also of one whose name has passed to another.
    pub(crate) fn ids(&self) -> Vec<String> {
        lock(&self.known).by_id.keys().cloned().collect()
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
        lock(&self.known).revisions.get(id)?.get(&group).copied()
    }

    /// Whether a group's log has a later revision of a namespace than this node knows.
    pub(crate) fn is_ahead(&self, group: u32, id: &str) -> bool {
        let known = lock(&self.known);
        known
            .revisions
            .get(id)
            .and_then(|groups| groups.get(&group))
            > known.by_id.get(id).map(|it| &it.revision)
    }

    /// The namespace, if this group's log lacks its latest revision.
    pub(crate) fn missing(&self, group: u32, id: &str) -> Result<Option<Namespace>, Error> {
        let known = lock(&self.known);
        let namespace = known
            .by_id
            .get(id)
            .ok_or_else(|| Error::NamespaceNotFound(id.to_string()))?;
        let has = known
            .revisions
            .get(id)
            .and_then(|groups| groups.get(&group));
        Ok((has != Some(&namespace.revision)).then(|| Arc::clone(namespace)))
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
