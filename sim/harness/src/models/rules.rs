//! Model of workflow rules: an activity is paused exactly if the rule's random conditions hold. A rule that cannot be read pauses none.

use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, NEVER, command, expect, one_in};
use crate::client::namespace::pick;

/// Deeper conditions cannot be read.
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy)]
enum Column<'a> {
    Text(&'a str, &'a str),
    Number(&'a str, i64),
    /// A time of this century.
    Recent(&'a str),
}

/// Its text, and whether it holds.
type Condition = (String, bool);

fn comparison(column: Column<'_>) -> Condition {
    match column {
        Column::Text(name, own) => {
            let value = pick(&[own, &own[..2], "other"]);
            let (sign, holds) = pick(&[
                ("=", own == value),
                ("!=", own != value),
                ("STARTS_WITH", own.starts_with(value)),
                ("NOT STARTS_WITH", !own.starts_with(value)),
            ]);
            (format!("{name} {sign} '{value}'"), holds)
        }
        Column::Number(name, own) => {
            let [a, b] = [(); 2].map(|()| own - 1 + draw(0..3) as i64);
            let (between, not_between) =
                (format!("BETWEEN {b} AND"), format!("NOT BETWEEN {b} AND"));
            let (sign, holds) = pick(&[
                ("=", own == a),
                ("!=", own != a),
                ("<", own < a),
                ("<=", own <= a),
                (">", own > a),
                (">=", own >= a),
                (between.as_str(), (b..=a).contains(&own)),
                (not_between.as_str(), !(b..=a).contains(&own)),
            ]);
            (format!("{name} {sign} {a}"), holds)
        }
        Column::Recent(name) => {
            let (is_less, year) = (one_in(2), pick(&[2000, 2100]));
            (
                format!(
                    "{name} {} '{year}-01-01T00:00:00Z'",
                    if is_less { '<' } else { '>' }
                ),
                is_less == (year == 2100),
            )
        }
    }
}

fn condition(columns: &[Column<'_>], depth: u32) -> Condition {
    if depth == 0 || one_in(2) {
        return comparison(pick(columns));
    }
    let [(a, one), (b, other)] = [(); 2].map(|()| condition(columns, depth - 1));
    if one_in(2) {
        (format!("({a} AND {b})"), one && other)
    } else {
        (format!("({a} OR {b})"), one || other)
    }
}

/// Sometimes one that cannot be read and so never holds, or one at the limit of nesting.
fn vary((text, holds): Condition) -> Condition {
    let nested = |depth: usize| {
        let (all, none) = ("Attempts > 0 AND", "Attempts < 0 OR");
        (0..depth).fold("Attempts = 1".to_owned(), |inner, level| {
            format!("{} ({inner})", [all, none][level % 2])
        })
    };
    match draw(0..16) {
        0 => (
            format!(
                "{text} {}",
                pick(&["LIMIT 1", "ORDER BY Attempts", "GROUP BY Attempts"])
            ),
            false,
        ),
        1 => {
            let unreadable = [
                "Unknown = 1",
                "Attempts = 'a'",
                "ActivityId < 'a'",
                "Attempts STARTS_WITH 1",
                "ActivityId IS NULL",
            ];
            (format!("{text} OR {}", pick(&unreadable)), false)
        }
        2 => (nested(DEPTH_MAX), true),
        3 => (nested(DEPTH_MAX + 1), false),
        _ => (text, holds),
    }
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    for number in 0..3 {
        rule(&episode.part(number)).await?;
    }
    Some(())
}

async fn rule(episode: &Episode<'_>) -> Option<()> {
    use Column::{Number, Recent, Text};
    let (id, named) = (episode.id.as_str(), episode.named());
    let of_activity = [
        Text("ActivityType", "kind"),
        Text("ActivityId", "first"),
        Text("TaskQueue", id),
        Text("ActivityState", "Scheduled"),
        Number("Attempts", 1),
    ];
    let of_workflow = [
        Text("WorkflowType", id),
        Text("ExecutionStatus", "Running"),
        Recent("StartTime"),
    ];
    let ((predicate, one), (query, other)) = (
        vary(condition(&of_activity, 2)),
        condition(&of_workflow, u32::from(one_in(3))),
    );
    // The rule of an episode that has ended early stays, and must not hold for others.
    let query = format!("WorkflowId = '{id}' AND {query}");
    let spec = json!({"id": id, "activity_start": {"predicate": predicate}, "visibility_query": query, "actions": [{"activity_pause": {}}]});
    episode
        .call("CreateWorkflowRule", json!({"spec": spec}))
        .await?;
    episode.start(id).await?;
    let attributes = json!({"activity_id": "first", "activity_type": {"name": "kind"}, "task_queue": named, "start_to_close_timeout": NEVER});
    episode
        .decide(&[command("schedule_activity_task", attributes)])
        .await?;
    let is_paused = one && other;
    let task = episode.poll("Activity").await?;
    let described = episode
        .read(
            "DescribeWorkflowExecution",
            &json!({"execution": {"workflow_id": id}}),
        )
        .await;
    let shown: &Value = &described["pending_activities"][0];
    // A shard may lack the rule, or have lost the poll.
    if is_paused && shown["paused"].is_null() {
        return episode.give_up("the rule has not paused the activity");
    }
    expect(
        shown,
        &json!({"paused": is_paused, "pause_info": {"rule": {"rule_id": is_paused.then_some(id)}}}),
    );
    if task["task_token"].is_null() != is_paused {
        return episode.give_up("an activity is handed out unless it is paused");
    }
    episode
        .call("DeleteWorkflowRule", json!({"rule_id": id}))
        .await
        .map(drop)
}
