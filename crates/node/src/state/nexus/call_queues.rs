//! The outbound calls of the shards that this node leads, in one queue for each destination.
//!
//! Each destination has its own concurrency limit and circuit breaker, and they share nothing. So one that is slow or dead delays only
//! the calls to itself. Of a long backlog only the first calls are here (`state::group::call_windows`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::record::{TaskRow, task_row::Kind};
use mainstay_base::{Knob, Timestamp, sometimes};
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::breaker::Breaker;
use mainstay_nexus::system;
use tokio::sync::Notify;

use crate::lock;

/// How many calls to one destination a node makes at a time.
const CONCURRENCY: Knob<usize> =
    Knob::new("nexus: concurrent calls to a destination", 128, &[1, 4]);
/// The memory of a waiting call: 24 bytes in each of two trees and 8 in that of its window, whose nodes are half full.
pub(crate) const CALL_BYTES: usize = 120;
/// A destination that has had no call for this long is forgotten, with its failures.
const IDLE_FOR: Knob<Duration> = Knob::new(
    "state nexus call queues: idle for",
    Duration::from_secs(600),
    &[Duration::from_secs(5)],
);

/// An endpoint or the origin of callbacks, as one namespace calls it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub(crate) namespace_id: String,
    /// Names of endpoints have no scheme, so the two kinds cannot be confused.
    pub(crate) name: String,
}

impl Destination {
    pub(crate) fn new(namespace_id: &str, name: &str) -> Self {
        Self {
            namespace_id: namespace_id.into(),
            name: name.into(),
        }
    }

    /// Calls within the cluster go to many workflows, so the failure of one says nothing about the next.
    fn has_breaker(&self) -> bool {
        self.name != SYSTEM_CALLBACK && self.name != system::ENDPOINT
    }
}

/// A call that waits or is under way.
#[derive(Clone, Debug)]
pub(crate) struct QueuedCall {
    pub(crate) group: u32,
    /// Only the fields of its key, until [`Self::with_row`].
    pub(crate) row: TaskRow,
    /// Its place in the order of arrival. A row that is added again gets another.
    ticket: u64,
}

/// What stays in memory of a call that waits: with its destination, the key of its row.
struct WaitingCall {
    group: u32,
    kind: i32,
    sequence: u64,
}

impl QueuedCall {
    pub(crate) fn with_row(&self, row: TaskRow) -> Self {
        Self { row, ..*self }
    }

    pub(crate) fn destination(&self) -> Destination {
        Destination::new(&self.row.namespace_id, &self.row.task_queue)
    }

    pub(crate) fn is_callback(&self) -> bool {
        self.row.kind() == Kind::Callback
    }
}

/// The calls to one destination.
#[derive(Default)]
struct Queue {
    /// By ticket, and so in the order of arrival.
    waiting: BTreeMap<u64, WaitingCall>,
    running: usize,
    breaker: Breaker,
    /// When a call last succeeded or failed, by [`monotonic`].
    used: Duration,
}

#[derive(Default)]
struct Inner {
    queues: BTreeMap<Destination, Queue>,
    /// The tickets of the rows that are wanted, by group and sequence.
    tickets: BTreeMap<(u32, u64), u64>,
    /// Rows whose call has ended. Each is about to be removed, or its call to be retried.
    ended: BTreeSet<(u32, u64)>,
    last_ticket: u64,
    /// From when a destination may have a call to start.
    due: BTreeSet<(Duration, Destination)>,
    /// When idle destinations were last removed.
    swept: Duration,
}

/// All destinations.
#[derive(Default)]
pub(crate) struct CallQueues {
    inner: Mutex<Inner>,
    /// Notified when [`Self::take`] may have something new.
    pub(crate) changed: Notify,
}

/// A time as breakers take it. The node's clock never goes back, which is all that they need.
fn monotonic(now: Timestamp) -> Duration {
    Duration::from_nanos(now.as_nanos().max(0).unsigned_abs())
}

impl CallQueues {
    /// Queues the call of a row, unless it waits or is under way already.
    pub(crate) fn add(&self, group: u32, row: TaskRow) {
        self.enqueue(&mut lock(&self.inner), group, row);
    }

    /// Queues a call again that has ended without a result. Does nothing if its row or the leadership has gone meanwhile.
    pub(crate) fn retry(&self, call: QueuedCall) {
        let mut inner = lock(&self.inner);
        if inner.ended.contains(&(call.group, call.row.sequence)) {
            self.enqueue(&mut inner, call.group, call.row);
        }
    }

    /// Queues the call of a row behind the others to its destination, unless it waits or is under way already. The
    /// call's ticket is its place in the order of arrival.
    fn enqueue(&self, inner: &mut Inner, group: u32, row: TaskRow) {
        let key = (group, row.sequence);
        if inner.tickets.contains_key(&key) {
            return;
        }

        inner.ended.remove(&key);
        inner.last_ticket += 1;
        let ticket = inner.last_ticket;
        inner.tickets.insert(key, ticket);

        let call = WaitingCall {
            group,
            kind: row.kind,
            sequence: row.sequence,
        };
        // In the row of a call, `task_queue` holds the name of the destination.
        let destination = Destination {
            namespace_id: row.namespace_id,
            name: row.task_queue,
        };
        // With the time zero, the next `take` looks at this destination at once.
        inner.due.insert((Duration::ZERO, destination.clone()));
        let queue = inner.queues.entry(destination).or_default();
        queue.waiting.insert(ticket, call);
        self.changed.notify_one();
    }

    /// Forgets the call of a row that is gone. If it is under way, it goes on without effect.
    pub(crate) fn remove(&self, group: u32, row: &TaskRow) {
        let mut inner = lock(&self.inner);
        inner.ended.remove(&(group, row.sequence));
        if let Some(ticket) = inner.tickets.remove(&(group, row.sequence))
            && let Some(queue) = inner
                .queues
                .get_mut(&Destination::new(&row.namespace_id, &row.task_queue))
        {
            queue.waiting.remove(&ticket);
        }
    }

    /// Forgets all calls of a group, because its leadership has begun or ended.
    pub(crate) fn remove_group(&self, group: u32) {
        let mut inner = lock(&self.inner);
        inner
            .tickets
            .retain(|(row_group, _), _| *row_group != group);
        inner.ended.retain(|(row_group, _)| *row_group != group);
        for queue in inner.queues.values_mut() {
            queue.waiting.retain(|_, call| call.group != group);
        }
    }

    /// An estimate of the memory that all calls take.
    pub(crate) fn bytes(&self) -> usize {
        lock(&self.inner).tickets.len() * CALL_BYTES
    }

    /// The sequences of a group's rows whose calls wait or are under way.
    pub(crate) fn sequences(&self, group: u32) -> BTreeSet<u64> {
        lock(&self.inner)
            .tickets
            .range((group, 0)..=(group, u64::MAX))
            .map(|((_, sequence), _)| *sequence)
            .collect()
    }

    /// Whether a row is known here, whatever has become of its call.
    pub(crate) fn contains(&self, group: u32, row: &TaskRow) -> bool {
        let inner = lock(&self.inner);
        let key = (group, row.sequence);
        inner.tickets.contains_key(&key) || inner.ended.contains(&key)
    }

    /// Whether anything waits for the result of a call.
    pub(crate) fn is_wanted(&self, call: &QueuedCall) -> bool {
        lock(&self.inner)
            .tickets
            .get(&(call.group, call.row.sequence))
            == Some(&call.ticket)
    }

    /// Takes the outbound calls that their destinations' concurrency limits and circuit breakers let start now. Also
    /// returns the time until a breaker lets another one through, or [`IDLE_FOR`] if none is due. The caller must pass
    /// each call to [`Self::ended`].
    pub(crate) fn take(&self, now: Timestamp) -> (Vec<QueuedCall>, Duration) {
        let Inner {
            queues, due, swept, ..
        } = &mut *lock(&self.inner);
        let now = monotonic(now);

        let mut started = Vec::new();
        while due.first().is_some_and(|(from, _)| *from <= now)
            && let Some((_, destination)) = due.pop_first()
        {
            if let Some(queue) = queues.get_mut(&destination) {
                queue.start_calls(&destination, now, &mut started);
            }
        }

        // Destinations that have long been idle are forgotten, with the failures that their breakers have counted.
        if now >= *swept + IDLE_FOR.get() {
            *swept = now;
            queues.retain(|_, queue| !queue.is_idle() || now < queue.used + IDLE_FOR.get());
        }

        let until_next = due.first().map_or(IDLE_FOR.get(), |(from, _)| *from - now);
        (started, until_next)
    }

    /// Tells a destination's breaker how a call went: `is_final` is false for a failure that is retried. Returns whether that has
    /// opened the breaker.
    pub(crate) fn responded(
        &self,
        destination: &Destination,
        is_final: bool,
        now: Timestamp,
    ) -> bool {
        let mut inner = lock(&self.inner);
        if !destination.has_breaker() {
            return false;
        }
        let Some(queue) = inner.queues.get_mut(destination) else {
            return false;
        };

        queue.used = monotonic(now);
        if is_final {
            queue.breaker.succeeded();
            return false;
        }

        let has_opened = queue.breaker.failed(queue.used);
        if has_opened && let Some(until) = queue.breaker.open_until() {
            sometimes!("nexus: circuit breaker opened");
            inner.due.insert((until, destination.clone()));
            self.changed.notify_one();
        }
        has_opened
    }

    /// Frees the place of a call that is no longer under way. Returns whether its row is still there, as far as is known.
    pub(crate) fn ended(&self, call: &QueuedCall) -> bool {
        let mut inner = lock(&self.inner);
        let key = (call.group, call.row.sequence);
        // The row has no ticket, or another one, if it was removed or added again while the call was under way.
        let is_wanted = inner.tickets.get(&key) == Some(&call.ticket);
        if is_wanted {
            inner.tickets.remove(&key);
            inner.ended.insert(key);
        }

        let destination = call.destination();
        let Some(queue) = inner.queues.get_mut(&destination) else {
            return is_wanted;
        };
        queue.running -= 1;
        if !queue.waiting.is_empty() {
            // With the time zero, the next `take` looks at this destination at once.
            inner.due.insert((Duration::ZERO, destination));
            self.changed.notify_one();
        } else if queue.is_idle() && queue.breaker.is_clear() {
            inner.queues.remove(&destination);
        }
        is_wanted
    }

    /// Whether the breaker of a destination lets no call through.
    pub(crate) fn is_blocked(&self, destination: &Destination, now: Timestamp) -> bool {
        let inner = lock(&self.inner);
        inner
            .queues
            .get(destination)
            .is_some_and(|queue| queue.breaker.calls_max(1, monotonic(now)) == 0)
    }
}

impl Queue {
    /// Moves as many waiting calls to `started` as the concurrency limit and the breaker allow.
    fn start_calls(
        &mut self,
        destination: &Destination,
        now: Duration,
        started: &mut Vec<QueuedCall>,
    ) {
        while self.running < self.breaker.calls_max(CONCURRENCY.get(), now)
            && let Some((ticket, call)) = self.waiting.pop_first()
        {
            self.running += 1;
            // The other fields of the row are not kept in memory while a call waits, so they stay empty here.
            let row = TaskRow {
                namespace_id: destination.namespace_id.clone(),
                task_queue: destination.name.clone(),
                kind: call.kind,
                sequence: call.sequence,
                ..TaskRow::default()
            };
            started.push(QueuedCall {
                group: call.group,
                row,
                ticket,
            });
        }
        sometimes!(
            !self.waiting.is_empty(),
            "nexus: call waits for its destination"
        );
    }

    fn is_idle(&self) -> bool {
        self.running == 0 && self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(destination: &str, sequence: u64) -> TaskRow {
        TaskRow {
            task_queue: destination.into(),
            sequence,
            ..TaskRow::default()
        }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    fn sequences(queues: &CallQueues, seconds: i64) -> Vec<u64> {
        queues
            .take(at(seconds))
            .0
            .iter()
            .map(|call| call.row.sequence)
            .collect()
    }

    #[test]
    fn a_slow_destination_delays_only_its_own_calls() {
        let queues = CallQueues::default();
        (0..1_000).for_each(|sequence| queues.add(1, row("slow", sequence)));
        let (running, _) = queues.take(at(1));
        assert_eq!(running.len(), CONCURRENCY.get());
        queues.add(1, row("slow", 0));
        queues.add(1, row("other", 1_000));
        assert_eq!(sequences(&queues, 1), [1_000]);
        queues.remove(1, &row("slow", 128));
        assert!(queues.ended(&running[0]));
        assert_eq!(sequences(&queues, 1), [129]);
    }

    #[test]
    fn an_open_breaker_lets_one_call_through_after_its_time() {
        let (queues, dead) = (CallQueues::default(), Destination::new("", "dead"));
        (0..6).for_each(|sequence| queues.add(1, row("dead", sequence)));
        for call in queues.take(at(1)).0 {
            queues.responded(&dead, false, at(1));
            queues.ended(&call);
        }
        (6..9).for_each(|sequence| queues.add(1, row("dead", sequence)));
        let (none, wait) = queues.take(at(2));
        assert!(
            none.is_empty() && wait == Duration::from_secs(4) && queues.is_blocked(&dead, at(2))
        );
        let (trial, _) = queues.take(at(6));
        assert_eq!(trial.len(), 1);
        queues.responded(&dead, true, at(6));
        queues.ended(&trial[0]);
        assert_eq!(sequences(&queues, 6), [7, 8]);
    }

    #[test]
    fn retry_queues_no_call_whose_row_or_leadership_has_gone() {
        let queues = CallQueues::default();
        for (group, sequence) in [(1, 7), (1, 8), (2, 9)] {
            queues.add(group, row("e", sequence));
        }
        let (calls, _) = queues.take(at(1));
        assert!(calls.iter().all(|call| queues.ended(call)));
        assert!(queues.contains(1, &row("e", 7)));

        queues.remove(1, &row("e", 8));
        queues.remove_group(2);
        calls.into_iter().for_each(|call| queues.retry(call));

        assert_eq!(sequences(&queues, 1), [7]);
    }

    #[test]
    fn a_call_of_an_earlier_leadership_does_not_end_the_new_one() {
        let queues = CallQueues::default();
        queues.add(1, row("e", 7));
        let (earlier, _) = queues.take(at(1));
        queues.remove_group(1);
        queues.add(1, row("e", 7));
        let (later, _) = queues.take(at(1));
        assert!(!queues.ended(&earlier[0]) && queues.is_wanted(&later[0]));
    }
}
