//! Work outside workflows. A standalone activity that no worker has had is started again under its id. All else must end first.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::activity::v1::ActivityExecutionInfo;
use mainstay_api::temporal::common::v1::{Link, link};
use mainstay_api::temporal::enums::v1::{
    ActivityExecutionStatus, BatchOperationState, PendingActivityState,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;
use mainstay_base::limits::LINKS_MAX;
use mainstay_base::sync::lock;
use tonic::Code;

use crate::finish::REASON;
use crate::passes::{PAUSED, RUNNING};
use crate::server::{Server, call, for_each, found, request, unless};
use crate::switches::is_switched_off;
use crate::{Migration, Result, requests};

const KIND: &str = "standalone activity";
const END_IT: &str = "let it end, or terminate it";

/// An open standalone activity.
struct Activity {
    info: ActivityExecutionInfo,
    /// The rest of its description, from which `info` was taken out.
    description: api::DescribeActivityExecutionResponse,
}

impl Server {
    /// Calls `work` with the id of each running or paused standalone activity, several at a time.
    async fn for_each_activity<'a>(
        &'a self,
        work: &(dyn Fn(String) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        let matching = |query: &str| {
            self.list_if_supported(request!(
                self,
                api::ListActivityExecutionsRequest {
                    query: query.into()
                }
            ))
        };
        // Older servers do not know this status.
        let paused = matching(PAUSED)
            .filter_map(|item| async { unless(item, &[Code::InvalidArgument]).transpose() });
        let listed = matching(RUNNING).chain(paused);
        for_each(listed.map_ok(|info| info.activity_id).boxed(), work).await
    }

    /// Whether the latest run of an activity is a copy of this one.
    async fn has_copy(&self, activity_id: &str, original: &Link) -> Result<bool> {
        let described = call!(
            self,
            api::DescribeActivityExecutionRequest {
                activity_id: activity_id.into()
            }
        )
        .await;
        Ok(found(described)?
            .and_then(|description| description.info)
            .is_some_and(|info| info.links.contains(original)))
    }

    /// Describes the latest run of an activity, with its input. `None` unless it is running or paused.
    async fn open_activity(&self, id: &str) -> Result<Option<Activity>> {
        let described = found(
            call!(
                self,
                api::DescribeActivityExecutionRequest {
                    activity_id: id.into(),
                    include_input: true
                }
            )
            .await,
        )?;
        let is_open = |info: &ActivityExecutionInfo| {
            matches!(
                info.status(),
                ActivityExecutionStatus::Running | ActivityExecutionStatus::Paused
            )
        };
        let Some(mut description) = described else {
            return Ok(None);
        };
        let info = description.info.take().filter(is_open);
        Ok(info.map(|info| Activity { info, description }))
    }
}

impl Migration {
    /// Deletes the copies of activities that have ended at the source, and copies those that are open.
    pub(crate) async fn copy_activities(&self) -> Result<()> {
        lock(&self.report).standalone_activities = 0;

        let remove_if_gone = |id: String| async move {
            if self.source.open_activity(&id).await?.is_none() {
                self.remove_activity(&id).await
            } else {
                Ok(())
            }
        };
        if !self.options.is_dry_run {
            self.target
                .for_each_activity(&|id| remove_if_gone(id).boxed())
                .await?;
        }

        self.source
            .for_each_activity(&|id| self.copy_activity(id).boxed())
            .await
    }

    /// Deletes the target's open run of an activity, if it has one.
    async fn remove_activity(&self, id: &str) -> Result<()> {
        let Some(Activity { info: copy, .. }) = self.target.open_activity(id).await? else {
            return Ok(());
        };

        // Once another command has opened the target, this may be a user's activity.
        self.ensure_in_charge().await?;
        found(
            call!(
                self.target,
                api::DeleteActivityExecutionRequest {
                    activity_id: id.into(),
                    run_id: copy.run_id
                }
            )
            .await,
        )
        .map(drop)
    }

    /// Starts an open activity of the source at the target. Repeating this changes nothing, because the
    /// request id is the source's run id.
    async fn copy_activity(&self, id: String) -> Result<()> {
        // The activity may have ended since it was listed.
        let Some(activity) = self.source.open_activity(&id).await? else {
            return Ok(());
        };
        lock(&self.report).standalone_activities += 1;
        self.note_queues([activity.info.task_queue.clone()].into())
            .await?;

        // A dry run gets this far, so that it reports the same blockers.
        let Some(start) = self.start_request_or_block(activity) else {
            return Ok(());
        };
        if self.options.is_dry_run {
            return Ok(());
        }

        let mut started = self.target.call(&start).await;
        if started
            .as_ref()
            .is_err_and(|error| error.is(&[Code::AlreadyExists]))
        {
            // The copy of an earlier run is in the way.
            self.remove_activity(&id).await?;
            started = self.target.call(&start).await;
        }
        self.block_if_refused(KIND, &id, started)
    }

    /// Builds the request that starts an activity at the target. Reports a blocker and returns `None` if a
    /// new start would lose some of its state.
    fn start_request_or_block(
        &self,
        activity: Activity,
    ) -> Option<api::StartActivityExecutionRequest> {
        let Activity { info, description } = activity;
        let is_untouched = info.run_state() == PendingActivityState::Scheduled && info.attempt <= 1;
        let problem = if is_untouched {
            self.callback_problem(&info, &description)
        } else {
            Some("a worker has had it at the source, or it is paused")
        };
        if let Some(problem) = problem {
            self.block(KIND, &info.activity_id, problem, END_IT);
            return None;
        }

        // The copy gets a run id of its own, so only a link to the original tells it from another run with this id.
        let original = (info.links.len() < LINKS_MAX).then(|| self.link_to(&info));
        let mut start = api::StartActivityExecutionRequest {
            namespace: self.target.namespace.clone(),
            identity: IDENTITY.into(),
            request_id: info.run_id.clone(),
            ..requests::start_activity(info, description, self.now_ns())
        };
        start.links.extend(original);
        Some(start)
    }

    /// A copy has a run id of its own, so only this link tells it from another run with the same activity id.
    fn link_to(&self, original: &ActivityExecutionInfo) -> Link {
        let activity = link::Activity {
            namespace: self.options.source.clone(),
            activity_id: original.activity_id.clone(),
            run_id: original.run_id.clone(),
        };
        Link {
            variant: Some(link::Variant::Activity(activity)),
        }
    }

    /// Terminates the source's standalone activities. Those that clients have started there after the cutover to the
    /// target are started at the target first. One that cannot be moved stays, and is reported as a blocker.
    pub(crate) async fn terminate_activities(&self) -> Result<()> {
        let terminate = |activity_id: String| async move {
            let Some(activity) = self.source.open_activity(&activity_id).await? else {
                return Ok(());
            };
            // An activity is late if it was scheduled after the source's clients should have stopped.
            let is_late =
                time_ns(activity.info.schedule_time.as_ref()) > lock(&self.record).stopped_ns;
            let original = self.link_to(&activity.info);
            let Some(start) = self.start_request_or_block(activity) else {
                return Ok(());
            };

            if is_late {
                if let refused @ Err(_) = self.target.call(&start).await {
                    return self.block_if_refused(KIND, &activity_id, refused);
                }
                lock(&self.report).delivered_requests += 1;
            } else if !self.target.has_copy(&activity_id, &original).await? {
                // The activity may be late all the same, if the source's clock is behind. Or the target has deleted its
                // copy, or has a later run of it. These cases look alike, so the operator must decide.
                let remedy = "start it there unless it has already run there; then terminate it at the source";
                self.block(
                    KIND,
                    &activity_id,
                    "it waits at the source, and the target does not have it",
                    remedy,
                );
                return Ok(());
            }

            let has_callbacks = !start.completion_callbacks.is_empty();
            if has_callbacks && !self.has_copy_reported(&activity_id).await? {
                self.block(
                    KIND,
                    &activity_id,
                    "its termination at the source would send its callbacks before its copy has",
                    "repeat the command when it has ended at the target",
                );
                return Ok(());
            }

            found(
                call!(
                    self.source,
                    api::TerminateActivityExecutionRequest {
                        activity_id,
                        run_id: start.request_id,
                        identity: IDENTITY.into(),
                        reason: REASON.into(),
                        request_id: self.new_id()
                    }
                )
                .await,
            )
            .map(drop)
        };
        self.source
            .for_each_activity(&|id| terminate(id).boxed())
            .await
    }

    /// Reports running standalone Nexus operations and batch jobs as blockers, since they cannot be copied.
    pub(crate) async fn check_jobs(&self) -> Result<()> {
        let source = &self.source;
        let mut operations = source.list_if_supported(request!(
            source,
            api::ListNexusOperationExecutionsRequest {
                query: RUNNING.into()
            }
        ));
        while let Some(operation) = operations.try_next().await? {
            self.block(
                "standalone Nexus operation",
                &operation.operation_id,
                "it is running",
                END_IT,
            );
        }

        let mut jobs = source.list(request!(source, api::ListBatchOperationsRequest {}));
        loop {
            match jobs.try_next().await {
                Ok(Some(job)) if job.state() == BatchOperationState::Running => {
                    self.block("batch job", &job.job_id, "it is running", END_IT);
                }
                Ok(Some(_)) => {}
                Ok(None) => return Ok(()),
                Err(error) if is_switched_off(&error) => return self.report_hidden_jobs().await,
                Err(error) if error.is(&[Code::Unimplemented]) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}
