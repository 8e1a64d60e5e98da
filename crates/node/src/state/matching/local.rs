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

/// For so long after a worker has set a rate limit, tasks may still bypass it.
const LEASE: Knob<Duration> = Knob::new(
    "matching: lease for local matches",
    Duration::from_secs(1),
    &[Duration::from_millis(300)],
);
/// Below so many tasks a second the owner costs little, and spreads them evenly over all workers.
const RATE_MIN: Knob<f64> = Knob::new("matching: tasks a second for a lease", 100.0, &[0.0]);

#[derive(Default)]
pub(super) struct LocalMatching {
    queues: BTreeMap<QueueKey, RemoteQueue>,
    /// Rows of which their queue's owner has not heard.
    pub(super) matched: BTreeSet<(u32, u64)>,
}

#[derive(Default)]
struct RemoteQueue {
    /// By identity.
    workers: BTreeMap<String, Worker>,
    lease_until: Timestamp,
    /// To the owner.
    round_trip: Duration,
    /// Local matches that the owner has not counted.
    unreported: u32,
}

#[derive(Default)]
struct Worker {
    /// When its polls were sent to the owner, oldest first.
    sent: BTreeMap<u64, Timestamp>,
    /// Its polls that wait here, oldest first. Some may have ended.
    local: VecDeque<PollerId>,
    /// What the owner has heard last.
    rate_per_second: Option<f64>,
}

impl Worker {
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

    /// An owner has granted a lease in the answer to offers that were sent at this time.
    pub(crate) fn take_lease(&self, queue: &QueueKey, sent: Timestamp, now: Timestamp) {
        if let Some(remote) = lock(&self.inner).local.queues.get_mut(queue) {
            (remote.lease_until, remote.round_trip) = (sent + LEASE.get(), now - sent);
        }
    }

    /// Lets a poll of another node's queue wait here, if it may. The wait fails when the poll is to go to the owner after all.
    pub(crate) fn poll_locally(
        &self,
        queue: &QueueKey,
        poller: &Poller,
        now: Now,
    ) -> Option<WaitingPoll<'_>> {
        let Inner { local, tasks, .. } = &mut *lock(&self.inner);
        let remote = local
            .queues
            .get_mut(queue)
            .filter(|remote| now() < remote.lease_until)?;
        let worker = remote.workers.get_mut(&poller.identity)?;
        let is_versioned = poller
            .deployed
            .as_ref()
            .is_some_and(|deployed| deployed.is_versioned);
        if is_versioned || worker.rate_per_second != poller.rate_per_second {
            return None;
        }
        let (id, (sender, receiver)) = (tasks.next_id(), oneshot::channel());
        tasks.pollers.insert(
            id,
            Waiter {
                sender,
                principal: None,
                queue: queue.clone(),
                is_reserved: false,
                is_ending: false,
            },
        );
        worker.local.retain(|id| tasks.pollers.contains_key(id));
        worker.local.push_back(id);
        Some(WaitingPoll {
            dispatch: self,
            id,
            receiver,
            now,
        })
    }

    /// Notes that a poll is sent to the owner.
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

    /// Gives a task to the poll that has waited longest here. False if it must go to the owner.
    pub(super) fn match_locally(
        &self,
        inner: &mut Inner,
        queue: &QueueKey,
        group: u32,
        row: &TaskRow,
        now: Timestamp,
    ) -> bool {
        if row.sticky
            || row.versioning.is_some()
            || !inner.local.queues.contains_key(queue)
            || !self.is_unrestricted(inner, queue)
        {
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
        while now < remote.lease_until {
            let able = remote
                .workers
                .values_mut()
                .filter(|it| !it.local.is_empty() && it.waits_at_owner(remote.round_trip, now));
            let Some(id) = able
                .min_by_key(|it| it.local.front().copied())
                .and_then(|it| it.local.pop_front())
            else {
                break;
            };
            let task = || {
                Some(MatchedTask::Row {
                    group,
                    row: row.clone(),
                })
            };
            if tasks
                .pollers
                .remove(&id)
                .is_some_and(|waiter| waiter.sender.send(task()).is_ok())
            {
                sometimes!("matching: task matched on its leader's node");
                self.queues.of(queue, false).started_with_its_creation();
                local.matched.insert((group, row.sequence));
                remote.unreported += 1;
                tasks.await_start(group, row.clone(), queue.clone(), now);
                self.arm(inner);
                return true;
            }
        }
        if remote.unreported > 0 && !owners.is_mine(queue) {
            let what = Some(What::MatchedLocally(std::mem::take(&mut remote.unreported)));
            self.outbox.push(
                owners.of(queue),
                Offer {
                    group,
                    what,
                    queue: Some(peer_messages::queue(queue)),
                },
            );
        }
        false
    }

    /// This node will not hear what becomes of a group's tasks.
    pub(crate) fn forget_local_matches(&self, group: u32) {
        let Inner { local, tasks, .. } = &mut *lock(&self.inner);
        for key in local.matched.extract_if(.., |(of, _)| *of == group) {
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

    /// The queues may have other owners.
    pub(super) fn end_leases(&mut self) {
        self.queues
            .values_mut()
            .for_each(|remote| remote.lease_until = Timestamp::default());
    }
}

impl Drop for RemotePoll<'_> {
    fn drop(&mut self) {
        let now = (self.now)();
        let Inner { local, tasks, .. } = &mut *lock(&self.dispatch.inner);
        let Some(remote) = local.queues.get_mut(self.queue) else {
            return;
        };
        let Some(worker) = remote.workers.get_mut(self.identity) else {
            return;
        };
        if worker
            .sent
            .remove(&self.id)
            .is_some_and(|sent| now < sent + remote.round_trip + remote.round_trip)
        {
            remote.lease_until = Timestamp::default();
        }
        if self.ends_worker || worker.sent.is_empty() || now >= remote.lease_until {
            for id in worker.local.drain(..) {
                if self.ends_worker {
                    _ = tasks.end(id)
                } else {
                    _ = tasks.pollers.remove(&id)
                }
            }
        }
        if worker.sent.is_empty() {
            remote.workers.remove(self.identity);
        }
        if remote.workers.is_empty() && now >= remote.lease_until {
            local.queues.remove(self.queue);
        }
    }
}
