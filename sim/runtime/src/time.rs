//! Monotonic time as each node sees it: an integer of its own that may run fast or slow against true (simulated) time.
//!
//! Timers follow the node's clock. A sleep lasts at least one millisecond, as on tokio.

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use crate::{trace, world};

const MILLION: i128 = 1_000_000;

/// An instant of a node's monotonic clock, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SimInstant(u64);

impl openraft_rt::Instant for SimInstant {
    fn now() -> Self {
        let elapsed = trace::now().as_nanos() as i128;
        let drift = elapsed * i128::from(world::drift_ppm()) / MILLION;

        // The clock starts at an hour, since code may subtract from an early instant.
        let hour = 3_600_000_000_000;
        Self((hour + elapsed + drift) as u64)
    }

    fn checked_add(&self, span: Duration) -> Option<Self> {
        self.0.checked_add(nanos(span)).map(Self)
    }

    fn checked_sub(&self, span: Duration) -> Option<Self> {
        self.0.checked_sub(nanos(span)).map(Self)
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for SimInstant {
    type Output = Self;
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;
    fn sub(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, span: Duration) {
        *self = *self - span;
    }
}

impl Sub for SimInstant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// How much true time passes while the current node's clock shows `span`.
fn true_span(span: Duration) -> Duration {
    // Distant deadlines are capped, so that no addition overflows. The run ends long before.
    let span = span.min(Duration::from_secs(100 * 365 * 86_400)).as_nanos() as i128;
    let span = span * MILLION / (MILLION + i128::from(world::drift_ppm()));
    Duration::from_nanos(span as u64)
}

/// A timer. Unlike madsim's own, it is armed only once however often it is polled, and holds no waker once it is
/// dropped. Most timeouts are dropped before they fire, so a task that has ended is freed at once, and not at its last
/// deadline.
#[must_use = "futures do nothing unless polled"]
pub struct Sleep {
    inner: madsim::time::Sleep,
    armed: Option<Arc<Alarm>>,
}

/// The waker that madsim's timer holds. It forwards to the task's waker, which can be replaced or removed.
#[derive(Default)]
struct Alarm(Mutex<Option<Waker>>);

impl Alarm {
    /// Replaces the task's waker, and returns the previous one.
    fn set(&self, waker: Option<Waker>) -> Option<Waker> {
        std::mem::replace(
            &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner),
            waker,
        )
    }

    /// Whether the alarm already wakes the task of `waker`.
    fn wakes(&self, waker: &Waker) -> bool {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
            .is_some_and(|current| current.will_wake(waker))
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        if let Some(waker) = self.set(None) {
            waker.wake();
        }
    }
}

impl Sleep {
    /// Sleeps for `span` by the current node's clock.
    pub fn of(span: Duration) -> Self {
        Self {
            inner: madsim::time::sleep(true_span(span)),
            armed: None,
        }
    }

    /// Sleeps until an instant of the current node's clock.
    pub fn until(deadline: SimInstant) -> Self {
        Self::of(deadline - <SimInstant as openraft_rt::Instant>::now())
    }

    /// Sleeps for exactly `span` of true time, also below a millisecond. It models hardware, which has no timer
    /// resolution.
    pub(crate) fn exact(span: Duration) -> Self {
        // madsim rounds a new sleep up to a millisecond, but not one that is reset.
        let mut inner = madsim::time::sleep(span);
        let deadline = madsim::time::TimeHandle::current().now_instant() + span;
        Pin::new(&mut inner).reset(deadline);
        Self { inner, armed: None }
    }
}

impl Future for Sleep {
    type Output = ();
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.inner.is_elapsed() {
            return Poll::Ready(());
        }

        if let Some(alarm) = &self.armed {
            if !alarm.wakes(context.waker()) {
                drop(alarm.set(Some(context.waker().clone())));
            }
            return Poll::Pending;
        }

        let alarm = Arc::new(Alarm(Mutex::new(Some(context.waker().clone()))));
        self.armed = Some(alarm.clone());
        Pin::new(&mut self.inner).poll(&mut Context::from_waker(&Waker::from(alarm)))
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(alarm) = self.armed.take() {
            drop(alarm.set(None));
        }
    }
}

/// The error of a [`Timeout`] whose deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the deadline has passed")
    }
}

impl std::error::Error for Elapsed {}

pin_project_lite::pin_project! {
    /// A future with a deadline. The future is polled first, so it wins if both are ready.
    pub struct Timeout<F> {
        #[pin]
        pub(crate) future: F,
        pub(crate) sleep: Sleep,
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(value) = this.future.poll(context) {
            return Poll::Ready(Ok(value));
        }
        Pin::new(this.sleep).poll(context).map(|()| Err(Elapsed))
    }
}
