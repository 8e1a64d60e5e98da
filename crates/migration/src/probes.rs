//! Tries the calls that later steps send, without changing anything.
//!
//! A server checks the caller's rights before it looks at a request. So a *probe* is a request that is invalid, or that
//! names something which does not exist. If it fails for that reason, the real call is allowed.

use futures_util::TryStreamExt;
use mainstay_api::migration::{IDENTITY, MARKER};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::schedule::v1::SchedulePatch;
use mainstay_api::temporal::taskqueue::v1::{RateLimit, TaskQueue};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_api::time::time;
use tonic::Code;

use crate::leftovers::RESTORE_ACCESS;
use crate::list_lag::ASSUMED_LAG;
use crate::methods::Method;
use crate::passes::RUNNING;
use crate::runs::execution;
use crate::server::{Server, call, is_unsupported, request};
use crate::switches::is_switched_off;
use crate::{Error, Migration, Result, Side};

/// What an allowed probe fails with.
const MISSES: [Code; 2] = [Code::NotFound, Code::InvalidArgument];

/// Why a server does not carry out a call.
pub(crate) struct Refusal {
    /// Names the method, and quotes the server.
    problem: String,
    method: &'static str,
    /// The server lacks the feature, or has switched it off.
    is_unsupported: bool,
}

/// Describes a call that has failed for good. A failure that may pass says nothing of rights, and stays an error.
pub(crate) fn refusal_of(error: Error) -> Result<Refusal> {
    match &error {
        Error::Call {
            side,
            method,
            status,
        } if !error.is_transient() => {
            let server = match side {
                Side::Source => "source",
                Side::Target => "target",
            };
            Ok(Refusal {
                problem: format!("the {server} refuses {method} ({})", status.message()),
                method,
                is_unsupported: is_unsupported(&error),
            })
        }
        _ => Err(error),
    }
}

/// `None` if the answer to a probe shows that its call is allowed.
fn judge<T>(answer: Result<T>) -> Result<Option<Refusal>> {
    match answer {
        Err(error) if !error.is(&MISSES) => refusal_of(error).map(Some),
        _ => Ok(None),
    }
}

impl Migration {
    /// Reports each call that the source would refuse to a later step.
    pub(crate) async fn probe_calls(&self) -> Result<()> {
        self.probe_runs().await?;
        self.probe_settings().await?;
        self.probe_queues().await?;
        self.probe_schedules().await?;
        self.probe_activities().await?;
        self.probe_deprecation().await
    }

    /// Reports each call that `--finish` needs for every run, and that one of the two sides would refuse.
    pub(crate) async fn probe_finish(&self) -> Result<()> {
        self.probe_list("--finish").await?;
        for server in [&self.source, &self.target] {
            self.probe_reads(server, "--finish").await?;
        }
        self.probe_termination().await
    }

    /// A name that nothing at the source has.
    fn unused_name(&self) -> String {
        format!("mainstay-migrate-probe-{}", self.source_id)
    }

    /// Reports a blocker if the source refuses a call without which `steps` fail.
    async fn require<Q: Method + 'static>(&self, probe: Q, steps: &str) -> Result<()> {
        self.require_of(&self.source, probe, steps).await
    }

    /// As [`Self::require`], for either side.
    async fn require_of<Q: Method + 'static>(
        &self,
        server: &Server,
        probe: Q,
        steps: &str,
    ) -> Result<()> {
        let answer = self.retry_if_damaged(|| server.call(&probe)).await;
        if let Some(refusal) = judge(answer)? {
            self.block_for(&refusal, steps);
        }
        Ok(())
    }

    /// As [`Self::require`], for a feature that a source may lack or have switched off.
    async fn require_if_supported<Q: Method + 'static>(&self, probe: Q, steps: &str) -> Result<()> {
        match judge(self.source.call(&probe).await)? {
            Some(refusal) if !refusal.is_unsupported => self.block_for(&refusal, steps),
            _ => {}
        }
        Ok(())
    }

    fn block_for(&self, refusal: &Refusal, steps: &str) {
        let remedy = if self.has_target_opened() {
            RESTORE_ACCESS
        } else {
            "use credentials of an admin of the namespace, and let a proxy before the source pass this call"
        };
        let problem = format!("{}, so {steps} would fail", refusal.problem);
        self.block("call", refusal.method, &problem, remedy);
    }

    fn warn_of(&self, refusal: &Refusal, consequence: &str, remedy: &str) {
        let problem = format!("{}, so {consequence}", refusal.problem);
        self.warn("call", refusal.method, &problem, remedy);
    }

    /// Tries to list the source's runs. That request is valid, so every failure is a refusal.
    async fn probe_list(&self, steps: &str) -> Result<()> {
        let list = request!(
            self.source,
            api::ListWorkflowExecutionsRequest {
                query: RUNNING.into(),
                page_size: 1
            }
        );
        if let Err(error) = self.source.call(&list).await {
            self.block_for(&refusal_of(error)?, steps);
        }
        Ok(())
    }

    /// Tries to read a run's description and history.
    async fn probe_reads(&self, server: &Server, steps: &str) -> Result<()> {
        let run = Some(execution(&self.unused_name(), ""));
        let describe = request!(
            server,
            api::DescribeWorkflowExecutionRequest {
                execution: run.clone()
            }
        );
        self.require_of(server, describe, steps).await?;

        let history = request!(
            server,
            api::GetWorkflowExecutionHistoryRequest {
                execution: run,
                skip_archival: true
            }
        );
        self.require_of(server, history, steps).await
    }

    async fn probe_termination(&self) -> Result<()> {
        let terminate = request!(
            self.source,
            api::TerminateWorkflowExecutionRequest {
                workflow_execution: Some(execution(&self.unused_name(), "")),
                identity: IDENTITY.into()
            }
        );
        self.require(terminate, "--finish").await
    }

    async fn probe_runs(&self) -> Result<()> {
        let source = &self.source;
        self.probe_list("every step").await?;
        self.probe_reads(source, "every step").await?;
        self.probe_termination().await?;

        if let Some(refusal) = self.probe_start().await? {
            let consequence = format!(
                "the cutover cannot measure how late the lists are, and waits {} s for them",
                ASSUMED_LAG.get().as_secs()
            );
            let remedy = "allow it, or see that the lists are not later than that";
            self.warn_of(&refusal, &consequence, remedy);
        }

        let delete = call!(source, api::DeleteWorkflowExecutionRequest {}).await;
        if let Some(refusal) = judge(delete)? {
            let consequence =
                format!("a few closed workflows of the type {MARKER} will stay there");
            self.warn_of(
                &refusal,
                &consequence,
                "none is needed: the retention removes them",
            );
        }
        Ok(())
    }

    /// Why the source would not start the workflow with which the lag of its lists is measured.
    pub(crate) async fn probe_start(&self) -> Result<Option<Refusal>> {
        // A start without a workflow id is invalid.
        judge(call!(self.source, api::StartWorkflowExecutionRequest {}).await)
    }

    async fn probe_settings(&self) -> Result<()> {
        let source = &self.source;
        let steps = "--prepare and the cutover";

        let attributes = request!(source, ListSearchAttributesRequest {});
        self.require(attributes, steps).await?;
        let rules = request!(source, api::ListWorkflowRulesRequest {});
        self.require_if_supported(rules, steps).await?;
        let jobs = request!(source, api::ListBatchOperationsRequest {});
        self.require_if_supported(jobs, steps).await?;

        let deployments = request!(source, api::ListWorkerDeploymentsRequest {});
        match source.call(&deployments).await {
            Err(error) if is_switched_off(&error) => self.report_hidden_deployments().await?,
            Err(error) if !is_unsupported(&error) => self.block_for(&refusal_of(error)?, steps),
            _ => {}
        }
        Ok(())
    }

    /// The call that fences a task queue, with a negative rate.
    pub(crate) fn fence_probe(&self) -> api::UpdateTaskQueueConfigRequest {
        let invalid = RateLimitUpdate {
            rate_limit: Some(RateLimit {
                requests_per_second: -1.0,
            }),
            reason: String::new(),
        };
        request!(
            self.source,
            api::UpdateTaskQueueConfigRequest {
                identity: IDENTITY.into(),
                task_queue: self.unused_name(),
                task_queue_type: TaskQueueType::Activity as i32,
                update_queue_rate_limit: Some(invalid)
            }
        )
    }

    async fn probe_queues(&self) -> Result<()> {
        let steps = "the cutover and --abort";

        // Temporal would create a queue that is named.
        let describe = request!(
            self.source,
            api::DescribeTaskQueueRequest {
                task_queue: Some(TaskQueue::default())
            }
        );
        self.require(describe, steps).await?;

        if self.predates_queue_configs() {
            self.warn_of_missing_fence();
            return Ok(());
        }
        match judge(self.source.call(&self.fence_probe()).await)? {
            Some(refusal) if refusal.is_unsupported => self.warn_of_missing_fence(),
            Some(refusal) => self.block_for(&refusal, steps),
            None => {}
        }
        Ok(())
    }

    async fn probe_schedules(&self) -> Result<()> {
        let source = &self.source;
        let steps = "the cutover and --abort";
        let schedule_id = self.unused_name();

        let list = request!(source, api::ListSchedulesRequest {});
        match source.list_if_supported(list).try_next().await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(error) => {
                self.block_for(&refusal_of(error)?, "every step");
                return Ok(());
            }
        }

        let patch = request!(
            source,
            api::PatchScheduleRequest {
                schedule_id: schedule_id.clone(),
                patch: Some(SchedulePatch::default()),
                identity: IDENTITY.into(),
                request_id: self.new_id()
            }
        );
        self.require(patch, steps).await?;

        let times = request!(
            source,
            api::ListScheduleMatchingTimesRequest {
                schedule_id,
                start_time: time(1),
                end_time: time(2)
            }
        );
        self.require(times, "the cutover").await
    }

    async fn probe_activities(&self) -> Result<()> {
        let source = &self.source;
        let list = request!(
            source,
            api::ListActivityExecutionsRequest {
                query: RUNNING.into()
            }
        );
        match source.list_if_supported(list).try_next().await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(error) => {
                self.block_for(&refusal_of(error)?, "every step");
                return Ok(());
            }
        }

        let terminate = request!(
            source,
            api::TerminateActivityExecutionRequest {
                activity_id: self.unused_name(),
                identity: IDENTITY.into(),
                request_id: self.new_id()
            }
        );
        self.require(terminate, "--finish").await
    }

    /// Warns if `--finish` could not deprecate the namespace. That call has no invalid form, and cannot be undone.
    async fn probe_deprecation(&self) -> Result<()> {
        let consequence = "clients can still start workflows there after --finish";
        let remedy = "revoke their access to the source before --finish";

        // It is tried on another namespace, and only if the source says that there is none of that name: a proxy might
        // replace every name with that of the real one.
        let unused = self.source.for_namespace(self.unused_name());
        let described = call!(unused, api::DescribeNamespaceRequest {}).await;
        let refusal = if described.is_err_and(|error| error.is(&[Code::NotFound])) {
            judge(call!(unused, api::DeprecateNamespaceRequest {}).await)?
        } else {
            // The credentials are for this namespace alone. Updating it needs the same role as deprecating it.
            let update = request!(
                self.source,
                api::UpdateNamespaceRequest {
                    delete_bad_binary: self.unused_name()
                }
            );
            judge(self.source.call(&update).await)?.map(|refusal| Refusal {
                problem: format!(
                    "{}, which needs the same role as DeprecateNamespace",
                    refusal.problem
                ),
                method: "DeprecateNamespace",
                ..refusal
            })
        };
        if let Some(refusal) = refusal {
            self.warn_of(&refusal, consequence, remedy);
            return Ok(());
        }

        // No call tells which cluster is the primary one.
        let described = call!(self.source, api::DescribeNamespaceRequest {}).await?;
        let clusters = described.replication_config.unwrap_or_default().clusters;
        if clusters.len() > 1 {
            self.warn(
                "call",
                "DeprecateNamespace",
                &format!("only the primary cluster allows it. If the source is another one, {consequence}"),
                remedy,
            );
        }
        Ok(())
    }
}
