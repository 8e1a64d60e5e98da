//! What lists show of schedules and batch jobs, read from their records.

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::EntityKind;
use mainstay_engine::batch::{self, Job};
use mainstay_engine::{EntityKey, Error, Fault, Store, schedule};
use mainstay_runtime::Runtime;
use mainstay_shard::{Placement, Shard, slot_of_row};
use prost::Message;

use crate::node::Node;
use crate::service::Namespace;
use crate::unreadable;

/// Runs `read` on a schedule's rows in the replica here.
pub(crate) fn read_schedule<R: Runtime, T>(
    node: &Node<R>,
    namespace: &Namespace,
    schedule_id: &str,
    read: impl FnOnce(&dyn Store, &EntityKey) -> Result<Result<T, Error>, Fault>,
) -> Result<T, Error> {
    let entity = EntityKey::new(EntityKind::Schedule, &namespace.id, schedule_id);
    let shard = node.shard(node.route(&entity))?;
    shard
        .read(|store| read(store, &entity))
        .map_err(unreadable)?
}

/// The shard in which a list has found a row. The list's table of slots may be newer than this node's.
fn shard_of_row<'a, R: Runtime>(
    node: &'a Node<R>,
    placement: &Placement,
    row: &VisibilityRecord,
) -> Result<&'a Shard, Error> {
    node.shard(placement.group_of(slot_of_row(row)))
}

/// What a list shows of a schedule, encoded. None if the schedule was deleted after its row was read.
pub(crate) fn shown_schedule<R: Runtime>(
    node: &Node<R>,
    placement: &Placement,
    namespace: &Namespace,
    row: &VisibilityRecord,
) -> Result<Option<Bytes>, Error> {
    let id = EntityKind::Schedule.id_of(&row.workflow_id);
    let entity = EntityKey::new(EntityKind::Schedule, &namespace.id, id);
    let shard = shard_of_row(node, placement, row)?;

    match shard
        .read(|store| schedule::list_entry(store, &entity, node.now()))
        .map_err(unreadable)?
    {
        Ok(entry) => Ok(Some(entry.encode_to_vec().into())),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn job_entity(namespace: &Namespace, job_id: &str) -> EntityKey {
    EntityKey::new(EntityKind::BatchJob, &namespace.id, job_id)
}

/// Reads a batch job from the replica here.
pub(crate) fn read_job<R: Runtime>(node: &Node<R>, entity: &EntityKey) -> Result<Job, Error> {
    read_job_in(node.shard(node.route(entity))?, entity)
}

fn read_job_in(shard: &Shard, entity: &EntityKey) -> Result<Job, Error> {
    shard
        .read(|store| batch::read(store, entity))
        .map_err(|fault| Error::Internal(fault.to_string()))?
}

/// What a list shows of a batch job, encoded. None if the job was deleted after its row was read.
pub(crate) fn shown_batch<R: Runtime>(
    node: &Node<R>,
    placement: &Placement,
    namespace: &Namespace,
    row: &VisibilityRecord,
) -> Option<Bytes> {
    let shard = shard_of_row(node, placement, row).ok()?;
    let job = read_job_in(shard, &job_entity(namespace, &row.workflow_id)).ok()?;
    Some(job.info().encode_to_vec().into())
}
