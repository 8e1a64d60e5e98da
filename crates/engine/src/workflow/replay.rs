//! A run's state made from the beginning of a history: what a reset continues from.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Reset".)
//!
//! It reads events and writes none but those that it is told to add; whoever uses it stores what it found.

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
use crate::state::event::{self, Attributes as A};
use crate::state::run::{Run, count_event};
use crate::state::run_version::WorkerVersioning;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, decode};
use crate::state::{run_clock, search_attributes, updates};
use crate::tasks::activities;
use crate::tasks::worker_build::{self, Worker};
use crate::workflow::{lifecycle, pause};

/// What the events say, beside the run's own record.
pub(crate) struct ReplayState {
    pub(crate) run: Run,
    /// By scheduled event id.
    pub(crate) activities: BTreeMap<i64, ActivityRecord>,
    /// By started event id: a timer id may be used again while its last fire is still held back.
    pub(crate) timers: BTreeMap<i64, UserTimerRecord>,
    /// By initiated event id: the children, and the events of those whose start is not recorded.
    pub(crate) children: BTreeMap<i64, ChildRecord>,
    pub(crate) initiated: BTreeMap<i64, PendingMessage>,
    /// Request ids with the type and id of the event that each caused.
    pub(crate) request_ids: Vec<(String, EventType, i64)>,
    /// By update id.
    pub(crate) updates: BTreeMap<String, UpdateRecord>,
    /// By scheduled event id.
    pub(crate) nexus_operations: BTreeMap<i64, NexusOperationRecord>,
    pub(crate) callbacks: Vec<CallbackRecord>,
    batch_event_id: i64,
}

/// An event whose message has no recorded answer.
pub(crate) enum PendingMessage {
    Child(Box<ChildInitiated>, Option<UserMetadata>),
    Signal(Box<SignalInitiated>),
    Cancel(CancelInitiated),
}

impl ReplayState {
    /// The state of run `id` after these batches of events, each with the id of its first; the first of all begins a run.
    pub(crate) fn new(
        tx: &Transaction<'_>,
        id: RunId,
        batches: &[(i64, RawHistory)],
    ) -> Result<Self, Fault> {
        let first: HistoryEvent = match batches.first().and_then(|(_, batch)| batch.events.first())
        {
            Some(encoded) => decode(Table::History, encoded.clone())?,
            None => HistoryEvent::default(),
        };
        let Some(A::WorkflowExecutionStartedEventAttributes(started)) = first.attributes else {
            return Err(Fault(
                "a history does not begin with a Started event".into(),
            ));
        };
        let mut made = Self {
            run: begun(tx, id, &started, time_ns(first.event_time.as_ref())),
            activities: BTreeMap::new(),
            timers: BTreeMap::new(),
            children: BTreeMap::new(),
            initiated: BTreeMap::new(),
            request_ids: Vec::new(),
            updates: BTreeMap::new(),
            nexus_operations: BTreeMap::new(),
            callbacks: callbacks::records(
                &started.completion_callbacks,
                "",
                time_ns(first.event_time.as_ref()),
            ),
            batch_event_id: 1,
        };
        for (first, batch) in batches {
            made.batch_event_id = *first;
            for encoded in &batch.events {
                let event: HistoryEvent = decode(Table::History, encoded.clone())?;
                if event.event_id != made.run.record.next_event_id {
                    let (next, found) = (made.run.record.next_event_id, event.event_id);
                    return Err(Fault(format!(
                        "a history is damaged: it has event {found} where {next} should be"
                    )));
                }
                made.run.record.next_event_id += 1;
                count_event(tx, &mut made.run.record, encoded);
                made.take(tx, event);
            }
        }
        let r = &made.run.record;
        let is_whole = (0..=r.update_count).contains(&r.open_update_count)
            && r.last_completed_started_event_id < r.next_event_id;
        if is_whole {
            Ok(made)
        } else {
            Err(Fault(
                "a history is damaged: something in it ends that never began".into(),
            ))
        }
    }

    /// Takes note of what an event says. One without an id has arrived, and comes into history later.
    pub(crate) fn take(&mut self, tx: &Transaction<'_>, event: HistoryEvent) {
        let (id, at) = (event.event_id, time_ns(event.event_time.as_ref()));
        let Some(mut attributes) = event.attributes else {
            return;
        };
        if let Some((began, _)) = event::item_close(&mut attributes) {
            self.activities.remove(&began);
            self.children.remove(&began);
            return;
        }
        let record = &mut self.run.record;
        match attributes {
            A::WorkflowTaskScheduledEventAttributes(a) => {
                let task = WorkflowTaskRecord {
                    scheduled_event_id: id,
                    attempt: a.attempt,
                    scheduled_ns: at,
                    ..Default::default()
                };
                record.workflow_task = Some(task);
            }
            A::WorkflowTaskStartedEventAttributes(_) => {
                if let Some(task) = &mut record.workflow_task {
                    task.started_event_id = id;
                }
            }
            A::WorkflowTaskCompletedEventAttributes(a) => {
                record.workflow_task = None;
                record.failed_tasks = 0;
                #[allow(deprecated)]
                let worker = Worker {
                    said: WorkerVersioning::of_event(&a),
                    stamp: a.worker_version.as_ref(),
                    checksum: &a.binary_checksum,
                };
                worker_build::record(tx, &mut self.run, worker, at, id);
                self.run.record.last_completed_started_event_id = a.started_event_id;
            }
            A::WorkflowTaskFailedEventAttributes(a) if a.cause() == Cause::ResetWorkflow => {
                record.workflow_task = None;
                record.failed_tasks += 1;
                record.set_last_task_failure(Cause::ResetWorkflow);
                lifecycle::renew_deadlines(tx, record, at);
            }
            A::WorkflowTaskFailedEventAttributes(a)
                if a.cause() == Cause::WorkflowPauseRequestedBeforeTaskStarted =>
            {
                record.workflow_task = None;
            }
            A::WorkflowTaskTimedOutEventAttributes(a)
                if a.timeout_type() == TimeoutType::ScheduleToStart =>
            {
                record.workflow_task = None;
            }
            failed @ (A::WorkflowTaskFailedEventAttributes(_)
            | A::WorkflowTaskTimedOutEventAttributes(_)) => {
                record.set_last_task_failure(match failed {
                    A::WorkflowTaskFailedEventAttributes(a) => a.cause(),
                    _ => Cause::Unspecified,
                });
                // The next attempt is pending, though no event tells of it.
                record.workflow_task = Some(WorkflowTaskRecord {
                    attempt: 1,
                    scheduled_ns: at,
                    ..Default::default()
                });
                record.failed_tasks += 1;
            }
            A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
                self.children.insert(id, children::initiated(id, &a));
                self.initiated
                    .insert(id, PendingMessage::Child(Box::new(a), event.user_metadata));
            }
            other => self.take_item(tx, id, at, other),
        }
    }

    /// Whether there is anything that another workflow is to answer.
    pub(crate) fn waits_for_others(&self) -> bool {
        !self.children.is_empty() || !self.initiated.is_empty()
    }

    /// Adds an event of the history that this one shares its beginning with, if it tells the outcome of something that this run waits for.
    pub(crate) fn learn(&mut self, tx: &Transaction<'_>, mut attributes: A) {
        if let Some((began, started)) = event::item_close(&mut attributes) {
            let Some(child) = self.children.get(&began) else {
                return;
            };
            *started = child.started_event_id;
        } else if event::answers(&attributes)
            .is_none_or(|initiated| !self.initiated.contains_key(&initiated))
        {
            return;
        }
        let event_id = self.run.write(tx, attributes.clone());
        self.take(
            tx,
            HistoryEvent {
                event_id,
                attributes: Some(attributes),
                ..HistoryEvent::default()
            },
        );
    }

    /// Adds the end of a child that came to be known when that history was over.
    pub(crate) fn learn_end(
        &mut self,
        tx: &Transaction<'_>,
        initiated: i64,
        closed: &ChildClosed,
    ) -> ApplyResult<()> {
        if let Some(PendingMessage::Child(a, _)) = self.initiated.get(&initiated) {
            let started = children::started_event(initiated, a, &closed.first_run_id);
            self.learn(tx, started);
        }
        let Some(child) = self.children.get(&initiated) else {
            return Ok(());
        };
        let event = children::close_event(
            &tx.namespace()?.name,
            &tx.entity.namespace_id,
            child,
            closed,
        );
        if let Some(event) = event {
            self.learn(tx, event);
        }
        Ok(())
    }

    /// What became of messages to other workflows.
    fn take_relative(&mut self, id: i64, attributes: A) {
        if let Some(initiated) = event::answers(&attributes) {
            self.initiated.remove(&initiated);
        }
        match attributes {
            A::StartChildWorkflowExecutionFailedEventAttributes(a) => {
                self.children.remove(&a.initiated_event_id);
            }
            A::ChildWorkflowExecutionStartedEventAttributes(a) => {
                if let Some(child) = self.children.get_mut(&a.initiated_event_id) {
                    child.run_id = a.workflow_execution.unwrap_or_default().run_id;
                    child.started_event_id = id;
                }
            }
            A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                self.initiated
                    .insert(id, PendingMessage::Signal(Box::new(a)));
            }
            A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => {
                self.initiated.insert(id, PendingMessage::Cancel(a));
            }
            _ => {}
        }
    }

    fn take_item(&mut self, tx: &Transaction<'_>, id: i64, at: i64, attributes: A) {
        let record = &mut self.run.record;
        match attributes {
            A::ActivityTaskScheduledEventAttributes(a) => {
                let mut activity = activities::scheduled(at, &a);
                activity.scheduled_event_id = id;
                self.activities.insert(id, activity);
            }
            A::ActivityTaskCancelRequestedEventAttributes(a) => {
                if let Some(activity) = self.activities.get_mut(&a.scheduled_event_id) {
                    activity.cancel_requested = true;
                    activity.cancel_requested_event_id = id;
                }
            }
            A::TimerStartedEventAttributes(a) => {
                let due_ns = at.saturating_add(nanos(a.start_to_fire_timeout.as_ref()));
                let timer = UserTimerRecord {
                    timer_id: a.timer_id,
                    started_event_id: id,
                    due_ns,
                };
                self.timers.insert(id, timer);
            }
            A::TimerFiredEventAttributes(a) => {
                self.timers.remove(&a.started_event_id);
            }
            A::TimerCanceledEventAttributes(a) => {
                self.timers.remove(&a.started_event_id);
            }
            A::WorkflowExecutionSignaledEventAttributes(a) => {
                record.signal_count += 1;
                if tx.has(features::REQUESTS_PER_WORKFLOW) {
                    self.request_ids
                        .push((a.request_id, EventType::WorkflowExecutionSignaled, id));
                }
            }
            A::WorkflowExecutionCancelRequestedEventAttributes(_) => record.cancel_requested = true,
            A::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
                self.callbacks.extend(callbacks::records(
                    &a.attached_completion_callbacks,
                    &a.attached_request_id,
                    at,
                ));
                crate::workflow::options::take(tx, &mut self.run, &a, at);
                self.request_ids.push((
                    a.attached_request_id,
                    EventType::WorkflowExecutionOptionsUpdated,
                    id,
                ));
            }
            A::WorkflowExecutionTimeSkippingTransitionedEventAttributes(a) => {
                run_clock::take_transition(record.clock.get_or_insert_default(), &a, at);
                self.run.use_clock(tx);
            }
            A::WorkflowExecutionPausedEventAttributes(a) => {
                pause::take_paused(&mut self.run, at, &a)
            }
            A::WorkflowExecutionUnpausedEventAttributes(_) => pause::take_unpaused(&mut self.run),
            A::UpsertWorkflowSearchAttributesEventAttributes(a) => {
                let fields = a.search_attributes.unwrap_or_default();
                search_attributes::merge(tx, &mut self.run, &fields);
            }
            A::WorkflowPropertiesModifiedEventAttributes(a) => {
                let memo = &mut self.run.details_mut(tx).memo;
                search_attributes::merge_memo(memo, &a.upserted_memo.unwrap_or_default());
            }
            A::WorkflowExecutionUpdateAdmittedEventAttributes(_)
            | A::WorkflowExecutionUpdateAcceptedEventAttributes(_)
            | A::WorkflowExecutionUpdateCompletedEventAttributes(_) => {
                self.take_update(id, attributes)
            }
            other => {
                in_workflow::replay(&mut self.nexus_operations, id, at, &other);
                self.take_relative(id, other);
            }
        }
    }

    fn take_update(&mut self, id: i64, attributes: A) {
        let record = &mut self.run.record;
        match attributes {
            A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => {
                let update_id = updates::id_of(a.request.as_ref()).to_string();
                self.updates.entry(update_id).or_default().admitted_event_id = id;
            }
            A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                self.updates
                    .entry(a.protocol_instance_id)
                    .or_default()
                    .accepted_event_id = id;
                record.open_update_count += 1;
            }
            A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
                let known = self
                    .updates
                    .values_mut()
                    .find(|update| update.accepted_event_id == a.accepted_event_id);
                if let Some(update) = known {
                    update.completed_event_id = id;
                    update.completed_batch_event_id = self.batch_event_id;
                }
                record.open_update_count -= 1;
            }
            _ => {}
        }
        record.update_count = self.updates.len() as i64;
    }
}

/// The run as its first event describes it, begun now: its time-out counts anew, that of the chain does not.
fn begun(tx: &Transaction<'_>, id: RunId, started: &StartedAttributes, at_ns: i64) -> Run {
    let clock = run_clock::begun(started, at_ns).filter(|_| tx.has(features::TIME_SKIPPING));
    tx.use_clock(
        &id.to_string(),
        clock.as_ref().map_or(0, |clock| clock.skipped_ns),
    );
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
