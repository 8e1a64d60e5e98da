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
/// So often the shards that hold permits are asked although nothing seems wrong.
const TICKS_TO_AUDIT: u32 = 120;
const RETRY_AFTER: Knob<Duration> =
    Knob::near("queues permits: retry after", Duration::from_millis(50));

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.until_released().await {
        let dispatch = &node.state().dispatch;
        for tenure in dispatch.new_tenures() {
            R::spawn_supervised("permit count", keep_count(node.clone(), tenure));
        }
        node.sleep_or_wake(
            Knob::near("queues permits: wait in run", Duration::from_secs(60)).get(),
            dispatch.limits_changed.notified(),
        )
        .await;
    }
}

/// One session after the other, until the tenure ends.
async fn keep_count<R: Runtime>(node: Node<R>, tenure: Tenure) {
    let dispatch = &node.state().dispatch;
    let founding = Placement::of(
        node.state().slots.placement().first_shards(),
        &SplitsRecord::default(),
    );
    let mut term = 0;
    while !node.is_stopped() && dispatch.recount(&tenure, node.now(), Ledger::forget) {
        term += 1;
        let first = Permit {
            term,
            nonce: R::random() as u64,
            number: 0,
        };
        match begin_session(&node, &tenure, &founding, first).await {
            Ok(answers) => {
                if dispatch.recount(&tenure, node.now(), |ledger| {
                    ledger.counted(first, &answers)
                }) {
                    reconcile(&node, &tenure, &founding).await;
                }
            }
            Err(later_term) => {
                term = term.max(later_term);
                node.sleep(RETRY_AFTER.get()).await;
            }
        }
    }
}

/// Begins a session in every shard, and returns their answers. The error is the term that another session has there, or 0 if a shard does not
/// answer.
///
/// The shards themselves say which other shards there are: this node's table of slots may be old.
async fn begin_session<R: Runtime>(
    node: &Node<R>,
    tenure: &Tenure,
    founding: &Placement,
    first: Permit,
) -> Result<BTreeMap<u32, FencedPermits>, u64> {
    let (mut answers, mut groups) = (BTreeMap::new(), founding.serving());
    while !groups.is_empty() {
        let fenced = join_all(
            groups
                .iter()
                .map(|group| fence(node, tenure, *group, first, true)),
        )
        .await;
        let mut targets = BTreeSet::new();
        for (group, fenced) in groups.into_iter().zip(fenced) {
            let fenced = fenced.map_err(|_| 0u64)?;
            let lowest = fenced.lowest.unwrap_or_default();
            if !is_same_session(&lowest, &first) {
                return Err(lowest.term);
            }
            targets.extend(fenced.left.iter().map(|left| left.target));
            answers.insert(group, fenced);
        }
        sometimes!(
            !targets.is_empty(),
            "permits: counted in a shard that was split off"
        );
        groups = targets.into_iter().collect();
    }
    Ok(answers)
}

/// Settles uncertain permits with their shards, until the session or the tenure ends.
async fn reconcile<R: Runtime>(node: &Node<R>, tenure: &Tenure, founding: &Placement) {
    let dispatch = &node.state().dispatch;
    // The number of the next grant at each of the last ticks.
    let mut marks = VecDeque::from(vec![0; TICKS_TO_START.get()]);
    for tick in (1..=TICKS_TO_AUDIT).cycle() {
        node.sleep(TICK.get()).await;
        let overdue = marks.pop_front().unwrap_or_default();
        let asking = dispatch.reconciliations(tenure, founding, overdue, tick == TICKS_TO_AUDIT);
        let Some((questions, next_number)) = asking.filter(|_| !node.is_stopped()) else {
            return;
        };
        marks.push_back(next_number);
        let settled = questions.iter().map(|asked| async move {
            let Ok(fenced) = fence(node, tenure, asked.group, asked.lowest, false).await else {
                dispatch.doubt_again(tenure, asked.group);
                return true;
            };
            dispatch.reconciled(tenure, asked, &fenced, node.now())
        });
        if join_all(settled).await.contains(&false) {
            sometimes!("permits: session ended");
            return;
        }
    }
}

async fn fence<R: Runtime>(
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
    match Box::pin(propose::propose(node, group, command))
        .await?
        .reply
    {
        Some(reply::Reply::FencedPermits(fenced)) => Ok(fenced),
        _ => Err(Error::Internal("unexpected response to a fence".into())),
    }
}
