//! What lists show of schedules and batch jobs, read from their records.

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::EntityKind;
use mainstay_engine::batch::{self, Job};
use mainstay_engine::{EntityKey, Error, Fault, Store, schedule};
use mainstay_runtime::Runtime;
use prost::Message;

use crate::node::Node;
use crate::service::Namespace;
use crate::unreadable;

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

/// What a list shows of a schedule, encoded. None if the schedule was deleted after its row was read.
pub(crate) fn shown_schedule<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    row: &VisibilityRecord,
) -> Result<Option<Bytes>, Error> {
    let (id, now) = (EntityKind::Schedule.id_of(&row.workflow_id), node.now());
    match read_schedule(node, namespace, id, |store, entity| {
        schedule::list_entry(store, entity, now)
    }) {
        Ok(entry) => Ok(Some(entry.encode_to_vec().into())),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn job_entity(namespace: &Namespace, job_id: &str) -> EntityKey {
    EntityKey::new(EntityKind::BatchJob, &namespace.id, job_id)
}

pub(crate) fn read_job<R: Runtime>(node: &Node<R>, entity: &EntityKey) -> Result<Job, Error> {
    let shard = node.shard(node.route(entity))?;
    shard
        .read(|store| batch::read(store, entity))
        .map_err(|fault| Error::Internal(fault.to_string()))?
}

/// What a list shows of a batch job, encoded. None if the job was deleted after its row was read.
pub(crate) fn shown_batch<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    row: &VisibilityRecord,
) -> Option<Bytes> {
    let job = read_job(node, &job_entity(namespace, &row.workflow_id)).ok()?;
    Some(job.info().encode_to_vec().into())
}
