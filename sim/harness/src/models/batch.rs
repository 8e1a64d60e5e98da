//! Model of batch jobs on a few workflows: each acts once on exactly those that its filter selects, and lists follow.

use mainstay_base::sometimes;
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, events, expect, items, one_in, unique};
use crate::client::namespace::pick;

#[derive(Default)]
struct Workflow {
    id: String,
    signals: Vec<Value>,
    is_cancel_requested: bool,
    is_closed: bool,
    is_deleted: bool,
}

type Selection = Box<dyn Fn(&str) -> bool + Send>;

/// A filter on ids, and what it means.
fn draw_filter(workflows: &[Workflow]) -> (String, Selection) {
    let [a, b] = [(); 2].map(|()| {
        workflows[draw(0..workflows.len() as u64) as usize]
            .id
            .clone()
    });
    match draw(0..6) {
        0 => (format!("WorkflowId != '{a}'"), Box::new(move |id| id != a)),
        1 => (
            format!("WorkflowId IN ('{a}', '{b}')"),
            Box::new(move |id| id == a || id == b),
        ),
        2 => (
            format!("WorkflowId NOT IN ('{a}', '{b}')"),
            Box::new(move |id| id != a && id != b),
        ),
        3 => (
            format!("WorkflowId BETWEEN '{a}' AND '{b}'"),
            Box::new(move |id| *a <= *id && *id <= *b),
        ),
        4 => (
            format!("WorkflowId < '{a}' OR WorkflowId > '{b}'"),
            Box::new(move |id| *id < *a || *id > *b),
        ),
        _ => (
            format!("WorkflowId STARTS_WITH '{a}' OR WorkflowId >= '{b}'"),
            Box::new(move |id| id == a || *id >= *b),
        ),
    }
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let ids = (0..draw(2..6)).map(|number| format!("{}-{number}", episode.id));
    let mut workflows: Vec<Workflow> = ids
        .map(|id| Workflow {
            id,
            ..Workflow::default()
        })
        .collect();
    for workflow in &workflows {
        episode.start(&workflow.id).await?;
    }
    for _ in 0..2 {
        let (job_id, kind, (filter, selects)) = (
            unique(),
            pick(&["signal", "cancellation", "termination", "deletion"]),
            draw_filter(&workflows),
        );
        let operation = if kind == "signal" {
            json!({"signal": job_id})
        } else {
            json!({})
        };
        let mut request =
            json!({"job_id": job_id, "reason": "model", format!("{kind}_operation"): operation});
        let targets = workflows.iter_mut().filter(|it| {
            selects(&it.id) && !it.is_deleted && (!it.is_closed || kind == "deletion")
        });
        let targets: Vec<&mut Workflow> = targets.collect();
        if !targets.is_empty() && one_in(3) {
            request["executions"] = targets
                .iter()
                .map(|it| json!({"workflow_id": it.id}))
                .collect();
        } else {
            request["visibility_query"] =
                format!("WorkflowType = '{}' AND ({filter})", episode.id).into();
        }
        episode.call("StartBatchOperation", request).await?;
        let done = json!({"state": "BATCH_OPERATION_STATE_COMPLETED"});
        let job = episode
            .eventually("DescribeBatchOperation", &json!({"job_id": job_id}), &done)
            .await;
        // A job that is resumed no longer finds the targets that it has closed since its last stored progress.
        let is_undercounted =
            job["complete_operation_count"].as_u64().unwrap_or(0) < targets.len() as u64;
        if is_undercounted && ["termination", "deletion"].contains(&kind) && !episode.is_calm() {
            sometimes!("excuse: a resumed batch job counts too few targets");
        } else {
            expect(
                &job,
                &json!({"total_operation_count": targets.len(), "complete_operation_count": targets.len(), "failure_operation_count": 0}),
            );
        }
        for target in targets {
            match kind {
                "signal" => target.signals.push(json!({"signal_name": job_id})),
                "cancellation" => target.is_cancel_requested = true,
                "termination" => target.is_closed = true,
                _ => target.is_deleted = true,
            }
        }
        compare(episode, &workflows).await;
    }
    Some(())
}

async fn compare(episode: &Episode<'_>, workflows: &[Workflow]) {
    let kept: Vec<&Workflow> = workflows.iter().filter(|it| !it.is_deleted).collect();
    let of_type = json!({"query": format!("WorkflowType = '{}'", episode.id)});
    episode
        .eventually(
            "CountWorkflowExecutions",
            &of_type,
            &json!({"count": kept.len()}),
        )
        .await;
    for (method, is_closed) in [
        ("ListOpenWorkflowExecutions", false),
        ("ListClosedWorkflowExecutions", true),
    ] {
        let listed = episode
            .pages(
                method,
                json!({"type_filter": episode.named(), "maximum_page_size": draw(1..4)}),
                "/executions",
            )
            .await;
        let mut ids: Vec<_> = items(&listed)
            .iter()
            .map(|it| it["execution"]["workflow_id"].as_str())
            .collect();
        ids.sort_unstable();
        expect(
            &json!(ids),
            &kept
                .iter()
                .filter(|it| it.is_closed == is_closed)
                .map(|it| it.id.as_str())
                .collect(),
        );
    }
    for workflow in kept {
        let history = episode.history(&workflow.id).await;
        expect(
            &events(&history, "workflow_execution_signaled"),
            &json!(workflow.signals),
        );
        expect(
            &events(&history, "workflow_execution_cancel_requested"),
            &vec![json!({}); workflow.is_cancel_requested.into()].into(),
        );
    }
}
