//! Standalone activities: those that a client starts without a workflow. Workers and operators use the calls of all activities.

use std::time::Duration;

use mainstay_api::log::{StartStandaloneActivity, command::Op, reply};
use mainstay_api::peer::{ActivityRead, ReadActivity};
use mainstay_api::temporal::workflowservice::v1::count_activity_executions_response::AggregationGroup;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_engine::standalone_activity::{DescribeOptions, description};
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend, redaction, unexpected};
use crate::deadline::Budget;
use crate::status::{CallResult, Refusal, invalid};
use crate::validate::{self, standalone_activity};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Refuses a call if standalone activities are switched off in the namespace, or not all nodes know them.
    pub(super) fn require_standalone_activities(&self, namespace: &Namespace) -> CallResult<()> {
        if self.switches(namespace).standalone_activities {
            return Ok(());
        }

        let is_configured = self
            .config
            .switches_of(&namespace.name)
            .standalone_activities;
        let why = if is_configured {
            "Standalone activities are available once all nodes of the cluster are upgraded"
        } else {
            "Standalone activity is disabled"
        };
        Err(Error::Unimplemented(why.into()).into())
    }

    /// The namespace that a request names, if it may have standalone activities.
    fn namespace_of_activities(&self, name: &str) -> CallResult<Namespace> {
        let namespace = self.namespace(name)?;
        self.require_standalone_activities(&namespace)?;
        Ok(namespace)
    }

    /// Validates and starts an activity that belongs to no workflow.
    pub(super) async fn start_activity_execution(
        &self,
        call: Call<StartActivityExecutionRequest>,
    ) -> CallResult<StartActivityExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        self.require_standalone_activities(&namespace)?;

        // These are the search attributes with their types added. Those in the request stay as the client sent them.
        let listed_attributes =
            standalone_activity::normalise_start(&mut request, &namespace, self.blobs(&namespace))?;
        standalone_activity::normalise_attachments(
            &mut request,
            &namespace.id,
            self.switches(&namespace).activity_callbacks,
            &self.service,
        )?;
        validate::request_id::<R>(&mut request.request_id)?;
        validate::nexus_operation::normalise_context(
            &mut request.propagated_nexus_serialization_context,
            self.service.feature_level(),
        )?;

        let entity_id = EntityKind::Activity.entity_id(&request.activity_id);
        let op = Op::StartStandaloneActivity(StartStandaloneActivity {
            request: Some(request),
            listed_attributes,
        });
        match self
            .execute(&namespace, &entity_id, op)
            .await
            .map(|reply| reply.reply)
        {
            Ok(Some(reply::Reply::StartStandaloneActivity(response))) => Ok(response),
            Ok(other) => unexpected(other),
            // SDKs expect another error detail here than for a workflow.
            Err(Refusal::Error(Error::AlreadyStarted {
                message,
                start_request_id,
                run_id,
                ..
            })) => Err(Refusal::StandaloneAlreadyStarted {
                kind: EntityKind::Activity,
                message,
                start_request_id,
                run_id,
            }),
            Err(refusal) => Err(refusal),
        }
    }

    /// Reads an activity, as a long poll if `read` waits for its close or its next change. The result is empty if that
    /// does not come in time.
    async fn read_activity(
        &self,
        read: ReadActivity,
        budget: Budget,
        valid_for: Duration,
    ) -> CallResult<ActivityRead> {
        let waits = read.awaits_close || read.after_transitions > 0;
        let wait = waits.then(|| budget.within(self.config.history_timeout.min(valid_for)));
        self.standalone_read(wait, |timeout| self.service.read_activity(read, timeout))
            .await
    }

    /// Describes an activity. With a long poll token it waits for the activity's next change, and the response is
    /// empty if none comes in time. The token holds the run id and the number of state transitions so far.
    pub(super) async fn describe_activity_execution(
        &self,
        call: Call<DescribeActivityExecutionRequest>,
    ) -> CallResult<DescribeActivityExecutionResponse> {
        let is_read_only = call.is_read_only_in(&call.request.namespace);
        let request = call.request;
        let namespace_id = self.namespace_of_activities(&request.namespace)?.id.clone();
        standalone_activity::ids(&request.activity_id, &request.run_id)?;

        let mut read = ReadActivity {
            namespace_id,
            activity_id: request.activity_id,
            run_id: request.run_id,
            with_input: request.include_input,
            ..Default::default()
        };
        if !request.long_poll_token.is_empty() {
            if read.run_id.is_empty() {
                return Err(invalid(
                    "run id is required when long poll token is provided",
                ));
            }
            let token = self
                .open_token::<ReadActivity>(&request.long_poll_token)
                .ok_or_else(|| invalid("invalid long poll token"))?;
            if !token.run_id.eq_ignore_ascii_case(&read.run_id) {
                return Err(invalid("long poll token does not match execution"));
            }
            read.after_transitions = token.after_transitions;
        }

        // `blocked_callbacks` has the ids of the callbacks whose circuit breaker is open.
        let ActivityRead {
            record: Some(record),
            blocked_callbacks,
        } = self
            .read_activity(read, call.budget, call.valid_for)
            .await?
        else {
            return Ok(DescribeActivityExecutionResponse::default());
        };

        let next = ReadActivity {
            run_id: record.run_id.clone(),
            after_transitions: record.transitions,
            ..Default::default()
        };
        let options = DescribeOptions {
            outcome: request.include_outcome,
            heartbeat_details: request.include_heartbeat_details,
            last_failure: request.include_last_failure,
            blocked_callbacks: &blocked_callbacks,
        };
        let mut described = description(record, options).map_err(unreadable)?;
        // A caller that may only read in the namespace must not see credentials.
        if is_read_only {
            redaction::activity(&mut described);
        }
        Ok(DescribeActivityExecutionResponse {
            long_poll_token: self.seal().close(&next).into(),
            ..described
        })
    }

    /// Long-polls for the outcome of a standalone activity. The response is empty if it does not close in time.
    pub(super) async fn poll_activity_execution(
        &self,
        call: Call<PollActivityExecutionRequest>,
    ) -> CallResult<PollActivityExecutionResponse> {
        let PollActivityExecutionRequest {
            namespace,
            activity_id,
            run_id,
        } = call.request;
        let namespace_id = self.namespace_of_activities(&namespace)?.id.clone();
        standalone_activity::ids(&activity_id, &run_id)?;

        let read = ReadActivity {
            namespace_id,
            activity_id,
            run_id,
            awaits_close: true,
            ..Default::default()
        };
        let Some(record) = self
            .read_activity(read, call.budget, call.valid_for)
            .await?
            .record
        else {
            return Ok(PollActivityExecutionResponse::default());
        };

        let nexus_context = record.nexus_context.clone();
        let options = DescribeOptions {
            outcome: true,
            heartbeat_details: false,
            last_failure: false,
            blocked_callbacks: &[],
        };
        let DescribeActivityExecutionResponse {
            run_id, outcome, ..
        } = description(record, options).map_err(unreadable)?;
        Ok(PollActivityExecutionResponse {
            propagated_nexus_serialization_context: nexus_context,
            run_id,
            outcome,
        })
    }

    pub(super) async fn request_cancel_activity_execution(
        &self,
        call: Call<RequestCancelActivityExecutionRequest>,
    ) -> CallResult<RequestCancelActivityExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_of_activities(&request.namespace)?;
        standalone_activity::ids(&request.activity_id, &request.run_id)?;
        standalone_activity::change(&request.request_id, &request.identity)?;
        validate::request_id::<R>(&mut request.request_id)?;

        let entity_id = EntityKind::Activity.entity_id(&request.activity_id);
        self.execute(
            &namespace,
            &entity_id,
            Op::CancelStandaloneActivity(request),
        )
        .await?;
        Ok(RequestCancelActivityExecutionResponse::default())
    }

    pub(super) async fn terminate_activity_execution(
        &self,
        call: Call<TerminateActivityExecutionRequest>,
    ) -> CallResult<TerminateActivityExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_of_activities(&request.namespace)?;
        standalone_activity::ids(&request.activity_id, &request.run_id)?;
        standalone_activity::change(&request.request_id, &request.identity)?;
        validate::request_id::<R>(&mut request.request_id)?;

        let entity_id = EntityKind::Activity.entity_id(&request.activity_id);
        self.execute(
            &namespace,
            &entity_id,
            Op::TerminateStandaloneActivity(request),
        )
        .await?;
        Ok(TerminateActivityExecutionResponse::default())
    }

    pub(super) async fn delete_activity_execution(
        &self,
        call: Call<DeleteActivityExecutionRequest>,
    ) -> CallResult<DeleteActivityExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace_of_activities(&request.namespace)?;
        standalone_activity::ids(&request.activity_id, &request.run_id)?;

        let entity_id = EntityKind::Activity.entity_id(&request.activity_id);
        self.execute(
            &namespace,
            &entity_id,
            Op::DeleteStandaloneActivity(request),
        )
        .await?;
        Ok(DeleteActivityExecutionResponse::default())
    }

    pub(super) async fn list_activity_executions(
        &self,
        call: Call<ListActivityExecutionsRequest>,
    ) -> CallResult<ListActivityExecutionsResponse> {
        let request = call.request;
        let namespace = self.namespace_of_activities(&request.namespace)?;
        let (rows, next_page_token) = self
            .standalone_page(
                EntityKind::Activity,
                namespace,
                request.query,
                request.page_size,
                request.next_page_token,
            )
            .await?;
        Ok(ListActivityExecutionsResponse {
            executions: rows
                .into_iter()
                .map(mainstay_engine::standalone_activity::list_info)
                .collect(),
            next_page_token,
        })
    }

    pub(super) async fn count_activity_executions(
        &self,
        call: Call<CountActivityExecutionsRequest>,
    ) -> CallResult<CountActivityExecutionsResponse> {
        let namespace = self.namespace_of_activities(&call.request.namespace)?;
        let counted = self
            .service
            .count(EntityKind::Activity, namespace, call.request.query)
            .await?;

        let groups = counted.groups.into_iter().map(|group| AggregationGroup {
            group_values: group.group_values,
            count: group.count,
        });
        Ok(CountActivityExecutionsResponse {
            count: counted.count,
            groups: groups.collect(),
        })
    }
}

fn unreadable(fault: mainstay_engine::Fault) -> Error {
    Error::Internal(format!("the activity cannot be read: {fault}"))
}
