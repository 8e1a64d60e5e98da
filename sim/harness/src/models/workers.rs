//! Model of what the server shows of workers: those that have polled a queue or sent a heartbeat, until they shut down.

use std::collections::BTreeSet;

use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, expect, items, unique};

const KINDS: [&str; 3] = ["Workflow", "Activity", "Nexus"];

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let (kind, mut running) = (
        KINDS[draw(0..3) as usize],
        BTreeSet::from([unique(), unique()]),
    );
    let heartbeat = |worker: &str, status: &str| json!({"worker_instance_key": worker, "task_queue": episode.id, "status": format!("WORKER_STATUS_{status}")});
    for worker in &running {
        let poll = json!({"task_queue": episode.named(), "identity": worker, "worker_instance_key": worker});
        episode.call(&format!("Poll{kind}TaskQueue"), poll).await?;
        episode
            .call(
                "RecordWorkerHeartbeat",
                json!({"worker_heartbeat": [heartbeat(worker, "RUNNING")]}),
            )
            .await?;
    }
    loop {
        compare(episode, kind, &running).await?;
        let Some(worker) = running.pop_first() else {
            return Some(());
        };
        let shutdown = json!({"task_queue": episode.id, "sticky_task_queue": worker, "identity": worker, "worker_instance_key": worker, "worker_heartbeat": heartbeat(&worker, "SHUTDOWN")});
        episode.call("ShutdownWorker", shutdown).await?;
    }
}

async fn compare(episode: &Episode<'_>, kind: &str, running: &BTreeSet<String>) -> Option<()> {
    let queue = json!({"task_queue": episode.named(), "task_queue_type": format!("TASK_QUEUE_TYPE_{}", kind.to_uppercase())});
    let described = episode.read("DescribeTaskQueue", &queue).await;
    let listed = episode
        .read(
            "ListWorkers",
            &json!({"query": format!("TaskQueue = '{}'", episode.id)}),
        )
        .await;
    // Both are only in the memory of a node.
    episode.is_calm().then_some(())?;
    let names = |list: &Value, pointer: &str| {
        json!(BTreeSet::from_iter(
            items(list)
                .iter()
                .filter_map(|it| it.pointer(pointer)?.as_str())
        ))
    };
    expect(&names(&described["pollers"], "/identity"), &json!(running));
    expect(
        &names(
            &listed["workers_info"],
            "/worker_heartbeat/worker_instance_key",
        ),
        &json!(running),
    );
    Some(())
}
