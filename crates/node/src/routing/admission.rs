//! Admission control on the path of a call: deadlines, queue timeouts and rejections. The limiter itself is
//! [`crate::state::admission`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::log::Command;
use mainstay_api::operations::OpSpec;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::{Duration as Nanos, Knob, Timestamp, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::node::Node;
use crate::service::{Namespace, PreDecodeWait};
use crate::state::admission::{Acquisition, Completion, Permit};

/// A call that has been queued for so long is rejected. SDKs mostly give a call ten seconds, which leaves time for a
/// retry, and for hearing why that was rejected too.
const QUEUE_TIMEOUT: Knob<Duration> =
    Knob::near("routing admission: queue timeout", Duration::from_secs(4));
/// The shortest queue timeout that is sent to a leader. Calls between nodes count in milliseconds, and 0 means that
/// there is none.
const QUEUE_TIMEOUT_MIN: Knob<Duration> = Knob::near(
    "routing admission: queue timeout min",
    Duration::from_millis(10),
);

/// Fractions of the caller's timeout. After the first, a call no longer leaves the pre-decode queue, since the rest may
/// not suffice for the limiter and the log. After the second it is rejected wherever it waits. That is so late because
/// SDKs retry for as long as there is time, and each attempt costs CPU.
const PRE_DECODE_TIMEOUT_SHARE: f64 = 0.8;
const REJECT_AFTER: f64 = 0.95;
/// Those times are rounded down to whole steps of the clock, so that many rejections share one wake-up and one write.
const STEP: Knob<Duration> = Knob::near("routing admission: step", Duration::from_millis(200));

/// Why a call is rejected: the metric's label, and the text for the caller.
const TIMED_OUT: (&str, &str) = ("waited", "the call timed out in the admission queue");
const FULL: (&str, &str) = ("full", "the admission queue is full");

/// The same node, for a caller whose deadline is `timeout` from now.
pub(crate) fn with_deadline<R: Runtime>(node: &Node<R>, timeout: Duration) -> Node<R> {
    node.with_queue_deadline(node.now() + nanos(timeout.mul_f64(REJECT_AFTER)))
}

/// How long the caller's new work may be queued, if that is less than the default. Otherwise zero, which is also what
/// nodes of the first release always send.
pub(crate) fn queue_timeout<R: Runtime>(node: &Node<R>) -> Duration {
    let Some(deadline) = node.queue_deadline() else {
        return Duration::ZERO;
    };

    let left = Duration::from_nanos((deadline - node.now()).as_nanos().max(0).unsigned_abs());
    if left < QUEUE_TIMEOUT.get() {
        left.max(QUEUE_TIMEOUT_MIN.get())
    } else {
        Duration::ZERO
    }
}

/// A time span as state machines count it.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos::from_nanos(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Acquires a permit for a command that is about to be proposed to a group, if it needs one. The caller holds the
/// permit until the command completes.
pub(crate) async fn acquire_for_command<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: &Command,
    bytes: usize,
    queue_timeout: Duration,
) -> Result<Option<Arc<Permit>>, Error> {
    if group == METADATA_GROUP || !OpSpec::of(command.op.as_ref()).is_new_work {
        return Ok(None);
    }

    let acquisition = node
        .state()
        .command_limiter
        .acquire(&command.namespace_id, bytes);
    // Zero stands for the default.
    let timeout = if queue_timeout.is_zero() {
        QUEUE_TIMEOUT.get()
    } else {
        queue_timeout.min(QUEUE_TIMEOUT.get())
    };
    let permit = Arc::new(await_permit(node, &command.namespace_id, acquisition, timeout).await?);

    if let Some(pace) = permit.pace() {
        // Pacing does not delay this caller's response, only the next permit.
        let paced_permit = Arc::clone(&permit);
        sometimes!("admission: new work is paced");
        R::spawn_supervised("admission pacing", async move {
            R::sleep(Duration::from_nanos(pace.as_nanos().unsigned_abs())).await;
            drop(paced_permit);
        });
    }
    Ok(Some(permit))
}

/// Acquires a permit for a list or a count. The caller holds the permit while it reads.
pub(crate) async fn acquire_for_list<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
) -> Result<Permit, Error> {
    let lists = &node.state().list_limiter;
    lists.scale_with(&node.state().command_limiter);
    await_permit(
        node,
        namespace_id,
        lists.acquire(namespace_id, 0),
        QUEUE_TIMEOUT.get(),
    )
    .await
}

/// The wait of a call before its request is decoded, or `None` if it need not wait. Under overload calls queue there,
/// so that one which is rejected costs no decoding. `timeout` is the time until the caller's deadline.
pub(crate) fn pre_decode_wait<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    timeout: Duration,
) -> Option<PreDecodeWait<'_>> {
    let limiter = &node.state().command_limiter;
    let queue = limiter.pre_decode_queue(&namespace.id)?;

    let begun = R::Instant::now();
    let [give_up_at, reject_at] = [PRE_DECODE_TIMEOUT_SHARE, REJECT_AFTER]
        .map(|part| begun + round_to_step(node.now(), timeout.mul_f64(part)));
    sometimes!("admission: call waits before it is decoded");

    Some(Box::pin(async move {
        let wait = limiter.wait_pre_decode(&queue, &namespace.id);
        if R::timeout_at(give_up_at, wait).await.is_ok() {
            node.state()
                .meter
                .admission
                .admitted(R::Instant::now() - begun);
            return Ok(());
        }

        // An earlier rejection would only make the SDK retry sooner.
        R::sleep_until(reject_at).await;
        Err(reject(node, &namespace.id, TIMED_OUT))
    }))
}

/// Shortens a wait so that it ends on a step of the clock, unless it is so short that this would take much of it.
fn round_to_step(now: Timestamp, wait: Duration) -> Duration {
    let end = Duration::from_nanos(now.as_nanos().unsigned_abs()) + wait;
    let beyond = Duration::from_nanos((end.as_nanos() % STEP.get().as_nanos()) as u64);
    if wait < 10 * STEP.get() {
        wait
    } else {
        wait - beyond
    }
}

/// Waits for the permit of a queued call. The call is rejected as overload at the timeout, or if the queue sheds it.
async fn await_permit<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    acquisition: Acquisition,
    timeout: Duration,
) -> Result<Permit, Error> {
    let queued = match acquisition {
        Acquisition::Granted(permit) => return Ok(permit),
        Acquisition::Queued(queued) => queued,
    };

    let begun = R::Instant::now();
    match R::timeout(timeout, queued).await {
        Ok(Some(permit)) => {
            sometimes!("admission: queued call admitted");
            node.state()
                .meter
                .admission
                .admitted(R::Instant::now() - begun);
            Ok(permit)
        }
        Ok(None) => {
            sometimes!("admission: call refused by a full queue");
            Err(reject(node, namespace_id, FULL))
        }
        Err(_) => {
            sometimes!("admission: call timed out in the queue");
            Err(reject(node, namespace_id, TIMED_OUT))
        }
    }
}

/// Counts a rejection in the metrics, and returns the error for its caller.
fn reject<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    (reason, why): (&'static str, &str),
) -> Error {
    node.state()
        .meter
        .admission
        .rejected(&node.state().registry, namespace_id, reason);
    let message = format!("the server is overloaded: {why}; try again later");
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::SystemOverloaded,
        message,
    }
}

/// Counts a command as in flight, from its proposal until this is dropped.
pub(crate) struct InFlight<'a, R: Runtime> {
    node: &'a Node<R>,
    begun: R::Instant,
    is_new_work: bool,
    was_alone: bool,
}

impl<'a, R: Runtime> InFlight<'a, R> {
    pub(crate) fn begin(node: &'a Node<R>, is_new_work: bool) -> Self {
        let was_alone = node.state().in_flight.fetch_add(1, Ordering::Relaxed) == 0;
        Self {
            node,
            begun: R::Instant::now(),
            is_new_work,
            was_alone,
        }
    }

    /// Feeds the latency of the command, which has succeeded, to the adaptive concurrency limit.
    pub(crate) fn completed(&self) {
        let completion = Completion {
            latency: nanos(R::Instant::now() - self.begun),
            is_new_work: self.is_new_work,
            was_alone: self.was_alone,
        };
        let state = self.node.state();
        let now = self.node.now();
        state
            .command_limiter
            .record_completion(completion, now, || state.dispatch.workers(now));
    }
}

impl<R: Runtime> Drop for InFlight<'_, R> {
    fn drop(&mut self) {
        let before = self.node.state().in_flight.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(before > 0, "a command is counted until it ends");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_that_begin_at_about_the_same_time_end_together() {
        let end = |now_ms: u64, wait_ms| {
            let now = Timestamp::from_nanos(now_ms.cast_signed() * 1_000_000);
            (Duration::from_millis(now_ms) + round_to_step(now, Duration::from_millis(wait_ms)))
                .as_millis()
        };
        assert_eq!(
            [100, 170, 299, 300].map(|now| end(now, 9_500)),
            [9_600, 9_600, 9_600, 9_800]
        );
        assert_eq!(end(130, 50), 180);
    }
}
