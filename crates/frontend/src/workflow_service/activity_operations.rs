//! What operators do to pending activities: pause, unpause, reset, and change their options.
//!
//! Each has an older method, such as `PauseActivity`, which can select many activities of a workflow, and a newer one,
//! such as `PauseActivityExecution`, which names one. Both become the same command.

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
use crate::validate::{self, activity_options, run_limits, standalone_activity, times};

/// The activities that a request selects.
struct ActivitySelection {
    execution: WorkflowExecution,
    which: Which,
    identity: String,
    /// It is set if and only if the activity is a standalone one. Then the execution's id is that of its entity.
    request_id: Option<String>,
    /// Whether a newer method has made it.
    is_single: bool,
}

impl ActivitySelection {
    /// The selection of an older method: among an execution's activities, one, all of a type, or all.
    fn any(
        execution: Option<&WorkflowExecution>,
        which: Option<Which>,
        identity: String,
    ) -> CallResult<Self> {
        let execution = execution.cloned().unwrap_or_default();
        validate::is_set("WorkflowId", &execution.workflow_id)?;
        validate::loaded_run_id(&execution.run_id)?;
        validate::length("Identity", &identity)?;

        let missing = || invalid("Either Activity.Id or Activity.Type should be set on request.");
        Ok(Self {
            execution,
            which: which.ok_or_else(missing)?,
            identity,
            request_id: None,
            is_single: false,
        })
    }

    /// The selection of a newer method, such as `PauseActivityExecution`: one activity, by its ids. Without a workflow
    /// id it is a standalone one. Only then is the request id kept, which marks the selection as standalone.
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
                is_single: true,
            });
        }

        if activity_id.is_empty() {
            return Err(invalid("activity ID is required"));
        }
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
            is_single: true,
        })
    }
}

/// Validates a request's jitter, and converts it to nanoseconds.
fn jitter(mut value: Option<Duration>) -> CallResult<i64> {
    times::normalise(&mut value).map_err(|wrong| invalid(format!("invalid jitter: {wrong}")))?;
    Ok(mainstay_api::time::nanos(value.as_ref()))
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Carries out an operation on the selected activities. `selection` is still a result, so that an error of the
    /// namespace is reported before one of the selection.
    async fn operate(
        &self,
        namespace: &str,
        selection: CallResult<ActivitySelection>,
        operation: Operation,
    ) -> CallResult<Reply> {
        let namespace = self.namespace(namespace)?;
        let ActivitySelection {
            execution,
            which,
            identity,
            request_id,
            is_single,
        } = selection?;
        // A selection has a request id if and only if its activity is a standalone one.
        if request_id.is_some() {
            self.require_standalone_activities(&namespace)?;
        }

        // As in Temporal, the newer methods check the length of the activity's id, and the older ones that of the workflow's.
        let length_max = self.blobs(&namespace).existing_id_length();
        let length_check = match &which {
            Which::Id(id) if is_single => validate::name("ActivityId", id, length_max),
            _ => validate::workflow_id(&execution.workflow_id, length_max),
        };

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
        .map_err(|refusal| run_limits::explain_missing(refusal, length_check))
    }

    /// Changes the options of the selected activities, and returns the options that result.
    async fn update(
        &self,
        namespace: &str,
        selection: CallResult<ActivitySelection>,
        update: UpdateOptions,
    ) -> CallResult<ActivityOptions> {
        let operation = Operation::UpdateOptions(update);
        match self.operate(namespace, selection, operation).await?.reply {
            Some(reply::Reply::ActivityOptions(options)) => Ok(options),
            other => unexpected(other),
        }
    }

    pub(super) async fn pause_activity(
        &self,
        call: Call<PauseActivityRequest>,
    ) -> CallResult<PauseActivityResponse> {
        let request = call.request;
        let which = request.activity.map(|which| match which {
            pause_activity_request::Activity::Id(id) => Which::Id(id),
            pause_activity_request::Activity::Type(kind) => Which::Type(kind),
        });
        let selection = ActivitySelection::any(request.execution.as_ref(), which, request.identity);

        let pause = Pause {
            reason: request.reason,
            request_id: request.request_id,
        };
        self.operate(&request.namespace, selection, Operation::Pause(pause))
            .await?;
        Ok(PauseActivityResponse::default())
    }

    /// Pauses one activity, which belongs to a workflow or is standalone.
    pub(super) async fn pause_activity_execution(
        &self,
        call: Call<PauseActivityExecutionRequest>,
    ) -> CallResult<PauseActivityExecutionResponse> {
        let request = call.request;
        let selection = ActivitySelection::one(
            request.workflow_id,
            request.run_id,
            request.activity_id,
            request.identity,
            request.request_id.clone(),
        );

        let pause = Pause {
            reason: request.reason,
            request_id: request.request_id,
        };
        self.operate(&request.namespace, selection, Operation::Pause(pause))
            .await?;
        Ok(PauseActivityExecutionResponse::default())
    }

    /// Unpauses the activities of a workflow that the request selects: by id, by type, or all.
    pub(super) async fn unpause_activity(
        &self,
        call: Call<UnpauseActivityRequest>,
    ) -> CallResult<UnpauseActivityResponse> {
        let request = call.request;
        let which = request.activity.map(|which| match which {
            unpause_activity_request::Activity::Id(id) => Which::Id(id),
            unpause_activity_request::Activity::Type(kind) => Which::Type(kind),
            unpause_activity_request::Activity::UnpauseAll(all) => Which::All(all),
        });
        let selection = ActivitySelection::any(request.execution.as_ref(), which, request.identity);

        let unpause = Unpause {
            reset_attempts: request.reset_attempts,
            reset_heartbeat: request.reset_heartbeat,
            jitter_ns: jitter(request.jitter)?,
        };
        self.operate(&request.namespace, selection, Operation::Unpause(unpause))
            .await?;
        Ok(UnpauseActivityResponse::default())
    }

    /// Unpauses one activity, which belongs to a workflow or is standalone.
    pub(super) async fn unpause_activity_execution(
        &self,
        call: Call<UnpauseActivityExecutionRequest>,
    ) -> CallResult<UnpauseActivityExecutionResponse> {
        let request = call.request;
        let selection = ActivitySelection::one(
            request.workflow_id,
            request.run_id,
            request.activity_id,
            request.identity,
            request.request_id,
        );

        let unpause = Unpause {
            jitter_ns: jitter(request.jitter)?,
            ..Unpause::default()
        };
        self.operate(&request.namespace, selection, Operation::Unpause(unpause))
            .await?;
        Ok(UnpauseActivityExecutionResponse::default())
    }

    /// Resets the activities of a workflow that the request selects: by id, by type, or all.
    pub(super) async fn reset_activity(
        &self,
        call: Call<ResetActivityRequest>,
    ) -> CallResult<ResetActivityResponse> {
        let request = call.request;
        let which = request.activity.map(|which| match which {
            reset_activity_request::Activity::Id(id) => Which::Id(id),
            reset_activity_request::Activity::Type(kind) => Which::Type(kind),
            reset_activity_request::Activity::MatchAll(all) => Which::All(all),
        });
        let selection = ActivitySelection::any(request.execution.as_ref(), which, request.identity);

        let reset = Reset {
            reset_heartbeat: request.reset_heartbeat,
            keep_paused: request.keep_paused,
            jitter_ns: jitter(request.jitter)?,
            restore_options: request.restore_original_options,
        };
        self.operate(&request.namespace, selection, Operation::Reset(reset))
            .await?;
        Ok(ResetActivityResponse::default())
    }

    /// Resets one activity, which belongs to a workflow or is standalone.
    pub(super) async fn reset_activity_execution(
        &self,
        call: Call<ResetActivityExecutionRequest>,
    ) -> CallResult<ResetActivityExecutionResponse> {
        let request = call.request;
        let selection = ActivitySelection::one(
            request.workflow_id,
            request.run_id,
            request.activity_id,
            request.identity,
            request.request_id,
        );

        let reset = Reset {
            reset_heartbeat: request.reset_heartbeat,
            keep_paused: request.keep_paused,
            jitter_ns: jitter(request.jitter)?,
            restore_options: request.restore_original_options,
        };
        self.operate(&request.namespace, selection, Operation::Reset(reset))
            .await?;
        Ok(ResetActivityExecutionResponse::default())
    }

    /// Changes the options of the activities of a workflow that the request selects: by id, by type, or all.
    pub(super) async fn update_activity_options(
        &self,
        call: Call<UpdateActivityOptionsRequest>,
    ) -> CallResult<UpdateActivityOptionsResponse> {
        let request = call.request;
        let which = request.activity.map(|which| match which {
            update_activity_options_request::Activity::Id(id) => Which::Id(id),
            update_activity_options_request::Activity::Type(kind) => Which::Type(kind),
            update_activity_options_request::Activity::MatchAll(all) => Which::All(all),
        });
        let selection = ActivitySelection::any(request.execution.as_ref(), which, request.identity);

        let update = UpdateOptions {
            options: request.activity_options,
            mask: request.update_mask,
            restore_original: request.restore_original,
        };
        // The error stays in the selection, so that an error of the namespace is reported before it.
        let selection =
            selection.and_then(|selection| activity_options::check(&update).map(|()| selection));

        let options = self.update(&request.namespace, selection, update).await?;
        Ok(UpdateActivityOptionsResponse {
            activity_options: Some(options),
        })
    }

    /// Changes the options of one activity, which belongs to a workflow or is standalone, and returns the new options.
    pub(super) async fn update_activity_execution_options(
        &self,
        call: Call<UpdateActivityExecutionOptionsRequest>,
    ) -> CallResult<UpdateActivityExecutionOptionsResponse> {
        let request = call.request;
        let selection = ActivitySelection::one(
            request.workflow_id,
            request.run_id,
            request.activity_id,
            request.identity,
            request.request_id,
        );

        let update = UpdateOptions {
            options: request.activity_options,
            mask: request.update_mask,
            restore_original: request.restore_original,
        };
        // The error stays in the selection, so that an error of the namespace is reported before it. Only the selection
        // of a standalone activity has a request id.
        let selection = selection.and_then(|selection| {
            let is_standalone = selection.request_id.is_some();
            activity_options::check_one(&update, is_standalone).map(|()| selection)
        });

        let options = self.update(&request.namespace, selection, update).await?;
        Ok(UpdateActivityExecutionOptionsResponse {
            activity_options: Some(options),
        })
    }
}
