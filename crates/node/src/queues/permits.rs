//! Keeps the count of permits right, for each limited queue that this node owns: asks all shards when it takes a queue over, and one shard
//! whenever a notice may have been lost. (Design: docs/internals/activities.md.)

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FencePermits, FencedPermits, reply};
use mainstay_api::record::{Permit, SplitsRecord};
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Runtime, join_all};
use mainstay_shard::Placement;

use crate::node::Node;
use crate::routing::propose;
use crate::state::matching::concurrency::Tenure;
use crate::state::matching::ledger::{Ledger, is_same_session};

const TICK: Knob<Duration> = Knob::near("queues permits: tick", Duration::from_millis(250));
/// A grant that has not started an attempt after so many ticks is voided.
const TICKS_TO_START: Knob<usize> = Knob::new("permits: ticks to start an attempt", 4, &[2]);
/// After this many ticks, the shards that hold permits are asked although nothing seems wrong.
const TICKS_TO_AUDIT: u32 = 120;
const RETRY_AFTER: Knob<Duration> =
    Knob::near("queues permits: retry after", Duration::from_millis(50));

/// Spawns a task that keeps the count for each limited queue that this node gains, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.until_released().await {
        let dispatch = &node.state().dispatch;
        for tenure in dispatch.new_tenures() {
            R::spawn_supervised("permit count", keep_count(node.clone(), tenure));
        }

        let idle_for = Knob::near("queues permits: wait in run", Duration::from_secs(60)).get();
        node.sleep_or_wake(idle_for, dispatch.limits_changed.notified())
            .await;
    }
}

/// Keeps the count of the permits in use for one queue with a concurrency limit. Each running attempt holds a permit.
///
/// The *tenure* lasts while this node owns the queue and the queue has its limit. It consists of *sessions*: each
/// begins with a full count in all shards, and lasts until a shard is split or has seen another session.
async fn keep_count<R: Runtime>(node: Node<R>, tenure: Tenure) {
    let dispatch = &node.state().dispatch;
    let first_shards = node.state().slots.placement().first_shards();
    let founding = Placement::of(first_shards, &SplitsRecord::default());
    let mut term = 0;

    // Each session begins by forgetting the old count. `recount` changes the queue's ledger of permits, and returns
    // false once the tenure is over.
    while !node.is_stopped() && dispatch.recount(&tenure, node.now(), Ledger::forget) {
        term += 1;
        let first = Permit {
            term,
            nonce: R::random() as u64,
            number: 0,
        };

        match begin_session(&node, &tenure, &founding, first).await {
            Ok(answers) => {
                let set_count = |ledger: &mut Ledger| ledger.counted(first, &answers);
                if dispatch.recount(&tenure, node.now(), set_count) {
                    reconcile(&node, &tenure, &founding).await;
                }
            }
            // A shard did not answer, or has seen a later session. The next try has a term above that one's.
            Err(later_term) => {
                term = term.max(later_term);
                node.sleep(RETRY_AFTER.get()).await;
            }
        }
    }
}

/// Begins a session of counting in every shard: older permits can start no more attempts there, and the shard answers
/// with those that its running attempts hold. A *permit* lets one attempt run in a queue with a concurrency limit.
/// `first` is the session's first permit. The error is the term that another session has in a shard, or 0 if a shard
/// does not answer.
///
/// It begins with the `founding` shards, which say which shards were split off them: this node's table of slots may be
/// old.
async fn begin_session<R: Runtime>(
    node: &Node<R>,
    tenure: &Tenure,
    founding: &Placement,
    first: Permit,
) -> Result<BTreeMap<u32, FencedPermits>, u64> {
    let mut answers = BTreeMap::new();
    let mut groups = founding.serving();

    while !groups.is_empty() {
        let calls = groups
            .iter()
            .map(|group| void_permits_below(node, tenure, *group, first, true));
        let results = join_all(calls).await;

        let mut split_off = BTreeSet::new();
        for (group, result) in groups.into_iter().zip(results) {
            let answer = result.map_err(|_| 0u64)?;
            // The shard answers with its lowest valid permit, which is of another session if it has not accepted this
            // one.
            let lowest = answer.lowest.unwrap_or_default();
            if !is_same_session(&lowest, &first) {
                return Err(lowest.term);
            }
            split_off.extend(answer.left.iter().map(|left| left.target));
            answers.insert(group, answer);
        }

        sometimes!(
            !split_off.is_empty(),
            "permits: counted in a shard that was split off"
        );
        groups = split_off.into_iter().collect();
    }
    Ok(answers)
}

/// Frees permits whose notices may have been lost, until the session or the tenure ends. At each tick it asks the
/// shards of the permits that should have started an attempt by then. At an audit it asks every shard with a permit.
///
/// A *permit* lets one attempt run in a queue with a concurrency limit, and shards send *notices* when one is taken or
/// returned. The *tenure* lasts while this node owns the limited queue, and a *session* until the permits must be
/// counted anew. `founding` is the placement of slots before any split.
async fn reconcile<R: Runtime>(node: &Node<R>, tenure: &Tenure, founding: &Placement) {
    let dispatch = &node.state().dispatch;
    // The number of the next grant at each of the last ticks. Permits below the oldest of them are overdue.
    let mut marks = VecDeque::from(vec![0; TICKS_TO_START.get()]);

    for tick in (1..=TICKS_TO_AUDIT).cycle() {
        node.sleep(TICK.get()).await;

        let overdue = marks.pop_front().unwrap_or_default();
        let is_audit = tick == TICKS_TO_AUDIT;
        let Some((questions, next_number)) =
            dispatch.reconciliations(tenure, founding, overdue, is_audit)
        else {
            return;
        };
        if node.is_stopped() {
            return;
        }
        marks.push_back(next_number);

        // Each call returns whether the session goes on.
        let calls = questions.iter().map(|question| async move {
            let Ok(answer) =
                void_permits_below(node, tenure, question.group, question.lowest, false).await
            else {
                // The shard is asked again at the next tick.
                dispatch.doubt_again(tenure, question.group);
                return true;
            };
            dispatch.reconciled(tenure, question, &answer, node.now())
        });
        if join_all(calls).await.contains(&false) {
            sometimes!("permits: session ended");
            return;
        }
    }
}

/// Has a shard start no more attempts with permits below `lowest`, and returns the permits that its running attempts hold. `begins`
/// says that `lowest` is the first permit of a new session.
async fn void_permits_below<R: Runtime>(
    node: &Node<R>,
    tenure: &Tenure,
    group: u32,
    lowest: Permit,
    begins: bool,
) -> Result<FencedPermits, Error> {
    let op = Op::FencePermits(FencePermits {
        task_queue: tenure.queue.name.clone(),
        lowest: Some(lowest),
        begins,
    });
    let command = Command {
        namespace_id: tenure.queue.namespace_id.clone(),
        op: Some(op),
        ..Command::default()
    };

    let reply = Box::pin(propose::propose(node, group, command)).await?;
    match reply.reply {
        Some(reply::Reply::FencedPermits(answer)) => Ok(answer),
        _ => Err(Error::Internal("unexpected response to a fence".into())),
    }
}
