//! What people do to pending activities: pause, unpause, reset, change of options; each by its older name, which can mean many
//! activities of a workflow, and by its newer one, which means one. Both become one command.

use mainstay_api::log::operate_activities::{
    Operation, Pause, Reset, Unpause, UpdateOptions, Which,
};
use mainstay_api::log::{OperateActivities, Reply, command::Op, reply};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::{
    PauseActivityExecutionRequest, PauseActivityExecutionResponse, PauseActivityRequest,
    PauseActivityResponse, ResetActivityExecutionRequest, ResetActivityExecutionResponse,
    ResetActivityRequest, ResetActivityResponse, UnpauseActivityExecutionRequest,
    UnpauseActivityExecutionResponse, UnpauseActivityRequest, UnpauseActivityResponse,
    UpdateActivityExecutionOptionsRequest, UpdateActivityExecutionOptionsResponse,
    UpdateActivityOptionsRequest, UpdateActivityOptionsResponse, pause_activity_request,
    reset_activity_request, unpause_activity_request, update_activity_options_request,
};
use mainstay_base::EntityKind;
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use prost_types::Duration;

use super::{Call, Frontend, unexpected};
use crate::status::{CallResult, invalid};
use crate::validate::{self, activity_options, standalone_activity, times};

/// The activities that a request means.
struct ActivitySelection {
    execution: WorkflowExecution,
    which: Which,
    identity: String,
    /// Only for a standalone activity. Then the execution's id is that of its entity.
    request_id: Option<String>,
}

impl ActivitySelection {
    /// By the older names: of an execution, one activity, or all of a kind.
    fn any(
        execution: Option<&WorkflowExecution>,
        which: Option<Which>,
        identity: String,
    ) -> CallResult<Self> {
        let execution = execution.cloned().unwrap_or_default();
        validate::workflow_id(&execution.workflow_id)?;
        validate::loaded_run_id(&execution.run_id)?;
        validate::length("Identity", &identity)?;
        let none = || invalid("Either Activity.Id or Activity.Type should be set on request.");
        Ok(Self {
            execution,
            which: which.ok_or_else(none)?,
            identity,
            request_id: None,
        })
    }

    /// By the newer names: one activity by its ids.
    fn one(
        workflow_id: String,
        run_id: String,
        activity_id: String,
        identity: String,
        request_id: String,
    ) -> CallResult<Self> {
        if workflow_id.is_empty() {
            standalone_activity::ids(&activity_id, &run_id)?;
            standalone_activity::change(&request_id, &identity)?;
            let execution = WorkflowExecution {
                workflow_id: EntityKind::Activity.entity_id(&activity_id),
                run_id,
            };
            return Ok(Self {
                execution,
                which: Which::Id(activity_id),
                identity,
                request_id: Some(request_id),
            });
        }
        if activity_id.is_empty() {
            return Err(invalid("activity ID is required"));
        }
        validate::length("ActivityId", &activity_id)?;
        validate::run_id(&run_id).map_err(|_| invalid("invalid run id: must be a valid UUID"))?;
        let execution = WorkflowExecution {
            workflow_id,
            run_id,
        };
        validate::length("Identity", &identity)?;
        Ok(Self {
            execution,
            which: Which::Id(activity_id),
            identity,
            request_id: None,
        })
    }
}

fn jitter(mut value: Option<Duration>) -> CallResult<i64> {
    times::normalise(&mut value).map_err(|wrong| invalid(format!("invalid jitter: {wrong}")))?;
    Ok(mainstay_api::time::nanos(value.as_ref()))
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    async fn operate(
        &self,
        namespace: &str,
        meant: CallResult<ActivitySelection>,
        operation: Operation,
    ) -> CallResult<Reply> {
        let namespace = self.namespace(namespace)?;
        let ActivitySelection {
            execution,
            which,
            identity,
            request_id,
        } = meant?;
        if request_id.is_some() {
            self.require_standalone_activities(&namespace)?;
        }
        let op = OperateActivities {
            run_id: execution.run_id,
            identity,
            which: Some(which),
            operation: Some(operation),
            is_standalone: request_id.is_some(),
            request_id: request_id.unwrap_or_default(),
        };
        self.execute(
            &namespace,
            &execution.workflow_id,
            Op::OperateActivities(op),
        )
        .await
    }

    async fn update(
        &self,
        namespace: &str,
        meant: CallResult<ActivitySelection>,
        update: UpdateOptions,
    ) -> CallResult<ActivityOptions> {
        match self
            .operate(namespace, meant, Operation::UpdateOptions(update))
            .await?
            .reply
        {
            Some(reply::Reply::ActivityOptions(options)) => Ok(options),
            other => unexpected(other),
        }
    }

    pub(super) async fn pause_activity(
        &self,
        call: Call<PauseActivityRequest>,
    ) -> CallResult<PauseActivityResponse> {
        let r = call.request;
        let which = r.activity.map(|which| match which {
            pause_activity_request::Activity::Id(id) => Which::Id(id),
            pause_activity_request::Activity::Type(kind) => Which::Type(kind),
        });
        let meant = ActivitySelection::any(r.execution.as_ref(), which, r.identity);
        let pause = Pause {
            reason: r.reason,
            request_id: r.request_id,
        };
        self.operate(&r.namespace, meant, Operation::Pause(pause))
            .await?;
        Ok(PauseActivityResponse::default())
    }

    pub(super) async fn pause_activity_execution(
        &self,
        call: Call<PauseActivityExecutionRequest>,
    ) -> CallResult<PauseActivityExecutionResponse> {
        let r = call.request;
        let meant = ActivitySelection::one(
            r.workflow_id,
            r.run_id,
            r.activity_id,
            r.identity,
            r.request_id.clone(),
        );
        let pause = Pause {
            reason: r.reason,
            request_id: r.request_id,
        };
        self.operate(&r.namespace, meant, Operation::Pause(pause))
            .await?;
        Ok(PauseActivityExecutionResponse::default())
    }

    pub(super) async fn unpause_activity(
        &self,
        call: Call<UnpauseActivityRequest>,
    ) -> CallResult<UnpauseActivityResponse> {
        let r = call.request;
        let which = r.activity.map(|which| match which {
            unpause_activity_request::Activity::Id(id) => Which::Id(id),
            unpause_activity_request::Activity::Type(kind) => Which::Type(kind),
            unpause_activity_request::Activity::UnpauseAll(all) => Which::All(all),
        });
        let meant = ActivitySelection::any(r.execution.as_ref(), which, r.identity);
        let unpause = Unpause {
            reset_attempts: r.reset_attempts,
            reset_heartbeat: r.reset_heartbeat,
            jitter_ns: jitter(r.jitter)?,
        };
        self.operate(&r.namespace, meant, Operation::Unpause(unpause))
            .await?;
        Ok(UnpauseActivityResponse::default())
    }

    pub(super) async fn unpause_activity_execution(
        &self,
        call: Call<UnpauseActivityExecutionRequest>,
    ) -> CallResult<UnpauseActivityExecutionResponse> {
        let r = call.request;
        let meant = ActivitySelection::one(
            r.workflow_id,
            r.run_id,
            r.activity_id,
            r.identity,
            r.request_id,
        );
        let unpause = Unpause {
            jitter_ns: jitter(r.jitter)?,
            ..Unpause::default()
        };
        self.operate(&r.namespace, meant, Operation::Unpause(unpause))
            .await?;
        Ok(UnpauseActivityExecutionResponse::default())
    }

    pub(super) async fn reset_activity(
        &self,
        call: Call<ResetActivityRequest>,
    ) -> CallResult<ResetActivityResponse> {
        let r = call.request;
        let which = r.activity.map(|which| match which {
            reset_activity_request::Activity::Id(id) => Which::Id(id),
            reset_activity_request::Activity::Type(kind) => Which::Type(kind),
            reset_activity_request::Activity::MatchAll(all) => Which::All(all),
        });
        let meant = ActivitySelection::any(r.execution.as_ref(), which, r.identity);
        let reset = Reset {
            reset_heartbeat: r.reset_heartbeat,
            keep_paused: r.keep_paused,
            jitter_ns: jitter(r.jitter)?,
            restore_options: r.restore_original_options,
        };
        self.operate(&r.namespace, meant, Operation::Reset(reset))
            .await?;
        Ok(ResetActivityResponse::default())
    }

    pub(super) async fn reset_activity_execution(
        &self,
        call: Call<ResetActivityExecutionRequest>,
    ) -> CallResult<ResetActivityExecutionResponse> {
        let r = call.request;
        let meant = ActivitySelection::one(
            r.workflow_id,
            r.run_id,
            r.activity_id,
            r.identity,
            r.request_id,
        );
        let reset = Reset {
            reset_heartbeat: r.reset_heartbeat,
            keep_paused: r.keep_paused,
            jitter_ns: jitter(r.jitter)?,
            restore_options: r.restore_original_options,
        };
        self.operate(&r.namespace, meant, Operation::Reset(reset))
            .await?;
        Ok(ResetActivityExecutionResponse::default())
    }

    pub(super) async fn update_activity_options(
        &self,
        call: Call<UpdateActivityOptionsRequest>,
    ) -> CallResult<UpdateActivityOptionsResponse> {
        let r = call.request;
        let which = r.activity.map(|which| match which {
            update_activity_options_request::Activity::Id(id) => Which::Id(id),
            update_activity_options_request::Activity::Type(kind) => Which::Type(kind),
            update_activity_options_request::Activity::MatchAll(all) => Which::All(all),
        });
        let meant = ActivitySelection::any(r.execution.as_ref(), which, r.identity);
        let update = UpdateOptions {
            options: r.activity_options,
            mask: r.update_mask,
            restore_original: r.restore_original,
        };
        let meant = meant.and_then(|meant| activity_options::check(&update).map(|()| meant));
        let options = self.update(&r.namespace, meant, update).await?;
        Ok(UpdateActivityOptionsResponse {
            activity_options: Some(options),
        })
    }

    pub(super) async fn update_activity_execution_options(
        &self,
        call: Call<UpdateActivityExecutionOptionsRequest>,
    ) -> CallResult<UpdateActivityExecutionOptionsResponse> {
        let r = call.request;
        let meant = ActivitySelection::one(
            r.workflow_id,
            r.run_id,
            r.activity_id,
            r.identity,
            r.request_id,
        );
        let update = UpdateOptions {
            options: r.activity_options,
            mask: r.update_mask,
            restore_original: r.restore_original,
        };
        let meant = meant.and_then(|meant| {
            activity_options::check_one(&update, meant.request_id.is_some()).map(|()| meant)
        });
        let options = self.update(&r.namespace, meant, update).await?;
        Ok(UpdateActivityExecutionOptionsResponse {
            activity_options: Some(options),
        })
    }
}
