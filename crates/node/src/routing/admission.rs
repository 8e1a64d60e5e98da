//! New work waits here for its turn when the server has more to do than it can; see [`crate::state::admission`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::log::Command;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::{Duration as Nanos, Timestamp};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;
use prost::Message;

use crate::node::Node;
use crate::routing::op_class::OpClass;
use crate::service::{Admitted, Namespace};
use crate::state::admission::{Answered, Met, Pass};

/// A call that has waited for so long is refused. SDKs mostly give a call ten seconds: there is time for another attempt, and to hear why that
/// was refused, too.
const WAITS_WITHIN: Duration = Duration::from_secs(4);
/// The least that a leader is told to wait. Calls between nodes count in milliseconds, and 0 says nothing.
const HASTE_MIN: Duration = Duration::from_millis(10);

/// Parts of its caller's time after which a call in a lobby has no turn any more, since the rest may not do for line and log, and after which it is
/// refused wherever it waits. It is refused so late because SDKs come again as long as there is time, and each attempt costs the server.
const TURN_WITHIN: f64 = 0.8;
const REFUSED_AFTER: f64 = 0.95;
/// Those times are cut to whole steps of the clock, so that many refusals share one wake-up and one write.
const STEP: Duration = Duration::from_millis(200);

/// Why a call is refused: for the metric, and for the caller.
const WAITED: (&str, &str) = ("waited", "its turn did not come in time");
const FULL: (&str, &str) = ("full", "too many calls wait");

/// The same node, for a caller who waits for so long from now.
pub(crate) fn with_patience<R: Runtime>(node: &Node<R>, patience: Duration) -> Node<R> {
    node.with_turn_until(node.now() + nanos(patience.mul_f64(REFUSED_AFTER)))
}

/// How long new work of a caller may stand in a line, if that is shorter than usual. Otherwise zero, which is also what nodes of the first
/// release always say.
pub(crate) fn haste<R: Runtime>(node: &Node<R>) -> Duration {
    let left =
        node.turn_until().map(|until| Duration::from_nanos((until - node.now()).as_nanos().max(0).unsigned_abs()));
    left.filter(|left| *left < WAITS_WITHIN).map_or(Duration::ZERO, |left| left.max(HASTE_MIN))
}

/// A time span as state machines count it.
pub(crate) fn nanos(duration: Duration) -> Nanos {
    Nanos::from_nanos(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Lets a command in that is about to be proposed to a group. What it gives must be kept until the command is answered.
pub(crate) async fn let_command_in<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: &Command,
    haste: Duration,
) -> Result<Option<Arc<Pass>>, Error> {
    if group == METADATA_GROUP || !OpClass::of(command.op.as_ref()).is_new_work {
        return Ok(None);
    }
    let met = node.state().new_commands.meet(&command.namespace_id, command.encoded_len());
    let within = if haste.is_zero() { WAITS_WITHIN } else { haste.min(WAITS_WITHIN) };
    let pass = Arc::new(pass(node, &command.namespace_id, met, within).await?);
    if let Some(pace) = pass.pace() {
        // The caller is answered as soon as ever. Only the next one waits.
        let kept = Arc::clone(&pass);
        drop(R::spawn(async move {
            R::sleep(Duration::from_nanos(pace.as_nanos().unsigned_abs())).await;
            drop(kept);
        }));
    }
    Ok(Some(pass))
}

/// Lets a list or a count in. What it gives must be kept until that is read.
pub(crate) async fn let_list_in<R: Runtime>(node: &Node<R>, namespace_id: &str) -> Result<Pass, Error> {
    let lists = &node.state().lists;
    lists.follow(&node.state().new_commands);
    pass(node, namespace_id, lists.meet(namespace_id, 0), WAITS_WITHIN).await
}

/// The wait of a call that is not decoded yet, if it has to wait. `patience`: how long its caller waits.
pub(crate) fn lobby<R: Runtime>(node: &Node<R>, namespace: Namespace, patience: Duration) -> Option<Admitted<'_>> {
    let gate = &node.state().new_commands;
    let (lobby, begun) = (gate.lobby(&namespace.id)?, R::Instant::now());
    let [no_turn, refused] =
        [TURN_WITHIN, REFUSED_AFTER].map(|part| begun + in_step(node.now(), patience.mul_f64(part)));
    Some(Box::pin(async move {
        let turn = gate.turn_in(&lobby, &namespace.id);
        if R::timeout_at(no_turn, turn).await.is_ok() {
            node.state().meter.admission.let_in(R::Instant::now() - begun);
            return Ok(());
        }
        R::sleep_until(refused).await;
        Err(refuse(node, &namespace.id, WAITED))
    }))
}

/// A wait that ends at the last step within it, unless it is so short that this would take much of it.
fn in_step(now: Timestamp, wait: Duration) -> Duration {
    let end = Duration::from_nanos(now.as_nanos().unsigned_abs()) + wait;
    let beyond = Duration::from_nanos((end.as_nanos() % STEP.as_nanos()) as u64);
    if wait < 10 * STEP { wait } else { wait - beyond }
}

async fn pass<R: Runtime>(node: &Node<R>, namespace_id: &str, met: Met, within: Duration) -> Result<Pass, Error> {
    let waiting = match met {
        Met::Open(pass) => return Ok(pass),
        Met::Closed(waiting) => waiting,
    };
    let begun = R::Instant::now();
    match R::timeout(within, waiting).await {
        Ok(Some(pass)) => {
            node.state().meter.admission.let_in(R::Instant::now() - begun);
            Ok(pass)
        }
        Ok(None) => Err(refuse(node, namespace_id, FULL)),
        Err(_) => Err(refuse(node, namespace_id, WAITED)),
    }
}

fn refuse<R: Runtime>(node: &Node<R>, namespace_id: &str, (reason, why): (&'static str, &str)) -> Error {
    node.state().meter.admission.refused(&node.state().registry, namespace_id, reason);
    let message = format!("the server has more work than it can do, and {why}; try again later");
    Error::ResourceExhausted { cause: ResourceExhaustedCause::SystemOverloaded, message }
}

/// A command on its way through a log. It is over when this is dropped.
pub(crate) struct UnderWay<'a, R: Runtime> {
    node: &'a Node<R>,
    begun: R::Instant,
    is_new_work: bool,
    was_alone: bool,
}

impl<'a, R: Runtime> UnderWay<'a, R> {
    pub(crate) fn begin(node: &'a Node<R>, is_new_work: bool) -> Self {
        let was_alone = node.state().under_way.fetch_add(1, Ordering::Relaxed) == 0;
        Self { node, begun: R::Instant::now(), is_new_work, was_alone }
    }

    /// The command was answered. From how long that took follows how much new work is let in.
    pub(crate) fn answered(&self) {
        let Self { is_new_work, was_alone, .. } = *self;
        let answered = Answered { took: nanos(R::Instant::now() - self.begun), is_new_work, was_alone };
        let (state, now) = (self.node.state(), self.node.now());
        state.new_commands.answered(answered, now, || state.dispatch.workers(now));
    }
}

impl<R: Runtime> Drop for UnderWay<'_, R> {
    fn drop(&mut self) {
        self.node.state().under_way.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_that_begin_at_about_the_same_time_end_together() {
        let end = |now_ms: u64, wait_ms| {
            let now = Timestamp::from_nanos(now_ms.cast_signed() * 1_000_000);
            (Duration::from_millis(now_ms) + in_step(now, Duration::from_millis(wait_ms))).as_millis()
        };
        assert_eq!([100, 170, 299, 300].map(|now| end(now, 9_500)), [9_600, 9_600, 9_600, 9_800]);
        assert_eq!(end(130, 50), 180);
    }
}
