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
/// If a sleep takes this much longer than it should, the node itself has stood still.
const STALL: Knob<Duration> = Knob::near("queues lost workers: stall", Duration::from_secs(2));
/// A worker is never lost before it has missed so many heartbeats.
const MISSED_MIN: u32 = 3;
/// The time between the heartbeats of an SDK, by default and at most.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How many attempts are ended at once.
const CONCURRENT_ABANDONS: usize = 64;

/// A worker that has attempts in shards that this node leads.
struct WatchedWorker<I> {
    /// The number of the last heartbeat that this node has seen.
    number: Option<u64>,
    interval: Duration,
    silent_since: I,
}

/// By namespace id and instance key.
type Watchlist<I> = BTreeMap<(String, String), WatchedWorker<I>>;

/// Watches the workers that have running attempts, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut watched = Watchlist::<R::Instant>::new();
    let mut epoch = 0;

    // The loop pauses while the cluster is held, as after a restore.
    while node.until_released().await {
        let due = R::Instant::now() + LOOK_EVERY.get();
        node.sleep_until(due).await;

        // Heartbeats may have been missed through no fault of the workers. Their silence then counts from now.
        let earlier_epoch = std::mem::replace(&mut epoch, node.state().members.now().epoch);
        let was_disturbed = epoch != earlier_epoch
            || R::Instant::now() > due + STALL.get()
            || leader_calls::is_any_cut_off(&node);
        if was_disturbed {
            for worker in watched.values_mut() {
                worker.silent_since = R::Instant::now();
            }
        }

        // The list is built anew, which forgets the workers that have no attempts any more.
        let mut earlier = std::mem::take(&mut watched);
        for namespace in node.state().registry.all() {
            if namespace.lost_worker_timeout_ns <= 0 {
                continue;
            }
            for (instance_key, attempts) in attempts_by_worker(&node, &namespace) {
                let key = (namespace.id.clone(), instance_key);
                let worker = observe(&node, &key, earlier.remove(&key));
                abandon_if_lost(&node, &namespace, &key, &worker, &attempts).await;
                watched.insert(key, worker);
            }
        }
    }
}

/// Ends a worker's attempts if it has been silent for the namespace's timeout, here and at all other members.
async fn abandon_if_lost<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    key: &(String, String),
    worker: &WatchedWorker<R::Instant>,
    attempts: &[(u32, TaskRow)],
) {
    let configured = span(namespace.lost_worker_timeout_ns).unwrap_or_default();
    let timeout = configured.max(worker.interval * MISSED_MIN);
    let is_silent_here = R::Instant::now() - worker.silent_since >= timeout;
    if !is_silent_here || !is_lost(node, key, worker, timeout).await {
        return;
    }

    tracing::warn!(
        component = "matching",
        namespace = namespace.name,
        worker = key.1,
        attempts = attempts.len(),
        "a worker sends no heartbeats any more; its activities are retried"
    );
    for batch in attempts.chunks(CONCURRENT_ABANDONS) {
        join_all(batch.iter().map(|(group, row)| abandon(node, *group, row))).await;
    }
}

/// The running attempts in the shards that this node leads, each with its shard, by the instance key of their worker.
fn attempts_by_worker<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
) -> BTreeMap<String, Vec<(u32, TaskRow)>> {
    let mut attempts: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for group in (1..node.group_count()).filter(|group| node.state().leads(*group)) {
        let Ok(shard) = node.shard(group) else {
            continue;
        };
        let serving = node.state().serving(group);

        // The store reports damage by itself, and the next look reads again.
        let _read = shard.tasks_of(Kind::Worker, &namespace.id, None, &mut |row| {
            if serving.serves(slot_of_task(&row)) {
                // A row of this kind has the worker's instance key in place of a task queue.
                let instance_key = row.task_queue.clone();
                attempts.entry(instance_key).or_default().push((group, row));
            }
            true
        });
    }
    attempts
}

/// What is known of a worker now. Its silence goes on if there is no new heartbeat since `earlier`, and begins now otherwise.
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
                .map_or(INTERVAL_MAX, |interval| interval.min(INTERVAL_MAX)),
            silent_since: R::Instant::now(),
        },
    }
}

/// Whether all other live members confirm that they have not heard a worker within `timeout`. A worker that no node has
/// ever heard sends no heartbeats, and is never lost. `worker.number` is `None` if this node has seen no heartbeat.
async fn is_lost<R: Runtime>(
    node: &Node<R>,
    (namespace_id, key): &(String, String),
    worker: &WatchedWorker<R::Instant>,
    timeout: Duration,
) -> bool {
    let cluster = node.state().members.now();
    let calls = mainstay_shard::live(&cluster)
        .filter(|member| member.node_id != node.id())
        .map(|member| async {
            let call = Call::WorkerSilence(Named {
                namespace_id: namespace_id.clone(),
                id: key.clone(),
            });
            let reply = leader_calls::call_node::<_, WorkerSilence>(
                node,
                member.node_id,
                (SHARED_NAME, Role::Matching),
                call,
                queue_calls::OWNER_CALL_TIMEOUT.get(),
            );
            reply.await.ok()?.result().ok()
        });

    // A member that does not answer may be the one that hears the worker.
    let answers: Option<Vec<_>> = join_all(calls).await.into_iter().collect();
    let Some(answers) = answers else {
        return false;
    };

    // Members that have never heard the worker report no silence.
    let mut silences = answers.iter().filter_map(|answer| answer.nanos).peekable();
    let was_ever_heard = worker.number.is_some() || silences.peek().is_some();
    was_ever_heard && silences.all(|nanos| span(nanos).is_some_and(|silence| silence >= timeout))
}

/// Proposes the end of one running attempt, so that its activity is retried.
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
