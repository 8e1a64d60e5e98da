//! Model of a fairness key with a concurrency limit of 1: its tasks start oldest first, also while nodes stop and start.

use std::time::Duration;

use futures_util::future::join;
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use serde_json::json;

use super::episode::{Episode, NEVER, expect};

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let limits = json!({"task_queue": episode.id, "allow_unknown": true, "max_running_per_key": 1});
    episode.call("SetTaskQueueLimits", limits).await?;
    let mut waiting = Vec::new();
    for number in 0..draw(4..12) {
        let id = format!("{}-{number}", episode.id);
        let start = json!({"activity_id": id, "activity_type": episode.named(), "task_queue": episode.named(), "start_to_close_timeout": NEVER, "priority": {"fairness_key": "key"}});
        episode.call("StartActivityExecution", start).await?;
        let shown = episode
            .read("DescribeActivityExecution", &json!({"activity_id": id}))
            .await;
        let scheduled: prost_types::Timestamp =
            shown["info"]["schedule_time"].as_str()?.parse().ok()?;
        waiting.push((scheduled.seconds, scheduled.nanos, id));
    }
    waiting.sort();
    // The last offers are on their way.
    SimRuntime::sleep(Duration::from_secs(1)).await;
    let mut task = episode.take("Activity").await?;
    for (at, (.., id)) in waiting.iter().enumerate() {
        if task["activity_id"] != *id && episode.may_have_lost_a_shard() {
            sometimes!("excuse: tasks of a shard that is away are overtaken");
            return None;
        }
        expect(&task, &json!({"activity_id": id}));
        let completed = async {
            SimRuntime::sleep(Duration::from_millis(draw(0..1_500))).await;
            episode
                .respond("RespondActivityTaskCompleted", &task, json!({}))
                .await
        };
        if at + 1 == waiting.len() {
            return completed.await.map(drop);
        }
        // A poll waits meanwhile, as that of a real worker does.
        let (completed, next) = join(completed, episode.take("Activity")).await;
        task = completed.and(next)?;
    }
    Some(())
}
