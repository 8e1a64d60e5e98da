//! Model of a schedule that acts only when it is triggered: overlap policies, its buffer, pauses and updates.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use serde_json::{Value, json};

use super::episode::{Episode, events, expect, items, merged, one_in, unique};
use crate::client::namespace::pick;

#[derive(Default)]
struct Counts {
    running: usize,
    buffered: usize,
    actions: usize,
    skipped: usize,
}

impl Counts {
    fn trigger(&mut self, policy: &str) {
        match policy {
            _ if self.running == 0 || policy == "ALLOW_ALL" => {
                (self.running, self.actions) = (self.running + 1, self.actions + 1)
            }
            "TERMINATE_OTHER" => self.actions += 1,
            "BUFFER_ALL" | "CANCEL_OTHER" => self.buffered += 1,
            "BUFFER_ONE" if self.buffered == 0 => self.buffered = 1,
            _ => self.skipped += 1,
        }
    }

    fn close_one(&mut self, policy: &str) {
        match self.buffered {
            0 => self.running -= 1,
            // The last one takes the place of all that wait.
            _ if policy == "CANCEL_OTHER" => (self.buffered, self.actions) = (0, self.actions + 1),
            _ => (self.buffered, self.actions) = (self.buffered - 1, self.actions + 1),
        }
    }
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let policy = pick(&[
        "SKIP",
        "BUFFER_ONE",
        "BUFFER_ALL",
        "CANCEL_OTHER",
        "TERMINATE_OTHER",
        "ALLOW_ALL",
    ]);
    let (by_id, mut counts, mut running) = (
        json!({"schedule_id": episode.id}),
        Counts::default(),
        Value::Null,
    );
    let call = |method, more| episode.call(method, merged(by_id.clone(), more));
    let mut schedule = json!({
        "spec": {"interval": [{"interval": "3000000000s"}]}, "policies": {"overlap_policy": format!("SCHEDULE_OVERLAP_POLICY_{policy}")},
        "action": {"start_workflow": {"workflow_id": episode.id, "workflow_type": episode.named(), "task_queue": episode.named()}},
    });
    call("CreateSchedule", json!({"schedule": schedule})).await?;
    for _ in 0..8 {
        match draw(0..8) {
            0 | 1 if counts.running > 0 => {
                episode
                    .call(
                        "TerminateWorkflowExecution",
                        json!({"workflow_execution": running[0]["execution"]}),
                    )
                    .await?;
                counts.close_one(policy);
            }
            2 => {
                let (pauses, note) = (one_in(2), unique());
                call(
                    "PatchSchedule",
                    json!({"patch": {if pauses { "pause" } else { "unpause" }: note}}),
                )
                .await?;
                schedule["state"] = json!({"paused": pauses, "notes": note});
            }
            3 => {
                schedule["policies"]["catchup_window"] = format!("{}s", draw(10..100)).into();
                call("UpdateSchedule", json!({"schedule": schedule})).await?;
            }
            _ => {
                // The second is in the workflow id.
                SimRuntime::sleep(Duration::from_millis(1_600)).await;
                call(
                    "PatchSchedule",
                    json!({"patch": {"trigger_immediately": {}}}),
                )
                .await?;
                counts.trigger(policy);
            }
        }
        let Counts {
            buffered,
            actions,
            skipped,
            ..
        } = counts;
        let mut info =
            json!({"buffer_size": buffered, "action_count": actions, "overlap_skipped": skipped});
        if policy != "ALLOW_ALL" {
            info["running_workflows"] = vec![json!({}); counts.running].into();
        }
        episode
            .eventually(
                "DescribeSchedule",
                &by_id,
                &json!({"schedule": schedule, "info": info}),
            )
            .await;
        let query = format!("TemporalScheduledById = '{}'", episode.id);
        episode
            .eventually(
                "CountWorkflowExecutions",
                &json!({"query": query}),
                &json!({"count": actions}),
            )
            .await;
        running = episode
            .pages(
                "ListWorkflowExecutions",
                json!({"query": query + " AND CloseTime IS NULL"}),
                "/executions",
            )
            .await;
        expect(&items(&running).len().into(), &counts.running.into());
        if policy == "CANCEL_OTHER" && buffered > 0 {
            let (run, asked) = (
                json!({"execution": running[0]["execution"]}),
                json!({"workflow_extended_info": {"cancel_requested": true}}),
            );
            episode
                .eventually("DescribeWorkflowExecution", &run, &asked)
                .await;
        } else if let Some(id) = running[0]["execution"]["workflow_id"].as_str() {
            expect(
                &events(
                    &episode.history(id).await,
                    "workflow_execution_cancel_requested",
                ),
                &json!([]),
            );
        }
    }
    call("DeleteSchedule", json!({})).await?;
    expect(
        &episode.read("DescribeSchedule", &by_id).await,
        &json!({"refused": "NotFound"}),
    );
    Some(())
}
