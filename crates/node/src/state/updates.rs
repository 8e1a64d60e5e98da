//! Updates that no event of the history mentions yet, and the speculative workflow tasks that carry them. They are only
//! in the leader's memory: if this node dies, the caller's call goes to the next leader.
//!
//! An update is *admitted* until the start of a workflow task sends it to a worker. If the worker accepts it, it gets a
//! row and is forgotten here. If it is rejected or aborted, that is its [`Fate`]. If the task ends without an answer,
//! the next task carries the update again. This module only keeps track; `entities::speculative_tasks` decides which
//! task a run needs.
//!
//! An update can itself be the reason why tasks fail, so two rules keep it from being carried for ever. The updates of a
//! task with a bad command are *suspects*: they are sent one at a time, and one that fails a task alone is aborted. And
//! an update whose callers have all gone is dropped after a few tasks.
//!
//! An update that a reset brought back is here only while a caller waits for it. The history brings it to its worker,
//! so it needs neither a message nor a task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, SpeculativeTask};
use mainstay_api::record::{RunRecord, WorkflowTaskRecord};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::protocol::v1::Message;
use mainstay_api::temporal::protocol::v1::message::SequencingId;
use mainstay_api::temporal::update::v1::Request;
use mainstay_base::limits::{self, RunLimits};
use mainstay_base::{RunId, sometimes};
use mainstay_engine::{EntityKey, Error, speculative};
use mainstay_runtime::Reservation;
use prost::Message as _;
use tokio::sync::Notify;

use crate::lock;
use crate::state::history_end::HistoryEnd;
use crate::state::outcome_batch::LastOutcomeBatch;
use crate::state::unapplied::workflows_of;

/// How many tasks in a row carry an update for which no caller waits. It is more than one, since an SDK has no call
/// open for a moment whenever it renews its long poll.
const TASKS_WITHOUT_CALLER_MAX: u32 = 3;

/// How an update ended without an event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fate {
    /// The worker rejected it, or the server did because the worker ignored it.
    Rejected(Failure),
    /// The server gave it up. Its callers get this error.
    Aborted(Error),
}

/// An update that is not decided yet.
pub(crate) struct Update {
    pub(crate) id: String,
    pub(crate) request: Request,
    /// The encoded size of the request.
    bytes: usize,
    fate: Mutex<Option<Fate>>,
    /// Counts the request against the node's memory for as long as the update exists.
    _memory: Option<Reservation>,
}

impl Update {
    pub(crate) fn new(request: Request, memory: Option<Reservation>) -> Arc<Self> {
        let id = request
            .meta
            .as_ref()
            .map(|meta| meta.update_id.clone())
            .unwrap_or_default();
        Arc::new(Self {
            id,
            bytes: request.encoded_len(),
            request,
            fate: Mutex::default(),
            _memory: memory,
        })
    }

    pub(crate) fn fate(&self) -> Option<Fate> {
        lock(&self.fate).clone()
    }

    /// Decides the update, unless it is decided already.
    fn end(&self, fate: Fate) {
        lock(&self.fate).get_or_insert(fate);
    }

    /// The update as a worker gets it.
    fn message(&self, sequencing_event_id: i64) -> Message {
        let body = prost_types::Any {
            type_url: "type.googleapis.com/temporal.api.update.v1.Request".into(),
            value: self.request.encode_to_vec(),
        };
        Message {
            id: format!("{}/request", self.id),
            protocol_instance_id: self.id.clone(),
            sequencing_id: Some(SequencingId::EventId(sequencing_event_id)),
            body: Some(body),
        }
    }
}

struct QueuedUpdate {
    update: Arc<Update>,
    /// The start time of the task that the update was sent with. 0 if it is only admitted.
    sent_ns: i64,
    /// The update was sent, but must be sent again unless the worker answers.
    again: bool,
    /// Whether a reset brought it back, so that the history contains it.
    in_history: bool,
    /// Only a workflow task with this much history may carry it.
    required_history: HistoryEnd,
    /// Whether a task that carried it has ended with a bad command.
    is_suspect: bool,
    /// How many tasks in a row have started while no caller waited for it.
    tasks_without_caller: u32,
    /// The last completed task after which its row was read, and showed no acceptance. See [`Acceptances`].
    unaccepted_after: Option<i64>,
}

impl QueuedUpdate {
    fn admitted(update: Arc<Update>, required_history: HistoryEnd) -> Self {
        Self {
            update,
            sent_ns: 0,
            again: false,
            in_history: false,
            required_history,
            is_suspect: false,
            tasks_without_caller: 0,
            unaccepted_after: None,
        }
    }

    /// Whether a call waits for it. Each waiting caller holds a reference.
    fn has_caller(&self) -> bool {
        Arc::strong_count(&self.update) > 1
    }
}

/// The undecided updates of one run, and its speculative task.
#[derive(Default)]
struct OfRun {
    /// Its shard.
    group: u32,
    /// In the order of admission.
    waiting: Vec<QueuedUpdate>,
    task: Option<WorkflowTaskRecord>,
    /// How many completions of this run's task are being applied.
    completions_in_flight: usize,
}

impl OfRun {
    /// Whether a worker can get one of the updates only by a message.
    fn needs_task(&self) -> bool {
        self.waiting.iter().any(|waiting| !waiting.in_history)
    }

    /// Forgets the updates that were accepted, and notes which rows need not be read again.
    fn forget(&mut self, acceptances: &Acceptances) {
        if acceptances.by_id.is_empty() {
            return;
        }

        self.waiting
            .retain_mut(|waiting| match acceptances.by_id.get(&waiting.update.id) {
                Some(true) => false,
                Some(false) => {
                    waiting.unaccepted_after = Some(acceptances.completed_task);
                    true
                }
                None => true,
            });
    }

    /// Counts the task that starts at `started_ns` against the updates without a caller, and drops those that have had
    /// their tasks. Otherwise an update whose handler crashes the worker would block its workflow long after its caller
    /// gave up. Nothing was promised of it.
    fn drop_unattended(&mut self, started_ns: i64, prolonged: &BTreeSet<String>) {
        self.waiting.retain_mut(|waiting| {
            let is_sent_anew = waiting.sent_ns < started_ns
                && !waiting.in_history
                && !prolonged.contains(&waiting.update.id);
            if !is_sent_anew {
                return true;
            }
            if waiting.has_caller() {
                waiting.tasks_without_caller = 0;
                return true;
            }

            waiting.tasks_without_caller += 1;
            let is_dropped = waiting.tasks_without_caller > TASKS_WITHOUT_CALLER_MAX;
            sometimes!(is_dropped, "update: dropped after tasks without a caller");
            !is_dropped
        });
    }
}

type Key = (EntityKey, RunId);

/// An update that is admitted when the start of its run is applied.
struct UpdateAtStart {
    entity: EntityKey,
    request_id: String,
    update: Arc<Update>,
}

#[derive(Default)]
struct UpdateIndex {
    runs: BTreeMap<Key, OfRun>,
    starting: Vec<UpdateAtStart>,
    /// Runs that changed since [`Updates::take_touched`].
    touched: BTreeSet<Key>,
    last_id: u64,
}

/// All undecided updates of this node.
#[derive(Default)]
pub(crate) struct Updates {
    tracked: Mutex<UpdateIndex>,
    /// Held from the read of a run until its updates here are changed, so that an older read never overwrites a newer
    /// one. Striped by run.
    settling: [Mutex<()>; 32],
    /// Notified when [`Updates::take_touched`] has another run.
    pub(crate) changed: Notify,
    /// The events from which callers have last read their outcomes.
    pub(crate) outcomes: LastOutcomeBatch,
}

/// What must be done after [`Updates::settle`].
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Consequence {
    /// A new speculative task, to be offered.
    pub(crate) offer: Option<WorkflowTaskRecord>,
    /// The id of a speculative task that no poller may take any more.
    pub(crate) retract: Option<u64>,
    /// Whether an update was aborted, so that its callers must be woken.
    pub(crate) ended: bool,
}

/// The state of a run, as it was just read.
pub(crate) struct Look<'a> {
    pub(crate) record: Option<&'a RunRecord>,
    pub(crate) acceptances: Acceptances,
    pub(crate) now: mainstay_base::Timestamp,
}

/// What the rows of some undecided updates say. Only the completion of a workflow task accepts updates, so each row is
/// read once for each completed task, and not again with every further update and signal.
#[derive(Default)]
pub(crate) struct Acceptances {
    /// The Started event of the run's last completed task. It must be read before the rows.
    pub(crate) completed_task: i64,
    /// Whether the history contains an update as accepted, by its id.
    pub(crate) by_id: BTreeMap<String, bool>,
}

impl Updates {
    /// Held while a run is read and its updates here are changed.
    pub(crate) fn settling(&self, run: RunId) -> MutexGuard<'_, ()> {
        let [.., random] = run.to_bytes();
        lock(&self.settling[usize::from(random) % self.settling.len()])
    }

    /// The undecided update with this id.
    pub(crate) fn find(&self, entity: &EntityKey, run: RunId, id: &str) -> Option<Arc<Update>> {
        let tracked = lock(&self.tracked);
        let of_run = tracked.runs.get(&(entity.clone(), run))?;
        of_run
            .waiting
            .iter()
            .map(|waiting| &waiting.update)
            .find(|update| update.id == id)
            .cloned()
    }

    /// Whether a run has undecided updates.
    pub(crate) fn has_any(&self, entity: &EntityKey, run: RunId) -> bool {
        let tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return false;
        }
        let of_run = tracked.runs.get(&(entity.clone(), run));
        of_run.is_some_and(|of_run| !of_run.waiting.is_empty())
    }

    /// Ids of a run's undecided updates whose rows were not read since this task was completed. See [`Acceptances`].
    pub(crate) fn unchecked_ids(
        &self,
        entity: &EntityKey,
        run: RunId,
        completed_task: i64,
    ) -> Vec<String> {
        let tracked = lock(&self.tracked);
        let Some(of_run) = tracked.runs.get(&(entity.clone(), run)) else {
            return Vec::new();
        };

        of_run
            .waiting
            .iter()
            .filter(|waiting| waiting.unaccepted_after != Some(completed_task))
            .map(|waiting| waiting.update.id.clone())
            .collect()
    }

    /// Admits an update to an open run, if the limits allow it: it waits in memory for a workflow task that has all of
    /// the run's present history. Returns the update that waits under its id from now on.
    pub(crate) fn admit(
        &self,
        group: u32,
        entity: &EntityKey,
        run: RunId,
        record: &RunRecord,
        update: Arc<Update>,
        limits: &RunLimits,
    ) -> Result<Arc<Update>, Error> {
        let mut tracked = lock(&self.tracked);
        let key = (entity.clone(), run);
        let waiting = tracked
            .runs
            .get(&key)
            .map_or(&[][..], |of_run| &of_run.waiting);

        // An update-with-start may have admitted an earlier attempt of this update since the caller has looked.
        if let Some(earlier) = waiting
            .iter()
            .find(|earlier| earlier.update.id == update.id)
        {
            return Ok(Arc::clone(&earlier.update));
        }
        check_limits(record, waiting, &update, limits)?;

        let of_run = tracked.runs.entry(key).or_default();
        of_run.group = group;
        of_run.waiting.push(QueuedUpdate::admitted(
            Arc::clone(&update),
            HistoryEnd::required_by(record),
        ));
        Ok(update)
    }

    /// Forgets the updates that neither a caller nor a worker has, in one namespace or in all. As on Temporal, nothing was promised of them.
    pub(crate) fn evict_abandoned(&self, namespace_id: Option<&str>) {
        let UpdateIndex { runs, touched, .. } = &mut *lock(&self.tracked);
        let is_abandoned = |waiting: &mut QueuedUpdate| {
            // `sent_ns` is 0 while no worker has the update. One that a reset has reapplied is in the history, and stays.
            waiting.sent_ns == 0 && !waiting.in_history && !waiting.has_caller()
        };

        for (key, of_run) in runs {
            let (entity, _) = key;
            let is_in_scope = namespace_id.is_none_or(|id| id == entity.namespace_id);
            // A run is left alone while a completion of its workflow task is being applied.
            if !is_in_scope || of_run.completions_in_flight > 0 {
                continue;
            }

            let evicted = of_run.waiting.extract_if(.., is_abandoned).count();
            if evicted > 0 {
                sometimes!("update: evicted after its caller has gone");
                touched.insert(key.clone());
                self.changed.notify_one();
            }
        }
    }

    /// Tracks an update that a reset has reapplied to the history, for a caller that waits for its outcome. `sent_ns`
    /// is the start time of the task that brought it to a worker which has not answered, or 0 if the next task will
    /// bring it.
    pub(crate) fn follow(
        &self,
        group: u32,
        entity: &EntityKey,
        run: RunId,
        update: Arc<Update>,
        sent_ns: i64,
    ) {
        let mut tracked = lock(&self.tracked);
        let of_run = tracked.runs.entry((entity.clone(), run)).or_default();
        of_run.group = group;
        of_run.waiting.push(QueuedUpdate {
            sent_ns,
            in_history: true,
            ..QueuedUpdate::admitted(update, HistoryEnd::EMPTY)
        });
        drop(tracked);

        // The run may have closed since the caller has read it, so it is marked to be looked at again.
        self.touch(entity, run);
    }

    /// Keeps an update until the start with this request id creates its run.
    pub(crate) fn expect_start(&self, entity: &EntityKey, request_id: &str, update: Arc<Update>) {
        let starting = UpdateAtStart {
            entity: entity.clone(),
            request_id: request_id.to_string(),
            update,
        };
        lock(&self.tracked).starting.push(starting);
    }

    /// Stops keeping an update for a start that is over. Returns false if the start's run has admitted it.
    pub(crate) fn forget_start(&self, update: &Arc<Update>) -> bool {
        let mut tracked = lock(&self.tracked);
        let before = tracked.starting.len();
        tracked
            .starting
            .retain(|starting| !Arc::ptr_eq(&starting.update, update));
        tracked.starting.len() < before
    }

    /// Whether no update waits for a worker's answer.
    pub(crate) fn is_empty(&self) -> bool {
        !lock(&self.tracked)
            .runs
            .values()
            .any(|run| run.task.is_some() || run.needs_task())
    }

    /// Whether an update waits for the start of its run.
    pub(crate) fn expects_starts(&self) -> bool {
        !lock(&self.tracked).starting.is_empty()
    }

    /// Aborts the updates of a group that this node no longer leads. Returns their runs, with the ids of their speculative tasks.
    pub(crate) fn abandon(&self, group: u32) -> Vec<(EntityKey, RunId, Option<u64>)> {
        self.outcomes.clear();

        let mut tracked = lock(&self.tracked);
        let lost_runs = tracked
            .runs
            .extract_if(.., |_, of_run| of_run.group == group);

        let mut abandoned = Vec::new();
        for ((entity, run), of_run) in lost_runs {
            for waiting in of_run.waiting {
                waiting.update.end(Fate::Aborted(Error::Moved));
            }
            abandoned.push((entity, run, of_run.task.map(|task| task.speculative_id)));
        }
        abandoned
    }

    /// Admits the updates that waited for the start with this request id. Call it before the run's first task is offered.
    pub(crate) fn started(&self, group: u32, entity: &EntityKey, run: RunId, request_id: &str) {
        let mut tracked = lock(&self.tracked);
        let UpdateIndex { runs, starting, .. } = &mut *tracked;
        let is_of_run = |at_start: &UpdateAtStart| {
            at_start.entity == *entity && at_start.request_id == request_id
        };
        if !starting.iter().any(is_of_run) {
            return;
        }

        let of_run = runs.entry((entity.clone(), run)).or_default();
        of_run.group = group;
        let mut ids: BTreeSet<String> = of_run
            .waiting
            .iter()
            .map(|waiting| waiting.update.id.clone())
            .collect();

        // If a call was repeated while its first attempt was under way, the same update is here twice. A worker gets it
        // once.
        let is_new = |at_start: &mut UpdateAtStart| {
            is_of_run(at_start) && ids.insert(at_start.update.id.clone())
        };
        let begun = starting
            .extract_if(.., is_new)
            .map(|at_start| QueuedUpdate::admitted(at_start.update, HistoryEnd::EMPTY));
        of_run.waiting.extend(begun);
    }

    /// The messages for a workflow task that starts now: the run's undecided updates for which the task has enough
    /// history, or only the oldest suspect if there is one. They count as sent from here on, and `started_ns`
    /// identifies the task that has them.
    ///
    /// `prolonged` has the updates that the worker still has from the task before. They get no second message.
    pub(crate) fn send(
        &self,
        entity: &EntityKey,
        run: RunId,
        started_ns: i64,
        started_event_id: i64,
        history: HistoryEnd,
        prolonged: &BTreeSet<String>,
    ) -> Vec<Message> {
        let mut tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return Vec::new();
        }
        let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run)) else {
            return Vec::new();
        };

        of_run.drop_unattended(started_ns, prolonged);
        let suspect = of_run.waiting.iter().position(|waiting| waiting.is_suspect);

        let mut messages = Vec::new();
        for (position, waiting) in of_run.waiting.iter_mut().enumerate() {
            if history < waiting.required_history {
                sometimes!("update: left out of a task that lacks earlier events");
                continue;
            }

            // The poll of a task that has timed out may be answered after that of the next one.
            if waiting.sent_ns > started_ns {
                continue;
            }

            // An update that a reset has reapplied reaches the worker through the history.
            let needs_message = !waiting.in_history && !prolonged.contains(&waiting.update.id);
            // A suspect travels alone, so that a failure of its task is blamed on no other update.
            let is_behind_suspect = suspect.is_some_and(|suspect| suspect != position);
            if needs_message && is_behind_suspect && waiting.sent_ns != started_ns {
                continue;
            }

            waiting.sent_ns = started_ns;
            waiting.again = false;
            if needs_message {
                messages.push(waiting.update.message(started_event_id - 1));
            }
        }
        messages
    }

    /// Forgets updates that the history contains as accepted.
    pub(crate) fn forget(&self, entity: &EntityKey, run: RunId, acceptances: &Acceptances) {
        let mut tracked = lock(&self.tracked);
        if let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run)) {
            of_run.forget(acceptances);
        }
    }

    /// Whether the run needs another task for updates that were not sent with the one that started at this time.
    pub(crate) fn wait_since(&self, entity: &EntityKey, run: RunId, started_ns: i64) -> bool {
        let tracked = lock(&self.tracked);
        let of_run = tracked.runs.get(&(entity.clone(), run));
        let waits = |waiting: &QueuedUpdate| {
            !waiting.in_history && (waiting.again || waiting.sent_ns != started_ns)
        };
        of_run.is_some_and(|of_run| of_run.waiting.iter().any(waits))
    }

    /// The requests of the updates that were sent as messages with the workflow task that started at this time. Those
    /// that a reset has reapplied are left out, since they reach the worker through the history.
    pub(crate) fn sent_with(
        &self,
        entity: &EntityKey,
        run: RunId,
        started_ns: i64,
    ) -> Vec<Request> {
        let tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return Vec::new();
        }
        let Some(of_run) = tracked.runs.get(&(entity.clone(), run)) else {
            return Vec::new();
        };

        of_run
            .waiting
            .iter()
            .filter(|waiting| !waiting.in_history && waiting.sent_ns == started_ns)
            .map(|waiting| waiting.update.request.clone())
            .collect()
    }

    /// Decides the updates that were sent with the workflow task that started at `started_ns`, now that it has ended.
    ///
    /// `fate` gets an update's id, and whether it must be sent again. It returns how the update is rejected or aborted,
    /// or `None` to keep it waiting for the next task.
    pub(crate) fn end_sent(
        &self,
        entity: &EntityKey,
        run: RunId,
        started_ns: i64,
        mut fate: impl FnMut(&str, bool) -> Option<Fate>,
    ) {
        let mut tracked = lock(&self.tracked);
        let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run)) else {
            return;
        };

        of_run.waiting.retain_mut(|waiting| {
            if waiting.sent_ns != started_ns {
                return true;
            }

            let must_be_resent = std::mem::take(&mut waiting.again);
            waiting.sent_ns = 0;
            let Some(fate) = fate(&waiting.update.id, must_be_resent) else {
                return true;
            };
            waiting.update.end(fate);
            false
        });
    }

    /// Decides the updates of the workflow task that started at `started_ns`, and whose completion had a bad command.
    /// They become suspects, and wait for further tasks.
    ///
    /// An update that was alone in the task ends with `abort` if it was a suspect already, or if the bad command was
    /// the worker's answer to an update (`is_answer_bad`).
    pub(crate) fn suspect_sent(
        &self,
        entity: &EntityKey,
        run: RunId,
        started_ns: i64,
        is_answer_bad: bool,
        abort: &Error,
    ) {
        let mut tracked = lock(&self.tracked);
        let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run)) else {
            return;
        };
        let was_sent = |waiting: &QueuedUpdate| waiting.sent_ns == started_ns;
        let sent = of_run.waiting.iter().filter(|waiting| was_sent(waiting));
        let was_alone = sent.count() == 1;

        of_run.waiting.retain_mut(|waiting| {
            if !was_sent(waiting) {
                return true;
            }
            if was_alone && (waiting.is_suspect || is_answer_bad) {
                waiting.update.end(Fate::Aborted(abort.clone()));
                return false;
            }

            // The history brings an update that a reset has reapplied to every task, so it cannot be sent alone.
            waiting.is_suspect = !waiting.in_history;
            waiting.sent_ns = 0;
            waiting.again = false;
            true
        });
    }

    /// Decides the updates that were sent with a task and that its worker answered. `fate_of` gets the id. Unlike
    /// [`Updates::end_sent`], this removes none of them and admits none again.
    pub(crate) fn end_said(
        &self,
        entity: &EntityKey,
        run: RunId,
        started_ns: i64,
        fate_of: impl Fn(&str) -> Option<Fate>,
    ) {
        let tracked = lock(&self.tracked);
        let of_run = tracked.runs.get(&(entity.clone(), run));
        for waiting in of_run.into_iter().flat_map(|of_run| &of_run.waiting) {
            if waiting.sent_ns == started_ns
                && let Some(fate) = fate_of(&waiting.update.id)
            {
                waiting.update.end(fate);
            }
        }
    }

    /// Adds to a command the speculative tasks of the runs that it may change.
    ///
    /// Those tasks exist only in the leader's memory, so replicas can know them only from the command.
    pub(crate) fn attach(&self, command: &mut Command) {
        let tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return;
        }

        // The outbox has already added the tasks of the workflows that get these outcomes.
        if matches!(command.op, Some(Op::AcknowledgeMessages(_))) {
            return;
        }

        let entities: BTreeSet<EntityKey> = workflows_of(command)
            .into_iter()
            .map(|(namespace_id, workflow_id)| EntityKey {
                namespace_id: namespace_id.to_string(),
                workflow_id: workflow_id.to_string(),
            })
            .collect();
        command.speculative_tasks = tasks_of_all(&tracked, &entities);
    }

    /// Adds to a command the speculative tasks of these workflows, which sent the messages that the command
    /// acknowledges.
    pub(crate) fn attach_of(&self, command: &mut Command, senders: &BTreeSet<EntityKey>) {
        let tracked = lock(&self.tracked);
        if !tracked.runs.is_empty() {
            command.speculative_tasks = tasks_of_all(&tracked, senders);
        }
    }

    /// The speculative tasks of a workflow's runs.
    pub(crate) fn tasks(&self, entity: &EntityKey) -> Vec<SpeculativeTask> {
        tasks_of(&lock(&self.tracked), entity)
    }

    /// The speculative tasks of a group's runs that no worker has taken.
    pub(crate) fn unstarted(&self, group: u32) -> Vec<(EntityKey, RunId, WorkflowTaskRecord)> {
        let tracked = lock(&self.tracked);
        let of_group = tracked
            .runs
            .iter()
            .filter(|(_, of_run)| of_run.group == group);
        of_group
            .filter_map(|((entity, run), of_run)| {
                Some((entity.clone(), *run, of_run.task.clone()?))
            })
            .filter(|(_, _, task)| task.started_event_id == 0)
            .collect()
    }

    /// A run's speculative task.
    pub(crate) fn task(&self, entity: &EntityKey, run: RunId) -> Option<WorkflowTaskRecord> {
        let tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return None;
        }
        tracked.runs.get(&(entity.clone(), run))?.task.clone()
    }

    /// Replaces a run's speculative task by its new state, unless the task is gone.
    pub(crate) fn replace_task(&self, entity: &EntityKey, run: RunId, task: WorkflowTaskRecord) {
        let mut tracked = lock(&self.tracked);
        if let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run))
            && let Some(current) = &mut of_run.task
            && current.speculative_id == task.speculative_id
        {
            *current = task;
        }
    }

    /// Imitates Temporal, which drops a run's updates from memory when it refuses certain calls, so that their callers repeat
    /// them. Here the updates that were sent are marked to be sent again. A speculative task that a worker has is void; its id is
    /// returned.
    pub(crate) fn drop_memory(&self, entity: &EntityKey, run: RunId) -> Option<u64> {
        let mut tracked = lock(&self.tracked);
        let of_run = tracked.runs.get_mut(&(entity.clone(), run))?;
        for waiting in &mut of_run.waiting {
            waiting.again = waiting.sent_ns != 0;
        }
        let void_task = of_run.task.take_if(|task| task.started_event_id != 0);
        drop(tracked);

        self.touch(entity, run);
        void_task.map(|task| task.speculative_id)
    }

    /// Notes that a run has changed, so that its updates are settled soon. Does nothing for a run without updates.
    pub(crate) fn touch(&self, entity: &EntityKey, run: RunId) {
        let mut tracked = lock(&self.tracked);
        if tracked.runs.is_empty() {
            return;
        }

        // While a completion is being applied, its handler will look at the run afterwards.
        let key = (entity.clone(), run);
        let needs_settling = tracked
            .runs
            .get(&key)
            .is_some_and(|of_run| of_run.completions_in_flight == 0);
        if needs_settling {
            tracked.touched.insert(key);
            drop(tracked);
            self.changed.notify_one();
        }
    }

    /// Takes the runs whose updates must be settled.
    pub(crate) fn take_touched(&self) -> BTreeSet<Key> {
        std::mem::take(&mut lock(&self.tracked).touched)
    }

    /// Marks a run whose completion is being applied. Until [`Updates::release`] only the caller decides its updates.
    /// Returns false if the run has none, so that nothing was marked.
    pub(crate) fn lock_run(&self, entity: &EntityKey, run: RunId) -> bool {
        let mut tracked = lock(&self.tracked);
        let Some(of_run) = tracked.runs.get_mut(&(entity.clone(), run)) else {
            return false;
        };
        of_run.completions_in_flight += 1;
        true
    }

    /// Ends the mark of [`Updates::lock_run`], whose result `was_locked` is, and has the run settled.
    pub(crate) fn release(&self, entity: &EntityKey, run: RunId, was_locked: bool) {
        if was_locked && let Some(of_run) = lock(&self.tracked).runs.get_mut(&(entity.clone(), run))
        {
            of_run.completions_in_flight = of_run.completions_in_flight.saturating_sub(1);
        }
        self.touch(entity, run);
    }

    /// Brings a run's updates in line with its rows, and creates the speculative task that the run needs: a workflow
    /// task that exists only in the leader's memory, to carry updates. If the run is closed or gone, its updates end
    /// with the error `abort`.
    ///
    /// `look` is the run as it was just read. The result tells the caller which task to offer or retract, and whether
    /// to wake the callers of aborted updates.
    pub(crate) fn settle(
        &self,
        entity: &EntityKey,
        run: RunId,
        look: &Look<'_>,
        abort: &Error,
    ) -> Consequence {
        let tracked = &mut *lock(&self.tracked);
        let key = (entity.clone(), run);
        let Some(of_run) = tracked.runs.get_mut(&key) else {
            return Consequence::default();
        };
        let mut consequence = Consequence::default();
        let open_run = look.record.filter(|record| record.close_ns == 0);
        // While a completion of the run's workflow task is being applied, no update is aborted and no task is created.
        let is_completing = of_run.completions_in_flight > 0;

        // An accepted update has a row, and needs no tracking here.
        of_run.forget(&look.acceptances);

        // The completion that has closed the run may have rejected some updates. The run is looked at again after it.
        if open_run.is_none() && !is_completing {
            consequence.ended = !of_run.waiting.is_empty();
            for waiting in of_run.waiting.drain(..) {
                waiting.update.end(Fate::Aborted(abort.clone()));
            }
        }

        // An update needs a task unless a reset has put it into the history.
        let needs_task = of_run.needs_task();
        // A speculative task no longer fits once the run has another task or a new event, or the task has ended.
        let is_obsolete = |task: &mut WorkflowTaskRecord| {
            let has_nothing_to_carry = !needs_task && task.started_event_id == 0;
            has_nothing_to_carry || !open_run.is_some_and(|record| speculative::fits(record, task))
        };
        if let Some(task) = of_run.task.take_if(is_obsolete) {
            consequence.retract = Some(task.speculative_id);
        }

        if needs_task && of_run.task.is_none() && !is_completing {
            let id = next_id(&mut tracked.last_id, open_run, look.now);
            of_run.task = open_run.and_then(|record| speculative::schedule(record, id, look.now));
            consequence.offer.clone_from(&of_run.task);
        }
        debug_assert!(
            open_run.is_some() || of_run.task.is_none(),
            "a closed run has no speculative task"
        );

        if of_run.waiting.is_empty() && of_run.task.is_none() && !is_completing {
            tracked.runs.remove(&key);
        }
        consequence
    }

    /// Creates the speculative task that a run needs for the worker that just completed a task. None if the run needs
    /// none.
    pub(crate) fn schedule_inline(
        &self,
        entity: &EntityKey,
        run: RunId,
        record: &RunRecord,
        now: mainstay_base::Timestamp,
    ) -> Option<WorkflowTaskRecord> {
        let mut guard = lock(&self.tracked);
        let tracked = &mut *guard;
        let of_run = tracked.runs.get_mut(&(entity.clone(), run))?;
        if of_run.task.is_some() || !of_run.needs_task() {
            return None;
        }
        let id = next_id(&mut tracked.last_id, Some(record), now);
        of_run.task = speculative::schedule(record, id, now);
        of_run.task.clone()
    }
}

/// An id that is larger than that of every earlier speculative task, also if another leader created it.
fn next_id(last: &mut u64, record: Option<&RunRecord>, now: mainstay_base::Timestamp) -> u64 {
    let ended = record.map_or(0, |record| record.ended_speculative_id);
    *last = (*last + 1)
        .max(ended + 1)
        .max(now.as_nanos().max(0).unsigned_abs());
    *last
}

fn tasks_of_all(tracked: &UpdateIndex, entities: &BTreeSet<EntityKey>) -> Vec<SpeculativeTask> {
    entities
        .iter()
        .flat_map(|entity| tasks_of(tracked, entity))
        .collect()
}

/// The speculative tasks of a workflow's runs.
fn tasks_of(tracked: &UpdateIndex, entity: &EntityKey) -> Vec<SpeculativeTask> {
    let first = (entity.clone(), RunId::from_bytes([0; 16]));
    let of_entity = tracked
        .runs
        .range(first..)
        .take_while(|((other, _), _)| other == entity);
    of_entity
        .filter_map(|((_, run), of_run)| {
            let task = of_run.task.clone()?;
            Some(SpeculativeTask {
                run_id: run.to_string(),
                task: Some(task),
            })
        })
        .collect()
}

/// Fails if one more update would exceed a run's limits on updates in flight, on their size, or on all its updates.
fn check_limits(
    record: &RunRecord,
    waiting: &[QueuedUpdate],
    update: &Update,
    limits: &RunLimits,
) -> Result<(), Error> {
    let accepted = usize::try_from(record.open_update_count).unwrap_or(0);
    let limited = |message: String| Error::ResourceExhausted {
        cause: ResourceExhaustedCause::ConcurrentLimit,
        message,
    };

    let max = limits.updates_in_flight as usize;
    if waiting.len() + accepted >= max {
        let text =
            format!("limit on number of concurrent in-flight updates has been reached ({max})");
        return Err(limited(text));
    }

    let bytes: usize = waiting.iter().map(|waiting| waiting.update.bytes).sum();
    let max = limits::UPDATES_IN_FLIGHT_BYTES_MAX;
    if bytes + update.bytes > max {
        return Err(limited(format!(
            "limit on total payload size of in-flight updates has been reached ({max})"
        )));
    }

    let max = limits.updates as usize;
    if waiting.len() + usize::try_from(record.update_count).unwrap_or(0) >= max {
        let advice = "Make sure any duplicate updates share an Update ID so the server can deduplicate them, and \
                      consider rejecting updates that you aren't going to process";
        let text = format!("limit on number of total updates has been reached ({max}). {advice}");

        // A worker may yet reject a waiting update or continue as new, and then a retry succeeds.
        let may_get_room = !waiting.is_empty() || record.workflow_task.is_some();
        return Err(if may_get_room {
            limited(text)
        } else {
            Error::FailedPrecondition(text)
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::update::v1::Meta;

    use super::*;

    fn update(id: &str) -> Arc<Update> {
        let meta = Some(Meta {
            update_id: id.into(),
            ..Meta::default()
        });
        Update::new(
            Request {
                meta,
                ..Request::default()
            },
            None,
        )
    }

    fn undecided(updates: &Updates, entity: &EntityKey, run: RunId) -> Vec<String> {
        updates.unchecked_ids(entity, run, -1)
    }

    fn admit(
        updates: &Updates,
        entity: &EntityKey,
        run: RunId,
        update: &Arc<Update>,
    ) -> Arc<Update> {
        let (record, limits) = (RunRecord::default(), RunLimits::default());
        updates
            .admit(1, entity, run, &record, Arc::clone(update), &limits)
            .expect("is within the limits")
    }

    /// Starts a task, and returns the ids of the updates that it carries.
    fn carried(updates: &Updates, entity: &EntityKey, run: RunId, started_ns: i64) -> Vec<String> {
        let none = BTreeSet::new();
        updates
            .send(entity, run, started_ns, 3, HistoryEnd::EMPTY, &none)
            .into_iter()
            .map(|message| message.protocol_instance_id)
            .collect()
    }

    fn acceptance(id: &str, is_accepted: bool) -> Acceptances {
        Acceptances {
            completed_task: 3,
            by_id: [(id.to_string(), is_accepted)].into(),
        }
    }

    #[test]
    fn only_the_suspect_that_fails_a_task_alone_is_aborted() {
        let (updates, entity, run) = one_run();
        let callers = ["before", "poison", "after"].map(update);
        for caller in &callers {
            admit(&updates, &entity, run, caller);
        }
        let abort = Error::WorkflowNotReady("failed".into());

        assert_eq!(carried(&updates, &entity, run, 1).len(), 3);
        updates.suspect_sent(&entity, run, 1, false, &abort);
        assert_eq!(carried(&updates, &entity, run, 2), ["before"]);
        assert!(updates.wait_since(&entity, run, 2), "the others need tasks");
        updates.forget(&entity, run, &acceptance("before", true));
        assert_eq!(carried(&updates, &entity, run, 3), ["poison"]);
        updates.suspect_sent(&entity, run, 3, false, &abort);
        assert_eq!(carried(&updates, &entity, run, 4), ["after"]);

        let fates = callers.map(|caller| caller.fate());
        assert_eq!(fates, [None, Some(Fate::Aborted(abort)), None]);
    }

    #[test]
    fn an_update_without_a_caller_is_dropped_after_three_tasks() {
        let (updates, entity, run) = one_run();
        let _caller = admit(&updates, &entity, run, &update("awaited"));
        admit(&updates, &entity, run, &update("left"));

        for started_ns in 1..=3 {
            assert_eq!(
                carried(&updates, &entity, run, started_ns),
                ["awaited", "left"]
            );
        }
        assert_eq!(carried(&updates, &entity, run, 4), ["awaited"]);
    }

    #[test]
    fn the_row_of_an_update_is_read_once_for_each_completed_task() {
        let (updates, entity, run) = one_run();
        admit(&updates, &entity, run, &update("u"));
        updates.forget(&entity, run, &acceptance("u", false));
        admit(&updates, &entity, run, &update("v"));

        assert_eq!(updates.unchecked_ids(&entity, run, 3), ["v"]);
        assert_eq!(updates.unchecked_ids(&entity, run, 7), ["u", "v"]);
    }

    #[test]
    fn an_update_that_comes_with_two_tries_of_one_start_is_sent_once() {
        let (updates, run) = (Updates::default(), RunId::from_bytes([1; 16]));
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let (first, again, other) = (update("u"), update("u"), update("v"));
        updates.expect_start(&entity, "r", Arc::clone(&first));
        updates.expect_start(&entity, "r", Arc::clone(&again));
        updates.expect_start(&entity, "r", Arc::clone(&other));
        updates.started(1, &entity, run, "another start");
        assert!(!updates.has_any(&entity, run));
        updates.started(1, &entity, run, "r");
        assert_eq!(undecided(&updates, &entity, run), ["u", "v"]);
        assert!(
            !updates.forget_start(&first) && !updates.forget_start(&other),
            "they wait for a worker"
        );
        assert!(
            updates.forget_start(&again),
            "its caller follows the one that waits"
        );
        let sent = updates.send(&entity, run, 5, 3, HistoryEnd::EMPTY, &BTreeSet::new());
        assert_eq!(
            sent.iter()
                .map(|message| message.protocol_instance_id.as_str())
                .collect::<Vec<_>>(),
            ["u", "v"]
        );
    }

    #[test]
    fn an_update_is_sent_until_it_is_answered_and_never_twice_at_a_time() {
        let (updates, run) = (Updates::default(), RunId::from_bytes([1; 16]));
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        let ids = |messages: Vec<Message>| {
            messages
                .into_iter()
                .map(|one| one.protocol_instance_id)
                .collect::<Vec<_>>()
        };
        let none = BTreeSet::new();
        admit(&updates, &entity, run, &update("u"));
        assert!(
            updates.wait_since(&entity, run, 5),
            "the next task must carry it"
        );
        assert_eq!(
            ids(updates.send(&entity, run, 5, 3, HistoryEnd::EMPTY, &none)),
            ["u"]
        );
        assert!(!updates.wait_since(&entity, run, 5));

        updates.end_sent(&entity, run, 5, |_, _| None);
        assert_eq!(
            ids(updates.send(&entity, run, 6, 7, HistoryEnd::EMPTY, &none)),
            ["u"],
            "its task ended without an answer"
        );
        let prolonged = BTreeSet::from(["u".to_string()]);
        assert!(
            updates
                .send(&entity, run, 7, 9, HistoryEnd::EMPTY, &prolonged)
                .is_empty(),
            "its worker still has it"
        );

        updates.forget(&entity, run, &acceptance("u", true));
        assert!(
            !updates.has_any(&entity, run)
                && updates
                    .send(&entity, run, 8, 11, HistoryEnd::EMPTY, &none)
                    .is_empty()
        );
    }

    fn one_run() -> (Updates, EntityKey, RunId) {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        };
        (Updates::default(), entity, RunId::from_bytes([1; 16]))
    }

    #[test]
    fn admit_joins_an_update_that_the_start_of_its_run_has_admitted() {
        let (updates, entity, run) = one_run();
        let first = update("u");
        updates.expect_start(&entity, "r", Arc::clone(&first));
        updates.started(1, &entity, run, "r");

        let admitted = admit(&updates, &entity, run, &update("u"));

        assert!(Arc::ptr_eq(&admitted, &first));
        assert_eq!(undecided(&updates, &entity, run), ["u"]);
    }

    #[test]
    fn send_for_an_older_task_takes_no_update_from_a_newer_one() {
        let (updates, entity, run) = one_run();
        admit(&updates, &entity, run, &update("u"));
        let none = BTreeSet::new();

        assert_eq!(
            updates
                .send(&entity, run, 20, 7, HistoryEnd::EMPTY, &none)
                .len(),
            1
        );
        assert_eq!(
            updates.send(&entity, run, 10, 3, HistoryEnd::EMPTY, &none),
            []
        );
        assert_eq!(updates.sent_with(&entity, run, 20).len(), 1);
    }

    #[test]
    fn settle_leaves_the_fate_of_updates_to_the_completion_that_closes_their_run() {
        let (updates, entity, run) = one_run();
        let (rejected, ignored) = (update("rejected"), update("ignored"));
        for update in [&rejected, &ignored] {
            admit(&updates, &entity, run, update);
        }
        updates.send(&entity, run, 5, 3, HistoryEnd::EMPTY, &BTreeSet::new());
        let closed = Look {
            record: None,
            acceptances: Acceptances::default(),
            now: mainstay_base::Timestamp::default(),
        };
        let abort = Error::not_found("closed");

        let was_locked = updates.lock_run(&entity, run);
        updates.settle(&entity, run, &closed, &abort);
        updates.end_said(&entity, run, 5, |id| {
            (id == "rejected").then(|| Fate::Rejected(Failure::default()))
        });
        updates.release(&entity, run, was_locked);
        assert_eq!(updates.take_touched().len(), 1);
        updates.settle(&entity, run, &closed, &abort);

        assert_eq!(rejected.fate(), Some(Fate::Rejected(Failure::default())));
        assert_eq!(ignored.fate(), Some(Fate::Aborted(abort)));
    }

    #[test]
    fn follow_has_the_run_looked_at_again() {
        let (updates, entity, run) = one_run();
        updates.follow(1, &entity, run, update("u"), 0);
        assert_eq!(updates.take_touched(), [(entity, run)].into());
    }

    #[test]
    fn callers_ask_the_next_leader_when_this_one_loses_a_group() {
        let (updates, run) = (Updates::default(), RunId::from_bytes([1; 16]));
        let entity = |id: &str| EntityKey {
            namespace_id: "n".into(),
            workflow_id: id.into(),
        };
        let (lost, kept) = (update("u"), update("u"));
        updates
            .admit(
                1,
                &entity("a"),
                run,
                &RunRecord::default(),
                Arc::clone(&lost),
                &RunLimits::default(),
            )
            .expect("is within the limits");
        updates
            .admit(
                2,
                &entity("b"),
                run,
                &RunRecord::default(),
                Arc::clone(&kept),
                &RunLimits::default(),
            )
            .expect("is within the limits");
        assert_eq!(updates.abandon(1), [(entity("a"), run, None)]);
        assert_eq!(
            (lost.fate(), kept.fate()),
            (Some(Fate::Aborted(Error::Moved)), None)
        );
        assert!(
            updates.find(&entity("a"), run, "u").is_none()
                && updates.find(&entity("b"), run, "u").is_some()
        );
    }
}
