//! Guards of worker deployments. Each case has a deployment of its own, with the builds `old` and `new`.

use std::time::Duration;

use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::pick;
use crate::models::cases::activity::{Activity, Home};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{merged, one_in};

const DELETE_VERSION: &str = "DeleteWorkerDeploymentVersion";
/// A first poll registers its version, and a node registers those of all cases one after the other.
const FIRST_POLL_DEADLINE: Duration = Duration::from_secs(8);

/// What a version is to become.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Current,
    Ramping,
}

impl Role {
    /// Gives the role to a build, or checks that this is refused with a code and changes nothing.
    async fn give(
        self,
        trial: &Trial<'_>,
        build: &str,
        more: Value,
        refusal: Option<Code>,
    ) -> Option<()> {
        let mut request = merged(
            json!({"deployment_name": trial.id, "build_id": build}),
            more,
        );
        let (method, field) = match self {
            Self::Current => (
                "SetWorkerDeploymentCurrentVersion",
                "current_deployment_version",
            ),
            Self::Ramping => {
                request["percentage"] = pick(&[0.5, 50.0, 100.0]).into();
                (
                    "SetWorkerDeploymentRampingVersion",
                    "ramping_deployment_version",
                )
            }
        };
        trial
            .call_guarded(
                method,
                request,
                refusal.is_none(),
                refusal.unwrap_or(Code::Ok),
            )
            .await?;

        let shown = describe(trial).await;
        let has_role =
            shown["worker_deployment_info"]["routing_config"][field]["build_id"] == build;
        trial.expect(&has_role.into(), &refusal.is_none().into())
    }

    /// Gives the role to a build that no worker has.
    async fn give_unpolled(self, trial: &Trial<'_>, build: &str) -> Option<()> {
        self.give(trial, build, json!({"allow_no_pollers": true}), None)
            .await
    }

    fn draw() -> Self {
        pick(&[Self::Current, Self::Ramping])
    }
}

fn refused_unless(is_allowed: bool) -> Option<Code> {
    (!is_allowed).then_some(Code::FailedPrecondition)
}

fn version(trial: &Trial<'_>, build: &str) -> Value {
    json!({"deployment_version": {"deployment_name": trial.id, "build_id": build}})
}

async fn describe(trial: &Trial<'_>) -> Value {
    trial
        .read(
            "DescribeWorkerDeployment",
            &json!({"deployment_name": trial.id}),
        )
        .await
}

/// A worker of a build polls the trial's queue of this kind once.
pub(super) async fn poll_as(trial: &Trial<'_>, build: &str, kind: &str) -> Option<Value> {
    let poll = trial.poll_of_build(build);
    let method = format!("Poll{kind}TaskQueue");
    let answer = trial
        .attempt_within(&method, poll, FIRST_POLL_DEADLINE)
        .await?;
    Some(answer.unwrap_or_else(|status| trial.refused(&method, &status)))
}

async fn create_version(trial: &Trial<'_>, build: &str) -> Option<Value> {
    trial
        .call(
            "CreateWorkerDeployment",
            json!({"deployment_name": trial.id, "request_id": "create"}),
        )
        .await?;
    let request = merged(version(trial, build), json!({"request_id": "create"}));
    trial.call("CreateWorkerDeploymentVersion", request).await
}

/// Deletes a version, or checks that this is refused and the version stays.
async fn expect_deletion(
    trial: &Trial<'_>,
    build: &str,
    more: Value,
    is_allowed: bool,
) -> Option<()> {
    let request = merged(version(trial, build), more);
    trial
        .call_guarded(
            DELETE_VERSION,
            request,
            is_allowed,
            Code::FailedPrecondition,
        )
        .await?;

    let shown = trial
        .read("DescribeWorkerDeploymentVersion", &version(trial, build))
        .await;
    trial.expect(
        &shown,
        &json!({"refused": is_allowed.then_some("NotFound")}),
    )
}

/// The current version has a queue of activities, and the new one lacks it.
async fn drop_a_queue(trial: &Trial<'_>, is_busy: bool) -> Option<()> {
    poll_as(trial, "old", "Activity").await?;
    poll_as(trial, "new", "Workflow").await?;
    Role::Current.give(trial, "old", json!({}), None).await?;
    if !is_busy {
        return Some(());
    }

    Activity::schedule(trial, Home::Standalone, json!({})).await?;
    let has_backlog = Sight {
        method: "DescribeTaskQueue",
        request: json!({"task_queue": trial.named(), "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY", "report_stats": true}),
        pattern: json!({"stats": {"approximate_backlog_count": 1}}),
    };
    trial.await_sight(&has_backlog).await.map(drop)
}

pub(super) async fn ignore_missing_queues(
    trial: &Trial<'_>,
    ignores: bool,
    role: Role,
) -> Option<()> {
    drop_a_queue(trial, true).await?;
    role.give(
        trial,
        "new",
        json!({trial.field(): ignores}),
        refused_unless(ignores),
    )
    .await
}

/// Without the boolean, a version may lack a queue only if that has no work.
pub(super) async fn leave_queue_behind(trial: &Trial<'_>, is_idle: bool, role: Role) -> Option<()> {
    drop_a_queue(trial, !is_idle).await?;
    role.give(trial, "new", json!({}), refused_unless(is_idle))
        .await
}

/// The version is unknown, and in half of the runs its deployment too.
pub(super) async fn allow_no_pollers(trial: &Trial<'_>, allows: bool, role: Role) -> Option<()> {
    if one_in(2) {
        create_version(trial, "old").await?;
    }
    let refusal = (!allows).then_some(Code::NotFound);
    role.give(trial, "new", json!({trial.field(): allows}), refusal)
        .await
}

async fn set_manager(trial: &Trial<'_>, more: Value) -> Option<Value> {
    trial
        .call(
            "SetWorkerDeploymentManager",
            merged(json!({"deployment_name": trial.id}), more),
        )
        .await
}

/// False leaves the deployment without a manager.
pub(super) async fn become_manager(trial: &Trial<'_>, becomes_it: bool) -> Option<()> {
    create_version(trial, "old").await?;
    set_manager(trial, json!({"manager_identity": "first"})).await?;
    set_manager(
        trial,
        json!({"identity": "second", trial.field(): becomes_it}),
    )
    .await?;

    let manager = json!({"manager_identity": becomes_it.then_some("second")});
    trial.expect(&describe(trial).await["worker_deployment_info"], &manager)
}

pub(super) async fn change_as_manager(trial: &Trial<'_>, is_manager: bool) -> Option<()> {
    create_version(trial, "old").await?;
    set_manager(trial, json!({"manager_identity": "manager"})).await?;

    let caller = json!({"identity": if is_manager { "manager" } else { "stranger" }});
    let change = merged(caller.clone(), json!({"allow_no_pollers": true}));
    Role::draw()
        .give(trial, "new", change, refused_unless(is_manager))
        .await?;
    expect_deletion(trial, "old", caller, is_manager).await
}

pub(super) async fn change_with_token(trial: &Trial<'_>, is_current: bool) -> Option<()> {
    create_version(trial, "new").await?;
    let before = describe(trial).await;
    Role::Current.give_unpolled(trial, "old").await?;

    let read = if is_current {
        describe(trial).await
    } else {
        before
    };
    let token = json!({"conflict_token": read["conflict_token"]});
    Role::draw()
        .give(trial, "new", token, refused_unless(is_current))
        .await
}

pub(super) async fn ramp_to_current(trial: &Trial<'_>, is_another: bool) -> Option<()> {
    create_version(trial, "new").await?;
    Role::Current.give_unpolled(trial, "old").await?;

    let build = if is_another { "new" } else { "old" };
    Role::Ramping
        .give(trial, build, json!({}), refused_unless(is_another))
        .await
}

pub(super) async fn skip_drainage(trial: &Trial<'_>, skips: bool) -> Option<()> {
    let role = Role::draw();
    role.give_unpolled(trial, "old").await?;
    role.give_unpolled(trial, "new").await?;
    expect_deletion(trial, "old", json!({trial.field(): skips}), skips).await
}

/// A version that has a role or a worker stays, also with `skip_drainage`.
pub(super) async fn delete_version(trial: &Trial<'_>, is_unused: bool) -> Option<()> {
    create_version(trial, "old").await?;
    let used = if is_unused { "new" } else { "old" };
    if one_in(3) {
        poll_as(trial, used, "Workflow").await?;
    } else {
        Role::draw().give_unpolled(trial, used).await?;
    }
    expect_deletion(trial, "old", json!({"skip_drainage": one_in(2)}), is_unused).await
}

pub(super) async fn delete_deployment(trial: &Trial<'_>, is_empty: bool) -> Option<()> {
    create_version(trial, "old").await?;
    if is_empty {
        trial.call(DELETE_VERSION, version(trial, "old")).await?;
    }

    let request = json!({"deployment_name": trial.id});
    trial
        .call_guarded(
            "DeleteWorkerDeployment",
            request,
            is_empty,
            Code::FailedPrecondition,
        )
        .await?;
    trial.expect(
        &describe(trial).await,
        &json!({"refused": is_empty.then_some("NotFound")}),
    )
}

pub(super) async fn create_version_twice(trial: &Trial<'_>, is_repetition: bool) -> Option<()> {
    create_version(trial, "old").await?;

    let request_id = json!({"request_id": if is_repetition { "create" } else { "another" }});
    for (method, request) in [
        (
            "CreateWorkerDeployment",
            json!({"deployment_name": trial.id}),
        ),
        ("CreateWorkerDeploymentVersion", version(trial, "old")),
    ] {
        let request = merged(request, request_id.clone());
        trial
            .call_guarded(method, request, is_repetition, Code::AlreadyExists)
            .await?;
    }
    Some(())
}

/// A workflow can be pinned only to a version whose workers take its tasks.
pub(super) async fn pin(trial: &Trial<'_>, takes_its_tasks: bool) -> Option<()> {
    poll_as(
        trial,
        "old",
        if takes_its_tasks {
            "Workflow"
        } else {
            "Activity"
        },
    )
    .await?;
    let options = trial.pinned_to("old");

    let (method, request) = if one_in(2) {
        ("StartWorkflowExecution", trial.start_request(options))
    } else {
        trial.start(&trial.id).await?;
        let update = json!({"workflow_execution": trial.execution(), "workflow_execution_options": options, "update_mask": "versioningOverride"});
        ("UpdateWorkflowExecutionOptions", update)
    };
    trial
        .call_guarded(method, request, takes_its_tasks, Code::FailedPrecondition)
        .await
        .map(drop)
}

pub(super) async fn report_stats(trial: &Trial<'_>, reports: bool) -> Option<()> {
    poll_as(trial, "old", "Activity").await?;
    let request = merged(version(trial, "old"), json!({trial.field(): reports}));
    let shown = trial
        .call("DescribeWorkerDeploymentVersion", request)
        .await?;
    trial.expect_presence(&shown, "/version_task_queues/0/stats", reports)
}
