//! Model of bad commands: the task fails with the command's cause, nothing of the other commands stays, and only a payload over its
//! limit ends the run. The same command just within the limits is accepted.

use mainstay_base::limits::{ID_LENGTH_MAX, PENDING_MAX};
use mainstay_base::{Limits, features};
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};
use tonic::Code;

use super::configuration::{has, set_limits};
use super::episode::{Episode, NEVER, command, events, expect, items};

const BLOB_BYTES: usize = 300;
/// What one payload adds to its data, in a list.
const FRAMING_BYTES: usize = 6;
const HISTORY_BYTES: usize = 20_000;
const RETRIES: &str = "retry_policy.initial_interval- retry_policy.maximum_interval- retry_policy.maximum_attempts- \
    retry_policy.backoff_coefficient-";

struct Kind {
    name: &'static str,
    cause: &'static str,
    valid: Value,
    /// Fields with a sign: empty (?), too long (+), too long only in bytes (#), negative (-), too large (*), malformed (!).
    flaws: String,
}

fn kinds() -> Vec<Kind> {
    let kind = |name, cause, valid, flaws: &str| Kind {
        name,
        cause,
        valid,
        flaws: flaws.replace("RETRIES", RETRIES),
    };
    let (any, nobody) = (json!({"name": "any"}), json!({"name": "nobody"}));
    vec![
        kind(
            "schedule_activity_task",
            "BAD_SCHEDULE_ACTIVITY_ATTRIBUTES",
            json!({"activity_id": "a", "activity_type": any, "task_queue": nobody, "start_to_close_timeout": NEVER}),
            "activity_id? activity_id+ activity_type.name? activity_type.name+ task_queue.name+ task_queue.name# schedule_to_close_timeout- \
             schedule_to_start_timeout- start_to_close_timeout- heartbeat_timeout- priority.priority_key- \
             priority.fairness_weight- input* RETRIES",
        ),
        kind(
            "start_timer",
            "BAD_START_TIMER_ATTRIBUTES",
            json!({"timer_id": "a", "start_to_fire_timeout": NEVER}),
            "timer_id? timer_id+ start_to_fire_timeout-",
        ),
        kind(
            "cancel_timer",
            "BAD_CANCEL_TIMER_ATTRIBUTES",
            json!({"timer_id": "good"}),
            "timer_id? timer_id!",
        ),
        kind(
            "record_marker",
            "BAD_RECORD_MARKER_ATTRIBUTES",
            json!({"marker_name": "a"}),
            "marker_name? marker_name+ details.a*",
        ),
        kind(
            "start_child_workflow_execution",
            "BAD_START_CHILD_EXECUTION_ATTRIBUTES",
            json!({"workflow_id": "child", "workflow_type": any, "task_queue": nobody}),
            "workflow_id? workflow_id+ workflow_type.name? workflow_type.name+ task_queue.name+ workflow_execution_timeout- \
             workflow_run_timeout- workflow_task_timeout- cron_schedule! priority.priority_key- input* RETRIES",
        ),
        kind(
            "signal_external_workflow_execution",
            "BAD_SIGNAL_WORKFLOW_EXECUTION_ATTRIBUTES",
            json!({"execution": {"workflow_id": "nobody"}, "signal_name": "a"}),
            "execution.workflow_id? execution.run_id! signal_name? input*",
        ),
        kind(
            "request_cancel_external_workflow_execution",
            "BAD_REQUEST_CANCEL_EXTERNAL_WORKFLOW_EXECUTION_ATTRIBUTES",
            json!({"workflow_id": "nobody"}),
            "workflow_id? run_id!",
        ),
        kind(
            "continue_as_new_workflow_execution",
            "BAD_CONTINUE_AS_NEW_ATTRIBUTES",
            json!({"task_queue": nobody}),
            "task_queue.name+ workflow_run_timeout- workflow_task_timeout- backoff_start_interval- input* RETRIES",
        ),
    ]
}

fn blob(bytes: usize) -> Value {
    let data = "aaaa".repeat(bytes / 3) + ["", "aQ==", "aaY="][bytes % 3];
    json!({"payloads": [{"data": data}]})
}

/// The attributes with the flaw, and the nearest valid ones.
fn with_flaw(valid: &Value, flaw: &str) -> [Value; 2] {
    let (path, sign) = flaw.split_at(flaw.len() - 1);
    let with = |value: Value| {
        let mut attributes = valid.clone();
        *path
            .split('.')
            .fold(&mut attributes, |object, key| &mut object[key]) = value;
        attributes
    };
    match sign {
        "+" => [1, 0].map(|more| with("x".repeat(ID_LENGTH_MAX + more).into())),
        "#" => [1, 0].map(|more| with("é".repeat(ID_LENGTH_MAX / 2 + more).into())),
        "*" => [1, 0].map(|more| with(blob(BLOB_BYTES - FRAMING_BYTES + more))),
        "-" if path.ends_with("timeout") || path.ends_with("interval") => {
            [with("-1s".into()), valid.clone()]
        }
        "-" => [with((-1).into()), valid.clone()],
        "?" => [with("".into()), valid.clone()],
        _ => [with("malformed".into()), valid.clone()],
    }
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let (history_size, transaction_size) = (HISTORY_BYTES as i64, 2 * HISTORY_BYTES as u64);
    let limits = Limits {
        blob_size: BLOB_BYTES as u64,
        history_size,
        transaction_size,
        ..Limits::default()
    };
    set_limits(episode.namespace(), limits);
    let kinds = kinds();
    // The empty flaw stands for a command without attributes.
    let cases = kinds.iter().flat_map(|kind| {
        kind.flaws
            .split(' ')
            .chain([""])
            .map(move |flaw| (kind, flaw))
    });
    let cases =
        cases.filter(|(_, flaw)| has(features::POLLABLE_QUEUES) || !flaw.starts_with("task_queue"));
    for (number, (kind, flaw)) in episode.share_of(cases.enumerate()) {
        let [bad, good] = if flaw.is_empty() {
            [Value::Null, kind.valid.clone()]
        } else {
            with_flaw(&kind.valid, flaw)
        };
        let (mut part, is_fatal) = (episode.part(number), flaw.ends_with('*'));
        part.start(&part.id).await?;
        refuse(&part, &[command(kind.name, bad)], kind.cause, is_fatal).await?;
        if is_fatal {
            part = part.part(0);
            part.start(&part.id).await?;
        }
        part.decide(&[timer(), command(kind.name, good)]).await?;
    }
    episode.start(&episode.id).await?;
    match draw(0..3) {
        0 => exceed_pending(episode, &kinds).await,
        _ if has(features::LARGE_PAYLOADS) => exceed_history(episode).await,
        _ => Some(()),
    }
}

fn timer() -> Value {
    command(
        "start_timer",
        json!({"timer_id": "good", "start_to_fire_timeout": NEVER}),
    )
}

/// Sends these commands behind a good one, and returns the message of the refusal, if there is one.
async fn send(episode: &Episode<'_>, commands: &[Value]) -> Option<Option<String>> {
    let task = episode.take("Workflow").await?;
    if task["attempt"] != 1 {
        return episode.give_up("the first task has timed out");
    }
    let request =
        json!({"task_token": task["task_token"], "commands": ([&[timer()], commands].concat())});
    match episode
        .attempt("RespondWorkflowTaskCompleted", request)
        .await?
    {
        Err(status) if status.code() != Code::InvalidArgument => episode.give_up(status.message()),
        answer => Some(answer.err().map(|status| status.message().to_owned())),
    }
}

async fn refuse(
    episode: &Episode<'_>,
    commands: &[Value],
    cause: &str,
    is_fatal: bool,
) -> Option<String> {
    let (message, history) = (
        send(episode, commands).await?,
        episode.history(&episode.id).await,
    );
    let failed = json!([{"cause": format!("WORKFLOW_TASK_FAILED_CAUSE_{cause}"), "failure": {"message": message}}]);
    expect(&events(&history, "workflow_task_failed"), &failed);
    expect(&events(&history, "timer_started"), &json!([]));
    expect(
        &events(&history, "workflow_execution_terminated"),
        &Value::from_iter(is_fatal.then(|| json!({"reason": message}))),
    );
    message
}

async fn exceed_pending(episode: &Episode<'_>, kinds: &[Kind]) -> Option<()> {
    let (name, id, cause) = [
        ("schedule_activity_task", "activity_id", "ACTIVITIES"),
        (
            "start_child_workflow_execution",
            "workflow_id",
            "CHILD_WORKFLOWS",
        ),
        (
            "signal_external_workflow_execution",
            "signal_name",
            "SIGNALS",
        ),
        (
            "request_cancel_external_workflow_execution",
            "workflow_id",
            "REQUEST_CANCEL",
        ),
    ][draw(0..4) as usize];
    let mut attributes = kinds.iter().find(|kind| kind.name == name)?.valid.clone();
    let commands = Vec::from_iter((0..=PENDING_MAX).map(|number| {
        attributes[id] = number.to_string().into();
        command(name, attributes.clone())
    }));
    let message = refuse(
        episode,
        &commands,
        &format!("PENDING_{cause}_LIMIT_EXCEEDED"),
        false,
    )
    .await?;
    expect(
        &message.contains(&format!(", {PENDING_MAX},")).into(),
        &true.into(),
    );
    Some(())
}

/// A completion that is too large leaves nothing. One that makes the history too large is the last.
async fn exceed_history(episode: &Episode<'_>) -> Option<()> {
    let (is_too_large, bytes) = (draw(0..2) == 0, BLOB_BYTES - FRAMING_BYTES);
    let marker = command(
        "record_marker",
        json!({"marker_name": "a", "details": {"a": blob(bytes)}}),
    );
    let count = HISTORY_BYTES / bytes * if is_too_large { 2 } else { 1 };
    expect(
        &send(episode, &vec![marker; count]).await?.is_some().into(),
        &is_too_large.into(),
    );
    let history = episode.history(&episode.id).await;
    let reason = if is_too_large {
        "Transaction size exceeds limit."
    } else {
        "Workflow history size exceeds limit."
    };
    expect(
        &events(&history, "workflow_execution_terminated"),
        &json!([{"reason": reason}]),
    );
    expect(
        &items(&events(&history, "marker_recorded")).len().into(),
        &if is_too_large { 0 } else { count }.into(),
    );
    Some(())
}
