//! Local matching: the tasks of a busy queue without a backlog go to polls on their leader's node, and cost the queue's owner nothing.
//!
//! The owner grants that with a short lease, for queues without limits or versions. Each worker still has a poll at the owner. While
//! that one is unanswered, no task waits there that a local match could overtake, and the worker's other polls stay on this node. When
//! it returns, one of them takes its place. If it returns at once there is a backlog, and the lease ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mainstay_api::peer::{Offer, offer::What};
use mainstay_api::record::TaskRow;
use mainstay_base::{Duration, Knob, Timestamp, sometimes};
use mainstay_matching::{Poller, PollerId, QueueKey};
use tokio::sync::oneshot;

use super::matched_task::MatchedTask;
use super::waiting_poll::WaitingPoll;
use super::{Dispatch, Inner, Waiter};
use crate::clock::Now;
use crate::{lock, peer_messages};

/// How long a lease lasts. For this long after a worker has set a rate limit, tasks may still bypass the limit.
const LEASE: Knob<Duration> = Knob::new(
    "matching: lease for local matches",
    Duration::from_secs(1),
    &[Duration::from_millis(300)],
);
/// The dispatch rate, in tasks a second, above which a queue gets leases. Below it the owner costs little, and spreads the
/// tasks evenly over all workers.
const RATE_MIN: Knob<f64> = Knob::new("matching: tasks a second for a lease", 100.0, &[0.0]);

/// This node's polls and leases for queues that other nodes own.
#[derive(Default)]
pub(super) struct LocalMatching {
    queues: BTreeMap<QueueKey, RemoteQueue>,
    /// Rows of which their queue's owner has not heard.
    pub(super) matched: BTreeSet<(u32, u64)>,
}

/// A queue of another node that workers poll through this one.
#[derive(Default)]
struct RemoteQueue {
    /// By identity.
    workers: BTreeMap<String, Worker>,
    lease_until: Timestamp,
    /// The round trip to the owner, measured when it last granted a lease.
    round_trip: Duration,
    /// Local matches that the owner has not counted.
    unreported: u32,
}

impl RemoteQueue {
    /// Takes the oldest local poll among the workers that also have a poll waiting at the owner. It may have ended already.
    fn pop_oldest_poll(&mut self, now: Timestamp) -> Option<PollerId> {
        let round_trip = self.round_trip;
        let worker = self
            .workers
            .values_mut()
            .filter(|worker| !worker.local.is_empty() && worker.waits_at_owner(round_trip, now))
            .min_by_key(|worker| worker.local.front().copied())?;
        worker.local.pop_front()
    }
}

/// The polls of one worker for a [`RemoteQueue`].
#[derive(Default)]
struct Worker {
    /// When its polls were sent to the owner, oldest first.
    sent: BTreeMap<u64, Timestamp>,
    /// Its polls that wait here, oldest first. Some may have ended.
    local: VecDeque<PollerId>,
    /// The rate limit in the last poll that was sent to the owner.
    rate_per_second: Option<f64>,
}

impl Worker {
    /// Whether a poll of this worker has been at the owner for a whole round trip, which shows that no task waits there.
    fn waits_at_owner(&self, round_trip: Duration, now: Timestamp) -> bool {
        self.sent
            .values()
            .next()
            .is_some_and(|sent| *sent + round_trip <= now)
    }
}

/// A poll that is at the owner, until this is dropped.
pub(crate) struct RemotePoll<'a> {
    dispatch: &'a Dispatch,
    queue: &'a QueueKey,
    identity: &'a str,
    id: u64,
    now: Now,
    /// The owner has ended it because its worker shuts down.
    pub(crate) ends_worker: bool,
}

impl Dispatch {
    /// Whether any poll may get any task of a queue at once, as far as this node knows.
    fn is_unrestricted(&self, inner: &Inner, queue: &QueueKey) -> bool {
        !inner.ledgers.contains_key(queue)
            && !inner.matching.is_rate_limited(queue)
            && !self.deployments.exist_in(&queue.namespace_id)
    }

    /// Whether this node, as a queue's owner, grants a lease.
    pub(crate) fn grants_lease(&self, queue: &QueueKey, now: Timestamp) -> bool {
        let inner = lock(&self.inner);
        inner.matching.dispatch_rate(queue, now) > RATE_MIN.get()
            && inner.matching.backlog_count(queue) + inner.spilled.count(queue, now) == 0
            && inner.takeover.until.is_none()
            && inner.owners.is_mine(queue)
            && self.is_unrestricted(&inner, queue)
    }

    /// Records a lease that a queue's owner has granted in its answer to offers. The lease runs from `sent`, when those were sent.
    pub(crate) fn take_lease(&self, queue: &QueueKey, sent: Timestamp, now: Timestamp) {
        if let Some(remote) = lock(&self.inner).local.queues.get_mut(queue) {
            remote.lease_until = sent + LEASE.get();
            remote.round_trip = now - sent;
        }
    }

    /// Lets a poll of another node's queue wait on this node, so that it can get a task of this node's shards directly.
    /// `None` if it must go to the owner now; the wait fails if it must go there later.
    pub(crate) fn poll_locally(
        &self,
        queue: &QueueKey,
        poller: &Poller,
        now: Now,
    ) -> Option<WaitingPoll<'_>> {
        let Inner { local, tasks, .. } = &mut *lock(&self.inner);
        // Polls may wait here only while the queue's owner grants this node a lease for it.
        let remote = local.queues.get_mut(queue)?;
        if now() >= remote.lease_until {
            return None;
        }

        // A worker is known here only while it has a poll at the owner. The owner must also see versions and new rate limits.
        let worker = remote.workers.get_mut(&poller.identity)?;
        let is_versioned = poller
            .deployed
            .as_ref()
            .is_some_and(|deployed| deployed.is_versioned);
        if is_versioned || worker.rate_per_second != poller.rate_per_second {
            return None;
        }

        let id = tasks.next_id();
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter {
            sender,
            principal: None,
            queue: queue.clone(),
            is_reserved: false,
            is_ending: false,
        };
        tasks.pollers.insert(id, waiter);
        // The ids of polls that have ended are dropped on the way.
        worker.local.retain(|id| tasks.pollers.contains_key(id));
        worker.local.push_back(id);

        Some(WaitingPoll {
            dispatch: self,
            id,
            receiver,
            now,
        })
    }

    /// Notes that a worker's poll is sent to the queue's owner, until the returned guard is dropped. Meanwhile the
    /// worker's other polls may wait on this node.
    pub(crate) fn poll_remotely<'a>(
        &'a self,
        queue: &'a QueueKey,
        poller: &'a Poller,
        now: Now,
    ) -> RemotePoll<'a> {
        let Inner { local, tasks, .. } = &mut *lock(&self.inner);
        let worker = local
            .queues
            .entry(queue.clone())
            .or_default()
            .workers
            .entry(poller.identity.clone())
            .or_default();
        let id = tasks.next_id();
        worker.sent.insert(id, now());
        worker.rate_per_second = poller.rate_per_second;
        RemotePoll {
            dispatch: self,
            queue,
            identity: &poller.identity,
            id,
            now,
            ends_worker: false,
        }
    }

    /// Gives a task of another node's queue to the poll that has waited longest on this node. That is allowed only
    /// during a lease from the queue's owner. Returns false if the task must go to the owner.
    pub(super) fn match_locally(
        &self,
        inner: &mut Inner,
        queue: &QueueKey,
        group: u32,
        row: &TaskRow,
        now: Timestamp,
    ) -> bool {
        let is_for_any_worker = !row.sticky && row.versioning.is_none();
        // An unrestricted queue has no concurrency limit, pause or rate limit, and its namespace has no deployments.
        let may_bypass_owner = is_for_any_worker
            && inner.local.queues.contains_key(queue)
            && self.is_unrestricted(inner, queue);
        if !may_bypass_owner {
            return false;
        }
        let Inner {
            local,
            tasks,
            owners,
            ..
        } = inner;
        let Some(remote) = local.queues.get_mut(queue) else {
            return false;
        };

        while now < remote.lease_until
            && let Some(id) = remote.pop_oldest_poll(now)
        {
            // Skip the polls that have ended.
            let Some(waiter) = tasks.pollers.remove(&id) else {
                continue;
            };
            let task = MatchedTask::Row {
                group,
                row: row.clone(),
            };
            if waiter.sender.send(Some(task)).is_err() {
                continue;
            }

            sometimes!("matching: task matched on its leader's node");
            // The metrics count it as a task that did not wait, since the poll was there first.
            self.queues.of(queue, false).started_with_its_creation();
            local.matched.insert((group, row.sequence));
            remote.unreported += 1;
            // The task is offered again unless it starts in time. `arm` wakes the timer if that is due first.
            tasks.await_start(group, row.clone(), queue.clone(), now);
            self.arm(inner);
            return true;
        }

        // The task goes to the owner, so the count for the queue's rates can travel with it.
        if remote.unreported > 0 && !owners.is_mine(queue) {
            let report = Offer {
                group,
                what: Some(What::MatchedLocally(std::mem::take(&mut remote.unreported))),
                queue: Some(peer_messages::queue(queue)),
            };
            self.outbox.push(owners.of(queue), report);
        }
        false
    }

    /// Forgets a group's locally matched tasks, because this node will not hear whether they start.
    pub(crate) fn forget_local_matches(&self, group: u32) {
        let Inner { local, tasks, .. } = &mut *lock(&self.inner);
        for key in local
            .matched
            .extract_if(.., |(row_group, _)| *row_group == group)
        {
            tasks.unstarted.remove(&key);
        }
    }
}

impl LocalMatching {
    /// Forgets the queues that have neither a poll nor a lease.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.queues
            .retain(|_, remote| !remote.workers.is_empty() || now < remote.lease_until);
    }

    /// Ends all leases, because the queues may have other owners now.
    pub(super) fn end_leases(&mut self) {
        for remote in self.queues.values_mut() {
            remote.lease_until = Timestamp::default();
        }
    }
}

impl Drop for RemotePoll<'_> {
    /// Notes that the poll has returned from the queue's owner. The worker's polls that wait on this node may stay only
    /// while it has another poll at the owner, and the owner's lease for local matching lasts.
    fn drop(&mut self) {
        let now = (self.now)();
        let Inner { local, tasks, .. } = &mut *lock(&self.dispatch.inner);
        let Some(remote) = local.queues.get_mut(self.queue) else {
            return;
        };
        let Some(worker) = remote.workers.get_mut(self.identity) else {
            return;
        };

        // A poll that returns within two round trips has found a backlog, which local matches would overtake.
        let sent = worker.sent.remove(&self.id);
        let returned_at_once =
            sent.is_some_and(|sent| now < sent + remote.round_trip + remote.round_trip);
        if returned_at_once {
            remote.lease_until = Timestamp::default();
        }

        let has_lease = now < remote.lease_until;
        if self.ends_worker {
            // The worker shuts down, so its local polls end without a task.
            for id in worker.local.drain(..) {
                tasks.end(id);
            }
        } else if worker.sent.is_empty() || !has_lease {
            // Dropping their senders fails the local waits, and the polls are routed anew.
            for id in worker.local.drain(..) {
                tasks.pollers.remove(&id);
            }
        }

        if worker.sent.is_empty() {
            remote.workers.remove(self.identity);
        }
        if remote.workers.is_empty() && !has_lease {
            local.queues.remove(self.queue);
        }
    }
}
