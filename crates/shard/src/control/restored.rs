//! A cluster that was restored from a backup: how the backup's rows are converted for it (*settled*), and whether it has been released.
//!
//! It is a different cluster from the one that was backed up, with nodes of its own. At first it is held, so that an operator can inspect it
//! before releasing it.

use bytes::Bytes;
use mainstay_api::record::{DeploymentRecord, RestoredRecord, RunRecord, ScheduleRecord};
use mainstay_base::{Knob, features};
use mainstay_engine::{Row, Table};
use mainstay_storage::{StateBatch, StorageError};
use prost::Message;

use crate::apply::Effect;
use crate::index::{ListPosition, ListSpace};
use crate::keys::Keys;
use crate::listed::entity_of;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode};

/// The row's name in the error if it does not decode.
const WHAT: &str = "what the cluster was restored from";

/// What a restore adds to conflict tokens. They are counters, so a token that was given out after the backup would otherwise match another state.
const JUMP: i64 = 1 << 32;

/// The most ancestors of a restored cluster whose tokens stay valid.
const EARLIER_CLUSTERS_MAX: usize = 64;
/// Bounds the memory of [`Shard::settle`]: it collects this many bytes of keys at a time, and writes after reading a quarter as many of rows.
const SETTLED_BYTES: Knob<usize> = Knob::new(
    "restore: bytes of keys that are converted together",
    32 << 20,
    &[256],
);

/// Converts a row of a backup for the restored cluster.
///
/// Returns `None` for a row that is left out, since it describes the old cluster's nodes, logs or backups.
///
/// # Errors
/// If a row that must be changed does not decode.
pub fn settled(key: &[u8], value: Bytes) -> Result<Option<Bytes>, StorageError> {
    // Every key begins with the number of its group.
    let Some(group) = key.first_chunk() else {
        return Ok(None);
    };
    let keys = Keys(u32::from_be_bytes(*group));

    match keys.read_row(key) {
        Some((_, row)) => settled_entity_row(&row, value).map(Some),
        None => settled_control_row(keys, key, value),
    }
}

/// Converts an entity's row from a backup for the restored cluster. Only the records of schedules and runs change.
fn settled_entity_row(row: &Row, value: Bytes) -> Result<Bytes, StorageError> {
    match row.table {
        Table::Schedule if row.is_schedule() => {
            let mut record: ScheduleRecord = decode("a schedule", &value)?;
            // Conflict tokens are counters. Without a jump, one that was given out after the backup could match another
            // state.
            record.conflict_token = record.conflict_token.saturating_add(JUMP);
            Ok(record.encode_to_vec().into())
        }
        Table::Run => {
            let mut record: RunRecord = decode("a run", &value)?;
            if record.sticky_queue.is_empty() {
                return Ok(value);
            }

            // A worker that has the run in its cache may remember events that the backup lacks. Without a sticky queue it gets the whole history.
            record.sticky_queue.clear();
            record.sticky_timeout_ns = 0;
            Ok(record.encode_to_vec().into())
        }
        _ => Ok(value),
    }
}

/// Converts a row that belongs to no entity, or returns `None` to leave it out.
fn settled_control_row(
    keys: Keys,
    key: &[u8],
    value: Bytes,
) -> Result<Option<Bytes>, StorageError> {
    if keys.0 == METADATA_GROUP && key.starts_with(&keys.deployments()) {
        let mut record: DeploymentRecord = decode("a worker deployment", &value)?;
        record.token = record.token.saturating_add(JUMP.unsigned_abs());
        return Ok(Some(record.encode_to_vec().into()));
    }

    let is_of_old_cluster = keys_of_old_cluster(keys).any(|old| key == old);
    if is_of_old_cluster {
        Ok(None)
    } else {
        Ok(Some(value))
    }
}

/// The keys of a group's rows that describe the old cluster itself, and that a restore leaves out.
///
/// The location of archival is among them, or a restore drill would write to that of production.
fn keys_of_old_cluster(keys: Keys) -> impl Iterator<Item = Vec<u8>> {
    let of_metadata_group: &[fn(Keys) -> Vec<u8>] = if keys.0 == METADATA_GROUP {
        &[
            Keys::members,
            Keys::replicas,
            Keys::last_backup,
            Keys::archive,
            Keys::archival,
        ]
    } else {
        &[]
    };
    let of_every_group: &[fn(Keys) -> Vec<u8>] = &[Keys::applied, Keys::fence];

    of_metadata_group
        .iter()
        .chain(of_every_group)
        .map(move |key| key(keys))
}

/// The time of the last restore point after which work was lost, or 0 if there is none. Workers may remember work from after it.
#[must_use]
pub fn last_loss_ns(record: &RestoredRecord) -> i64 {
    if record.is_lossless {
        record.earlier_loss_ns
    } else {
        record.taken_ns
    }
}

/// Handles `ReleaseCluster`. A restored cluster is held, so that an operator can inspect it, until this lets it work.
/// Returns no effect if the cluster was never restored, or is already released.
pub(crate) fn release(
    overlay: &mut Overlay<'_>,
    now_ns: i64,
) -> Result<Option<Effect>, StorageError> {
    let key = overlay.keys.restored();
    let Some(value) = overlay.value(&key)? else {
        return Ok(None);
    };
    let record: RestoredRecord = decode(WHAT, &value)?;
    if record.released_ns != 0 {
        return Ok(None);
    }

    debug_assert!(now_ns != 0, "0 stands for a cluster that is held");
    let released = RestoredRecord {
        released_ns: now_ns,
        ..record
    };
    overlay.put(key, released.encode_to_vec().into());
    Ok(Some(Effect::ClusterReleased(Box::new(released))))
}

impl Shard {
    /// Builds the key and value of the metadata group's row which marks a cluster as restored. The caller writes it.
    ///
    /// If the old cluster was itself restored, the row keeps that one's ancestors and the time of its last loss.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn restored_row(
        &self,
        mut record: RestoredRecord,
    ) -> Result<(Vec<u8>, Bytes), StorageError> {
        match self.restored()? {
            // An interrupted promotion of a standby has already written the row.
            Some(old) if old.cluster_id == record.cluster_id => record = old,
            Some(old) if self.level()? >= features::STANDBY_FENCE => {
                record.earlier_loss_ns = last_loss_ns(&old);
                let earlier = [old.cluster_id].into_iter().chain(old.earlier_cluster_ids);
                record.earlier_cluster_ids = earlier.take(EARLIER_CLUSTERS_MAX).collect();
            }
            _ => {}
        }
        Ok((self.keys().restored(), record.encode_to_vec().into()))
    }

    /// Converts a group's rows in place for a cluster that was restored from a backup, as [`settled`] does, without
    /// reading closed runs. `is_lossless` says that the backup lacks nothing of the old cluster. It can be repeated.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn settle(&self, is_lossless: bool) -> Result<(), StorageError> {
        let keys = self.keys();
        self.settle_rows(keys_of_old_cluster(keys).collect())?;

        // After a lossless restore, all that clients and workers remember is still true. So tokens and sticky queues stay.
        if is_lossless {
            return Ok(());
        }

        let deployments = self.deployments()?;
        let deployment_keys = deployments
            .iter()
            .map(|record| keys.deployment(&record.namespace_id, &record.name));
        self.settle_rows(deployment_keys.collect())?;

        let mut namespace_ids = Vec::new();
        self.namespaces(&mut |namespace| {
            namespace_ids.push(namespace.id);
            true
        })?;
        for id in &namespace_ids {
            self.settle_listed(id, ListSpace::Schedules, Table::Schedule)?;
            self.settle_listed(id, ListSpace::Open, Table::Run)?;
        }
        Ok(())
    }

    /// Converts, for a restored cluster, the record in `table` of each entity that a namespace lists in `space`. It
    /// reads one page of the list at a time.
    fn settle_listed(
        &self,
        namespace_id: &str,
        space: ListSpace,
        table: Table,
    ) -> Result<(), StorageError> {
        let mut next_page = None;
        loop {
            let page_start = next_page.take();
            let mut keys = Vec::new();
            let mut bytes = 0;
            self.list(namespace_id, space, page_start.as_ref(), &mut |row| {
                // A schedule's list row has a run id too, but its record is not stored under one.
                let run = if table == Table::Run {
                    row.run_id.parse().ok()
                } else {
                    None
                };
                let key = self.keys().rows(&entity_of(&row), table, run);
                bytes += key.capacity();
                keys.push(key);

                let is_page_full = bytes >= SETTLED_BYTES.get();
                if is_page_full {
                    next_page = Some(ListPosition::of(&row));
                }
                !is_page_full
            })?;

            self.settle_rows(keys)?;
            if next_page.is_none() {
                return Ok(());
            }
        }
    }

    /// Converts the rows with these keys for a restored cluster, in place and in batches of limited size. Keys without
    /// a row are skipped, and rows that the new cluster must not have are deleted.
    fn settle_rows(&self, mut keys: Vec<Vec<u8>>) -> Result<(), StorageError> {
        // Neighbouring keys share a block of the store, so reading them in order is faster.
        keys.sort_unstable();

        let view = self.store().view();
        let mut batch = StateBatch::new();
        let mut bytes = 0;
        for key in keys {
            let Some(old) = view.get(&key)? else { continue };
            bytes += key.len() + old.len();
            match settled(&key, old.clone())? {
                None => batch.delete(key),
                Some(new) if new != old => batch.put(key, new),
                Some(_) => {}
            }

            if bytes >= SETTLED_BYTES.get() / 4 {
                self.store().write(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        self.store().write(batch)
    }

    /// Which backup the cluster was restored from, as this group's log says. `None` if it was never restored.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn restored(&self) -> Result<Option<RestoredRecord>, StorageError> {
        self.store()
            .get(&self.keys().restored())?
            .map(|value| decode(WHAT, &value))
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_base::RunId;
    use mainstay_engine::{EntityKey, Row};

    fn row(table: Table, record: &impl Message) -> (Vec<u8>, Bytes) {
        let run = (table == Table::Run).then(|| RunId::from_bytes([7; 16]));
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        (
            Keys(3).row(
                &entity,
                &Row {
                    table,
                    run,
                    id: Vec::new(),
                },
            ),
            record.encode_to_vec().into(),
        )
    }

    fn after<M: Message + Default>(table: Table, record: &M) -> M {
        let (key, value) = row(table, record);
        let value = settled(&key, value).expect("decodes").expect("is kept");
        M::decode(value).expect("decodes")
    }

    #[test]
    fn what_tells_of_nodes_and_logs_is_left_out() {
        let (metadata, shard) = (Keys(METADATA_GROUP), Keys(3));
        for (key, is_kept) in [
            (metadata.members(), false),
            (metadata.replicas(), false),
            (metadata.applied(), false),
            (metadata.last_backup(), false),
            (metadata.archive(), false),
            (metadata.archival(), false),
            (shard.applied(), false),
            (shard.fence(), false),
            (metadata.splits(), true),
            (metadata.access_key("k"), true),
            (shard.now(), true),
            (shard.tasks(), true),
        ] {
            let value = Bytes::from_static(b"value");
            assert_eq!(
                settled(&key, value.clone()),
                Ok(is_kept.then_some(value)),
                "{key:02x?}"
            );
        }
    }

    #[test]
    fn a_schedule_remembers_the_patches_that_it_has_carried_out() {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let key = Keys(3).row(
            &entity,
            &Row {
                table: Table::Schedule,
                run: None,
                id: b"requests".to_vec(),
            },
        );
        let value = Bytes::from_static(b"\x0a\x01a\x0a\x01b");
        assert_eq!(settled(&key, value.clone()), Ok(Some(value)));
    }

    #[test]
    fn what_clients_and_workers_remember_fits_nothing_any_more() {
        let schedule = ScheduleRecord {
            conflict_token: 5,
            action_count: 3,
            ..ScheduleRecord::default()
        };
        let expected = ScheduleRecord {
            conflict_token: 5 + JUMP,
            ..schedule.clone()
        };
        assert_eq!(after(Table::Schedule, &schedule), expected);
        let deployment = DeploymentRecord {
            name: "d".into(),
            token: 5,
            ..DeploymentRecord::default()
        };
        let key = Keys(METADATA_GROUP).deployment("n", "d");
        let settled = settled(&key, deployment.encode_to_vec().into())
            .expect("decodes")
            .expect("is kept");
        let expected = DeploymentRecord {
            token: 5 + JUMP.unsigned_abs(),
            ..deployment
        };
        assert_eq!(DeploymentRecord::decode(settled), Ok(expected));
        let run = RunRecord {
            run_id: "r".into(),
            sticky_queue: "s".into(),
            sticky_timeout_ns: 9,
            ..RunRecord::default()
        };
        assert_eq!(
            after(Table::Run, &run),
            RunRecord {
                run_id: "r".into(),
                ..RunRecord::default()
            }
        );
    }
}
