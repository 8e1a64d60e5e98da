//! Admission control: a concurrency limiter for new work (starts, signals, lists). Under overload such calls queue for
//! a permit, and are rejected if that takes too long. Work that has begun bypasses the limiter: responses of workers,
//! starts of tasks, timers and messages.

pub(crate) mod lag;
mod pre_decode;
mod queue;
mod window;

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use mainstay_base::{Duration, Knob, Timestamp};
use tokio::sync::oneshot;

use crate::lock;
use crate::state::admission::pre_decode::{PreDecodeQueue, PreDecodeQueues};
use crate::state::admission::queue::{FairQueue, Ticket};
use crate::state::admission::window::Window;

pub(crate) use window::{Completion, Workers};

/// Bytes of new commands that may be in flight. A group accepts twice as many, so there is always room for the
/// responses of workers.
const BYTES_MAX: Knob<usize> = Knob::new(
    "admission: bytes of commands in flight",
    32 << 20,
    &[4 << 10, 64 << 10],
);
/// With this much memory, the queue has its full size.
const FULL_MEMORY: u64 = 1 << 30;
/// Lists that may be read concurrently. They are CPU-bound, and no machine has many cores.
const LISTS_MAX: Knob<usize> = Knob::new("admission: concurrent lists", 64, &[1, 4]);
/// With so many queued calls of a namespace, further ones wait in its pre-decode queue. The limiter's queue must not
/// run dry while those are decoded.
const QUEUED_MAX: Knob<usize> = Knob::new("admission: queued calls of a namespace", 32, &[4, 8]);
/// The same while new work is paced. A call that leaves the pre-decode queue late must still meet its deadline.
const QUEUED_MAX_PACED: usize = 4;

/// A concurrency limiter with a fair queue.
pub(crate) struct Limiter(Mutex<Inner>);

struct Inner {
    window: Window,
    /// The concurrency limit.
    limit: usize,
    in_flight: usize,
    bytes: usize,
    queue: FairQueue<Waiter>,
    pre_decode: PreDecodeQueues,
}

/// Hands a queued call its permit. Dropping this rejects the call.
struct Waiter {
    sender: oneshot::Sender<Permit>,
    bytes: usize,
}

/// The right to have one call in flight. Dropping it releases it.
pub(crate) struct Permit {
    limiter: Arc<Limiter>,
    bytes: usize,
    pace: Option<Duration>,
}

/// The result of [`Limiter::acquire`].
pub(crate) enum Acquisition {
    /// The call may go on.
    Granted(Permit),
    /// The call has to wait.
    Queued(PermitFuture),
}

/// A queued call. Resolves to its permit, or to `None` if the call was shed. Dropping it leaves the queue.
pub(crate) struct PermitFuture {
    limiter: Arc<Limiter>,
    ticket: Ticket,
    receiver: oneshot::Receiver<Permit>,
}

impl Limiter {
    /// The limiter of new commands.
    pub(crate) fn for_commands() -> Arc<Self> {
        Self::new(Window::default().size())
    }

    /// The limiter of lists and counts.
    pub(crate) fn for_lists() -> Arc<Self> {
        Self::new(LISTS_MAX.get())
    }

    fn new(limit: usize) -> Arc<Self> {
        let inner = Inner {
            window: Window::default(),
            limit,
            in_flight: 0,
            bytes: 0,
            queue: FairQueue::default(),
            pre_decode: PreDecodeQueues::default(),
        };
        Arc::new(Self(Mutex::new(inner)))
    }

    /// Shortens the queue for a process with little memory, down to a quarter.
    pub(crate) fn limit_memory(&self, bytes: u64) {
        let percent = bytes.clamp(FULL_MEMORY / 4, FULL_MEMORY) * 100 / FULL_MEMORY;
        lock(&self.0).queue.percent = usize::try_from(percent).unwrap_or(100);
    }

    /// The queue in which a call has to wait before it is decoded, if any.
    pub(crate) fn pre_decode_queue(&self, namespace: &str) -> Option<Arc<PreDecodeQueue>> {
        let mut inner = lock(&self.0);
        let is_queue_short = inner.is_queue_short(namespace);
        inner.pre_decode.enter(namespace, is_queue_short)
    }

    /// Returns when a call may leave the pre-decode queue of its namespace.
    pub(crate) async fn wait_pre_decode(&self, queue: &PreDecodeQueue, namespace: &str) {
        queue.wait(|| lock(&self.0).is_queue_short(namespace)).await;
    }

    /// Requests a permit for a call of so many bytes.
    pub(crate) fn acquire(self: &Arc<Self>, namespace: &str, bytes: usize) -> Acquisition {
        let mut inner = lock(&self.0);
        if inner.queue.is_empty() && inner.has_room(bytes) {
            return Acquisition::Granted(inner.grant(self, bytes));
        }

        let (sender, receiver) = oneshot::channel();
        let ticket = inner.queue.push(namespace, bytes, Waiter { sender, bytes });

        // Dropping a waiter rejects its call and wakes its task, which is done without the lock.
        let shed: Vec<Waiter> = std::iter::from_fn(|| inner.queue.shed()).collect();
        drop(inner);
        drop(shed);

        Acquisition::Queued(PermitFuture {
            limiter: Arc::clone(self),
            ticket,
            receiver,
        })
    }

    /// Feeds the latency of a completed command to the adaptive limit.
    pub(crate) fn record_completion(
        self: &Arc<Self>,
        completion: Completion,
        now: Timestamp,
        workers: impl FnOnce() -> Workers,
    ) {
        let mut inner = lock(&self.0);
        inner.window.record_completion(completion, now, workers);
        inner.limit = inner.window.size();
        if !inner.queue.is_empty() {
            self.grant_queued(inner);
        }
    }

    pub(crate) fn set_cpu_saturated(&self, is_saturated: bool) {
        lock(&self.0).window.is_cpu_saturated = is_saturated;
    }

    /// Whether no call is in flight or queued.
    pub(super) fn is_idle(&self) -> bool {
        let inner = lock(&self.0);
        inner.in_flight + inner.queue.len() + inner.pre_decode.len() == 0
    }

    /// The number of queued calls, and the concurrency limit.
    pub(crate) fn queued_and_limit(&self) -> (usize, usize) {
        let inner = lock(&self.0);
        (inner.queue.len() + inner.pre_decode.len(), inner.limit)
    }

    /// Scales the limit for lists by the same factor as that for commands.
    pub(crate) fn scale_with(&self, commands: &Self) {
        let share = lock(&commands.0).window.share();
        lock(&self.0).limit = ((LISTS_MAX.get() as f64 * share) as usize).max(1);
    }

    /// Grants permits to as many queued calls as there is room for.
    fn grant_queued(self: &Arc<Self>, mut inner: std::sync::MutexGuard<'_, Inner>) {
        let mut grants = Vec::new();
        while inner
            .queue
            .next_bytes()
            .is_some_and(|bytes| inner.has_room(bytes))
        {
            let Some(next) = inner.queue.pop() else { break };
            if !next.sender.is_closed() {
                let permit = inner.grant(self, next.bytes);
                grants.push((next.sender, permit));
            }
        }
        debug_assert!(
            inner.queue.is_empty() || inner.in_flight > 0,
            "no call waits while nothing is in flight"
        );

        drop(inner);
        for (sender, permit) in grants {
            // If the caller has gone, the permit is dropped here, which takes the lock again.
            drop(sender.send(permit));
        }
    }
}

impl Inner {
    /// Whether so few calls of a namespace are queued that the next one may be decoded.
    fn is_queue_short(&self, namespace: &str) -> bool {
        let queued_max = if self.window.pace().is_some() {
            QUEUED_MAX_PACED
        } else {
            QUEUED_MAX.get()
        };
        self.queue.len_of(namespace) < queued_max
    }

    /// Whether a call of this size fits the limits now. One that is larger than the byte limit may go alone.
    fn has_room(&self, bytes: usize) -> bool {
        self.in_flight < self.limit && (self.bytes == 0 || self.bytes + bytes <= BYTES_MAX.get())
    }

    fn grant(&mut self, limiter: &Arc<Limiter>, bytes: usize) -> Permit {
        debug_assert!(
            self.has_room(bytes),
            "a permit is granted only within the limits"
        );
        self.in_flight += 1;
        self.bytes += bytes;
        self.window.record_in_flight(self.in_flight);
        Permit {
            limiter: Arc::clone(limiter),
            bytes,
            pace: self.window.pace(),
        }
    }
}

impl Permit {
    /// The minimum time to hold this permit, however soon the call completes.
    pub(crate) fn pace(&self) -> Option<Duration> {
        self.pace
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut inner = lock(&self.limiter.0);
        assert!(
            inner.in_flight > 0 && inner.bytes >= self.bytes,
            "a permit is counted until it is dropped"
        );
        inner.in_flight -= 1;
        inner.bytes -= self.bytes;
        debug_assert!(
            inner.in_flight > 0 || inner.bytes == 0,
            "only permits hold bytes"
        );

        if !inner.queue.is_empty() {
            self.limiter.grant_queued(inner);
        }
    }
}

impl Future for PermitFuture {
    type Output = Option<Permit>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Permit>> {
        Pin::new(&mut self.receiver).poll(context).map(Result::ok)
    }
}

impl Drop for PermitFuture {
    fn drop(&mut self) {
        let mut inner = lock(&self.limiter.0);
        let gone = inner.queue.remove(&self.ticket);
        inner.pre_decode.advance(&self.ticket.namespace);
        drop(inner);
        drop(gone);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn granted(limiter: &Arc<Limiter>, namespace: &str) -> Permit {
        match limiter.acquire(namespace, 10) {
            Acquisition::Granted(permit) => permit,
            Acquisition::Queued(_) => panic!("the call is queued"),
        }
    }

    fn queued(limiter: &Arc<Limiter>, namespace: &str, bytes: usize) -> PermitFuture {
        match limiter.acquire(namespace, bytes) {
            Acquisition::Granted(_) => panic!("the call has a permit"),
            Acquisition::Queued(waiting) => waiting,
        }
    }

    #[test]
    fn calls_queue_for_permits_and_cancelled_ones_release_theirs() {
        let limiter = Limiter::new(2);
        let (first, second) = (granted(&limiter, "greedy"), granted(&limiter, "greedy"));
        let mut gone = queued(&limiter, "greedy", 10);
        let mut greedy = queued(&limiter, "greedy", 10);
        let mut modest = queued(&limiter, "modest", 10);
        assert_eq!(limiter.queued_and_limit(), (3, 2));
        assert!((&mut gone).now_or_never().is_none());
        drop(gone);
        drop(first);
        let permit = (&mut greedy)
            .now_or_never()
            .flatten()
            .expect("it waited longest");
        assert!((&mut modest).now_or_never().is_none());
        drop(second);
        // Granted, and cancelled before it is polled again.
        drop(modest);
        drop(permit);
        assert_eq!(lock(&limiter.0).in_flight, 0);
        drop((granted(&limiter, "greedy"), granted(&limiter, "greedy")));
    }

    #[test]
    fn large_calls_wait_for_each_other_and_too_many_are_shed() {
        let limiter = Limiter::new(1_000);
        let Acquisition::Granted(large) = limiter.acquire("a", 2 * BYTES_MAX.get()) else {
            panic!("it is alone")
        };
        let mut waiting = queued(&limiter, "a", BYTES_MAX.get());
        let mut refused = queued(&limiter, "a", 2 * BYTES_MAX.get());
        assert!(
            matches!((&mut refused).now_or_never(), Some(None)),
            "more than can be kept"
        );
        drop(large);
        assert!(matches!((&mut waiting).now_or_never(), Some(Some(_))));
    }

    #[test]
    fn a_long_queue_is_fed_from_the_pre_decode_queue_one_by_one() {
        let limiter = Limiter::new(1);
        let _permit = granted(&limiter, "greedy");
        let mut queue: Vec<PermitFuture> = (1..QUEUED_MAX.get())
            .map(|_| queued(&limiter, "greedy", 10))
            .collect();
        assert!(limiter.pre_decode_queue("greedy").is_none());
        // The queue stays long, as it does when other nodes forward calls.
        queue.extend((0..10).map(|_| queued(&limiter, "greedy", 10)));
        let pre_decode_queues = [(); 3].map(|()| {
            limiter
                .pre_decode_queue("greedy")
                .expect("the queue is long")
        });
        assert!(limiter.pre_decode_queue("modest").is_none());
        assert_eq!(limiter.queued_and_limit().0, queue.len() + 3);
        let mut turns = pre_decode_queues
            .each_ref()
            .map(|calls| Box::pin(limiter.wait_pre_decode(calls, "greedy").fuse()));
        let mut have_turn = || turns.each_mut().map(|turn| turn.now_or_never().is_some());
        assert_eq!(have_turn(), [false; 3]);
        drop(queued(&limiter, "modest", 10));
        assert_eq!(have_turn(), [false; 3]);
        queue.pop();
        assert_eq!(have_turn(), [false; 3], "the queue must shrink");
        queue.pop();
        assert_eq!(have_turn(), [true, false, false]);
        queue.clear();
        assert!(
            limiter.pre_decode_queue("greedy").is_some(),
            "no call overtakes those that wait"
        );
        assert_eq!(
            have_turn(),
            [false, true, true],
            "also if the first of them never reaches the limiter"
        );
        drop(turns);
        drop(pre_decode_queues);
        assert!(limiter.pre_decode_queue("greedy").is_none());
        assert_eq!(limiter.queued_and_limit().0, 0);
    }

    #[test]
    fn with_little_memory_calls_are_shed_sooner() {
        for (memory, is_shed) in [(FULL_MEMORY, false), (FULL_MEMORY / 4, true)] {
            let limiter = Limiter::new(1);
            limiter.limit_memory(memory);
            let _permit = granted(&limiter, "a");
            assert_eq!(
                matches!(
                    queued(&limiter, "a", BYTES_MAX.get()).now_or_never(),
                    Some(None)
                ),
                is_shed
            );
        }
    }

    #[test]
    fn lists_wait_when_commands_do() {
        let (lists, commands) = (Limiter::for_lists(), Limiter::for_commands());
        lists.scale_with(&commands);
        assert_eq!(lists.queued_and_limit().1, LISTS_MAX.get());
        drop(granted(&commands, "a"));
        complete_commands(&commands, 300, 10_000..20_000);
        lists.scale_with(&commands);
        assert!(lists.queued_and_limit().1 < LISTS_MAX.get() / 4);
    }

    #[test]
    fn a_window_that_grows_grants_permits() {
        let limiter = Limiter::for_commands();
        let permits: Vec<Permit> = (0..10).map(|_| granted(&limiter, "a")).collect();
        complete_commands(&limiter, 300, 10_000..20_000);
        let mut waiting = queued(&limiter, "a", 10);
        assert!(limiter.queued_and_limit().1 < 10 && (&mut waiting).now_or_never().is_none());
        complete_commands(&limiter, 1, 20_000..30_000);
        assert!(matches!((&mut waiting).now_or_never(), Some(Some(_))));
        drop(permits);
    }

    #[test]
    fn while_workers_are_behind_permits_are_paced_and_the_queue_is_short() {
        let limiter = Limiter::for_commands();
        assert_eq!(granted(&limiter, "a").pace(), None);
        for ms in (10_000..11_000).step_by(10) {
            let completion = Completion {
                latency: Duration::from_millis(40),
                is_new_work: false,
                was_alone: false,
            };
            limiter.record_completion(completion, Timestamp::from_nanos(ms * 1_000_000), || {
                Workers::AreBehind
            });
        }
        let permit = granted(&limiter, "a");
        assert_eq!(
            permit.pace(),
            Some(Duration::from_millis(160)),
            "one for sixteen responses"
        );
        let _queue: Vec<PermitFuture> = (0..QUEUED_MAX_PACED)
            .map(|_| queued(&limiter, "a", 10))
            .collect();
        assert!(limiter.pre_decode_queue("a").is_some());
    }

    /// A worker's command completes every ten milliseconds, and tasks wait for workers.
    fn complete_commands(limiter: &Arc<Limiter>, latency_ms: i64, during_ms: std::ops::Range<i64>) {
        for ms in during_ms.step_by(10) {
            let completion = Completion {
                latency: Duration::from_millis(latency_ms),
                is_new_work: false,
                was_alone: false,
            };
            limiter.record_completion(completion, Timestamp::from_nanos(ms * 1_000_000), || {
                Workers::HaveTasks
            });
        }
    }
}
