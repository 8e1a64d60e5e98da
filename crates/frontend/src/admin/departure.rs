//! The source's side of `mainstay migrate --to`: which changes of a departure's record are allowed, and what it allows the way in.

use mainstay_api::admin::{PutMigrationRequest, PutMigrationResponse};
use mainstay_api::record::migration_record::Phase;
use mainstay_api::record::{DepartureRecord, NamespaceRecord};
use mainstay_base::features;
use mainstay_base::limits::MIGRATION_SIZE_MAX;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::Admin;
use super::migration::{check_id, check_successor, precondition};
use crate::status::CallResult;
use crate::validate;

/// The record of a departure, if that is what a request stores. It is then the only field of the request's record, which an
/// earlier release refuses.
pub(super) fn requested(request: &PutMigrationRequest) -> Option<&DepartureRecord> {
    let record = request.migration.as_ref()?;
    let is_of_arrival = !record.source_namespace_id.is_empty();
    record.departure.as_ref().filter(|_| !is_of_arrival)
}

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Stores the next version of the record of a namespace's departure, and passes it to every shard.
    pub(super) async fn put_departure(
        &self,
        request: &PutMigrationRequest,
        next: &DepartureRecord,
    ) -> CallResult<PutMigrationResponse> {
        let namespace = self.migration_target(&request.namespace).await?;
        if self.0.service.feature_level() < features::DEPARTURES {
            return Err(precondition(
                "the way back is available once all nodes of the cluster are upgraded".into(),
            ));
        }

        check_id(&namespace, &request.namespace_id)?;
        validate::at_most("departure", next.encoded_len(), "bytes", MIGRATION_SIZE_MAX)?;

        let stored = self
            .0
            .change_read_namespace(&namespace, |record| advance(record, next))
            .await?;
        self.0.service.put_namespace_into_shards(stored).await?;
        Ok(PutMigrationResponse {})
    }

    /// The id of an entity whose message the hold of a departure has stopped on its way. Empty if there is none.
    pub(super) async fn held_message_sender(&self, namespace: &Namespace) -> CallResult<String> {
        if !namespace.is_held_on_departure() {
            return Err(precondition(format!(
                "namespace {} is not held: has another `mainstay migrate` taken over?",
                namespace.name
            )));
        }
        let sender = self.0.service.find_held_message(namespace.clone()).await?;
        Ok(sender.unwrap_or_default())
    }
}

/// Replaces the record of a namespace's departure with `next`, which must have the following version and a phase that may
/// follow. Repeating the current record succeeds, so that a caller can retry.
///
/// `namespace` is changed even if this fails, so the caller must then discard it.
fn advance(namespace: &mut NamespaceRecord, next: &DepartureRecord) -> CallResult<()> {
    if namespace.is_held() && !namespace.is_held_on_departure() {
        return Err(precondition(format!(
            "namespace {} cannot leave: its migration to this cluster was not opened, or was aborted",
            namespace.name
        )));
    }

    let arrival = namespace.migration.get_or_insert_default();
    let last = arrival.departure.replace(next.clone()).unwrap_or_default();
    if last == *next {
        return Ok(());
    }
    // Shards tell by the outer version which of two records is the later one.
    arrival.version += 1;

    let is_own_step = match (last.phase(), next.phase()) {
        // The hold is lifted for a moment to let work come to rest, but never beside open copies at the target.
        (Phase::Fenced, Phase::Copying) => !last.is_importing,
        (Phase::Open, Phase::Finished) => !last.is_aborting,
        (Phase::Aborted, Phase::Copying) => true,
        _ => false,
    };
    check_successor(
        (last.version, last.phase()),
        (next.version, next.phase()),
        is_own_step,
    )
}

/// Refuses a change of the way in's record that a departure of the same namespace rules out.
pub(super) fn check_arrival(namespace: &NamespaceRecord) -> CallResult<()> {
    match namespace
        .migration
        .as_ref()
        .and_then(|last| last.why_superseded())
    {
        Some(reason) => Err(precondition(format!(
            "namespace {} {reason}",
            namespace.name
        ))),
        None => Ok(()),
    }
}
