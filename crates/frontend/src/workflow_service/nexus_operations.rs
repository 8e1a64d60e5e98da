//! Standalone Nexus operations: those that a client starts without a workflow.

use std::time::Duration;

use mainstay_api::log::{StartNexusOperation, command::Op, reply};
use mainstay_api::peer::{NexusOperationRead, ReadNexusOperation};
use mainstay_api::temporal::enums::v1::NexusOperationWaitStage as Stage;
use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext;
use mainstay_api::temporal::workflowservice::v1::count_nexus_operation_executions_response::AggregationGroup;
use mainstay_api::temporal::workflowservice::v1::describe_nexus_operation_execution_response::Outcome as Described;
use mainstay_api::temporal::workflowservice::v1::poll_nexus_operation_execution_response::Outcome as Polled;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::{EntityKind, features};
use mainstay_engine::{Error, outbound, rules, standalone};
use mainstay_nexus::endpoints;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend, redaction, unexpected};
use crate::deadline::Budget;
use crate::status::{CallResult, Refusal, invalid};
use crate::validate::{self, nexus_operation};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Whether standalone Nexus operations are switched on, and all nodes know them.
    pub(super) fn has_standalone_operations(&self) -> bool {
        self.service.nexus_settings().has_standalone
            && self.service.feature_level() >= features::NEXUS
    }

    /// The namespace that a request names, if there are standalone Nexus operations.
    fn namespace_of_operations(&self, name: &str) -> CallResult<Namespace> {
        let namespace = self.namespace(name)?;
        if !self.has_standalone_operations() {
            return Err(
                Error::Unimplemented("Standalone Nexus operation is disabled".into()).into(),
            );
        }
        Ok(namespace)
    }

    /// Starts a standalone Nexus operation, if its endpoint allows calls from the namespace.
    pub(super) async fn start_nexus_operation_execution(
        &self,
        call: Call<StartNexusOperationExecutionRequest>,
    ) -> CallResult<StartNexusOperationExecutionResponse> {
        let mut request = call.request;
        // This only checks that standalone operations are available in the namespace.
        self.namespace_of_operations(&request.namespace)?;
        let namespace = self.namespace_for_start(&request.namespace)?;
        nexus_operation::normalise_start(&mut request, &namespace, self.blobs(&namespace))?;
        validate::request_id::<R>(&mut request.request_id)?;

        let endpoint = self.endpoint_named(&request.endpoint).await?;
        if !endpoints::allows(&endpoint, &namespace.id) {
            return Err(Refusal::PermissionDenied(rules::forbidden_caller(
                &namespace.name,
                &endpoint.name,
            )));
        }

        let entity_id = EntityKind::NexusOperation.entity_id(&request.operation_id);
        let op = Op::StartNexusOperation(StartNexusOperation {
            request: Some(request),
            endpoint_id: endpoint.id.clone(),
        });
        match self
            .execute(&namespace, &entity_id, op)
            .await
            .map(|reply| reply.reply)
        {
            Ok(Some(reply::Reply::StartNexusOperation(response))) => Ok(response),
            Ok(other) => unexpected(other),
            // SDKs expect another error detail here than for a workflow.
            Err(Refusal::Error(Error::AlreadyStarted {
                message,
                start_request_id,
                run_id,
                ..
            })) => Err(Refusal::StandaloneAlreadyStarted {
                kind: EntityKind::NexusOperation,
                message,
                start_request_id,
                run_id,
            }),
            Err(refusal) => Err(refusal),
        }
    }

    /// Reads an operation, as a long poll if `read` waits for its start, its close or its next change. The result is
    /// empty if that does not come in time.
    async fn read_operation(
        &self,
        read: ReadNexusOperation,
        budget: Budget,
        valid_for: Duration,
    ) -> CallResult<NexusOperationRead> {
        let waits = read.awaits_close || read.awaits_start || read.after_transitions > 0;
        let wait = waits.then(|| budget.within(self.config.history_timeout.min(valid_for)));
        self.standalone_read(wait, |timeout| {
            self.service.read_nexus_operation(read, timeout)
        })
        .await
    }

    /// Describes an operation. With a long poll token it waits for the operation's next change, and the response is
    /// empty if none comes in time. The token holds the run id and the number of state transitions so far.
    pub(super) async fn describe_nexus_operation_execution(
        &self,
        call: Call<DescribeNexusOperationExecutionRequest>,
    ) -> CallResult<DescribeNexusOperationExecutionResponse> {
        let is_read_only = call.is_read_only_in(&call.request.namespace);
        let request = call.request;
        let namespace_id = self.namespace_of_operations(&request.namespace)?.id.clone();
        nexus_operation::ids(&request.operation_id, &request.run_id)?;

        let mut read = ReadNexusOperation {
            namespace_id,
            operation_id: request.operation_id,
            run_id: request.run_id,
            ..Default::default()
        };
        if !request.long_poll_token.is_empty() {
            if read.run_id.is_empty() {
                return Err(invalid(
                    "run_id is required when long_poll_token is provided",
                ));
            }
            let token = self.open_token::<ReadNexusOperation>(&request.long_poll_token);
            let token = token.filter(|token| token.run_id.eq_ignore_ascii_case(&read.run_id));
            read.after_transitions = token
                .ok_or_else(|| invalid("invalid long poll token"))?
                .after_transitions;
        }

        let operation_id = read.operation_id.clone();
        let NexusOperationRead {
            record: Some(record),
            is_blocked,
        } = self
            .read_operation(read, call.budget, call.valid_for)
            .await?
        else {
            return Ok(DescribeNexusOperationExecutionResponse::default());
        };

        let mut info = standalone::execution_info(&operation_id, &record);
        // An operation that still runs shows its duration so far.
        if info.execution_duration.is_none()
            && let Some(scheduled) = info.schedule_time
        {
            let scheduled =
                mainstay_base::Timestamp::from_parts(scheduled.seconds, scheduled.nanos);
            let running_ns = (R::wall_clock() - scheduled).as_nanos().max(0);
            info.execution_duration = Duration::from_nanos(running_ns as u64).try_into().ok();
        }
        // An operation is blocked while the circuit breaker of its endpoint is open.
        if is_blocked {
            outbound::show_blocked_standalone(&mut info);
        }

        let next = ReadNexusOperation {
            run_id: record.run_id.clone(),
            after_transitions: record.transitions,
            ..Default::default()
        };
        // A caller that may only read in the namespace must not see credentials.
        if is_read_only {
            redaction::nexus_operation(&mut info);
        }
        let outcome = record
            .result
            .map(Described::Result)
            .or(record.failure.map(Described::Failure));
        Ok(DescribeNexusOperationExecutionResponse {
            run_id: record.run_id,
            info: Some(info),
            input: record
                .operation
                .and_then(|operation| operation.input)
                .filter(|_| request.include_input),
            outcome: outcome.filter(|_| request.include_outcome),
            long_poll_token: self.seal().close(&next).into(),
            completion_callbacks: Vec::new(),
        })
    }

    /// Long-polls until an operation has started or closed, as requested. The response is empty if that does not happen
    /// in time.
    pub(super) async fn poll_nexus_operation_execution(
        &self,
        call: Call<PollNexusOperationExecutionRequest>,
    ) -> CallResult<PollNexusOperationExecutionResponse> {
        let awaits_start = call.request.wait_stage() == Stage::Started;
        let PollNexusOperationExecutionRequest {
            namespace,
            operation_id,
            run_id,
            ..
        } = call.request;
        let namespace_id = self.namespace_of_operations(&namespace)?.id.clone();
        nexus_operation::ids(&operation_id, &run_id)?;

        let read = ReadNexusOperation {
            namespace_id,
            operation_id,
            run_id,
            after_transitions: 0,
            awaits_start,
            awaits_close: !awaits_start,
        };
        let Some(record) = self
            .read_operation(read, call.budget, call.valid_for)
            .await?
            .record
        else {
            return Ok(PollNexusOperationExecutionResponse::default());
        };

        let stage = if record.close_ns == 0 {
            Stage::Started
        } else {
            Stage::Closed
        };

        // A caller that has only the operation's id learns from the context how to decode the outcome.
        let operation = record.operation.unwrap_or_default();
        let context = PropagatedSerializationContext {
            endpoint: operation.endpoint,
            service: operation.service,
            operation: operation.operation,
        };
        Ok(PollNexusOperationExecutionResponse {
            propagated_nexus_serialization_context: Some(context),
            run_id: record.run_id,
            wait_stage: stage as i32,
            operation_token: operation.token,
            outcome: record
                .result
                .map(Polled::Result)
                .or(record.failure.map(Polled::Failure)),
        })
    }

    pub(super) async fn request_cancel_nexus_operation_execution(
        &self,
        call: Call<RequestCancelNexusOperationExecutionRequest>,
    ) -> CallResult<RequestCancelNexusOperationExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_of_operations(&request.namespace)?;
        nexus_operation::ids(&request.operation_id, &request.run_id)?;
        normalise_stop::<R>(&mut request.request_id, &request.identity, &request.reason)?;

        let entity_id = EntityKind::NexusOperation.entity_id(&request.operation_id);
        self.execute(&namespace, &entity_id, Op::CancelNexusOperation(request))
            .await?;
        Ok(RequestCancelNexusOperationExecutionResponse::default())
    }

    pub(super) async fn terminate_nexus_operation_execution(
        &self,
        call: Call<TerminateNexusOperationExecutionRequest>,
    ) -> CallResult<TerminateNexusOperationExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_of_operations(&request.namespace)?;
        nexus_operation::ids(&request.operation_id, &request.run_id)?;
        normalise_stop::<R>(&mut request.request_id, &request.identity, &request.reason)?;

        let entity_id = EntityKind::NexusOperation.entity_id(&request.operation_id);
        self.execute(&namespace, &entity_id, Op::TerminateNexusOperation(request))
            .await?;
        Ok(TerminateNexusOperationExecutionResponse::default())
    }

    pub(super) async fn delete_nexus_operation_execution(
        &self,
        call: Call<DeleteNexusOperationExecutionRequest>,
    ) -> CallResult<DeleteNexusOperationExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace_of_operations(&request.namespace)?;
        nexus_operation::ids(&request.operation_id, &request.run_id)?;

        let entity_id = EntityKind::NexusOperation.entity_id(&request.operation_id);
        self.execute(&namespace, &entity_id, Op::DeleteNexusOperation(request))
            .await?;
        Ok(DeleteNexusOperationExecutionResponse::default())
    }

    pub(super) async fn list_nexus_operation_executions(
        &self,
        call: Call<ListNexusOperationExecutionsRequest>,
    ) -> CallResult<ListNexusOperationExecutionsResponse> {
        let request = call.request;
        let namespace = self.namespace_of_operations(&request.namespace)?;
        let (rows, next_page_token) = self
            .standalone_page(
                EntityKind::NexusOperation,
                namespace,
                request.query,
                request.page_size,
                request.next_page_token,
            )
            .await?;
        Ok(ListNexusOperationExecutionsResponse {
            operations: rows.into_iter().map(standalone::list_info).collect(),
            next_page_token,
        })
    }

    pub(super) async fn count_nexus_operation_executions(
        &self,
        call: Call<CountNexusOperationExecutionsRequest>,
    ) -> CallResult<CountNexusOperationExecutionsResponse> {
        let namespace = self.namespace_of_operations(&call.request.namespace)?;
        let counted = self
            .service
            .count(EntityKind::NexusOperation, namespace, call.request.query)
            .await?;

        let groups = counted.groups.into_iter().map(|group| AggregationGroup {
            group_values: group.group_values,
            count: group.count,
        });
        Ok(CountNexusOperationExecutionsResponse {
            count: counted.count,
            groups: groups.collect(),
        })
    }
}

/// Validates the fields that a cancellation and a termination have in common, and fills in the request id.
fn normalise_stop<R: Runtime>(
    request_id: &mut String,
    identity: &str,
    reason: &str,
) -> CallResult<()> {
    for (field, value) in [
        ("request_id", request_id.as_str()),
        ("identity", identity),
        ("reason", reason),
    ] {
        nexus_operation::length(field, value)?;
    }
    validate::request_id::<R>(request_id)
}
