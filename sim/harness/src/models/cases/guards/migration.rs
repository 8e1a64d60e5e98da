//! Guards of the copies that `mainstay migrate` makes.

use bytes::Bytes;
use mainstay_api::log::RunCopy;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};
use tonic::Code;

use super::cluster::{in_own_namespace, registration};
use crate::descriptors::METHODS;
use crate::models::cases::trial::Trial;
use crate::models::episode::{items, json_of, merged};

fn descriptor(name: &str) -> MessageDescriptor {
    let pool = METHODS["ImportCopy"].parent_pool();
    pool.get_message_by_name(name).expect("the API has it")
}

fn encoded(name: &str, message: &Value) -> Bytes {
    let message =
        DynamicMessage::deserialize(descriptor(name), message).expect("the server has sent it");
    message.encode_to_vec().into()
}

/// Starts and terminates a run of the trial's workflow. Returns its id, and its copy as JSON.
async fn closed_run(trial: &Trial<'_>) -> Option<(Value, Value)> {
    let run_id = trial.start(&trial.id).await?["run_id"].take();
    trial
        .call_workflow("TerminateWorkflowExecution", json!({}))
        .await?;

    let description = trial.describe_workflow().await;
    let history = trial.history(&trial.id).await;
    let encode_event = |event| encoded("temporal.api.history.v1.HistoryEvent", event);
    let copy = RunCopy {
        description: encoded(
            "temporal.api.workflowservice.v1.DescribeWorkflowExecutionResponse",
            &description,
        ),
        events: items(&history).iter().map(encode_event).collect(),
        is_current: false,
    };
    let copy = DynamicMessage::decode(
        descriptor("mainstay.log.v1.RunCopy"),
        &copy.encode_to_vec()[..],
    );
    Some((run_id, json_of(&copy.expect("it was just encoded"))))
}

/// Of two closed runs the one that began later is the current one, unless the copy of the other says that it is.
pub(super) async fn copy_as_current(trial: &Trial<'_>, is_current: bool) -> Option<()> {
    let (earlier_id, earlier) = closed_run(trial).await?;
    let (later_id, later) = closed_run(trial).await?;

    trial
        .call("RegisterNamespace", registration(trial, json!({})))
        .await?;
    let source = trial.call("GetMigration", json!({})).await?;
    let target = trial
        .call("GetMigration", in_own_namespace(trial, json!({})))
        .await?;
    let into_target = |more| {
        merged(
            in_own_namespace(trial, more),
            json!({"namespace_id": target["namespace_id"]}),
        )
    };
    let migration = json!({"version": 1, "phase": "PHASE_COPYING", "source_namespace_id": source["namespace_id"], "pass": 1});
    trial
        .call("PutMigration", into_target(json!({"migration": migration})))
        .await?;

    for run in [later, merged(earlier, json!({trial.field(): is_current}))] {
        let request = json!({"workflow_id": trial.id, "copy": {"pass": 1, "run": run}});
        trial.call("ImportCopy", into_target(request)).await?;
    }

    let request = in_own_namespace(trial, json!({"execution": trial.execution()}));
    let shown = trial.call("DescribeWorkflowExecution", request).await?;
    let current_id = if is_current { earlier_id } else { later_id };
    trial.expect(
        &shown["workflow_execution_info"]["execution"],
        &json!({"run_id": current_id}),
    )
}

/// A dry run asks for the limits of a namespace that does not exist yet.
pub(super) async fn ask_for_limits(trial: &Trial<'_>, limits_only: bool) -> Option<()> {
    let request = in_own_namespace(trial, json!({trial.field(): limits_only}));
    let shown = trial
        .call_guarded("GetMigration", request, limits_only, Code::NotFound)
        .await?;
    trial.expect_presence(&shown, "/limits", limits_only)
}

/// Only a namespace that is held for its way back can say that no message is on its way.
pub(super) async fn look_for_message(trial: &Trial<'_>, finds_message: bool) -> Option<()> {
    let request = json!({trial.field(): finds_message});
    let refusal = Code::FailedPrecondition;
    trial
        .call_guarded("GetMigration", request, !finds_message, refusal)
        .await
        .map(drop)
}
