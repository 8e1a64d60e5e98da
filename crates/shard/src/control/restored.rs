//! A cluster that was made of a backup: what becomes of the backup's rows, and whether it works yet.
//!
//! It is another cluster than the one that was backed up, with nodes of its own. At first it is held: people look at it, and then release it.

use bytes::Bytes;
use mainstay_api::record::{DeploymentRecord, RestoredRecord, RunRecord, ScheduleRecord};
use mainstay_base::{Knob, features};
use mainstay_engine::Table;
use mainstay_storage::{StateBatch, StorageError};
use prost::Message;

use crate::apply::Effect;
use crate::index::{ListPosition, ListSpace};
use crate::keys::Keys;
use crate::listed::entity_of;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode};

/// What the row is called if it does not decode.
const WHAT: &str = "what the cluster was restored from";

/// Numbers that clients hand back jump by so much. They count from 1, so one that was given out after the backup would fit another state.
const JUMP: i64 = 1 << 32;

/// The tokens of so many earlier clusters stay valid.
const EARLIER_CLUSTERS_MAX: usize = 64;
const SETTLED_BYTES: Knob<usize> = Knob::new(
    "restore: bytes of keys that are converted together",
    32 << 20,
    &[256],
);

/// What a row of a backup is in the cluster that is made of it. None: it is left out, since it tells of the old cluster's nodes, logs or backups.
///
/// # Errors
/// If it does not decode.
pub fn settled(key: &[u8], value: Bytes) -> Result<Option<Bytes>, StorageError> {
    let Some(number) = key.first_chunk().map(|number| u32::from_be_bytes(*number)) else {
        return Ok(None);
    };
    let keys = Keys(number);
    let Some((_, row)) = keys.read_row(key) else {
        if number == METADATA_GROUP && key.starts_with(&keys.deployments()) {
            let mut record: DeploymentRecord = decode("a worker deployment", &value)?;
            record.token = record.token.saturating_add(JUMP.unsigned_abs());
            return Ok(Some(record.encode_to_vec().into()));
        }
        return Ok(Some(value).filter(|_| !of_old_cluster(keys).any(|old| key == old)));
    };
    match row.table {
        Table::Schedule if row.is_schedule() => {
            let mut record: ScheduleRecord = decode("a schedule", &value)?;
            record.conflict_token = record.conflict_token.saturating_add(JUMP);
            Ok(Some(record.encode_to_vec().into()))
        }
        // A worker that has the run in its cache may remember what is no longer true.
        Table::Run => {
            let mut record: RunRecord = decode("a run", &value)?;
            if record.sticky_queue.is_empty() {
                return Ok(Some(value));
            }
            record.sticky_queue.clear();
            record.sticky_timeout_ns = 0;
            Ok(Some(record.encode_to_vec().into()))
        }
        _ => Ok(Some(value)),
    }
}

/// The location of archived histories is among them, or a drill would write to that of production.
fn of_old_cluster(keys: Keys) -> impl Iterator<Item = Vec<u8>> {
    let of_metadata = [
        Keys::members,
        Keys::replicas,
        Keys::last_backup,
        Keys::archive,
        Keys::archival,
    ];
    let of_metadata = of_metadata
        .into_iter()
        .filter(move |_| keys.0 == METADATA_GROUP);
    of_metadata
        .chain([Keys::applied, Keys::fence])
        .map(move |key| key(keys))
}

/// The last restore point after which work was lost, so that workers may remember what never happened; 0 if there is none.
#[must_use]
pub fn last_loss_ns(record: &RestoredRecord) -> i64 {
    if record.is_lossless {
        record.earlier_loss_ns
    } else {
        record.taken_ns
    }
}

/// Lets the cluster work, if it is held.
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
    /// The row of the metadata group by which a cluster knows that it was restored. It keeps what the row before says of
    /// earlier clusters.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn restored_row(
        &self,
        mut record: RestoredRecord,
    ) -> Result<(Vec<u8>, Bytes), StorageError> {
        match self.restored()? {
            // An interrupted promotion has written it.
            Some(old) if old.cluster_id == record.cluster_id => record = old,
            Some(old) if self.level()? >= features::FENCING => {
                record.earlier_loss_ns = last_loss_ns(&old);
                let earlier = [old.cluster_id].into_iter().chain(old.earlier_cluster_ids);
                record.earlier_cluster_ids = earlier.take(EARLIER_CLUSTERS_MAX).collect();
            }
            _ => {}
        }
        Ok((self.keys().restored(), record.encode_to_vec().into()))
    }

    /// Converts the rows of a group in place, as [`settled`] does, without reading closed runs. Can be repeated. After a
    /// lossless restore, all that clients and workers remember is still true.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn settle(&self, is_lossless: bool) -> Result<(), StorageError> {
        let keys = self.keys();
        self.settle_rows(of_old_cluster(keys).collect())?;
        if is_lossless {
            return Ok(());
        }
        self.settle_rows(
            self.deployments()?
                .iter()
                .map(|it| keys.deployment(&it.namespace_id, &it.name))
                .collect(),
        )?;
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

    fn settle_listed(
        &self,
        namespace_id: &str,
        space: ListSpace,
        table: Table,
    ) -> Result<(), StorageError> {
        let mut position = None;
        loop {
            let (mut found, mut bytes) = (Vec::new(), 0);
            self.list(namespace_id, space, position.take().as_ref(), &mut |row| {
                let run = row.run_id.parse().ok().filter(|_| table == Table::Run);
                let key = self.keys().rows(&entity_of(&row), table, run);
                bytes += key.capacity();
                found.push(key);
                position = (bytes >= SETTLED_BYTES.get()).then(|| ListPosition::of(&row));
                position.is_none()
            })?;
            self.settle_rows(found)?;
            if position.is_none() {
                return Ok(());
            }
        }
    }

    fn settle_rows(&self, mut keys: Vec<Vec<u8>>) -> Result<(), StorageError> {
        // Neighbours share a block of the store.
        keys.sort_unstable();
        let (view, mut batch, mut bytes) = (self.store().view(), StateBatch::new(), 0);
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

    /// Which backup the cluster was restored from, as this group's log says; none for most clusters.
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
                Ok(Some(value).filter(|_| is_kept)),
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
