//! The policies by which a workflow, a standalone activity or a standalone Nexus operation may take an id that was used before.

use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::pick;
use crate::models::cases::trial::{Sight, Trial};
use crate::models::cases::{activity, nexus_handler};
use crate::models::episode::command;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Entity {
    Workflow,
    Activity,
    Operation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Completed,
    Failed,
    Canceled,
    Terminated,
}

const UNSUCCESSFUL: [End; 3] = [End::Failed, End::Canceled, End::Terminated];

impl Entity {
    /// Starts it under one policy, of the kind `conflict` or `reuse`.
    async fn start(
        self,
        trial: &Trial<'_>,
        kind: &str,
        policy: &str,
        is_allowed: bool,
    ) -> Option<Value> {
        let (field, prefix) = match self {
            Self::Workflow => ("workflow_id", "WORKFLOW"),
            Self::Activity => ("id", "ACTIVITY"),
            Self::Operation => ("id", "NEXUS_OPERATION"),
        };
        let policy = json!({format!("{field}_{kind}_policy"): format!("{prefix}_ID_{}_POLICY_{policy}", kind.to_uppercase())});
        let (method, request) = match self {
            Self::Workflow => ("StartWorkflowExecution", trial.start_request(policy)),
            Self::Activity => ("StartActivityExecution", activity::options(trial, policy)),
            Self::Operation => (
                "StartNexusOperationExecution",
                nexus_handler::start_request(trial, policy),
            ),
        };
        trial
            .call_guarded(method, request, is_allowed, Code::AlreadyExists)
            .await
    }

    async fn start_first(self, trial: &Trial<'_>) -> Option<Value> {
        if self == Self::Operation {
            nexus_handler::create_endpoint(trial).await?;
        }
        self.start(trial, "reuse", "REJECT_DUPLICATE", true).await
    }

    async fn close(self, trial: &Trial<'_>, end: End) -> Option<()> {
        match self {
            Self::Workflow => close_workflow(trial, end).await.map(drop),
            Self::Activity => close_activity(trial, end).await.map(drop),
            Self::Operation => close_operation(trial, end).await.map(drop),
        }
    }

    /// The call of an open operation would hold up those of the next case.
    async fn tidy_up(self, trial: &Trial<'_>, is_open: bool) -> Option<()> {
        if self == Self::Operation && is_open {
            self.close(trial, End::Completed).await?;
        }
        Some(())
    }
}

async fn close_workflow(trial: &Trial<'_>, end: End) -> Option<Value> {
    let closing = match end {
        End::Completed => command("complete_workflow_execution", json!({})),
        End::Failed => command(
            "fail_workflow_execution",
            json!({"failure": {"message": "failed"}}),
        ),
        End::Canceled => command("cancel_workflow_execution", json!({})),
        End::Terminated => {
            return trial
                .call_workflow("TerminateWorkflowExecution", json!({}))
                .await;
        }
    };
    trial.decide(&[closing]).await
}

async fn close_activity(trial: &Trial<'_>, end: End) -> Option<Value> {
    let mut request = json!({"activity_id": trial.id});
    let method = match end {
        End::Completed => "RespondActivityTaskCompletedById",
        End::Canceled => "RequestCancelActivityExecution",
        End::Terminated => "TerminateActivityExecution",
        End::Failed => {
            trial.take("Activity").await?;
            request["failure"] = json!({"application_failure_info": {"non_retryable": true}});
            "RespondActivityTaskFailedById"
        }
    };
    trial.call(method, request).await
}

async fn close_operation(trial: &Trial<'_>, end: End) -> Option<Value> {
    let request = json!({"operation_id": trial.id});
    let error = |state: &str| json!({"operation_error": {"operation_state": state, "failure": {"message": "no"}}});
    let (answer, status) = match end {
        End::Completed => (json!({"sync_success": {}}), "COMPLETED"),
        End::Failed => (error("failed"), "FAILED"),
        End::Canceled => (error("canceled"), "CANCELED"),
        End::Terminated => {
            nexus_handler::answer_start(
                trial,
                json!({"async_success": {"operation_token": "token"}}),
            )
            .await?;
            return trial
                .call("TerminateNexusOperationExecution", request)
                .await;
        }
    };
    nexus_handler::answer_start(trial, answer).await?;

    let pattern = json!({"info": {"status": format!("NEXUS_OPERATION_EXECUTION_STATUS_{status}")}});
    trial
        .await_sight(&Sight {
            method: "DescribeNexusOperationExecution",
            request,
            pattern,
        })
        .await
}

pub(super) async fn start_beside_open(
    trial: &Trial<'_>,
    uses_it: bool,
    entity: Entity,
) -> Option<()> {
    let first = entity.start_first(trial).await?;

    let policy = if uses_it {
        "USE_EXISTING"
    } else {
        pick(&["FAIL", "UNSPECIFIED"])
    };
    let second = entity.start(trial, "conflict", policy, uses_it).await?;
    if uses_it {
        trial.expect(
            &second,
            &json!({"run_id": first["run_id"], "started": false}),
        )?;
    }
    entity.tidy_up(trial, true).await
}

pub(super) async fn reuse(trial: &Trial<'_>, is_allowed: bool, entity: Entity) -> Option<()> {
    let end = pick(&[End::Completed, pick(&UNSUCCESSFUL)]);
    let policy = if is_allowed {
        pick(&["ALLOW_DUPLICATE", "UNSPECIFIED"])
    } else {
        "REJECT_DUPLICATE"
    };
    start_again(trial, entity, end, policy, is_allowed).await
}

pub(super) async fn reuse_after_failure(
    trial: &Trial<'_>,
    has_failed: bool,
    entity: Entity,
) -> Option<()> {
    let end = if has_failed {
        pick(&UNSUCCESSFUL)
    } else {
        End::Completed
    };
    start_again(
        trial,
        entity,
        end,
        "ALLOW_DUPLICATE_FAILED_ONLY",
        has_failed,
    )
    .await
}

async fn start_again(
    trial: &Trial<'_>,
    entity: Entity,
    end: End,
    policy: &str,
    is_allowed: bool,
) -> Option<()> {
    entity.start_first(trial).await?;
    entity.close(trial, end).await?;

    let second = entity.start(trial, "reuse", policy, is_allowed).await?;
    trial.expect(&second, &json!({"started": is_allowed}))?;
    entity.tidy_up(trial, is_allowed).await
}
