//! Model of the limits of a run, which each episode draws for its namespace. What reaches a limit is accepted and what
//! exceeds it is refused, whether a call, a command, a message or an import brings it. A run that a lowered limit finds
//! above it goes on.

use mainstay_base::{Limits, RunLimits, features};
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};
use tonic::Code;

use super::configuration::{has, set_limits};
use super::episode::{Episode, NEVER, command, events, expect, items, merged};
use crate::client::expect_full_runs;
use crate::client::namespace::pick;

const START: &str = "StartWorkflowExecution";
const SIGNAL: &str = "SignalWorkflowExecution";
const COMPLETE: &str = "RespondWorkflowTaskCompleted";
/// What a memo with one field named "a" adds to the data of its payload, if that has 128 to 16,000 bytes.
const MEMO_FRAMING_BYTES: u32 = 12;

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    if !has(features::CONFIGURED_RUN_LIMITS) {
        return Some(());
    }

    let limits = draw_limits();
    configure(episode.namespace(), limits);
    check_names(&episode.part(0), limits).await?;
    check_memos(&episode.part(1), limits).await?;
    check_pending(&episode.part(2), limits).await?;
    check_signals(&episode.part(3), limits).await?;
    check_updates(&episode.part(4), limits).await?;
    check_history(&episode.part(5), limits).await?;
    check_lowering(&episode.part(6), limits).await
}

/// Gives a namespace limits that random calls reach now and then. Returns them, unless the feature level has no such settings.
pub(crate) fn impose_small_limits(namespace: &'static str) -> Option<RunLimits> {
    if !has(features::CONFIGURED_RUN_LIMITS) {
        return None;
    }

    let run = RunLimits {
        memo_size: pick(&[20, 60, 5_000]),
        history_count: pick(&[12, 30, 80]),
        updates_in_flight: draw(1..4) as u32,
        ..draw_limits()
    };
    configure(namespace, run);
    expect_full_runs(namespace);
    Some(run)
}

fn draw_limits() -> RunLimits {
    let few = || draw(1..6) as u32;
    RunLimits {
        memo_size: pick(&[200, 5_000]),
        id_length: pick(&[40, 255, 1_000, RunLimits::CEILINGS.id_length]),
        history_count: draw(40..80) as u32,
        pending_activities: few(),
        pending_children: few(),
        pending_signals: 1 + few(),
        pending_cancels: few(),
        signals: few(),
        updates_in_flight: 5 + few(),
        updates: few(),
    }
}

fn configure(namespace: &str, run: RunLimits) {
    let limits = Limits {
        run,
        ..Limits::default()
    };
    set_limits(namespace, limits);
}

/// A name of so many bytes, and fewer characters, that no other episode has.
fn name(episode: &Episode<'_>, length: u32) -> String {
    let prefix = format!("{}é", episode.id);
    let padding = "x".repeat(length as usize - prefix.len());
    prefix + &padding
}

fn memo(size: u32) -> Value {
    let bytes = (size - MEMO_FRAMING_BYTES) as usize;
    let data = "aaaa".repeat(bytes / 3) + ["", "aQ==", "aaY="][bytes % 3];
    json!({"fields": {"a": {"data": data}}})
}

fn start_request(episode: &Episode<'_>, more: Value) -> Value {
    let request = json!({
        "workflow_id": episode.id, "workflow_type": episode.named(), "task_queue": episode.named(),
        "workflow_task_timeout": "120s",
    });
    merged(request, more)
}

fn signal_request(workflow_id: &str, signal_name: &str) -> Value {
    json!({"workflow_execution": {"workflow_id": workflow_id}, "signal_name": signal_name})
}

fn timer(id: &str) -> Value {
    command(
        "start_timer",
        json!({"timer_id": id, "start_to_fire_timeout": NEVER}),
    )
}

fn marker(name: &str) -> Value {
    command("record_marker", json!({"marker_name": name}))
}

fn activity(id: &str) -> Value {
    let attributes = json!({
        "activity_id": id, "activity_type": {"name": "any"}, "task_queue": {"name": "nobody"},
        "start_to_close_timeout": NEVER,
    });
    command("schedule_activity_task", attributes)
}

fn child(id: &str) -> Value {
    let attributes = json!({"workflow_id": id, "workflow_type": {"name": "any"}, "task_queue": {"name": "nobody"}});
    command("start_child_workflow_execution", attributes)
}

fn signal_to(workflow_id: &str, signal_name: &str) -> Value {
    let attributes = json!({"execution": {"workflow_id": workflow_id}, "signal_name": signal_name});
    command("signal_external_workflow_execution", attributes)
}

fn signal(name: &str) -> Value {
    signal_to("nobody", name)
}

fn cancel(workflow_id: &str) -> Value {
    command(
        "request_cancel_external_workflow_execution",
        json!({"workflow_id": workflow_id}),
    )
}

/// Answers the next workflow task with `answer`, which must be refused with a message that has `words`.
async fn expect_rejection(episode: &Episode<'_>, answer: Value, words: &str) -> Option<()> {
    let task = episode.take("Workflow").await?;
    if task["attempt"] != 1 {
        // A later attempt would be left to time out.
        return episode.give_up("the first task has timed out");
    }

    let request = merged(json!({"task_token": task["task_token"]}), answer);
    let message = match episode.attempt(COMPLETE, request).await? {
        Err(status) if status.code() == Code::NotFound => return episode.give_up(status.message()),
        Err(status) => status.message().to_owned(),
        Ok(_) => "accepted".to_owned(),
    };
    let found = if message.contains(words) {
        words
    } else {
        &message
    };
    expect(&found.into(), &words.into());
    Some(())
}

async fn expect_status(episode: &Episode<'_>, workflow_id: &str, status: &str) {
    let request = json!({"execution": {"workflow_id": workflow_id}});
    let status = format!("WORKFLOW_EXECUTION_STATUS_{status}");
    expect(
        &episode.read("DescribeWorkflowExecution", &request).await,
        &json!({"workflow_execution_info": {"status": status}}),
    );
}

async fn check_names(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    let longest = name(episode, limits.id_length);
    let too_long = name(episode, limits.id_length + 1);

    let start = start_request(episode, json!({"workflow_id": too_long}));
    episode
        .expect_refusal(START, start, Code::InvalidArgument)
        .await?;
    episode.start(&longest).await?;

    let request = signal_request(&longest, &too_long);
    episode
        .expect_refusal(SIGNAL, request, Code::InvalidArgument)
        .await?;
    episode
        .call(SIGNAL, signal_request(&longest, &longest))
        .await?;

    let kinds: [fn(&str) -> Value; 5] = [timer, marker, activity, child, signal];
    let named = pick(&kinds);
    let answer = json!({"commands": [named(&too_long)]});
    expect_rejection(episode, answer, "exceeds length limit").await?;
    episode
        .decide(&[named(&name(&episode.part(0), limits.id_length))])
        .await?;
    Some(())
}

async fn check_memos(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    let largest = memo(limits.memo_size);
    let too_large = memo(limits.memo_size + 1);

    let start = start_request(episode, json!({"memo": too_large}));
    episode
        .expect_refusal(START, start, Code::InvalidArgument)
        .await?;
    episode
        .call(START, start_request(episode, json!({"memo": largest})))
        .await?;

    // The limit is on the merged memo.
    let one_more_field = json!({"upserted_memo": {"fields": {"b": {"data": "aaaa"}}}});
    let grows = [
        command("modify_workflow_properties", one_more_field),
        command(
            "continue_as_new_workflow_execution",
            json!({"memo": too_large}),
        ),
    ];
    let answer = json!({"commands": [grows[draw(0..2) as usize]]});
    expect_rejection(episode, answer, "Memo exceeds size limit").await?;
    expect_status(episode, &episode.id, "TERMINATED").await;
    Some(())
}

async fn check_pending(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    type Build = fn(&str) -> Value;
    let kinds: [(Build, u32); 4] = [
        (activity, limits.pending_activities),
        (child, limits.pending_children),
        (signal, limits.pending_signals),
        (cancel, limits.pending_cancels),
    ];
    let (named, limit) = pick(&kinds);
    let commands: Vec<Value> = (0..=limit)
        .map(|number| named(&episode.part(number as usize).id))
        .collect();

    episode.start(&episode.id).await?;
    let words = format!("per-workflow limit of {limit}");
    expect_rejection(episode, json!({"commands": commands}), &words).await?;
    episode.decide(&commands[1..]).await?;
    Some(())
}

/// The last signal that fits and the first that does not come from another workflow, so the limit travels with a delivery.
async fn check_signals(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    episode.start(&episode.id).await?;
    for _ in 1..limits.signals {
        episode.signal("from a client").await?;
    }

    let sender = episode.part(0);
    sender.start(&sender.id).await?;
    sender
        .decide(&[signal_to(&episode.id, "a"), signal_to(&episode.id, "b")])
        .await?;
    loop {
        // A task comes with each outcome, or with both.
        let history = sender.history(&sender.id).await;
        let delivered = events(&history, "external_workflow_execution_signaled");
        let failed = events(&history, "signal_external_workflow_execution_failed");
        if items(&delivered).len() + items(&failed).len() == 2 {
            let cause =
                "SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_FAILED_CAUSE_SIGNAL_COUNT_LIMIT_EXCEEDED";
            expect(&failed, &json!([{"cause": cause}]));
            break;
        }
        sender.decide(&[]).await?;
    }

    let request = signal_request(&episode.id, "too many");
    episode
        .expect_refusal(SIGNAL, request, Code::InvalidArgument)
        .await
}

/// A worker accepts updates that no leader remembers, as after a failover.
async fn check_updates(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    let acceptance = |number: u32| {
        let id = format!("update-{number}");
        let body = json!({
            "@type": "type.googleapis.com/temporal.api.update.v1.Acceptance",
            "accepted_request": {"meta": {"update_id": id}, "input": {"name": "any"}},
        });
        json!({"id": id, "protocol_instance_id": id, "body": body})
    };
    let messages: Vec<Value> = (0..=limits.updates).map(acceptance).collect();

    episode.start(&episode.id).await?;
    let words = "limit on number of total updates";
    expect_rejection(episode, json!({"messages": messages}), words).await?;
    let answer = json!({"messages": messages[1..], "force_create_new_workflow_task": true});
    episode
        .respond(COMPLETE, &episode.take("Workflow").await?, answer)
        .await?;

    // A task that follows a timeout has no event yet.
    if episode.take("Workflow").await?["attempt"] != 1 {
        return episode.give_up("the task has timed out");
    }
    let started = events(&episode.history(&episode.id).await, "workflow_task_started");
    expect(
        items(&started).last()?,
        &json!({"suggest_continue_as_new": true}),
    );
    Some(())
}

async fn check_history(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    episode.start(&episode.id).await?;
    let task = episode.take("Workflow").await?;

    // The event that completes the task comes before those of its commands.
    let room = u64::from(limits.history_count) - task["started_event_id"].as_u64()? - 1;
    let excess = draw(0..2);
    let commands = vec![marker("a"); (room + excess) as usize];
    episode
        .respond(COMPLETE, &task, json!({"commands": commands}))
        .await?;

    let status = if excess == 0 { "RUNNING" } else { "TERMINATED" };
    expect_status(episode, &episode.id, status).await;
    Some(())
}

/// A run gets above the limits while they are higher. Then it goes on, but cannot be imported.
async fn check_lowering(episode: &Episode<'_>, limits: RunLimits) -> Option<()> {
    configure(episode.namespace(), RunLimits::CEILINGS);
    let id = name(episode, RunLimits::CEILINGS.id_length);
    let large_memo = memo(limits.memo_size + 1);
    let start = json!({"workflow_id": id, "workflow_type": {"name": id}, "memo": large_memo});
    episode.call(START, start_request(episode, start)).await?;

    let mut commands = vec![marker("a"); limits.history_count as usize];
    commands.push(timer(&id));
    episode.decide(&commands).await?;

    // With ids as long as before, only the other limits can refuse the import.
    let id_length = RunLimits::CEILINGS.id_length;
    configure(
        episode.namespace(),
        RunLimits {
            id_length,
            ..limits
        },
    );
    let history = json!({"events": episode.history(&id).await});
    let import = json!({"workflow_id": id, "history": history, "terminate_running": true});
    episode
        .expect_refusal("ImportWorkflow", import, Code::InvalidArgument)
        .await?;

    configure(episode.namespace(), limits);
    let signal = signal_request(&id, "goes on");
    episode.call(SIGNAL, signal).await?;
    let cancel_timer = command("cancel_timer", json!({"timer_id": id}));
    let answer = json!({"commands": [cancel_timer], "force_create_new_workflow_task": true});
    episode
        .respond(COMPLETE, &episode.take("Workflow").await?, answer)
        .await?;

    let same_again = json!({"workflow_type": {"name": id}, "memo": large_memo});
    episode
        .decide(&[command("continue_as_new_workflow_execution", same_again)])
        .await?;
    expect_status(episode, &id, "RUNNING").await;
    Some(())
}
