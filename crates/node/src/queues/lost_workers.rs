//! Ends the attempts of workers whose heartbeats have stopped, in namespaces that ask for it.
//!
//! Silence is measured on this node's monotonic clock, and only while the node runs undisturbed in an unchanged cluster. Before an attempt is
//! ended, every live member must agree: the worker may be heard by a node that cannot pass its heartbeats on.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{AbandonAttempt, Command};
use mainstay_api::peer::{Named, WorkerSilence, call::Call};
use mainstay_api::record::{TaskRow, task_row::Kind};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, join_all};
use mainstay_shard::slot_of_task;

use crate::metrics::{Role, SHARED_NAME, span};
use crate::node::Node;
use crate::routing::propose::{self, Proposal};
use crate::routing::{leader_calls, queue_calls};
use crate::service::Namespace;

const LOOK_EVERY: Knob<Duration> =
    Knob::near("queues lost workers: look every", Duration::from_secs(1));
/// If a rest takes this much longer, the node itself has stood still.
const STALL: Knob<Duration> = Knob::near("queues lost workers: stall", Duration::from_secs(2));
/// A worker is never lost before it has missed so many heartbeats.
const MISSED_MIN: u32 = 3;
/// Between the heartbeats of an SDK, by default and at most.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Attempts that are ended at once.
const TOGETHER: usize = 64;

/// A worker that has attempts in shards that this node leads.
struct WatchedWorker<I> {
    /// Of the last heartbeat that this node has seen.
    number: Option<u64>,
    interval: Duration,
    silent_since: I,
}

/// By namespace id and instance key.
type Watchlist<I> = BTreeMap<(String, String), WatchedWorker<I>>;

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let (mut watched, mut epoch) = (Watchlist::<R::Instant>::new(), 0);
    while node.until_released().await {
        let due = R::Instant::now() + LOOK_EVERY.get();
        node.sleep_until(due).await;
        let earlier_epoch = std::mem::replace(&mut epoch, node.state().members.now().epoch);
        if epoch != earlier_epoch
            || R::Instant::now() > due + STALL.get()
            || leader_calls::is_any_cut_off(&node)
        {
            watched
                .values_mut()
                .for_each(|worker| worker.silent_since = R::Instant::now());
        }
        let mut earlier = std::mem::take(&mut watched);
        for namespace in node
            .state()
            .registry
            .all()
            .into_iter()
            .filter(|it| it.lost_worker_timeout_ns > 0)
        {
            for (instance_key, attempts) in attempts_by_worker(&node, &namespace) {
                let key = (namespace.id.clone(), instance_key);
                let worker = observe(&node, &key, earlier.remove(&key));
                let timeout = span(namespace.lost_worker_timeout_ns)
                    .unwrap_or_default()
                    .max(worker.interval * MISSED_MIN);
                if R::Instant::now() - worker.silent_since >= timeout
                    && is_lost(&node, &key, &worker, timeout).await
                {
                    tracing::warn!(
                        component = "matching",
                        namespace = namespace.name,
                        worker = key.1,
                        attempts = attempts.len(),
                        "a worker sends no heartbeats any more; its activities are retried"
                    );
                    for some in attempts.chunks(TOGETHER) {
                        join_all(some.iter().map(|(group, row)| abandon(&node, *group, row))).await;
                    }
                }
                watched.insert(key, worker);
            }
        }
    }
}

/// The running attempts in the shards that this node leads, each with its shard.
fn attempts_by_worker<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
) -> BTreeMap<String, Vec<(u32, TaskRow)>> {
    let mut found: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for group in (1..node.group_count()).filter(|group| node.state().leads(*group)) {
        let (Ok(shard), serving) = (node.shard(group), node.state().serving(group)) else {
            continue;
        };
        // The store reports damage by itself, and the next look reads again.
        let _read = shard.tasks_of(Kind::Worker, &namespace.id, None, &mut |row| {
            if serving.serves(slot_of_task(&row)) {
                found
                    .entry(row.task_queue.clone())
                    .or_default()
                    .push((group, row));
            }
            true
        });
    }
    found
}

fn observe<R: Runtime>(
    node: &Node<R>,
    (namespace_id, key): &(String, String),
    earlier: Option<WatchedWorker<R::Instant>>,
) -> WatchedWorker<R::Instant> {
    let last = node.state().workers.last_heartbeat(namespace_id, key);
    match earlier {
        Some(earlier) if last.is_none_or(|last| Some(last.number) == earlier.number) => earlier,
        _ => WatchedWorker {
            number: last.map(|last| last.number),
            interval: last
                .and_then(|last| last.interval)
                .map_or(INTERVAL_MAX, |it| it.min(INTERVAL_MAX)),
            silent_since: R::Instant::now(),
        },
    }
}

/// Whether no live member has heard a worker for this long. One that nobody has ever heard sends no heartbeats, and is never lost.
async fn is_lost<R: Runtime>(
    node: &Node<R>,
    (namespace_id, key): &(String, String),
    worker: &WatchedWorker<R::Instant>,
    timeout: Duration,
) -> bool {
    let cluster = node.state().members.now();
    let asked = mainstay_shard::live(&cluster)
        .filter(|member| member.node_id != node.id())
        .map(|member| async {
            let call = Call::WorkerSilence(Named {
                namespace_id: namespace_id.clone(),
                id: key.clone(),
            });
            let asked = leader_calls::call_node::<_, WorkerSilence>(
                node,
                member.node_id,
                (SHARED_NAME, Role::Matching),
                call,
                queue_calls::ASK_WITHIN.get(),
            );
            asked.await.ok()?.result().ok()
        });
    let Some(answers) = join_all(asked)
        .await
        .into_iter()
        .collect::<Option<Vec<_>>>()
    else {
        return false;
    };
    let mut silences = answers.iter().filter_map(|answer| answer.nanos).peekable();
    (worker.number.is_some() || silences.peek().is_some())
        && silences.all(|nanos| span(nanos).is_some_and(|it| it >= timeout))
}

async fn abandon<R: Runtime>(node: &Node<R>, group: u32, row: &TaskRow) {
    sometimes!("workers: attempt of a lost worker ended");
    let op = Op::AbandonAttempt(AbandonAttempt {
        run_id: row.run_id.clone(),
        scheduled_event_id: row.scheduled_event_id,
        sequence: row.sequence,
    });
    let command = Command {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
        op: Some(op),
        ..Command::default()
    };
    // If the row stays, the next look finds it again.
    let _ended = Box::pin(propose::propose_here(
        node,
        group,
        command,
        Proposal::default(),
    ))
    .await;
}
