//! Rebuilds a run's state from the beginning of a history. A reset, an import and a migration continue from that state.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Reset".)
//!
//! Replay stores no rows, and adds only the events that its caller asks for. `reset::store` stores the result.

use std::collections::BTreeMap;

use mainstay_api::RawHistory;
use mainstay_api::record::{
    ActivityRecord, CallbackRecord, ChildClosed, ChildRecord, NexusOperationRecord, RunRecord,
    UpdateRecord, UserTimerRecord, WorkflowTaskRecord,
};
use mainstay_api::temporal::enums::v1::{EventType, TimeoutType, WorkflowTaskFailedCause as Cause};
use mainstay_api::temporal::history::v1::{
    HistoryEvent,
    RequestCancelExternalWorkflowExecutionInitiatedEventAttributes as CancelInitiated,
    SignalExternalWorkflowExecutionInitiatedEventAttributes as SignalInitiated,
    StartChildWorkflowExecutionInitiatedEventAttributes as ChildInitiated,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_base::{RunId, features};

use crate::ApplyResult;
use crate::nexus::{callbacks, in_workflow};
use crate::relations::children;
use crate::state::convert::{nanos, time_ns};
use crate::state::event::{self, Attributes};
use crate::state::run::{Run, count_event};
use crate::state::run_version::WorkerVersioning;
use crate::state::store::{Fault, Table};
use crate::state::transaction::Transaction;
use crate::state::{run_clock, search_attributes, updates, versioning};
use crate::tasks::activities;
use crate::tasks::worker_build::{self, Worker};
use crate::workflow::{lifecycle, options, pause};

/// A run and its pending items, as a history describes them.
pub(crate) struct ReplayState {
    pub(crate) run: Run,
    /// The pending activities, by scheduled event id.
    pub(crate) activities: BTreeMap<i64, ActivityRecord>,
    /// The pending timers, by started event id. A timer id is no key: it may be used again while its last TimerFired is still buffered.
    pub(crate) timers: BTreeMap<i64, UserTimerRecord>,
    /// The pending children, by initiated event id. One whose start is not recorded has no run id.
    pub(crate) children: BTreeMap<i64, ChildRecord>,
    /// The messages to other workflows whose outcome is not recorded, by initiated event id.
    pub(crate) unanswered: BTreeMap<i64, PendingMessage>,
    pub(crate) request_ids: Vec<SeenRequest>,
    /// All updates, by update id.
    pub(crate) updates: BTreeMap<String, UpdateRecord>,
    /// The id of each accepted update, by the id of its Accepted event.
    accepted_update_ids: BTreeMap<i64, String>,
    /// The pending Nexus operations, by scheduled event id.
    pub(crate) nexus_operations: BTreeMap<i64, NexusOperationRecord>,
    pub(crate) callbacks: Vec<CallbackRecord>,
    /// The id of the first event of the batch that is being replayed.
    batch_event_id: i64,
}

/// A request id, and the event that the request caused.
pub(crate) struct SeenRequest {
    pub(crate) request_id: String,
    pub(crate) event_type: EventType,
    pub(crate) event_id: i64,
}

/// The Initiated event of a message to another workflow whose outcome is not recorded.
pub(crate) enum PendingMessage {
    Child(Box<ChildInitiated>, Option<UserMetadata>),
    Signal(Box<SignalInitiated>),
    Cancel(CancelInitiated),
}

impl ReplayState {
    /// Replays `batches` as the history of a new run `id`, and switches the transaction to that run's clock.
    ///
    /// Each batch comes with the id of its first event. Fails unless the events begin with a Started event and have consecutive ids.
    pub(crate) fn new(
        tx: &Transaction<'_>,
        id: RunId,
        batches: &[(i64, RawHistory)],
    ) -> Result<Self, Fault> {
        let mut state = Self::at_start(tx, id, batches)?;

        for (first_event_id, batch) in batches {
            state.batch_event_id = *first_event_id;
            for encoded in &batch.events {
                let event = tx.decode_event(Table::History, encoded.clone())?;
                let expected = state.run.record.next_event_id;
                if event.event_id != expected {
                    let actual = event.event_id;
                    return Err(Fault(format!(
                        "a history is damaged: it has event {actual} where {expected} should be"
                    )));
                }

                state.run.record.next_event_id += 1;
                count_event(tx, &mut state.run.record, encoded);
                state.apply(tx, event);
            }
        }

        let record = &state.run.record;
        let is_consistent = (0..=record.update_count).contains(&record.open_update_count)
            && record.last_completed_started_event_id < record.next_event_id;
        if !is_consistent {
            return Err(Fault(
                "a history is damaged: something in it ends that never began".into(),
            ));
        }
        Ok(state)
    }

    /// The state that the first event of `batches` describes, before any event is counted.
    fn at_start(
        tx: &Transaction<'_>,
        id: RunId,
        batches: &[(i64, RawHistory)],
    ) -> Result<Self, Fault> {
        let mut first: HistoryEvent =
            match batches.first().and_then(|(_, batch)| batch.events.first()) {
                Some(encoded) => tx.decode_event(Table::History, encoded.clone())?,
                None => HistoryEvent::default(),
            };
        modernise(tx, &mut first);
        let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = first.attributes
        else {
            return Err(Fault(
                "a history does not begin with a Started event".into(),
            ));
        };

        let started_ns = time_ns(first.event_time.as_ref());
        Ok(Self {
            run: new_run(tx, id, &started, started_ns),
            activities: BTreeMap::new(),
            timers: BTreeMap::new(),
            children: BTreeMap::new(),
            unanswered: BTreeMap::new(),
            request_ids: Vec::new(),
            updates: BTreeMap::new(),
            accepted_update_ids: BTreeMap::new(),
            nexus_operations: BTreeMap::new(),
            callbacks: callbacks::records(&started.completion_callbacks, "", started_ns),
            batch_event_id: 1,
        })
    }

    /// Applies an event to the state, without writing it. A buffered event has the id 0.
    pub(crate) fn apply(&mut self, tx: &Transaction<'_>, mut event: HistoryEvent) {
        modernise(tx, &mut event);
        let event_id = event.event_id;
        let at_ns = time_ns(event.event_time.as_ref());
        let Some(mut attributes) = event.attributes else {
            return;
        };

        // The close of an activity or of a child. Event ids are unique, so at most one of the maps has the item.
        if let Some((opening_event_id, _)) = event::item_close(&mut attributes) {
            self.activities.remove(&opening_event_id);
            self.children.remove(&opening_event_id);
            return;
        }

        match attributes {
            Attributes::WorkflowTaskScheduledEventAttributes(_)
            | Attributes::WorkflowTaskStartedEventAttributes(_)
            | Attributes::WorkflowTaskCompletedEventAttributes(_)
            | Attributes::WorkflowTaskFailedEventAttributes(_)
            | Attributes::WorkflowTaskTimedOutEventAttributes(_) => {
                self.apply_workflow_task_event(tx, event_id, at_ns, attributes);
            }
            Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated) => {
                self.children
                    .insert(event_id, children::initiated(event_id, &initiated));
                let message = PendingMessage::Child(Box::new(initiated), event.user_metadata);
                self.unanswered.insert(event_id, message);
            }
            other => self.apply_other_event(tx, event_id, at_ns, other),
        }
    }

    /// Tracks the pending workflow task and the count of failed ones.
    fn apply_workflow_task_event(
        &mut self,
        tx: &Transaction<'_>,
        event_id: i64,
        at_ns: i64,
        attributes: Attributes,
    ) {
        let record = &mut self.run.record;
        match attributes {
            Attributes::WorkflowTaskScheduledEventAttributes(scheduled) => {
                record.workflow_task = Some(WorkflowTaskRecord {
                    scheduled_event_id: event_id,
                    attempt: scheduled.attempt,
                    scheduled_ns: at_ns,
                    ..Default::default()
                });
            }
            Attributes::WorkflowTaskStartedEventAttributes(_) => {
                if let Some(task) = &mut record.workflow_task {
                    task.started_event_id = event_id;
                }
            }
            Attributes::WorkflowTaskCompletedEventAttributes(completed) => {
                record.workflow_task = None;
                record.failed_tasks = 0;

                #[allow(deprecated)]
                let worker = Worker {
                    said: WorkerVersioning::of_event(&completed),
                    stamp: completed.worker_version.as_ref(),
                    checksum: &completed.binary_checksum,
                };
                // The result asks to dispatch activities again, and replay has dispatched none.
                worker_build::record(tx, &mut self.run, worker, at_ns, event_id);
                self.run.record.last_completed_started_event_id = completed.started_event_id;
            }
            Attributes::WorkflowTaskFailedEventAttributes(failed) => match failed.cause() {
                Cause::ResetWorkflow => {
                    record.workflow_task = None;
                    record.failed_tasks += 1;
                    record.set_last_task_failure(Cause::ResetWorkflow);
                    lifecycle::renew_deadlines(tx, record, at_ns);
                }
                // No worker had the task, so this does not count as a failure.
                Cause::WorkflowPauseRequestedBeforeTaskStarted => record.workflow_task = None,
                cause => record_failed_task(record, cause, at_ns),
            },
            Attributes::WorkflowTaskTimedOutEventAttributes(timed_out) => {
                // A task that never reached a worker does not count as a failure.
                if timed_out.timeout_type() == TimeoutType::ScheduleToStart {
                    record.workflow_task = None;
                } else {
                    // A timeout is stored as a failure without a cause.
                    record_failed_task(record, Cause::Unspecified, at_ns);
                }
            }
            _ => {}
        }
    }

    /// Whether the run waits for a child, or for the outcome of a message to another workflow.
    pub(crate) fn waits_for_others(&self) -> bool {
        !self.children.is_empty() || !self.unanswered.is_empty()
    }

    /// Writes and applies an event of the base run's history, if it closes a pending child or answers a pending message. Ignores any other.
    pub(crate) fn record_outcome(&mut self, tx: &Transaction<'_>, mut attributes: Attributes) {
        if let Some((opening_event_id, started_event_id)) = event::item_close(&mut attributes) {
            let Some(child) = self.children.get(&opening_event_id) else {
                return;
            };
            // The child's Started event may have another id in this history.
            *started_event_id = child.started_event_id;
        } else {
            let is_awaited = event::answers(&attributes).is_some_and(|initiated_event_id| {
                self.unanswered.contains_key(&initiated_event_id)
            });
            if !is_awaited {
                return;
            }
        }

        let event_id = self.run.write(tx, attributes.clone());
        let event = HistoryEvent {
            event_id,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        };
        self.apply(tx, event);
    }

    /// Writes and applies the close of a pending child that no history has recorded. If its start is not recorded either, that comes first.
    pub(crate) fn record_child_close(
        &mut self,
        tx: &Transaction<'_>,
        initiated_event_id: i64,
        closed: &ChildClosed,
    ) -> ApplyResult<()> {
        if let Some(PendingMessage::Child(initiated, _)) = self.unanswered.get(&initiated_event_id)
        {
            let started =
                children::started_event(initiated_event_id, initiated, &closed.first_run_id);
            self.record_outcome(tx, started);
        }

        let Some(child) = self.children.get(&initiated_event_id) else {
            return Ok(());
        };
        let event = children::close_event(
            &tx.namespace()?.name,
            &tx.entity.namespace_id,
            child,
            closed,
        );
        if let Some(event) = event {
            self.record_outcome(tx, event);
        }
        Ok(())
    }

    /// Tracks messages to other workflows and their outcomes. Ignores any other event.
    fn apply_message_event(&mut self, event_id: i64, attributes: Attributes) {
        if let Some(initiated_event_id) = event::answers(&attributes) {
            self.unanswered.remove(&initiated_event_id);
        }

        match attributes {
            Attributes::StartChildWorkflowExecutionFailedEventAttributes(failed) => {
                self.children.remove(&failed.initiated_event_id);
            }
            Attributes::ChildWorkflowExecutionStartedEventAttributes(started) => {
                if let Some(child) = self.children.get_mut(&started.initiated_event_id) {
                    child.run_id = started.workflow_execution.unwrap_or_default().run_id;
                    child.started_event_id = event_id;
                }
            }
            Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(initiated) => {
                self.unanswered
                    .insert(event_id, PendingMessage::Signal(Box::new(initiated)));
            }
            Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(
                initiated,
            ) => {
                self.unanswered
                    .insert(event_id, PendingMessage::Cancel(initiated));
            }
            _ => {}
        }
    }

    /// Applies the events that [`Self::apply`] does not handle itself: those of activities, timers, updates and the run as a whole.
    fn apply_other_event(
        &mut self,
        tx: &Transaction<'_>,
        event_id: i64,
        at_ns: i64,
        attributes: Attributes,
    ) {
        let record = &mut self.run.record;
        match attributes {
            Attributes::ActivityTaskScheduledEventAttributes(scheduled) => {
                let mut activity = activities::scheduled(at_ns, &scheduled);
                activity.scheduled_event_id = event_id;
                self.activities.insert(event_id, activity);
            }
            Attributes::ActivityTaskCancelRequestedEventAttributes(requested) => {
                if let Some(activity) = self.activities.get_mut(&requested.scheduled_event_id) {
                    activity.cancel_requested = true;
                    activity.cancel_requested_event_id = event_id;
                }
            }

            Attributes::TimerStartedEventAttributes(started) => {
                let due_ns = at_ns.saturating_add(nanos(started.start_to_fire_timeout.as_ref()));
                let timer = UserTimerRecord {
                    timer_id: started.timer_id,
                    started_event_id: event_id,
                    due_ns,
                };
                self.timers.insert(event_id, timer);
            }
            Attributes::TimerFiredEventAttributes(fired) => {
                self.timers.remove(&fired.started_event_id);
            }
            Attributes::TimerCanceledEventAttributes(canceled) => {
                self.timers.remove(&canceled.started_event_id);
            }

            Attributes::WorkflowExecutionSignaledEventAttributes(signaled) => {
                record.signal_count += 1;
                if tx.has(features::REQUESTS_PER_WORKFLOW) {
                    self.request_ids.push(SeenRequest {
                        request_id: signaled.request_id,
                        event_type: EventType::WorkflowExecutionSignaled,
                        event_id,
                    });
                }
            }
            Attributes::WorkflowExecutionCancelRequestedEventAttributes(_) => {
                record.cancel_requested = true
            }
            Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated) => {
                self.callbacks.extend(callbacks::records(
                    &updated.attached_completion_callbacks,
                    &updated.attached_request_id,
                    at_ns,
                ));
                options::apply_event(tx, &mut self.run, &updated, at_ns);
                self.request_ids.push(SeenRequest {
                    request_id: updated.attached_request_id,
                    event_type: EventType::WorkflowExecutionOptionsUpdated,
                    event_id,
                });
            }
            Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(transition) => {
                run_clock::take_transition(
                    record.clock.get_or_insert_default(),
                    &transition,
                    at_ns,
                );
                self.run.use_clock(tx);
            }
            Attributes::WorkflowExecutionPausedEventAttributes(paused) => {
                pause::apply_paused_event(&mut self.run, at_ns, &paused)
            }
            Attributes::WorkflowExecutionUnpausedEventAttributes(_) => {
                pause::apply_unpaused_event(&mut self.run)
            }

            Attributes::UpsertWorkflowSearchAttributesEventAttributes(upserted) => {
                let fields = upserted.search_attributes.unwrap_or_default();
                search_attributes::merge(tx, &mut self.run, &fields);
            }
            Attributes::WorkflowPropertiesModifiedEventAttributes(modified) => {
                let memo = &mut self.run.details_mut(tx).memo;
                search_attributes::merge_memo(memo, &modified.upserted_memo.unwrap_or_default());
            }

            Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(_)
            | Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(_)
            | Attributes::WorkflowExecutionUpdateCompletedEventAttributes(_) => {
                self.apply_update_event(event_id, attributes)
            }

            other => {
                in_workflow::replay(&mut self.nexus_operations, event_id, at_ns, &other);
                self.apply_message_event(event_id, other);
            }
        }
    }

    /// Tracks the stage of each update, and the counts of all updates and of those that are accepted but not completed.
    fn apply_update_event(&mut self, event_id: i64, attributes: Attributes) {
        let record = &mut self.run.record;
        match attributes {
            Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(admitted) => {
                let update_id = updates::id_of(admitted.request.as_ref()).to_string();
                let update = self.updates.entry(update_id).or_default();
                update.admitted_event_id = event_id;
                updates::keep_context(update, admitted.request.as_ref());
            }
            Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(accepted) => {
                let update_id = accepted.protocol_instance_id;
                self.accepted_update_ids.insert(event_id, update_id.clone());
                let update = self.updates.entry(update_id).or_default();
                update.accepted_event_id = event_id;
                updates::keep_context(update, accepted.accepted_request.as_ref());
                record.open_update_count += 1;
            }
            Attributes::WorkflowExecutionUpdateCompletedEventAttributes(completed) => {
                let is_completed = |update: &&mut UpdateRecord| {
                    update.accepted_event_id == completed.accepted_event_id
                };
                // Only a damaged history names the event 0, which several updates may have.
                let update = if completed.accepted_event_id == 0 {
                    self.updates.values_mut().find(is_completed)
                } else {
                    self.accepted_update_ids
                        .get(&completed.accepted_event_id)
                        .and_then(|update_id| self.updates.get_mut(update_id))
                        .filter(is_completed)
                };
                if let Some(update) = update {
                    update.completed_event_id = event_id;
                    update.completed_batch_event_id = self.batch_event_id;
                }
                record.open_update_count -= 1;
            }
            _ => {}
        }

        record.update_count = self.updates.len() as i64;
    }
}

/// Fills in the fields of worker versioning that an event of an older Temporal server has only in their deprecated form.
fn modernise(tx: &Transaction<'_>, event: &mut HistoryEvent) {
    if tx.has(features::COMPLETE_COPIES)
        && let Some(attributes) = &mut event.attributes
    {
        versioning::modernise(attributes);
    }
}

/// Counts a workflow task that failed or timed out at `at_ns`. Its next attempt is pending, though no event records that.
fn record_failed_task(record: &mut RunRecord, cause: Cause, at_ns: i64) {
    record.set_last_task_failure(cause);
    record.failed_tasks += 1;
    record.workflow_task = Some(WorkflowTaskRecord {
        attempt: 1,
        scheduled_ns: at_ns,
        ..Default::default()
    });
}

/// The run `id` as a Started event of the time `at_ns` describes it, but started now. It switches the transaction to the run's clock.
///
/// So the run timeout counts from now, while the execution deadline is that of the event.
fn new_run(tx: &Transaction<'_>, id: RunId, started: &StartedAttributes, at_ns: i64) -> Run {
    let clock = run_clock::begun(started, at_ns).filter(|_| tx.has(features::TIME_SKIPPING));
    let skipped_ns = clock.as_ref().map_or(0, |clock| clock.skipped_ns);
    tx.use_clock(&id.to_string(), skipped_ns);

    let record = RunRecord {
        clock,
        ..lifecycle::record_of(id, started, tx.now(), 0)
    };
    let mut details = lifecycle::details_of(tx, id, started);
    details
        .original_execution_run_id
        .clone_from(&started.original_execution_run_id);

    let mut run = Run::new(id, record, details);
    lifecycle::begin_on_version(tx, &mut run, started);
    run
}
