//! What a migration between Mainstays does for close notices and kept runs. The rules themselves move with the namespace's data.
//!
//! Until `--finish` the source still has every run as open. It would report the timeout of a run that has completed at the
//! target, and then the termination of each. So it is told that the namespace has moved.

use futures_util::{FutureExt, StreamExt};
use mainstay_api::admin::{GetRunRetentionRequest, ListTaskQueueLimitsRequest};
use mainstay_api::close_rules::{
    self, Data, KEPT_ATTRIBUTE, MOVED_TO, NOTICE_PREFIX, PENDING_FILTER, SECRET, TASK_QUEUE, URL,
};
use mainstay_api::log::{KeepRun, import_copy::Change};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::namespace::v1::{NamespaceConfig, UpdateNamespaceInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{time, time_ns};
use mainstay_base::features;
use mainstay_base::sync::lock;
use tonic::Code;

use crate::passes::SETTLE_TIMEOUT;
use crate::runs::Pass;
use crate::server::{Server, call, for_each, found, request, unless};
use crate::settings::NOT_MAINSTAY;
use crate::{Migration, Result};

/// The blocker if [`Migration::resume_source_rules`] fails.
pub(crate) const RULES_STAY_OFF: &str =
    "close notices and retention rules may stay off at the source";

impl Server {
    /// The data of its namespace. `None` if there is no such namespace.
    async fn data(&self) -> Result<Option<Data>> {
        let response = call!(self, api::DescribeNamespaceRequest {}).await;
        let described = unless(response, &[Code::NotFound])?;
        Ok(described.map(|described| described.namespace_info.unwrap_or_default().data))
    }
}

impl Migration {
    /// Has the source stop obeying its rules. It makes no further notice, and keeps the runs that close for at least the
    /// namespace's own retention, so that `--finish` can still compare them with their copies.
    pub(crate) async fn suspend_source_rules(&self) -> Result<()> {
        if !self.set_moved_to(&self.options.target).await? {
            return Ok(());
        }
        // An abort that has overtaken this command may have come too early to undo that.
        Box::pin(self.unless_aborted(Ok(()))).await
    }

    /// Has the source obey its rules again.
    pub(crate) async fn resume_source_rules(&self) -> Result<()> {
        self.set_moved_to("").await.map(drop)
    }

    /// Returns whether it has changed the source.
    async fn set_moved_to(&self, moved_to: &str) -> Result<bool> {
        let Some(data) = self.source_rules().await? else {
            return Ok(false);
        };
        if close_rules::value(&data, MOVED_TO).unwrap_or_default() == moved_to {
            return Ok(false);
        }

        let update_info = Some(UpdateNamespaceInfo {
            data: Data::from([(MOVED_TO.to_owned(), moved_to.to_owned())]),
            ..UpdateNamespaceInfo::default()
        });
        self.ensure_in_charge().await?;
        call!(self.source, api::UpdateNamespaceRequest { update_info }).await?;
        Ok(true)
    }

    /// The source's data, if it has rules. The target has a copy, so a source without rules is not asked.
    async fn source_rules(&self) -> Result<Option<Data>> {
        let copied = self.target.data().await?;
        if copied.is_some_and(|data| !close_rules::mentions_rules(&data)) {
            return Ok(None);
        }
        Ok(self
            .source
            .data()
            .await?
            .filter(close_rules::mentions_rules))
    }

    /// Reports a blocker if the target would refuse the URL of the source's notices, or their secret. It changes nothing.
    /// `data` and `config` are those of the source's namespace.
    ///
    /// No call shows the target's allowlist. So this sends the URL together with a task queue, which the target always
    /// refuses, but only after it has checked each entry.
    pub(crate) async fn probe_notice_url(
        &self,
        mut data: Data,
        config: &NamespaceConfig,
    ) -> Result<()> {
        // An earlier release knows no notices, and would store the entries.
        let would_refuse_both = lock(&self.target_limits).feature_level >= features::CLOSE_RULES;
        if close_rules::value(&data, URL).is_none() || !would_refuse_both {
            return Ok(());
        }

        data.retain(|key, _| [URL, SECRET].contains(&key.as_str()));
        data.insert(TASK_QUEUE.to_owned(), "probe".to_owned());
        let response = if self.target_id.is_empty() {
            let register = request!(
                self.target,
                api::RegisterNamespaceRequest {
                    data,
                    workflow_execution_retention_period: config.workflow_execution_retention_ttl
                }
            );
            self.target.call(&register).await.map(drop)
        } else {
            let update_info = Some(UpdateNamespaceInfo {
                data,
                ..UpdateNamespaceInfo::default()
            });
            let update = request!(self.target, api::UpdateNamespaceRequest { update_info });
            self.target.call(&update).await.map(drop)
        };
        let Err(error) = response else {
            return Ok(());
        };

        // Only the refusal of a single entry begins with its key.
        let refusal = error.refusal()?;
        if refusal.starts_with(NOTICE_PREFIX) {
            self.block(
                "namespace",
                &self.options.source,
                &format!("the target refuses it: {refusal}"),
                "allow the URL at the target, and use the role admin at the source. \
                 If a Nexus endpoint allows the URL, only --prepare can tell",
            );
        }
        Ok(())
    }

    /// Reports a blocker while the source has notices to deliver. They do not move, and would end with the source.
    pub(crate) async fn check_pending_notices(&self) -> Result<()> {
        if self.source_rules().await?.is_none() {
            return Ok(());
        }

        // A server that has no notices does not know the attribute.
        let query = PENDING_FILTER.to_owned();
        let response = call!(self.source, api::CountWorkflowExecutionsRequest { query }).await;
        let pending = unless(response, &[Code::InvalidArgument])?.unwrap_or_default();
        if pending.count > 0 {
            self.block(
                "namespace",
                &self.options.source,
                &format!("close notices that the source has yet to deliver: {}", pending.count),
                "see that their target accepts them, and repeat the command; or add --accept-leftovers",
            );
        }
        Ok(())
    }

    /// Copies the runs that the source keeps beyond their retention, however long ago they closed, and has the target keep
    /// them as long. It must follow the final pass, since a new copy of a run is not kept.
    pub(crate) async fn copy_kept_runs(&self) -> Result<()> {
        let is_mainstay = call!(self.source, ListTaskQueueLimitsRequest {}).await;
        if unless(is_mainstay, &NOT_MAINSTAY)?.is_none() {
            return Ok(());
        }

        // A range is looked up in an index, so this does not lengthen the pause of a large namespace.
        let now = time(self.now_ns()).unwrap_or_default();
        let query = format!("{KEPT_ATTRIBUTE} > '{now}'");
        let kept = self
            .source
            .list(request!(
                self.source,
                api::ListWorkflowExecutionsRequest { query }
            ))
            // Earlier releases do not know the attribute.
            .filter_map(|item| async { unless(item, &[Code::InvalidArgument]).transpose() })
            .boxed();

        let pass = Pass::Final(self.host.uptime() + SETTLE_TIMEOUT.get());
        for_each(kept, &|info| {
            self.copy_kept_run(info.execution.unwrap_or_default(), pass)
                .boxed()
        })
        .await
    }

    async fn copy_kept_run(&self, run: WorkflowExecution, pass: Pass) -> Result<()> {
        if self.copy_of(&run).await?.is_none() {
            self.copy_run(run.clone(), pass).await?;
        }
        // It is skipped, or a warning or a blocker says why it has no copy.
        if self.copy_of(&run).await?.is_none() {
            return Ok(());
        }

        let read = call!(
            self.source,
            GetRunRetentionRequest {
                workflow_id: run.workflow_id.clone(),
                run_id: run.run_id.clone()
            }
        );
        let Some(retention) = found(read.await)? else {
            return Ok(());
        };

        let keep = KeepRun {
            run_id: run.run_id,
            until_ns: time_ns(retention.kept_until_time.as_ref()),
        };
        let kept = self.import(&run.workflow_id, Change::KeptRun(keep)).await;
        self.block_if_refused("workflow", &run.workflow_id, kept)
    }
}
