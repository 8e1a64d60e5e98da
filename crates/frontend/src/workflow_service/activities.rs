//! A worker's side of activities: poll, heartbeat, complete, fail, cancel; by token, or by id from anywhere.
//!
//! A payload over the blob limit is not refused, since a worker would only send it again: the activity fails with the server's own
//! failure.

use mainstay_api::log::command::Op;
use mainstay_api::log::task_token::Kind;
use mainstay_api::log::{
    ActivityById, ActivityTarget, CancelActivity, CompleteActivity, FailActivity,
    HeartbeatActivity, activity_target::Target, reply,
};
use mainstay_api::temporal::common::v1::{Payloads, WorkerVersionStamp};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::failure::v1::{Failure, failure::FailureInfo};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::{EntityKind, features};
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::workflow_tasks::activity_with_token;
use super::{Call, Frontend, unexpected};
use crate::status::{CallResult, invalid, not_found};
use crate::validate::{self, sizes, task_queue};

/// The activity that a request is about.
struct ActivityAddress {
    namespace: Namespace,
    /// The id of the entity that has the activity: its workflow, or the activity itself if it is standalone.
    workflow_id: String,
    target: Option<ActivityTarget>,
}

/// The worker or client that closes an activity.
struct Closer {
    identity: String,
    /// The version of the worker's code, if the request has it.
    worker: Option<WorkerVersionStamp>,
}

impl Closer {
    /// Checks the build id, which the activity's event stores. A poll with such an id is refused, too.
    fn check(&self, blobs: sizes::Blobs) -> CallResult<()> {
        match &self.worker {
            Some(worker) if blobs.checks_every_field() => {
                validate::versioning::named_build(&worker.build_id, false)
            }
            _ => Ok(()),
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Long-polls for an activity task, and returns it with its task token. The response is empty if none came in time.
    #[allow(deprecated)]
    pub(super) async fn poll_activity_task_queue(
        &self,
        call: Call<PollActivityTaskQueueRequest>,
    ) -> CallResult<PollActivityTaskQueueResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        // The wait ends before the caller's timeout, `budget`, and before its credentials expire, after `valid_for`.
        let timeout = self.poll_timeout(call.budget, call.valid_for)?;
        validate::length("Identity", &request.identity)?;
        task_queue::normalise(&mut request.task_queue)?;
        validate::unsupported::worker_session(request.session_options.as_ref())?;

        let worker = (
            request.deployment_options.as_ref(),
            request.worker_version_capabilities.as_ref(),
        );
        // This makes the worker's deployment version known, if it has one.
        self.register_worker(
            &namespace,
            worker,
            request.task_queue.as_ref(),
            TaskQueueType::Activity,
        )
        .await?;
        // This checks the names of the worker that are stored with each attempt that it gets.
        self.normalise_worker(
            &namespace,
            &mut request.worker_instance_key,
            &mut request.worker_control_task_queue,
        )?;

        let task = self
            .poll(
                self.service
                    .poll_activity_task(namespace, request, call.sdk, timeout),
            )
            .await?;
        // The time at which a restored cluster resumed work, or else 0, becomes a part of the activity's fencing token.
        Ok(task
            .map(|task| activity_with_token(self.seal(), self.service.released_ns(), task))
            .unwrap_or_default())
    }

    /// Finds the activity of a request that has a task token, and validates the request.
    fn by_token(
        &self,
        namespace: &str,
        sealed: &[u8],
        identity: &str,
    ) -> CallResult<ActivityAddress> {
        let (namespace, token) = self.namespace_of_token(namespace, sealed, Kind::ActivityTask)?;
        validate::length("Identity", identity)?;

        let workflow_id = token.workflow_id.clone();
        Ok(ActivityAddress {
            namespace,
            workflow_id,
            target: Some(ActivityTarget {
                target: Some(Target::Token(token)),
            }),
        })
    }

    /// Finds the activity of a request that names it by ids, and validates the request. Without a workflow id, the
    /// activity is a standalone one.
    fn by_id(
        &self,
        namespace: &str,
        execution: [&str; 3],
        identity: &str,
    ) -> CallResult<ActivityAddress> {
        let [workflow_id, run_id, activity_id] = execution;
        let namespace = self.namespace(namespace)?;
        if activity_id.is_empty() {
            return Err(invalid("ActivityId is not set on request."));
        }

        let is_standalone = workflow_id.is_empty();
        if is_standalone && self.service.feature_level() < features::STANDALONE_ACTIVITIES {
            return Err(not_found(format!(
                "activity not found for ID: {activity_id}"
            )));
        }
        if is_standalone {
            validate::length("ActivityId", activity_id)?;
        }
        validate::length("Identity", identity)?;
        validate::run_id(run_id)?;

        let by_id = ActivityById {
            run_id: run_id.into(),
            activity_id: activity_id.into(),
            is_standalone,
        };
        let target = Some(ActivityTarget {
            target: Some(Target::ById(by_id)),
        });
        // Commands are addressed by workflow id. A standalone activity has an id derived from its own in that place.
        let workflow_id = if is_standalone {
            EntityKind::Activity.entity_id(activity_id)
        } else {
            workflow_id.into()
        };
        Ok(ActivityAddress {
            namespace,
            workflow_id,
            target,
        })
    }

    /// Completes an activity, or fails it if the result is too large.
    async fn complete_activity(
        &self,
        address: ActivityAddress,
        result: Option<Payloads>,
        closer: Closer,
    ) -> CallResult<()> {
        closer.check(self.blobs(&address.namespace))?;
        let Closer { identity, worker } = closer;
        let ActivityAddress {
            namespace,
            workflow_id,
            target,
        } = address;

        let op = if self.blobs(&namespace).is_too_large(result.as_ref()) {
            let failure = Some(sizes::server_failure(
                "Complete result exceeds size limit.",
                None,
            ));
            Op::FailActivity(FailActivity {
                target,
                failure,
                identity,
                worker,
                ..FailActivity::default()
            })
        } else {
            Op::CompleteActivity(CompleteActivity {
                target,
                result,
                identity,
                worker,
            })
        };
        self.execute(&namespace, &workflow_id, op).await.map(drop)
    }

    /// Fails an activity. Heartbeat details that are too large are dropped, and a failure that is too large is cut.
    /// Returns a failure for each of the two, which tells the worker so.
    async fn fail_activity(
        &self,
        address: ActivityAddress,
        mut failure: Option<Failure>,
        mut last_heartbeat_details: Option<Payloads>,
        closer: Closer,
    ) -> CallResult<Vec<Failure>> {
        closer.check(self.blobs(&address.namespace))?;
        let Closer { identity, worker } = closer;
        let ActivityAddress {
            namespace,
            workflow_id,
            target,
        } = address;

        let mut notices = Vec::new();
        if self
            .blobs(&namespace)
            .is_too_large(last_heartbeat_details.as_ref())
        {
            last_heartbeat_details = None;
            notices.push(sizes::server_failure(
                "Heartbeat details exceed size limit.",
                None,
            ));
        }
        if self.blobs(&namespace).is_too_large(failure.as_ref()) {
            let cause = failure
                .take()
                .as_ref()
                .map(mainstay_engine::failures::truncated);
            failure = Some(sizes::server_failure("Failure exceeds size limit.", cause));
            notices.extend(failure.clone());
        }

        let op = Op::FailActivity(FailActivity {
            target,
            failure,
            last_heartbeat_details,
            identity,
            worker,
        });
        self.execute(&namespace, &workflow_id, op).await?;
        Ok(notices)
    }

    /// Closes an activity as canceled, or fails it if the details are too large.
    async fn cancel_activity(
        &self,
        address: ActivityAddress,
        details: Option<Payloads>,
        identity: String,
    ) -> CallResult<()> {
        let ActivityAddress {
            namespace,
            workflow_id,
            target,
        } = address;

        let op = if self.blobs(&namespace).is_too_large(details.as_ref()) {
            let failure = Some(sizes::server_failure(
                "Cancel details exceed size limit.",
                None,
            ));
            Op::FailActivity(FailActivity {
                target,
                failure,
                identity,
                ..FailActivity::default()
            })
        } else {
            Op::CancelActivity(CancelActivity {
                target,
                details,
                identity,
            })
        };
        self.execute(&namespace, &workflow_id, op).await.map(drop)
    }

    /// Records a heartbeat. If its details are too large, the activity fails, and the worker is asked to cancel it.
    async fn heartbeat(
        &self,
        address: ActivityAddress,
        details: Option<Payloads>,
        identity: String,
    ) -> CallResult<RecordActivityTaskHeartbeatResponse> {
        let ActivityAddress {
            namespace,
            workflow_id,
            target,
        } = address;

        if self.blobs(&namespace).is_too_large(details.as_ref()) {
            let failure = Some(sizes::server_failure(
                "Heartbeat details exceed size limit.",
                None,
            ));
            let op = Op::FailActivity(FailActivity {
                target,
                failure,
                identity,
                ..FailActivity::default()
            });
            self.execute(&namespace, &workflow_id, op).await?;
            return Ok(RecordActivityTaskHeartbeatResponse {
                cancel_requested: true,
                ..Default::default()
            });
        }

        let op = Op::HeartbeatActivity(HeartbeatActivity {
            target,
            details,
            identity,
        });
        match self.execute(&namespace, &workflow_id, op).await?.reply {
            Some(reply::Reply::Heartbeat(response)) => Ok(response),
            other => unexpected(other),
        }
    }

    pub(super) async fn record_activity_task_heartbeat(
        &self,
        call: Call<RecordActivityTaskHeartbeatRequest>,
    ) -> CallResult<RecordActivityTaskHeartbeatResponse> {
        let request = call.request;
        let address = self.by_token(&request.namespace, &request.task_token, &request.identity)?;
        self.heartbeat(address, request.details, request.identity)
            .await
    }

    pub(super) async fn record_activity_task_heartbeat_by_id(
        &self,
        call: Call<RecordActivityTaskHeartbeatByIdRequest>,
    ) -> CallResult<RecordActivityTaskHeartbeatByIdResponse> {
        let request = call.request;
        let address = self.by_id(
            &request.namespace,
            [&request.workflow_id, &request.run_id, &request.activity_id],
            &request.identity,
        )?;
        let response = self
            .heartbeat(address, request.details, request.identity)
            .await?;
        Ok(RecordActivityTaskHeartbeatByIdResponse {
            cancel_requested: response.cancel_requested,
            activity_paused: response.activity_paused,
            activity_reset: response.activity_reset,
        })
    }

    pub(super) async fn respond_activity_task_completed(
        &self,
        call: Call<RespondActivityTaskCompletedRequest>,
    ) -> CallResult<RespondActivityTaskCompletedResponse> {
        let request = call.request;
        let address = self.by_token(&request.namespace, &request.task_token, &request.identity)?;
        #[allow(deprecated)]
        let closer = Closer {
            identity: request.identity,
            worker: request.worker_version,
        };
        self.complete_activity(address, request.result, closer)
            .await?;
        Ok(RespondActivityTaskCompletedResponse::default())
    }

    pub(super) async fn respond_activity_task_completed_by_id(
        &self,
        call: Call<RespondActivityTaskCompletedByIdRequest>,
    ) -> CallResult<RespondActivityTaskCompletedByIdResponse> {
        let request = call.request;
        let address = self.by_id(
            &request.namespace,
            [&request.workflow_id, &request.run_id, &request.activity_id],
            &request.identity,
        )?;
        self.complete_activity(
            address,
            request.result,
            Closer {
                identity: request.identity,
                worker: None,
            },
        )
        .await?;
        Ok(RespondActivityTaskCompletedByIdResponse::default())
    }

    /// Fails the activity that a task token names. The response lists what was dropped or cut for being too large.
    pub(super) async fn respond_activity_task_failed(
        &self,
        call: Call<RespondActivityTaskFailedRequest>,
    ) -> CallResult<RespondActivityTaskFailedResponse> {
        let request = call.request;
        let address = self.by_token(&request.namespace, &request.task_token, &request.identity)?;

        let is_application = |failure: &Failure| {
            matches!(
                failure.failure_info,
                Some(FailureInfo::ApplicationFailureInfo(_))
            )
        };
        if request
            .failure
            .as_ref()
            .is_some_and(|failure| !is_application(failure))
        {
            return Err(invalid("Failure must have ApplicationFailureInfo."));
        }

        #[allow(deprecated)]
        let closer = Closer {
            identity: request.identity,
            worker: request.worker_version,
        };
        let failures = self
            .fail_activity(
                address,
                request.failure,
                request.last_heartbeat_details,
                closer,
            )
            .await?;
        Ok(RespondActivityTaskFailedResponse { failures })
    }

    /// Fails an activity that is named by its ids. The response lists what was dropped or cut for being too large.
    pub(super) async fn respond_activity_task_failed_by_id(
        &self,
        call: Call<RespondActivityTaskFailedByIdRequest>,
    ) -> CallResult<RespondActivityTaskFailedByIdResponse> {
        let request = call.request;
        let address = self.by_id(
            &request.namespace,
            [&request.workflow_id, &request.run_id, &request.activity_id],
            &request.identity,
        )?;
        let closer = Closer {
            identity: request.identity,
            worker: None,
        };
        let failures = self
            .fail_activity(
                address,
                request.failure,
                request.last_heartbeat_details,
                closer,
            )
            .await?;
        Ok(RespondActivityTaskFailedByIdResponse { failures })
    }

    pub(super) async fn respond_activity_task_canceled(
        &self,
        call: Call<RespondActivityTaskCanceledRequest>,
    ) -> CallResult<RespondActivityTaskCanceledResponse> {
        let request = call.request;
        let address = self.by_token(&request.namespace, &request.task_token, &request.identity)?;
        self.cancel_activity(address, request.details, request.identity)
            .await?;
        Ok(RespondActivityTaskCanceledResponse::default())
    }

    pub(super) async fn respond_activity_task_canceled_by_id(
        &self,
        call: Call<RespondActivityTaskCanceledByIdRequest>,
    ) -> CallResult<RespondActivityTaskCanceledByIdResponse> {
        let request = call.request;
        let address = self.by_id(
            &request.namespace,
            [&request.workflow_id, &request.run_id, &request.activity_id],
            &request.identity,
        )?;
        self.cancel_activity(address, request.details, request.identity)
            .await?;
        Ok(RespondActivityTaskCanceledByIdResponse::default())
    }
}
