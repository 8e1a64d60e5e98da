//! Compares this node's wall clock with those of the other nodes, so that one wrong clock cannot fire timers or delete histories.
//!
//! A node takes up no leadership before the first comparison. From then on it stamps entries with the median clock if
//! its own is far from that. While voters are silent and the others disagree, these decide, in this order:
//!
//! 1. the time that a majority agreed on before, here or at another node;
//! 2. the clocks of nodes without a vote, such as the replacement of a lost founder;
//! 3. the time in the logs: a clock that is far behind it is wrong;
//! 4. the earlier clock: a late timer can be made up for, and an early one cannot. That holds only above the time in
//!    the logs, so a new cluster waits.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use mainstay_api::record::MemberRecord;
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_consensus::peer::ResponseFuture;
use mainstay_consensus::{Handler, Peers};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::clock::{AHEAD_MAX_NS, Reading, TOLERANCE_NS};
use crate::cluster::status;
use crate::lock;
use crate::node::Node;

/// The service number at which nodes ask each other for their [`AgreedTime`]. Earlier releases refuse it.
const SERVICE: u16 = 6;
/// The timeout of a request for another node's [`AgreedTime`].
const REQUEST_TIMEOUT: Knob<Duration> =
    Knob::near("cluster clock check: ask within", Duration::from_secs(1));

/// The pauses between attempts at the first comparison. After a majority is back, a shard has no leader for up to the
/// longest of them.
const BACKOFF: Knob<Backoff> = Knob::new(
    "cluster clock check: backoff",
    Backoff::new(Duration::from_millis(10), Duration::from_millis(200)),
    &[Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
    )],
);
/// After the first comparison, how often the node checks whether another one is due.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster clock check: look every", Duration::from_secs(2));

/// The last time that a majority agreed on, if this process has seen one. The monotonic clock carries it on.
struct AgreedTime<R: Runtime>(Mutex<Option<Reading<R>>>);

impl<R: Runtime> AgreedTime<R> {
    /// The agreed time, carried on to this instant.
    fn now_ns(&self) -> Option<i64> {
        lock(&self.0)
            .as_ref()
            .map(|reading| reading.ns_at(R::Instant::now()))
    }

    /// This node's agreed time, or else that of the first of the `others` that has one.
    async fn here_or_at(&self, node: &Node<R>, others: &[u64]) -> Option<Reading<R>> {
        let mut ns = self.now_ns();
        for id in others {
            if ns.is_none() {
                let answer = node
                    .peers()?
                    .call(*id, SERVICE, Bytes::new(), REQUEST_TIMEOUT.get())
                    .await;
                ns = answer
                    .ok()
                    .and_then(|answer| answer.as_ref().try_into().ok())
                    .map(i64::from_be_bytes);
            }
        }

        Some(Reading {
            at: R::Instant::now(),
            ns: ns?,
        })
    }
}

impl<R: Runtime> Handler for AgreedTime<R> {
    /// Answers with the agreed time as eight big-endian bytes, or with an empty body if there is none.
    fn handle(&self, _from: u64, _body: Bytes) -> ResponseFuture {
        let answer = self
            .now_ns()
            .map(|ns| Bytes::copy_from_slice(&ns.to_be_bytes()))
            .unwrap_or_default();
        Box::pin(async { Ok(answer) })
    }
}

/// Keeps this node's clock on the cluster's time until the node stops. While a majority has agreed and the wall clock
/// keeps to that, no other node is asked.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    // Whether a majority has agreed in any comparison so far, and in the last one.
    let mut was_agreed = false;
    let mut is_agreed = false;
    // Only the first comparison is retried quickly, since leaderships wait for it.
    let mut retry = Some(BACKOFF.get());

    let agreed = Arc::new(AgreedTime::<R>(Mutex::default()));
    if let Some(peers) = node.peers() {
        peers.register(SERVICE, agreed.clone());
    }

    while !node.is_stopped() {
        let is_due = !is_agreed || node.0.clock.wall_error_ns() > TOLERANCE_NS / 2;
        if is_due && let Some((time, has_majority)) = compare(&node, &agreed).await {
            if has_majority {
                *lock(&agreed.0) = Some(Reading {
                    at: time.at,
                    ns: time.ns,
                });
            }

            // Until a majority has agreed, the clock may have been held back by one that is behind. So it jumps to
            // the result until then, and only approaches it afterwards. Matching is told the size of the jump, which
            // must not refill the token buckets of rate limits.
            node.state()
                .dispatch
                .clock_stepped(node.0.clock.set_cluster_time(time, !was_agreed));

            was_agreed = was_agreed || has_majority;
            is_agreed = has_majority;
            retry = None;
        }

        node.sleep(retry.as_mut().map_or(LOOK_EVERY.get(), Backoff::advance))
            .await;
    }
}

/// Compares the clocks of the cluster. Returns their median, and whether a majority agrees with it. If voters are
/// silent and the others disagree, the rules in this module's header choose the time instead.
///
/// `None` if fewer nodes answer than could elect this one, or if a new cluster must wait for clocks that agree.
async fn compare<R: Runtime>(node: &Node<R>, agreed: &AgreedTime<R>) -> Option<(Reading<R>, bool)> {
    // As many clocks must answer as could elect this node in at least one group. Its own clock counts too.
    let voters: Vec<BTreeSet<u64>> = node.groups().map(|group| group.members().voters).collect();
    let needed = voters
        .iter()
        .filter(|voters| voters.contains(&node.id()))
        .map(|voters| voters.len() / 2 + 1)
        .min();
    let is_voter = needed.is_some();
    // A node without a vote leads nothing, but needs the time for its task queues.
    let needed = needed.unwrap_or(2);

    let mut others: BTreeSet<u64> = voters.into_iter().flatten().collect();
    others.remove(&node.id());

    // A node that joins may know the voters of a shard before those of the metadata group, and must not be a majority by itself.
    let majority = (node.group(METADATA_GROUP).ok()?.members().voters.len() / 2 + 1).max(needed);

    // Ask all voters at once. The other nodes are asked only if the voters cannot decide.
    let ask = async |node_id| {
        (
            node_id,
            status::status_of(
                node,
                &MemberRecord {
                    node_id,
                    ..MemberRecord::default()
                },
            )
            .await,
        )
    };
    let other_voter_count = others.len();
    let known_nodes = node.peers().into_iter().flat_map(Peers::nodes);
    let mut non_voters: Vec<u64> = known_nodes.filter(|id| !others.contains(id)).collect();
    let mut requests: FuturesUnordered<_> = others.into_iter().map(ask).collect();
    let mut readings: Vec<Reading<R>> = Vec::new();
    let mut answering: Vec<u64> = Vec::new();

    loop {
        // Take the median of the clocks so far. Once a majority agrees with it, the remaining answers are not needed.
        let at = R::Instant::now();
        let mut clocks: Vec<i64> = readings
            .iter()
            .map(|reading| reading.ns_at(at))
            .chain([R::wall_clock().as_nanos()])
            .collect();
        let (ns, agreeing) = median(clocks.clone());
        let outcome =
            (readings.len() + 1 >= needed).then_some((Reading { at, ns }, agreeing >= majority));
        if outcome
            .as_ref()
            .is_some_and(|(_, has_majority)| *has_majority)
        {
            return outcome;
        }

        // Otherwise wait for the next answer.
        match requests.next().await {
            // An answer counts as of its arrival, so a slow one is never ahead.
            Some((id, status)) if status.answers => {
                readings.push(Reading {
                    at: R::Instant::now(),
                    ns: status.clock_ns,
                });
                answering.push(id);
            }
            // The node that was asked did not answer.
            Some(_) => {}

            // All requests have ended, and there is no tie to break: too few clocks have answered, or a voter has
            // as many answers as there are other voters, or all clocks that have answered agree.
            None if outcome.is_none()
                || is_voter && readings.len() >= other_voter_count
                || agreeing > readings.len() =>
            {
                return outcome;
            }

            // Voters are silent and the others disagree, so the rules in this module's header decide.
            None => {
                // Rule 1: an earlier agreement.
                if let Some(time) = agreed.here_or_at(node, &answering).await {
                    sometimes!("clock: an earlier agreement decides between two clocks");
                    return Some((time, false));
                }

                // Rules 3 and 4, once no node is left to ask: of the clocks that are not far behind the logs, take the
                // lower median.
                if non_voters.is_empty() {
                    // In a new cluster the logs have no time yet, and the result is `None`.
                    let log_ns = catch_up_with_logs(node)?;
                    clocks.retain(|clock| log_ns.saturating_sub(*clock) <= AHEAD_MAX_NS);
                    sometimes!(clocks.len() > 1, "clock: the earlier of two clocks decides");
                    return if clocks.is_empty() {
                        outcome
                    } else {
                        Some((
                            Reading {
                                at,
                                ns: median(clocks).0,
                            },
                            false,
                        ))
                    };
                }

                // Rule 2: the clocks of the nodes without a vote.
                requests.extend(non_voters.drain(..).map(ask));
            }
        }
    }
}

/// Returns the latest time in the logs here, and moves a clock that has no target yet forward to it.
///
/// `None` if the logs have no time, as in a new cluster, which must then wait. Without that lower bound, entries might
/// be stamped a day too early: their timers would fire, and their retention end, as soon as the right time is known.
fn catch_up_with_logs<R: Runtime>(node: &Node<R>) -> Option<i64> {
    let log_ns = node
        .groups()
        .filter_map(|group| group.machine().shard.now().ok())
        .max()
        .unwrap_or_default();
    if node.0.clock.target_ns().is_none() {
        node.advance_clock_to(log_ns);
    }

    if log_ns == 0 {
        sometimes!("clock: new cluster waits for a majority that agrees");
        let sentence = "this new cluster waits because the clocks of its nodes disagree; set them, or start all nodes";
        if let Some(peers) = node.peers() {
            peers.note(sentence.into());
        }
    }

    (log_ns > 0).then_some(log_ns)
}

/// The lower median of these clocks, and how many of them agree with it. The lower median is ahead of the right
/// clocks only if more than half of all clocks are.
pub(super) fn median(mut clocks: Vec<i64>) -> (i64, usize) {
    clocks.sort_unstable();
    let median = clocks
        .get(clocks.len().saturating_sub(1) / 2)
        .copied()
        .unwrap_or_default();

    let agreeing = clocks
        .iter()
        .filter(|clock| clock.abs_diff(median) <= TOLERANCE_NS)
        .count();
    (median, agreeing)
}

/// The message for operators if a wrong clock has left its time in the log.
pub(crate) fn problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    let ahead_ns = node.0.clock.ahead_ns();
    (ahead_ns > AHEAD_MAX_NS).then(|| {
        format!(
            "its log is {} minutes ahead of the clock. If the clock is behind, set it. If it is right, another one was ahead and has fired \
             timers early. Retention follows the clock. The difference shrinks by a tenth of a second each second, or restore a backup \
             from before",
            ahead_ns / 60_000_000_000
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000_000;

    #[test]
    fn one_wrong_clock_is_outvoted_and_of_two_the_earlier_counts() {
        assert_eq!(median(vec![DAY, 5, 7]), (7, 2));
        assert_eq!(median(vec![5, -DAY, 7]), (5, 2));
        assert_eq!(median(vec![DAY, 5]), (5, 1));
    }
}
