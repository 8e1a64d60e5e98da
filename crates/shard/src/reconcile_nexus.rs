//! Nexus operations after a quorum loss. The caller and the handler's workflow or activity are mostly in different shards,
//! whose surviving logs end at different times.
//!
//! All that connects the two is a completion callback of the handler, whose token names the operation. So each pending
//! operation is compared with the callbacks of all shards:
//!
//! | the operation's callback | what is done |
//! |---|---|
//! | was delivered | it is delivered again |
//! | is under way | nothing |
//! | waits for its handler to end | a cancellation that the handler has accepted, and lacks now, is sent again |
//! | does not exist, and the handler's link leads behind the end of a log | the start is sent again, with the same request id |
//! | does not exist otherwise | the operation is named, since its handler is outside of what can be compared |
//!
//! A lost handler is started again and not reported as failed: it may have done its work, and the caller would believe
//! the opposite. A callback whose caller has lost the operation is only named. That caller asks again under another request
//! id, and nothing tells that it means the same work.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::log::NexusOperationReference;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::nexus_token_source::Source;
use mainstay_api::record::{
    CallbackRecord, NexusEndpointRecord, NexusOperationRecord, StandaloneActivityRecord,
    StandaloneOperationRecord,
};
use mainstay_api::temporal::common::v1::link::workflow_event::Reference;
use mainstay_api::temporal::common::v1::{Link, callback, link};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_base::{EntityKind, RunId, Slot, features};
use mainstay_engine::outbound::awaits_start;
use mainstay_engine::{EntityKey, Repair, Row, Table, shard_ns, standalone, standalone_activity};
use mainstay_storage::StorageError;

use crate::relatives::{CLOCKS_DIFFER_NS, Home, event, start_of_expired};
use crate::{METADATA_GROUP, Placement, RecoveredShard, corrupt, decode};

/// What a recovery has made of a Nexus operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NexusVerdict {
    /// The caller has lost the result, and the handler's callback delivers it again.
    ResultSentAgain,
    /// The handler's workflow, update or activity is lost, and the caller sends its start again.
    StartedAgain,
    /// The handler has lost the cancellation, and the caller sends it again.
    CancellationSentAgain,
    /// The caller may wait in vain. The operator must look at the handler.
    Undecided,
    /// The handler has the operation, and the caller has lost it.
    Forgotten,
}

/// A Nexus operation that was repaired, or that needs the operator.
#[derive(Clone, Debug, PartialEq)]
pub struct NexusFinding {
    /// What was done, or is to be done.
    pub verdict: NexusVerdict,
    /// The operation.
    pub operation: NexusOperationReference,
    /// The name of the caller's namespace.
    pub namespace: String,
    /// Where the operator finds the handler, in words.
    pub handler: String,
}

// An operation's reference has only strings and integers.
impl Eq for NexusFinding {}

/// Verifies the token of a callback in the namespace with this id, and returns the operation of this cluster that it completes.
type OperationOfCallback<'a> =
    dyn Fn(&str, &callback::Nexus) -> Option<NexusOperationReference> + 'a;

/// Repairs the Nexus operations of all shards, and returns what the operator is to be told. `shards` and `placement` are
/// those of [`crate::reconcile`].
///
/// # Errors
/// If a store fails or holds bytes that do not decode. Then the rows are of no use.
pub fn reconcile_nexus(
    shards: &mut [RecoveredShard],
    placement: &Placement,
    operation_of: &OperationOfCallback<'_>,
) -> Result<Vec<NexusFinding>, StorageError> {
    let cluster = Cluster::read(shards, placement)?;
    let mut comparison = Comparison {
        cluster: &cluster,
        operation_of,
        pending: BTreeMap::new(),
        forgotten: BTreeMap::new(),
    };

    // There are far more callbacks than pending operations, so only the latter are kept in memory.
    cluster.visit_rows(&mut |home, row, value| comparison.read_operation(home, row, value))?;
    cluster.visit_rows(&mut |home, row, value| comparison.read_callbacks(home, row, value))?;

    let mut findings: Vec<NexusFinding> = comparison.forgotten.into_values().collect();
    let mut repairs = Vec::new();
    for pending in comparison.pending.into_values() {
        let Some(verdict) = cluster.judge(&pending)? else {
            continue;
        };
        findings.push(NexusFinding {
            verdict,
            operation: pending.reference(),
            namespace: cluster.name_of(&pending.caller.entity.namespace_id),
            handler: format!("endpoint {}", pending.record.endpoint),
        });
        repairs.extend(pending.repair_for(verdict));
    }

    for (group, entity, repair) in repairs {
        if let Some(recovered) = shards.get_mut(group) {
            recovered.applied += 1;
            recovered.shard.repair(recovered.applied, &entity, repair)?;
        }
    }
    Ok(findings)
}

/// Identifies an operation by the caller's namespace and entity, and the request id. A reset keeps all three, but changes the
/// run.
type OperationKey = (String, String, String);

fn key_of(operation: &NexusOperationReference) -> OperationKey {
    (
        operation.namespace_id.clone(),
        operation.entity_id.clone(),
        operation.request_id.clone(),
    )
}

/// An operation whose caller waits for its end.
struct PendingOperation<'a> {
    caller: Home<'a>,
    run: RunId,
    record: NexusOperationRecord,
    /// When its start was answered, by the shard's clock.
    started_ns: i64,
    /// Of its callbacks, the one with the greatest [`Delivery`].
    callback: Option<FoundCallback>,
}

impl PendingOperation<'_> {
    fn reference(&self) -> NexusOperationReference {
        NexusOperationReference {
            namespace_id: self.caller.entity.namespace_id.clone(),
            entity_id: self.caller.entity.workflow_id.clone(),
            run_id: self.run.to_string(),
            scheduled_event_id: self.record.scheduled_event_id,
            request_id: self.record.request_id.clone(),
        }
    }

    /// Whether the handler has accepted a request to cancel the operation.
    fn is_cancellation_accepted(&self) -> bool {
        let cancellation = self.record.cancellation.as_ref();
        let attempts = cancellation.and_then(|cancellation| cancellation.attempts.as_ref());
        attempts.is_some_and(|attempts| attempts.state() == State::Succeeded)
    }

    /// The repair that carries out a verdict, with the group and the entity that make it.
    fn repair_for(self, verdict: NexusVerdict) -> Option<(usize, EntityKey, Repair)> {
        let run = self.run;
        let scheduled_event_id = self.record.scheduled_event_id;

        let repair = match verdict {
            NexusVerdict::ResultSentAgain => {
                let callback = self.callback?;
                let repair = Repair::DeliverCallback {
                    run: callback.run,
                    id: callback.id,
                };
                return Some((callback.group, callback.entity, repair));
            }
            NexusVerdict::StartedAgain => Repair::StartOperation {
                run,
                scheduled_event_id,
            },
            NexusVerdict::CancellationSentAgain => Repair::CancelOperation {
                run,
                scheduled_event_id,
            },
            NexusVerdict::Undecided | NexusVerdict::Forgotten => return None,
        };
        Some((self.caller.group, self.caller.entity, repair))
    }
}

/// A callback of a pending operation.
struct FoundCallback {
    delivery: Delivery,
    group: usize,
    entity: EntityKey,
    run: RunId,
    id: i64,
}

/// How far a callback is. Each run of a handler's chain has a copy of it, and the greatest one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Delivery {
    /// Its run has closed, and has handed it to the next one.
    HandedOn,
    /// The caller refused it, since the operation had ended otherwise. That end may be lost.
    Refused,
    /// Its run is open, and has a cancel request.
    AwaitsCanceledRun,
    /// Its run is open, and has none.
    AwaitsRun,
    /// It is being delivered, or will be retried.
    UnderWay,
    /// The caller has accepted it.
    Accepted,
}

/// The workflow run or standalone activity that has a callback.
struct HandlerRun {
    id: RunId,
    is_open: bool,
    is_cancel_requested: bool,
}

impl HandlerRun {
    /// How far this run's copy of a callback is.
    fn delivery_of(&self, callback: &CallbackRecord) -> Delivery {
        let state = callback.attempts.as_ref().map(|attempts| attempts.state());

        match state.unwrap_or(State::Standby) {
            State::Succeeded => Delivery::Accepted,
            State::Scheduled | State::BackingOff => Delivery::UnderWay,
            State::Failed => Delivery::Refused,
            State::Standby if !self.is_open => Delivery::HandedOn,
            State::Standby if self.is_cancel_requested => Delivery::AwaitsCanceledRun,
            State::Standby => Delivery::AwaitsRun,
        }
    }
}

/// Matches pending operations with their callbacks.
struct Comparison<'a> {
    cluster: &'a Cluster<'a>,
    operation_of: &'a OperationOfCallback<'a>,
    pending: BTreeMap<OperationKey, PendingOperation<'a>>,
    /// The operations that a handler has and their caller has lost.
    forgotten: BTreeMap<OperationKey, NexusFinding>,
}

impl<'a> Comparison<'a> {
    /// Adds the Nexus operation in a row to `pending`, if its run is open. Other rows are ignored. `caller` is the
    /// row's entity with its shard.
    fn read_operation(
        &mut self,
        caller: Home<'a>,
        row: &Row,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        let (run, started_ns, record) = match (row.table, row.run) {
            (Table::NexusOperation, Some(run)) => {
                // A closed run keeps the rows of its operations.
                let workflow = caller.shard.run(&caller.entity, run)?;
                let Some(workflow) = workflow.filter(|workflow| workflow.close_ns == 0) else {
                    return Ok(());
                };
                let record: NexusOperationRecord = decode("an operation", value)?;
                (run, shard_ns(&workflow, record.started_ns), record)
            }
            (Table::StandaloneOperation, _) => {
                let standalone: StandaloneOperationRecord = decode("an operation", value)?;
                if standalone.close_ns != 0 {
                    return Ok(());
                }
                let record = standalone.operation.unwrap_or_default();
                (run_id(&standalone.run_id)?, record.started_ns, record)
            }
            _ => return Ok(()),
        };

        let pending = PendingOperation {
            caller,
            run,
            record,
            started_ns,
            callback: None,
        };
        self.pending.insert(key_of(&pending.reference()), pending);
        Ok(())
    }

    /// Compares the completion callbacks in a row of a workflow or a standalone activity with the pending Nexus
    /// operations that they name. Other rows are ignored. `handler` is the row's entity with its shard.
    fn read_callbacks(
        &mut self,
        handler: Home<'a>,
        row: &Row,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        let (run, callbacks) = match (row.table, row.run) {
            (Table::Callback, Some(id)) => {
                let workflow = handler.shard.run(&handler.entity, id)?.unwrap_or_default();
                let run = HandlerRun {
                    id,
                    is_open: workflow.close_ns == 0,
                    is_cancel_requested: workflow.cancel_requested,
                };
                (run, vec![decode("a callback", value)?])
            }
            (Table::StandaloneActivity, _) => {
                let standalone: StandaloneActivityRecord = decode("an activity", value)?;
                let run = HandlerRun {
                    id: run_id(&standalone.run_id)?,
                    is_open: standalone.close_ns == 0,
                    is_cancel_requested: standalone.activity.unwrap_or_default().cancel_requested,
                };
                (run, standalone.callbacks)
            }
            _ => return Ok(()),
        };

        for callback in &callbacks {
            self.compare_callback(&handler, &run, callback)?;
        }
        Ok(())
    }

    /// Attaches a handler's completion callback to the pending operation that its token names. Each run of a handler's
    /// chain has a copy, and the one with the greatest `Delivery`, which says how far its delivery has got, counts. If
    /// the operation is not pending, reports it if its caller has lost it.
    fn compare_callback(
        &mut self,
        handler: &Home<'_>,
        run: &HandlerRun,
        callback: &CallbackRecord,
    ) -> Result<(), StorageError> {
        let variant = callback
            .callback
            .as_ref()
            .and_then(|callback| callback.variant.as_ref());
        let Some(callback::Variant::Nexus(target)) = variant else {
            return Ok(());
        };
        let Some(operation) = (self.operation_of)(&handler.entity.namespace_id, target) else {
            return Ok(());
        };
        let key = key_of(&operation);

        if let Some(pending) = self.pending.get_mut(&key) {
            let delivery = run.delivery_of(callback);
            let best = pending.callback.as_ref().map(|best| best.delivery);
            if best < Some(delivery) {
                pending.callback = Some(FoundCallback {
                    delivery,
                    group: handler.group,
                    entity: handler.entity.clone(),
                    run: run.id,
                    id: callback.id,
                });
            }
        } else if self.cluster.has_lost(&operation, callback.registered_ns)? {
            let finding = NexusFinding {
                verdict: NexusVerdict::Forgotten,
                namespace: self.cluster.name_of(&operation.namespace_id),
                handler: self.cluster.describe_handler(&handler.entity),
                operation,
            };
            self.forgotten.insert(key, finding);
        }
        Ok(())
    }
}

/// A callback that gets each row, with its entity.
type VisitRow<'a, 'v> = dyn FnMut(Home<'a>, &Row, &Bytes) -> Result<(), StorageError> + 'v;

/// The recovered groups, with what the metadata group knows.
struct Cluster<'a> {
    shards: &'a [RecoveredShard],
    placement: &'a Placement,
    endpoints: Vec<NexusEndpointRecord>,
    /// The names of the namespaces, by id.
    namespace_names: BTreeMap<String, String>,
}

impl<'a> Cluster<'a> {
    fn read(shards: &'a [RecoveredShard], placement: &'a Placement) -> Result<Self, StorageError> {
        let metadata = &recovered(shards, METADATA_GROUP as usize)?.shard;
        let (endpoints, _) = metadata.nexus_endpoints()?;

        let mut namespace_names = BTreeMap::new();
        metadata.namespaces(&mut |namespace| {
            namespace_names.insert(namespace.id, namespace.name);
            true
        })?;

        Ok(Self {
            shards,
            placement,
            endpoints,
            namespace_names,
        })
    }

    /// Visits the rows of all entities, without the spare copies of a split.
    fn visit_rows(&self, visit: &mut VisitRow<'a, '_>) -> Result<(), StorageError> {
        for (group, recovered) in self.shards.iter().enumerate() {
            let shard = &recovered.shard;
            let mut outcome = Ok(());

            shard.rows(&mut |entity, row, value| {
                if outcome.is_ok() && self.group_of(&entity) == group {
                    let home = Home {
                        group,
                        shard,
                        entity,
                    };
                    outcome = visit(home, &row, &value);
                }
            })?;
            outcome?;
        }
        Ok(())
    }

    fn group_of(&self, entity: &EntityKey) -> usize {
        let slot = Slot::of(&entity.namespace_id, &entity.workflow_id);
        self.placement.group_of(slot.get()) as usize
    }

    /// Finds the shard of an entity.
    fn home(&self, namespace_id: &str, entity_id: &str) -> Result<Home<'a>, StorageError> {
        let entity = EntityKey {
            namespace_id: namespace_id.to_owned(),
            workflow_id: entity_id.to_owned(),
        };
        let group = self.group_of(&entity);

        Ok(Home {
            group,
            shard: &recovered(self.shards, group)?.shard,
            entity,
        })
    }

    /// Whether an entity's shard may have lost what happened at this time, by another shard's clock.
    fn may_be_after_end(&self, home: &Home<'_>, time_ns: i64) -> Result<bool, StorageError> {
        let end_ns = recovered(self.shards, home.group)?.end_ns;
        Ok(end_ns <= time_ns.saturating_add(CLOCKS_DIFFER_NS))
    }

    /// The name of a namespace, or its id if the metadata group has lost it.
    fn name_of(&self, namespace_id: &str) -> String {
        let name = self.namespace_names.get(namespace_id);
        name.map_or(namespace_id, String::as_str).to_owned()
    }

    /// Names a handler's workflow or activity for the operator.
    fn describe_handler(&self, entity: &EntityKey) -> String {
        let namespace = self.name_of(&entity.namespace_id);

        match entity
            .workflow_id
            .strip_prefix(EntityKind::Activity.prefix())
        {
            Some(activity_id) => format!("activity {activity_id} in namespace {namespace}"),
            None => format!("workflow {} in namespace {namespace}", entity.workflow_id),
        }
    }

    /// The endpoint that an operation's next call goes to. If its own was deleted, one of the same name takes over.
    fn endpoint_of(&self, operation: &NexusOperationRecord) -> Option<&NexusEndpointRecord> {
        let all = || self.endpoints.iter();
        let by_id = all().find(|endpoint| endpoint.id == operation.endpoint_id);
        by_id.or_else(|| all().find(|endpoint| endpoint.name == operation.endpoint))
    }

    /// Decides what to do about a pending operation after a quorum loss, by the state of its handler's completion
    /// callback (see the table at the top of this file). None if it will end by itself. `Undecided` leaves it to the
    /// operator.
    fn judge(&self, pending: &PendingOperation<'_>) -> Result<Option<NexusVerdict>, StorageError> {
        // An earlier release would record the answer to a repeated call as a second event.
        let may_repeat_calls = pending.caller.shard.level()? >= features::REPEATED_NEXUS_CALLS;
        let if_repeatable = |verdict| {
            Some(if may_repeat_calls {
                verdict
            } else {
                NexusVerdict::Undecided
            })
        };

        Ok(
            match pending.callback.as_ref().map(|callback| callback.delivery) {
                // The callback was delivered, yet the operation is pending, so the caller has lost its end.
                Some(Delivery::Accepted | Delivery::Refused) => Some(NexusVerdict::ResultSentAgain),
                // The handler's run is open without a cancel request, so it has lost the one that it had accepted.
                Some(Delivery::AwaitsRun) if pending.is_cancellation_accepted() => {
                    if_repeatable(NexusVerdict::CancellationSentAgain)
                }
                Some(Delivery::UnderWay | Delivery::AwaitsRun | Delivery::AwaitsCanceledRun) => {
                    None
                }
                // The run that ended the handler's chain was deleted, and only that one could tell how.
                Some(Delivery::HandedOn) => Some(NexusVerdict::Undecided),

                // In the remaining arms, no shard has a callback for the operation.
                // The start is retried anyway. But another server may have delivered its result, and never does so again.
                None if awaits_start(&pending.record) => {
                    let endpoint = self.endpoint_of(&pending.record);
                    let is_external = endpoint.is_some_and(|endpoint| !endpoint.url.is_empty());
                    is_external.then_some(NexusVerdict::Undecided)
                }
                None if self.is_handler_lost(pending)? => if_repeatable(NexusVerdict::StartedAgain),
                None => Some(NexusVerdict::Undecided),
            },
        )
    }

    /// Whether the handler of a started operation, which has no callback, has linked to work that its shard has lost.
    fn is_handler_lost(&self, pending: &PendingOperation<'_>) -> Result<bool, StorageError> {
        // The links of an imported operation, or of another server, are about the namespaces of another cluster.
        let source = pending.record.token_source.as_ref();
        let Some(Source::NamespaceId(namespace_id)) =
            source.and_then(|source| source.source.as_ref())
        else {
            return Ok(false);
        };

        // An endpoint with another target would have other workers do the work.
        let endpoint = self.endpoint_of(&pending.record);
        if endpoint.is_none_or(|endpoint| endpoint.namespace_id != *namespace_id) {
            return Ok(false);
        }

        for link in links_of_start(pending)? {
            if self.leads_to_lost_work(&link, namespace_id, pending.started_ns)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a link is to a start, an attached callback or an update in this namespace that is missing, and was not
    /// deleted.
    fn leads_to_lost_work(
        &self,
        link: &Link,
        namespace_id: &str,
        started_ns: i64,
    ) -> Result<bool, StorageError> {
        let Some(work) = LinkedWork::of(link) else {
            return Ok(false);
        };
        let handler = self.home(namespace_id, &work.entity_id)?;

        // Retention rules delete only workflows.
        let end_ns = recovered(self.shards, handler.group)?.end_ns;
        let is_workflow = !matches!(work.kind, WorkKind::Activity);
        if is_workflow && start_of_expired(&handler, work.run, end_ns)?.is_some() {
            return Ok(false);
        }

        let is_missing = match work.kind {
            WorkKind::Workflow => handler.shard.run(&handler.entity, work.run)?.is_none(),
            // A run that has closed in the surviving log had all of its requests by then.
            WorkKind::RequestToWorkflow => {
                let run = handler.shard.run(&handler.entity, work.run)?;
                run.is_none_or(|run| run.close_ns == 0)
            }
            WorkKind::Activity => {
                let row = standalone_activity::row(work.run);
                let activity: Option<StandaloneActivityRecord> =
                    handler.shard.record(&handler.entity, &row)?;
                activity.is_none()
            }
        };

        let is_in_namespace = work.namespace == self.name_of(namespace_id);
        // Missing work counts as lost only if the handler's surviving log may end before the operation started.
        Ok(is_in_namespace && is_missing && self.may_be_after_end(&handler, started_ns)?)
    }

    /// Whether the caller's shard has lost an operation that is not pending, and for which a handler registered a
    /// callback at this time.
    fn has_lost(
        &self,
        operation: &NexusOperationReference,
        registered_ns: i64,
    ) -> Result<bool, StorageError> {
        let caller = self.home(&operation.namespace_id, &operation.entity_id)?;
        // If the caller's surviving log ends well after the registration, it cannot have lost the operation.
        if !self.may_be_after_end(&caller, registered_ns)? {
            return Ok(false);
        }

        let run = run_id(&operation.run_id)?;
        // A standalone operation has no Scheduled event.
        if operation.scheduled_event_id == 0 {
            return Ok(standalone_operation(&caller, run)?.is_none());
        }

        // A caller that has expired had closed in the surviving log, and never asks again.
        let end_ns = recovered(self.shards, caller.group)?.end_ns;
        if start_of_expired(&caller, run, end_ns)?.is_some() {
            return Ok(false);
        }

        // The log of a deposed leader may have another event with this id.
        let scheduled = event(&caller, run, operation.scheduled_event_id)?;
        Ok(!matches!(
            scheduled.and_then(|event| event.attributes),
            Some(Attributes::NexusOperationScheduledEventAttributes(scheduled))
                if scheduled.request_id == operation.request_id
        ))
    }
}

/// What a handler has begun for an operation, according to a link in its answer to the start.
struct LinkedWork<'a> {
    kind: WorkKind,
    /// The namespace's name, since links have no ids.
    namespace: &'a str,
    entity_id: String,
    run: RunId,
}

/// What kind of work a link names.
enum WorkKind {
    Workflow,
    /// An update, or a start that attached its callback to a running workflow.
    RequestToWorkflow,
    Activity,
}

impl<'a> LinkedWork<'a> {
    /// The work that a link in a handler's answer leads to: a workflow, a request to one, or an activity. None if the
    /// link is to something that takes no callback, such as a signal.
    fn of(link: &'a Link) -> Option<Self> {
        match link.variant.as_ref()? {
            link::Variant::WorkflowEvent(event) => {
                let event_type = match event.reference.as_ref()? {
                    Reference::EventRef(reference) => reference.event_type(),
                    Reference::RequestIdRef(reference) => reference.event_type(),
                };
                let kind = match event_type {
                    EventType::WorkflowExecutionStarted => WorkKind::Workflow,
                    EventType::WorkflowExecutionOptionsUpdated
                    | EventType::WorkflowExecutionUpdateAccepted => WorkKind::RequestToWorkflow,
                    _ => return None,
                };

                Some(Self {
                    kind,
                    namespace: &event.namespace,
                    entity_id: event.workflow_id.clone(),
                    run: event.run_id.parse().ok()?,
                })
            }
            link::Variant::Activity(activity) => Some(Self {
                kind: WorkKind::Activity,
                namespace: &activity.namespace,
                entity_id: EntityKind::Activity.entity_id(&activity.activity_id),
                run: activity.run_id.parse().ok()?,
            }),
            _ => None,
        }
    }
}

/// The links with which the handler has answered the start. A standalone operation keeps them with those of its client.
fn links_of_start(pending: &PendingOperation<'_>) -> Result<Vec<Link>, StorageError> {
    let Home { shard, entity, .. } = &pending.caller;
    let scheduled_event_id = pending.record.scheduled_event_id;
    if scheduled_event_id == 0 {
        let standalone = standalone_operation(&pending.caller, pending.run)?;
        return Ok(standalone.unwrap_or_default().links);
    }

    let is_start = |event: &HistoryEvent| {
        matches!(
            &event.attributes,
            Some(Attributes::NexusOperationStartedEventAttributes(started))
                if started.scheduled_event_id == scheduled_event_id
        )
    };

    // The event is buffered if it came during a workflow task.
    let buffered = shard.records_of(entity, Table::Buffered, Some(pending.run))?;
    let mut started = buffered.into_iter().map(|(_, event)| event).find(is_start);

    if started.is_none() {
        let end = i64::MAX;
        shard.history(
            entity,
            pending.run,
            scheduled_event_id,
            end,
            false,
            &mut |(_, batch)| {
                // An unreadable event is skipped. The operation is then reported as undecided, and `data check` finds
                // the damage.
                let events = batch.events.iter();
                started = events
                    .filter_map(|event| decode("an event", event).ok())
                    .find(is_start);
                started.is_none()
            },
        )?;
    }
    Ok(started.unwrap_or_default().links)
}

fn standalone_operation(
    caller: &Home<'_>,
    run: RunId,
) -> Result<Option<StandaloneOperationRecord>, StorageError> {
    caller.shard.record(&caller.entity, &standalone::row(run))
}

fn recovered(shards: &[RecoveredShard], group: usize) -> Result<&RecoveredShard, StorageError> {
    shards
        .get(group)
        .ok_or_else(|| corrupt("the table of slots", "it names a shard too many"))
}

fn run_id(text: &str) -> Result<RunId, StorageError> {
    text.parse()
        .map_err(|_| corrupt("a run id", "it is not a UUID"))
}
