//! Task queues in memory: brings tasks and waiting polls together, by means of the pure matching engine.
//!
//! Nothing here is stored. After a restart the tasks' rows are offered again, and pollers poll again. If a poll gets a
//! task and its call ends before the task's start is proposed, the task is offered again.
//!
//! In a cluster one node owns each queue (`owners`), and there tasks and polls meet, but see `local`. Tasks for other nodes'
//! queues go to the outbox (`offers`). An owner offers a task again if a poller took it and the task's leader does not
//! report its start in time.

mod audit;
pub(crate) mod concurrency;
mod configuration;
mod late_tasks;
pub(crate) mod ledger;
mod local;
pub(crate) mod matched_task;
pub(crate) mod offers;
pub(crate) mod owners;
pub(crate) mod queries;
mod spilled;
mod takeover;
pub(crate) mod versions;
mod waiting_poll;
mod withdrawals;
mod withheld;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use mainstay_api::log::started_task;
use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, Offers, SpeculativeKey, SpeculativeOffer};
use mainstay_api::record::TaskRow;
use mainstay_api::temporal::common::v1::Principal;
use mainstay_base::{Duration, Knob, Timestamp, sometimes};
use mainstay_matching::{
    Event, Limits, Matching, Output, Poller, PollerId, QueueInfo, QueueKey, Reservation, TaskId,
    VersionKey,
};
use tokio::sync::{Notify, oneshot};

use crate::clock::Now;
use crate::metrics::{Queues, latency};
use crate::state::admission::Workers;
use crate::state::deployments::KnownDeployments;
use crate::state::matching::late_tasks::LateTasks;
use crate::state::matching::ledger::Ledger;
use crate::state::matching::matched_task::{
    MatchedTask, Weights, is_sticky, is_sticky_row, queue_of, queue_of_speculative,
};
use crate::state::matching::offers::OfferOutbox;
use crate::state::matching::owners::Owners;
use crate::state::matching::waiting_poll::WaitingPoll;

use crate::{lock, peer_messages};

/// How long after a match the task's start must be reported. After that the task is offered again.
const START_TIMEOUT: Knob<Duration> = Knob::new(
    "matching: time to start a task",
    Duration::from_nanos(5_000_000_000),
    &[Duration::from_millis(200), Duration::from_secs(1)],
);

/// Identifies a task row: its group and its sequence number.
type RowKey = (u32, u64);

/// A task that waits in a queue.
struct OfferedTask {
    matched: MatchedTask,
    queue: QueueKey,
    sticky: bool,
    created: Timestamp,
    /// The version of the workers that may get it.
    version: VersionKey,
}

/// The tasks and polls behind the ids with which the matching engine works.
#[derive(Default)]
struct TaskIndex {
    offered: HashMap<TaskId, OfferedTask>,
    by_row: HashMap<RowKey, TaskId>,
    by_speculative: HashMap<SpeculativeKey, TaskId>,
    /// Speculative tasks of this node that wait in queues of other nodes, by id.
    lent: HashMap<u64, SpeculativeOffer>,
    /// Queries whose callers wait at other nodes, and Nexus tasks, by id.
    by_query: HashMap<String, TaskId>,
    pollers: HashMap<PollerId, Waiter>,
    /// Rows that pollers have taken and whose start was not reported yet.
    unstarted: HashMap<RowKey, (TaskRow, QueueKey)>,
    /// When the `unstarted` rows are offered again, earliest first. An entry stays after its task has started.
    unstarted_until: VecDeque<(Timestamp, RowKey)>,
    last_id: u64,
}

/// A waiting poll.
struct Waiter {
    /// Gets None if the poll is to end without a task.
    sender: oneshot::Sender<Option<MatchedTask>>,
    /// The poll's authenticated caller, for the history events that the start of its task adds.
    principal: Option<Principal>,
    queue: QueueKey,
    /// A task is being started for the poll. The poll must not end before the result is known, or the task would have
    /// no worker until it times out.
    is_reserved: bool,
    /// The poll ends as soon as it is no longer reserved.
    is_ending: bool,
}

/// What the lock of a [`Dispatch`] guards.
struct Inner {
    matching: Matching,
    tasks: TaskIndex,
    weights: HashMap<QueueKey, Weights>,
    /// The deadline that the last tick returned.
    armed: Option<Timestamp>,
    owners: Owners,
    /// The latest epoch that another node's offers mentioned.
    heard_epoch: u64,
    /// Whether there are other nodes.
    clustered: bool,
    /// The task that is being offered. If it is matched now, a poller waited for it.
    offering: Option<TaskId>,
    late: LateTasks,
    /// A ledger for every queue that has a concurrency limit or is paused. Permits are counted only for the queues that this node owns.
    ledgers: BTreeMap<QueueKey, Ledger>,
    spilled: spilled::SpilledTasks,
    takeover: takeover::Takeover,
    local: local::LocalMatching,
    withheld: withheld::WithheldTasks,
    latest_loads: withdrawals::LatestLoads,
}

/// The task queues of this node, and the tasks that it offers to other nodes.
pub(crate) struct Dispatch {
    inner: Mutex<Inner>,
    /// Offers for queues that other nodes own.
    pub(crate) outbox: OfferOutbox,
    pub(crate) queues: Queues,
    deployments: Arc<KnownDeployments>,
    /// Notified when the next deadline is earlier than the last tick returned.
    pub(crate) deadline_moved: Notify,
    /// Notified when this node may have another limited queue.
    pub(crate) limits_changed: Notify,
    /// For the number of priority levels.
    pub(crate) limits: mainstay_base::Live<mainstay_base::Limits>,
}

impl Dispatch {
    /// Creates the empty task queues of the node `me`, which owns all queues until it is told of other owners.
    /// `clustered` says that there are, or may be, other nodes.
    pub(crate) fn new(
        me: u64,
        clustered: bool,
        queues: Queues,
        deployments: Arc<KnownDeployments>,
    ) -> Self {
        let inner = Inner {
            matching: Matching::new(Limits::default()),
            tasks: TaskIndex::default(),
            weights: HashMap::new(),
            armed: None,
            owners: Owners::single_node(me),
            heard_epoch: 0,
            clustered,
            offering: None,
            late: LateTasks::default(),
            ledgers: BTreeMap::new(),
            spilled: spilled::SpilledTasks::default(),
            takeover: takeover::Takeover::default(),
            local: local::LocalMatching::default(),
            withheld: withheld::WithheldTasks::default(),
            latest_loads: withdrawals::LatestLoads::default(),
        };
        Self {
            inner: Mutex::new(inner),
            outbox: OfferOutbox::default(),
            queues,
            deployments,
            deadline_moved: Notify::new(),
            limits_changed: Notify::new(),
            limits: Default::default(),
        }
    }

    /// Which node owns which queue, as far as this node knows.
    pub(crate) fn owners(&self) -> Owners {
        lock(&self.inner).owners.clone()
    }

    /// Takes another assignment of the queues. Tasks and polls of queues that other nodes own are dropped.
    ///
    /// A node that was down learns the missed epochs one after the other. Leaders that know the latest epoch have
    /// offered it their rows by then, and do so only once. So the node drops nothing until it knows the latest epoch
    /// that it has heard of.
    pub(crate) fn set_owners(&self, owners: Owners, now: Timestamp) {
        let mut inner = lock(&self.inner);
        inner.takeover.note_epoch(owners.epoch);
        inner.local.end_leases();

        let is_catching_up = owners.epoch < inner.heard_epoch;
        if is_catching_up {
            self.outbox.clear(owners.epoch);
            inner.owners = owners;
            self.reassign_ledgers(&mut inner, now);
            return;
        }

        let outputs = inner.drop_queues_of_others(&owners, now);
        self.outbox.clear(owners.epoch);
        inner.owners = owners;
        self.carry_out(&mut inner, outputs, now);
        self.reassign_ledgers(&mut inner, now);
    }

    /// Handles a batch of offers and notices that another node has sent to this one as the owner of their queues.
    pub(crate) fn receive(&self, offers: Offers, now: Timestamp) {
        let mut inner = lock(&self.inner);
        // An epoch numbers an assignment of queues to their owners.
        let is_old_epoch = offers.epoch < inner.owners.epoch;
        inner.heard_epoch = inner.heard_epoch.max(offers.epoch);
        inner.takeover.note_epoch(offers.epoch);

        for offer in offers.offers {
            let queue = offer.queue.map(peer_messages::own_queue);
            match (offer.what, queue) {
                (Some(What::Gone(sequence)), _) => {
                    self.retract_here(&mut inner, offer.group, sequence, now)
                }
                (Some(What::Withdrawn(withdrawal)), _) => {
                    self.withdraw_here(&mut inner, offer.group, withdrawal, now)
                }
                (Some(What::LoadBegun(load)), _) => inner.latest_loads.note(offer.group, load),
                (Some(What::AllOffered(shards)), _) => {
                    self.note_all_offered(&mut inner, offer.group, offers.epoch, shards, now)
                }
                (Some(What::QueryGone(id)), _) => {
                    if let Some(task) = inner.tasks.by_query.remove(&id) {
                        self.retract(&mut inner, task, now);
                    }
                }
                // The sender does not know the current owner yet. It offers the task again when it does.
                (_, Some(queue)) if is_old_epoch && !inner.owners.is_mine(&queue) => {
                    sometimes!("matching: offer of an old epoch ignored");
                }
                (Some(What::Row(row)), Some(queue)) => {
                    self.accept_row(&mut inner, offer.group, row, queue, now);
                }
                (Some(What::Query(query)), Some(queue)) => {
                    let sticky = query.sticky;
                    let task = MatchedTask::RemoteQuery(query);
                    self.enqueue_here(&mut inner, task, queue, sticky, now);
                }
                (Some(What::SpeculativeGone(key)), _) => {
                    self.retract_speculative_here(&mut inner, key, now)
                }
                (Some(What::Speculative(offer)), Some(queue)) => {
                    let key = offer.key.unwrap_or_default();
                    if !inner.tasks.by_speculative.contains_key(&key) {
                        let sticky = is_sticky(&offer, &queue);
                        let task = MatchedTask::Speculative(offer);
                        self.enqueue_here(&mut inner, task, queue, sticky, now);
                    }
                }
                (
                    Some(
                        what @ (What::PermitTaken(_)
                        | What::PermitReturned(_)
                        | What::PermitsInDoubt(_)),
                    ),
                    Some(queue),
                ) => {
                    self.note_permit(&mut inner, offer.group, &queue, &what, now);
                }
                // A leader reports how many tasks it keeps in their rows and has not offered yet.
                (Some(What::Spilled(spilled)), Some(queue)) => {
                    inner.spilled.reported(queue, offer.group, spilled, now)
                }
                // A leader has matched this many tasks on its own node. They count for the queue's rates.
                (Some(What::MatchedLocally(tasks)), Some(queue)) => {
                    inner.matching.count_matches(&queue, tasks, now)
                }
                // The caller handles `StickyUnavailable`, which is about a query. Incomplete offers are ignored.
                (Some(What::StickyUnavailable(_)) | None, _) | (_, None) => {}
            }
        }
    }

    /// Puts a row into a queue of this node, unless it waits there already. Ownership is not checked: this node may own the
    /// queue by an epoch that it has only heard of.
    fn accept_row(
        &self,
        inner: &mut Inner,
        group: u32,
        row: TaskRow,
        queue: QueueKey,
        now: Timestamp,
    ) {
        // If a poller has the task, it was given back, or a new leader offers it again. If both start it, the second start is refused.
        let key = (group, row.sequence);
        inner.tasks.unstarted.remove(&key);

        if !inner.tasks.by_row.contains_key(&key) {
            let sticky = is_sticky_row(&row, &queue);
            self.enqueue_here(inner, MatchedTask::Row { group, row }, queue, sticky, now);
        }
    }

    /// Offers a task row in its own queue. Does nothing if the row waits there already.
    pub(crate) fn offer_row(&self, group: u32, row: TaskRow, now: Timestamp) {
        self.offer_row_unless(group, row, now, |_, _, _| false);
    }

    /// Like [`Self::offer_row`], for the leader of the row's group only. A leader learns when the row is gone, so it may match the
    /// row with a poll on its own node and bypass the queue's owner.
    pub(crate) fn offer_new_row(&self, group: u32, row: TaskRow, now: Timestamp) {
        self.offer_row_unless(group, row, now, |inner, queue, row| {
            self.match_locally(inner, queue, group, row, now)
        });
    }

    /// Offers a row in its own queue, unless `try_match` gives it to a poll first and returns true.
    fn offer_row_unless(
        &self,
        group: u32,
        row: TaskRow,
        now: Timestamp,
        try_match: impl FnOnce(&mut Inner, &QueueKey, &TaskRow) -> bool,
    ) {
        // A row of a queue with a concurrency limit gets its permit when it is matched. One that is given back must not
        // bring the old permit along.
        let row = TaskRow {
            permit: None,
            ..row
        };
        let queue = queue_of(&row, &row.task_queue);

        let mut inner = lock(&self.inner);
        // `late` tracks whether workers keep up. A task of a limited or paused queue says nothing about that.
        if !inner.ledgers.contains_key(&queue) {
            inner.late.came(group, row.sequence, now);
        }

        // A row that is offered again no longer counts as matched with a poll on this node.
        inner.local.matched.remove(&(group, row.sequence));
        if !try_match(&mut inner, &queue, &row) {
            self.offer_locked(&mut inner, MatchedTask::Row { group, row }, queue, now);
        }
    }

    /// Offers a speculative task in its own queue. Does nothing if it waits there already.
    pub(crate) fn offer_speculative(&self, offer: SpeculativeOffer, now: Timestamp) {
        let queue = queue_of_speculative(&offer, &offer.task_queue);
        self.offer_locked(
            &mut lock(&self.inner),
            MatchedTask::Speculative(offer),
            queue,
            now,
        );
    }

    /// Offers a task in `queue`, whichever node owns that. Does nothing if the row or speculative task waits on this node already.
    fn offer_locked(
        &self,
        inner: &mut Inner,
        matched: MatchedTask,
        queue: QueueKey,
        now: Timestamp,
    ) {
        if let MatchedTask::Row { group, row } = &matched
            && inner.tasks.by_row.contains_key(&(*group, row.sequence))
        {
            return;
        }

        if let MatchedTask::Speculative(offer) = &matched {
            let key = offer.key.unwrap_or_default();
            if inner.tasks.by_speculative.contains_key(&key) {
                return;
            }
            // Remember which of this node's tasks wait elsewhere, so that their owners can be told when they are gone.
            if key.node == inner.owners.me() {
                if inner.owners.is_mine(&queue) {
                    inner.tasks.lent.remove(&key.id);
                } else {
                    inner.tasks.lent.insert(key.id, offer.clone());
                }
            }
        }

        // A sticky task that is offered in its normal queue waits there for any worker.
        let sticky = match &matched {
            MatchedTask::Row { row, .. } => is_sticky_row(row, &queue),
            MatchedTask::Speculative(offer) => is_sticky(offer, &queue),
            MatchedTask::Query(_) | MatchedTask::RemoteQuery(_) | MatchedTask::Started(_) => false,
        };
        self.enqueue(inner, matched, queue, sticky, now);
    }

    /// Puts a task into a queue of this node and returns its id, or sends it to the node that owns the queue and returns 0.
    fn enqueue(
        &self,
        inner: &mut Inner,
        matched: MatchedTask,
        queue: QueueKey,
        sticky: bool,
        now: Timestamp,
    ) -> TaskId {
        if inner.clustered && !inner.owners.is_mine(&queue) {
            self.outbox.push(
                inner.owners.of(&queue),
                matched.offer(&queue, sticky, inner.owners.me()),
            );
            return 0;
        }
        self.enqueue_here(inner, matched, queue, sticky, now)
    }

    /// Puts a task into a queue of this node. If a poll waits there, it gets the task.
    fn enqueue_here(
        &self,
        inner: &mut Inner,
        matched: MatchedTask,
        queue: QueueKey,
        sticky: bool,
        now: Timestamp,
    ) -> TaskId {
        let id = inner.tasks.next_id();
        self.enqueue_as(inner, id, matched, queue, sticky, now);
        id
    }

    /// Puts a task into a queue of this node under the given id. It does not reach the matching engine yet if its shard
    /// has no quorum, or if it must leave its sticky queue for another version's workers.
    ///
    /// During a takeover, after queues have changed owners, a task whose order matters is held until all shards have
    /// offered their tasks.
    fn enqueue_as(
        &self,
        inner: &mut Inner,
        id: TaskId,
        mut matched: MatchedTask,
        queue: QueueKey,
        sticky: bool,
        now: Timestamp,
    ) {
        // This keeps the task aside if its shard has no quorum.
        if inner.withheld.withhold(&matched, &queue) {
            return;
        }
        let Some(choice) = versions::choose(&self.deployments, &queue, &matched, sticky) else {
            self.leave_sticky(inner, matched, now);
            return;
        };

        matched.set_target(choice.target);
        let mut task = matched.task(id, sticky, inner.weights.get(&queue), now);
        task.version = choice.version;
        task.priority = self.priority(task.priority);

        let metrics = self.queues.of(&queue, sticky);
        let has_pollers = inner.matching.has_recent_poller(&queue, now);
        let offered = OfferedTask {
            matched,
            queue: queue.clone(),
            sticky,
            created: task.created,
            version: task.version,
        };
        inner.tasks.insert(id, offered);

        let order_matters =
            !sticky && (task.fairness.key != 0 || inner.ledgers.contains_key(&queue));
        let is_held = order_matters && inner.takeover.hold(task, now);
        let outputs = if is_held {
            Vec::new()
        } else {
            inner.matching.handle(Event::Offer { queue, task }, now)
        };
        metrics.offered(!outputs.is_empty(), has_pollers);

        // While `offering` is set, a delivery of this task counts as a sync match in the metrics.
        inner.offering = Some(id);
        self.carry_out(inner, outputs, now);
        inner.offering = None;
    }

    /// Removes a row from its queue, on whichever node, because the task was started or is not needed any more. A row that
    /// may be offered again needs [`Self::withdraw_row`].
    pub(crate) fn retract_row(&self, group: u32, row: &TaskRow, now: Timestamp) {
        let mut inner = lock(&self.inner);
        self.retract_here(&mut inner, group, row.sequence, now);
        self.tell_row_has_left(&mut inner, group, row, &What::Gone(row.sequence), now);
    }

    /// Sends `notice` to the other nodes in whose queues a row may wait, and stops counting it as a waiting task.
    fn tell_row_has_left(
        &self,
        inner: &mut Inner,
        group: u32,
        row: &TaskRow,
        notice: &What,
        now: Timestamp,
    ) {
        if inner.clustered {
            // The owner has never heard of a row that was matched locally.
            let was_matched_locally = inner.local.matched.remove(&(group, row.sequence));
            if !was_matched_locally {
                // A sticky task may have moved on to its normal queue, which may have another owner.
                let mut queues = [Some(&row.task_queue), None];
                if row.sticky && !row.normal_queue.is_empty() {
                    queues[1] = Some(&row.normal_queue);
                }
                let queues = queues.into_iter().flatten().map(|name| queue_of(row, name));
                self.tell_owners(inner, queues, group, notice);
            }
        }

        inner.late.left(group, row.sequence, now);
    }

    /// Tells the other nodes that own one of a task's queues that the task is gone.
    fn tell_owners(
        &self,
        inner: &Inner,
        queues: impl Iterator<Item = QueueKey>,
        group: u32,
        what: &What,
    ) {
        let mut owners: Vec<u64> = queues.map(|queue| inner.owners.of(&queue)).collect();
        owners.dedup();

        for owner in owners {
            if owner != inner.owners.me() {
                let notice = Offer {
                    group,
                    what: Some(what.clone()),
                    queue: None,
                };
                self.outbox.push(owner, notice);
            }
        }
    }

    /// Forgets a row on this node, whether it is queued, taken by a poller or withheld.
    fn retract_here(&self, inner: &mut Inner, group: u32, sequence: u64, now: Timestamp) {
        if let Some(task) = inner.tasks.by_row.remove(&(group, sequence)) {
            self.retract(inner, task, now);
        }
        if inner.clustered {
            inner.tasks.unstarted.remove(&(group, sequence));
            inner.withheld.rows.remove(&(group, sequence));
        }
    }

    /// Removes a speculative task of this node from its queue, on whichever node, because it became a normal task or is not
    /// needed any more.
    pub(crate) fn retract_speculative(&self, id: u64, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let key = SpeculativeKey {
            node: inner.owners.me(),
            id,
        };
        self.retract_speculative_here(&mut inner, key, now);
        if let Some(lent) = inner.tasks.lent.remove(&id) {
            let queues = [&lent.task_queue, &lent.normal_queue]
                .map(|name| queue_of_speculative(&lent, name));
            self.tell_owners(&inner, queues.into_iter(), 0, &What::SpeculativeGone(key));
        }
    }

    /// Notes that a poller has started a speculative task of this node, so that it waits in no other node's queue.
    pub(crate) fn started_speculative(&self, id: u64) {
        lock(&self.inner).tasks.lent.remove(&id);
    }

    fn retract_speculative_here(&self, inner: &mut Inner, key: SpeculativeKey, now: Timestamp) {
        if let Some(task) = inner.tasks.by_speculative.remove(&key) {
            self.retract(inner, task, now);
        }
    }

    /// Removes a task from its queue. Returns whether it still waited there.
    fn retract(&self, inner: &mut Inner, task: TaskId, now: Timestamp) -> bool {
        // A rate limit that ends just now may still match the task. Its poll and its permit are then dealt with as those of any other.
        let outputs = inner.matching.handle(Event::Retract { task }, now);
        self.carry_out(inner, outputs, now);
        inner.tasks.offered.remove(&task).is_some()
    }

    /// Begins to poll a queue.
    pub(crate) fn poll(&self, queue: QueueKey, poller: Poller, now: Now) -> WaitingPoll<'_> {
        self.poll_for(None, queue, poller, now)
    }

    /// Adds a poll to a queue of this node, and returns the handle on which it waits for a task. `principal` is the
    /// authenticated caller, for the history events of the task's start. The id of `poller` is assigned here.
    pub(crate) fn poll_for(
        &self,
        principal: Option<Principal>,
        queue: QueueKey,
        mut poller: Poller,
        now: Now,
    ) -> WaitingPoll<'_> {
        let (sender, receiver) = oneshot::channel();
        let mut inner = lock(&self.inner);
        let id = inner.tasks.next_id();
        poller.id = id;

        // The waiter comes first, because the engine may match the poll at once.
        let waiter = Waiter {
            sender,
            principal,
            queue: queue.clone(),
            is_reserved: false,
            is_ending: false,
        };
        inner.tasks.pollers.insert(id, waiter);
        let outputs = inner.matching.handle(Event::Poll { queue, poller }, now());
        self.carry_out(&mut inner, outputs, now());
        drop(inner);

        WaitingPoll {
            dispatch: self,
            id,
            receiver,
            now,
        }
    }

    /// Offers a task again that a poller took and could not start.
    pub(crate) fn give_back(&self, matched: MatchedTask, now: Timestamp) {
        match matched {
            MatchedTask::Row { group, row } => {
                sometimes!("matching: task given back unstarted");
                lock(&self.inner)
                    .tasks
                    .unstarted
                    .remove(&(group, row.sequence));
                self.offer_row(group, row, now);
            }
            MatchedTask::Speculative(offer) => self.offer_speculative(offer, now),
            MatchedTask::RemoteQuery(offer) if offer.nexus => {
                self.offer_nexus_task(offer, now);
            }
            // A started task times out instead, since the worker may have it.
            MatchedTask::Query(_) | MatchedTask::RemoteQuery(_) | MatchedTask::Started(_) => {}
        }
    }

    /// Takes a poll out of its queue, because a command is about to create a task for it. Also returns the poll's authenticated
    /// caller. The reservation must end with [`Self::fulfil`] or [`Self::release`].
    ///
    /// `None` if no poll can be reserved.
    pub(crate) fn reserve(
        &self,
        queue: &QueueKey,
        now: Timestamp,
    ) -> Option<(Reservation, Option<Principal>)> {
        // With deployments it is not known yet which version's workers the task will be for.
        if self.deployments.exist_in(&queue.namespace_id) {
            return None;
        }

        let mut inner = lock(&self.inner);
        let reservation = inner.matching.reserve(queue, now)?;
        let Some(waiter) = inner.tasks.pollers.get_mut(&reservation.poller().id) else {
            return Some((reservation, None));
        };

        debug_assert!(
            !waiter.is_reserved,
            "a poll is reserved for one command at a time"
        );
        waiter.is_reserved = true;
        Some((reservation, waiter.principal.clone()))
    }

    /// Gives a reserved poll the task that was started for it.
    pub(crate) fn fulfil(
        &self,
        reservation: &Reservation,
        task: started_task::Task,
        now: Timestamp,
    ) {
        let mut inner = lock(&self.inner);
        inner.matching.fulfil(reservation, now);
        if let Some(waiter) = inner.tasks.pollers.remove(&reservation.poller().id) {
            // If the poll has just ended, the task times out as if its worker had died.
            let _ = waiter
                .sender
                .send(Some(MatchedTask::Started(Box::new(task))));
        }
    }

    /// Ends a reservation for which no task was created. The poll waits again, unless it was asked to end meanwhile.
    pub(crate) fn release(&self, reservation: Reservation, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let id = reservation.poller().id;
        let Some(waiter) = inner.tasks.pollers.get_mut(&id) else {
            return;
        };

        debug_assert!(waiter.is_reserved, "only a reserved poll is released");
        waiter.is_reserved = false;
        if waiter.is_ending {
            inner.tasks.end(id);
            return;
        }

        let outputs = inner.matching.release(reservation, now);
        self.carry_out(&mut inner, outputs, now);
    }

    /// Ends a poll: with the task that is being started for it, or empty.
    fn end_poll(&self, id: PollerId, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if inner.tasks.end(id) {
            let outputs = inner.matching.handle(Event::EndPoll { poller: id }, now);
            self.carry_out(&mut inner, outputs, now);
        }
    }

    /// Unloads a queue whose worker is gone. Its polls end empty.
    pub(crate) fn unload(&self, queue: QueueKey, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let polls: Vec<PollerId> = inner
            .tasks
            .pollers
            .iter()
            .filter(|(_, waiter)| waiter.queue == queue)
            .map(|(id, _)| *id)
            .collect();
        for id in polls {
            inner.tasks.end(id);
        }

        let outputs = inner.matching.handle(Event::Unload { queue }, now);
        self.carry_out(&mut inner, outputs, now);
    }

    /// Forgets a worker that has shut down: its polls of the queue end empty, and descriptions of the queue no longer list it.
    pub(crate) fn forget_poller(&self, queue: &QueueKey, identity: &str, now: Timestamp) {
        let polls: Vec<PollerId> = lock(&self.inner)
            .matching
            .waiting_in(queue)
            .filter(|poller| poller.identity == identity)
            .map(|poller| poller.id)
            .collect();
        for id in polls {
            self.end_poll(id, now);
        }

        lock(&self.inner).matching.forget_poller(queue, identity);
    }

    /// By how many polls a worker should change its number of pollers, after a poll that waited this long.
    pub(crate) fn advise(&self, queue: &QueueKey, waited: Duration, now: Timestamp) -> i32 {
        lock(&self.inner).matching.advise(queue, waited, now)
    }

    /// Tells the matching engine that the node's clock was stepped forward. Steps backward are ignored.
    pub(crate) fn clock_stepped(&self, by_ns: i64) {
        if by_ns > 0 {
            lock(&self.inner)
                .matching
                .clock_stepped(mainstay_base::Duration::from_nanos(by_ns));
        }
    }

    /// Handles deadlines that have passed. Returns the next one.
    pub(crate) fn tick(&self, now: Timestamp) -> Option<Timestamp> {
        let mut inner = lock(&self.inner);
        let outputs = inner.matching.handle(Event::Tick, now);
        self.carry_out(&mut inner, outputs, now);

        self.offer_unstarted_again(&mut inner, now);
        inner.spilled.expire(now);
        inner.local.expire(now);
        // Tasks that are held since the queues changed owners stop waiting for shards that have not offered theirs.
        if inner.takeover.until.is_some_and(|until| until <= now) {
            sometimes!("matching: takeover ends without a shard");
            self.release_held(&mut inner, now);
        }

        let tasks = &inner.tasks;
        let indexed = tasks.by_row.len() + tasks.by_speculative.len() + tasks.by_query.len();
        debug_assert!(
            indexed <= tasks.offered.len(),
            "a task that leaves its queue leaves the indexes"
        );

        inner.armed = inner.next_deadline();
        inner.armed
    }

    /// Offers the rows again whose start was not reported within [`START_TIMEOUT`] of their match.
    fn offer_unstarted_again(&self, inner: &mut Inner, now: Timestamp) {
        while let Some(&(deadline, key)) = inner.tasks.unstarted_until.front()
            && deadline <= now
        {
            inner.tasks.unstarted_until.pop_front();
            let Some((row, queue)) = inner.tasks.unstarted.remove(&key) else {
                continue;
            };

            sometimes!("matching: task offered again after no start");
            inner.local.matched.remove(&key);
            let (group, _) = key;
            self.offer_locked(inner, MatchedTask::Row { group, row }, queue, now);
        }
    }

    /// How many tasks wait in a queue, including spilled ones, and the age of the oldest that was offered.
    pub(crate) fn backlog(&self, queue: &QueueKey, now: Timestamp) -> (usize, Duration) {
        let inner = lock(&self.inner);
        (
            inner.matching.backlog_count(queue) + inner.spilled.count(queue, now),
            inner.matching.backlog_age(queue, now),
        )
    }

    /// The [`Self::backlog`] of every queue that is in use.
    pub(crate) fn backlogs(&self, now: Timestamp) -> BTreeMap<QueueKey, (usize, Duration)> {
        let queues: Vec<QueueKey> = lock(&self.inner).matching.queue_keys().cloned().collect();
        queues
            .into_iter()
            .map(|queue| {
                let backlog = self.backlog(&queue, now);
                (queue, backlog)
            })
            .collect()
    }

    /// Whether workers have enough to do without new work.
    pub(crate) fn workers(&self, now: Timestamp) -> Workers {
        let inner = lock(&self.inner);
        if inner.late.are_workers_behind(now) {
            Workers::AreBehind
        } else if inner.matching.task_count() == 0 {
            Workers::Wait
        } else {
            Workers::HaveTasks
        }
    }

    /// How many queues, tasks and polls are in memory.
    pub(crate) fn sizes(&self) -> (usize, usize, usize) {
        let inner = lock(&self.inner);
        (
            inner.matching.queue_count(),
            inner.matching.task_count(),
            inner.matching.poller_count(),
        )
    }

    /// The pollers, backlog and rates of a queue of this node, including spilled tasks.
    pub(crate) fn describe(&self, queue: &QueueKey, now: Timestamp) -> QueueInfo {
        let inner = lock(&self.inner);
        inner
            .spilled
            .add_to(inner.matching.describe(queue, now), queue, None, now)
    }

    pub(crate) fn has_recent_poller(&self, queue: &QueueKey, now: Timestamp) -> bool {
        lock(&self.inner).matching.has_recent_poller(queue, now)
    }

    /// Carries out the decisions of the matching engine. Call it after every event, since the next deadline may have moved too.
    fn carry_out(&self, inner: &mut Inner, outputs: Vec<Output>, now: Timestamp) {
        for output in outputs {
            match output {
                Output::Match { task, poller } => self.deliver(inner, task, poller, now),
                Output::StickyUnavailable { task } => {
                    if let Some(offered) = inner.tasks.forget(task) {
                        self.leave_sticky(inner, offered.matched, now);
                    }
                }
            }
        }
        self.arm(inner);
    }

    /// Sends a task to the poll that it was matched with. If the poll has ended meanwhile, the task is offered again.
    fn deliver(&self, inner: &mut Inner, task: TaskId, poller: PollerId, now: Timestamp) {
        let Some(offered) = inner.tasks.forget(task) else {
            return;
        };
        let waiter = inner.tasks.pollers.remove(&poller);
        // In a queue with a concurrency limit, the task takes one of the limit's permits along.
        let matched = Some(inner.grant_permit(&offered.queue, offered.matched.clone()));
        let sent = match waiter {
            Some(waiter) => waiter.sender.send(matched),
            None => Err(matched),
        };

        if let Err(undelivered) = sent {
            // The task's permit under the queue's concurrency limit was not used, and is given back.
            if let Some(MatchedTask::Row { group, row }) = &undelivered {
                self.report_permit_of(inner, *group, row, What::PermitReturned, now);
            }
            self.offer_locked(inner, offered.matched, offered.queue, now);
            return;
        }

        let is_sync_match = inner.offering == Some(task);
        let age = latency(offered.created.as_nanos(), now.as_nanos()).unwrap_or_default();
        self.queues
            .of(&offered.queue, offered.sticky)
            .matched(age, is_sync_match);

        // In a cluster the poll's node may fail before it starts the task or gives it back. So the task is offered
        // again unless it starts in time.
        if inner.clustered
            && let MatchedTask::Row { group, row } = offered.matched
        {
            inner.tasks.await_start(group, row, offered.queue, now);
        }
    }

    /// Wakes the caller of [`Self::tick`] if the next deadline is earlier than the one that it sleeps until.
    fn arm(&self, inner: &Inner) {
        let next = inner.next_deadline();
        // Only an earlier deadline notifies. If every tick did, its caller would never sleep.
        if next.is_some_and(|next| inner.armed.is_none_or(|armed| next < armed)) {
            self.deadline_moved.notify_one();
        }
    }
}

impl Inner {
    /// Drops the tasks and polls of all queues that `owners` gives to other nodes. The caller carries out the outputs.
    fn drop_queues_of_others(&mut self, owners: &Owners, now: Timestamp) -> Vec<Output> {
        let Self {
            matching,
            tasks,
            withheld,
            ..
        } = self;
        let mut outputs = Vec::new();

        let moved_tasks: Vec<TaskId> = tasks
            .offered
            .iter()
            .filter(|(_, offered)| !owners.is_mine(&offered.queue))
            .map(|(id, _)| *id)
            .collect();
        for task in moved_tasks {
            sometimes!("matching: task dropped with its queue's ownership");
            tasks.forget(task);
            outputs.extend(matching.handle(Event::Retract { task }, now));
        }

        let moved_polls: Vec<PollerId> = tasks
            .pollers
            .iter()
            .filter(|(_, waiter)| !owners.is_mine(&waiter.queue))
            .map(|(id, _)| *id)
            .collect();
        for poller in moved_polls {
            sometimes!("matching: poll ended with its queue's ownership");
            // Dropping the sender ends the poll with `Error::Moved`.
            tasks.pollers.remove(&poller);
            outputs.extend(matching.handle(Event::EndPoll { poller }, now));
        }

        tasks
            .unstarted
            .retain(|_, (_, queue)| owners.is_mine(queue));
        // Withheld rows are those of shards without a quorum, which wait outside their queues.
        withheld.rows.retain(|_, (_, queue)| owners.is_mine(queue));
        outputs
    }

    /// When [`Dispatch::tick`] next has work to do.
    fn next_deadline(&self) -> Option<Timestamp> {
        let unstarted = self.tasks.unstarted_until.front().map(|(until, _)| *until);
        [
            self.matching.next_deadline(),
            unstarted,
            self.takeover.until,
        ]
        .into_iter()
        .flatten()
        .min()
    }
}

impl TaskIndex {
    /// Adds a task, and indexes it by its row, speculative key or query id.
    fn insert(&mut self, id: TaskId, offered: OfferedTask) {
        let earlier = match &offered.matched {
            MatchedTask::Row { group, row } => self.by_row.insert((*group, row.sequence), id),
            MatchedTask::Speculative(offer) => self
                .by_speculative
                .insert(offer.key.unwrap_or_default(), id),
            MatchedTask::RemoteQuery(query) => {
                // A peer may send a query twice. Its caller lets only one poller take it.
                self.by_query.insert(query.id.clone(), id);
                None
            }
            MatchedTask::Query(_) | MatchedTask::Started(_) => None,
        };
        debug_assert_eq!(earlier, None, "a task is offered once");
        debug_assert!(!self.offered.contains_key(&id), "an id names one task");

        self.offered.insert(id, offered);
    }

    /// Notes that a poller has taken a row. It is offered again unless it starts within [`START_TIMEOUT`].
    fn await_start(&mut self, group: u32, row: TaskRow, queue: QueueKey, now: Timestamp) {
        let key = (group, row.sequence);
        self.unstarted.insert(key, (row, queue));
        self.unstarted_until
            .push_back((now + START_TIMEOUT.get(), key));
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Ends a poll empty, or notes that it must end once it is no longer reserved. Returns whether it has ended.
    fn end(&mut self, poll: PollerId) -> bool {
        let Some(waiter) = self.pollers.get_mut(&poll) else {
            return false;
        };
        if waiter.is_reserved {
            waiter.is_ending = true;
            return false;
        }

        if let Some(waiter) = self.pollers.remove(&poll) {
            // The send fails only if the poll's caller has just gone.
            let _ = waiter.sender.send(None);
        }
        true
    }

    /// Removes a task from all indexes, but not from the matching engine.
    fn forget(&mut self, task: TaskId) -> Option<OfferedTask> {
        let offered = self.offered.remove(&task)?;
        match &offered.matched {
            MatchedTask::Row { group, row } => drop(self.by_row.remove(&(*group, row.sequence))),
            MatchedTask::RemoteQuery(query) => drop(self.by_query.remove(&query.id)),
            MatchedTask::Speculative(offer) => {
                self.by_speculative.remove(&offer.key.unwrap_or_default());
            }
            MatchedTask::Query(_) | MatchedTask::Started(_) => {}
        }
        Some(offered)
    }
}

#[cfg(test)]
mod tests;
