//! Model of `mainstay workflow import`: a workflow with timers, activities and a child goes on from a history that was read earlier.
//! A damaged history is refused, and changes nothing.

use mainstay_sim_runtime::draw;
use serde_json::{Value, json};
use tonic::Code;

use super::episode::{
    Episode, NEVER, command, events, expect, items, merged, one_in, payloads, unique,
};
use crate::client::namespace::pick;

const IMPORT: &str = "ImportWorkflow";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Runs,
    Completed,
    Terminated,
    Deleted,
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let (child, result) = (episode.part(0), payloads());
    let old_run = episode.start(&episode.id).await?["run_id"].clone();
    let past = work(episode, &child).await?;
    let request = |events: &[Value]| json!({"workflow_id": episode.id, "history": {"events": events}, "reason": "lost"});
    let replacing = |events: &[Value]| merged(request(events), json!({"terminate_running": true}));
    let (damaged, code) = damage(&past);
    episode
        .expect_refusal(IMPORT, replacing(&damaged), code)
        .await?;
    episode
        .expect_refusal(IMPORT, request(&past), Code::FailedPrecondition)
        .await?;
    let running =
        json!({"execution": {"run_id": old_run}, "status": "WORKFLOW_EXECUTION_STATUS_RUNNING"});
    expect(
        &describe(episode).await["workflow_execution_info"],
        &running,
    );

    let own_fate = pick(&[Fate::Runs, Fate::Terminated, Fate::Deleted]);
    let childs_fate = pick(&[
        Fate::Runs,
        Fate::Runs,
        Fate::Completed,
        Fate::Terminated,
        Fate::Deleted,
    ]);
    meet(episode, own_fate, &result).await?;
    meet(&child, childs_fate, &result).await?;
    let is_child_lost = [Fate::Terminated, Fate::Deleted].contains(&childs_fate);
    if is_child_lost {
        episode
            .expect_refusal(IMPORT, replacing(&past), Code::FailedPrecondition)
            .await?;
    }
    let options = json!({"request_id": unique(), "terminate_running": own_fate == Fate::Runs, "accept_lost_children": is_child_lost});
    let imported = episode
        .call(IMPORT, merged(request(&past), options.clone()))
        .await?;
    expect(
        &episode
            .call(IMPORT, merged(request(&past), options))
            .await?,
        &imported,
    );
    expect(
        &items(&episode.history(&episode.id).await)
            .iter()
            .take(past.len())
            .cloned()
            .collect(),
        &json!(past),
    );

    if childs_fate == Fate::Runs {
        meet(&child, Fate::Completed, &result).await?;
    }
    let waits_for_activities = json!({"pending_children": [], "pending_activities": [{"activity_id": "a"}, {"activity_id": "b"}]});
    episode
        .eventually(
            "DescribeWorkflowExecution",
            &execution(episode),
            &waits_for_activities,
        )
        .await;
    for _ in 0..2 {
        episode
            .respond(
                "RespondActivityTaskCompleted",
                &episode.take("Activity").await?,
                json!({}),
            )
            .await?;
    }
    let cancel = |id| command("cancel_timer", json!({"timer_id": id}));
    episode
        .decide(&[
            cancel("a"),
            cancel("b"),
            command("complete_workflow_execution", json!({})),
        ])
        .await?;
    let history = episode.history(&episode.id).await;
    let told = if is_child_lost {
        json!({})
    } else {
        json!({"result": result})
    };
    let end = if is_child_lost {
        "terminated"
    } else {
        "completed"
    };
    expect(
        &events(&history, &format!("child_workflow_execution_{end}")),
        &json!([told]),
    );
    expect(
        &events(&history, "activity_task_completed"),
        &json!([{}, {}]),
    );
    let completed = json!({"execution": {"run_id": imported["run_id"]}, "status": "WORKFLOW_EXECUTION_STATUS_COMPLETED"});
    expect(
        &describe(episode).await["workflow_execution_info"],
        &completed,
    );
    Some(())
}

fn execution(episode: &Episode<'_>) -> Value {
    json!({"execution": {"workflow_id": episode.id}})
}

async fn describe(episode: &Episode<'_>) -> Value {
    episode
        .read("DescribeWorkflowExecution", &execution(episode))
        .await
}

/// Returns the history, in which the child has started.
async fn work(episode: &Episode<'_>, child: &Episode<'_>) -> Option<Vec<Value>> {
    let timers = ["a", "b"].map(|id| {
        command(
            "start_timer",
            json!({"timer_id": id, "start_to_fire_timeout": NEVER}),
        )
    });
    let activities = ["a", "b"].map(|id| {
        let (named, timeout) = (episode.named(), NEVER);
        let attributes =
            json!({"activity_id": id, "activity_type": named, "task_queue": named, "start_to_close_timeout": timeout});
        command("schedule_activity_task", attributes)
    });
    let start = json!({
        "workflow_id": child.id, "workflow_type": child.named(), "task_queue": child.named(),
        "parent_close_policy": "PARENT_CLOSE_POLICY_ABANDON",
    });
    episode
        .decide(
            &[
                &timers[..],
                &activities,
                &[command("start_child_workflow_execution", start)],
            ]
            .concat(),
        )
        .await?;
    episode.decide(&[]).await?;
    // Its first task follows its parent's note that it has started.
    child.decide(&[]).await?;
    if one_in(2) {
        episode.signal("with a task that waits").await?;
    }
    Some(items(&episode.history(&episode.id).await).to_vec())
}

fn damage(past: &[Value]) -> (Vec<Value>, Code) {
    let (mut events, place) = (past.to_vec(), |key: &str| {
        past.iter().rposition(|it| !it[key].is_null()).unwrap_or(0)
    });
    let mut set = |kind: &str, field: &str, value: Value| {
        let key = format!("{kind}_event_attributes");
        events[place(&key)][&key][field] = value;
    };
    match draw(0..10) {
        0 => set("timer_started", "timer_id", "a".into()),
        1 => set("activity_task_scheduled", "activity_id", "a".into()),
        2 => set(
            "workflow_execution_started",
            "workflow_id",
            "another".into(),
        ),
        3 => set(
            "workflow_execution_started",
            pick(&["workflow_type", "task_queue"]),
            json!({}),
        ),
        4 => drop(events.remove(draw(0..past.len() as u64 - 1) as usize)),
        5 => events.truncate(draw(0..2) as usize),
        6 => {
            events[draw(1..past.len() as u64) as usize]["event_type"] =
                "EVENT_TYPE_MARKER_RECORDED".into()
        }
        7 | 8 => {
            let (kind, attributes) = match one_in(2) {
                true => ("workflow_execution_terminated", json!({})),
                false => (
                    "activity_task_started",
                    json!({"scheduled_event_id": place("activity_task_scheduled_event_attributes") + 1}),
                ),
            };
            let event_type = format!("EVENT_TYPE_{}", kind.to_uppercase());
            events.push(json!({"event_id": past.len() + 1, "event_type": event_type, format!("{kind}_event_attributes"): attributes}));
        }
        _ => {
            // Nobody knows whether that child has started.
            events.truncate(place("start_child_workflow_execution_initiated_event_attributes") + 1);
            return (events, Code::FailedPrecondition);
        }
    }
    (events, Code::InvalidArgument)
}

async fn meet(episode: &Episode<'_>, fate: Fate, result: &Value) -> Option<()> {
    let by_id = json!({"workflow_execution": {"workflow_id": episode.id}});
    match fate {
        Fate::Runs => {}
        Fate::Completed => {
            episode.signal("end").await?;
            episode
                .decide(&[command(
                    "complete_workflow_execution",
                    json!({"result": result}),
                )])
                .await?;
        }
        Fate::Terminated => drop(episode.call("TerminateWorkflowExecution", by_id).await?),
        Fate::Deleted => {
            episode.call("DeleteWorkflowExecution", by_id).await?;
            episode
                .eventually(
                    "DescribeWorkflowExecution",
                    &execution(episode),
                    &json!({"refused": "NotFound"}),
                )
                .await;
        }
    }
    Some(())
}
