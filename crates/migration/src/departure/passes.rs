//! Passes of the way back over the source's runs. Mainstay's lists do not lag, so under the hold one pass sees every run.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{nanos, time, time_ns};
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};

use super::Departure;
use crate::runs::{Run, execution};
use crate::server::{Items, call, for_each, found, request};
use crate::temporal_admin::RefreshWorkflowTasksRequest;
use crate::{Progress, Result};

/// Runs that closed so long before the last pass are listed again, since the clocks of the shards differ.
const OVERLAP: Knob<Duration> = Knob::near(
    "departure: overlap of closed runs",
    Duration::from_secs(300),
);
/// A closed run whose retention ends so soon is not copied, since the target would delete it before it is compared.
const EXPIRY_MARGIN: Knob<Duration> =
    Knob::near("departure: margin of retention", Duration::from_secs(60));
pub(super) const OPEN: &str = "(ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')";
/// Lists hide a workflow with this attribute unless their filter names it. These three divisions are not workflows.
const HIDDEN: &str = "TemporalNamespaceDivision IS NOT NULL AND TemporalNamespaceDivision != 'TemporalScheduler' \
     AND TemporalNamespaceDivision != 'TemporalBatcher' AND TemporalNamespaceDivision != 'TemporalNexusOperation'";

/// The calls to the target for an open run: two descriptions, two for its import, and three to read it back.
const CALLS_PER_RUN: u64 = 7;
/// Fewer calls show the target's latency, and not its throughput.
const SAMPLE_CALLS_MIN: u64 = 100;
/// The default timeout of a workflow task, which a stopped worker may have left.
const TASK_TIMEOUT_SECONDS: f64 = 10.0;

/// How long the target took for so many calls.
pub(super) struct Sample {
    took: Duration,
    calls: u64,
}

impl Departure {
    /// The source's runs that match a filter, hidden or not.
    fn runs_where(&self, filter: &str) -> Items<'_, WorkflowExecution> {
        let source = &self.migration.source;
        let matching = |query: String| {
            source.list(request!(
                source,
                api::ListWorkflowExecutionsRequest { query }
            ))
        };
        matching(filter.into())
            .chain(matching(format!("{filter} AND {HIDDEN}")))
            .map_ok(|info| info.execution.unwrap_or_default())
            .boxed()
    }

    pub(super) fn open_runs(&self) -> Items<'_, WorkflowExecution> {
        self.runs_where(OPEN)
    }

    pub(super) fn runs_closed_since(&self, since_ns: i64) -> Items<'_, WorkflowExecution> {
        self.runs_where(&closed_since(since_ns))
    }

    /// The time from which closed runs are wanted, and may not have been copied.
    pub(super) fn uncopied_since_ns(&self) -> i64 {
        let overlap_ns = OVERLAP.get().as_nanos() as i64;
        self.recorded(|record| {
            let listed_until_ns = record.closed_until_ns.saturating_sub(overlap_ns);
            listed_until_ns.max(record.closed_since_ns)
        })
    }

    async fn count_where(&self, query: &str) -> Result<u64> {
        let query = query.into();
        let counted = call!(
            self.migration.source,
            api::CountWorkflowExecutionsRequest { query }
        );
        Ok(counted.await?.count.max(0).unsigned_abs())
    }

    /// Calls `work` for the source's runs that match a filter, several at a time, and shows the progress. Returns how many
    /// runs there were.
    async fn for_each_run<'a>(
        &'a self,
        subject: &'static str,
        filter: &str,
        work: &'a (dyn Fn(Box<Run>) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<u64> {
        let host = &self.migration.host;
        let total = self.count_where(filter).await?;
        let started_at = host.uptime();

        let mut done = 0_u64;
        let listed = self.runs_where(filter).inspect_ok(|_| {
            let share_left = total.saturating_sub(done) as f64 / done.max(1) as f64;
            host.show(Progress {
                namespace: &self.migration.options.source,
                subject,
                done,
                total,
                time_left: (host.uptime() - started_at).mul_f64(share_left),
            });
            done += 1;
        });

        let describe_and_work = |id: WorkflowExecution| async move {
            match self.migration.source.describe(&id).await? {
                Some(run) => work(run).await,
                None => Ok(()),
            }
        };
        for_each(listed.boxed(), &|id| describe_and_work(id).boxed()).await?;
        Ok(done)
    }

    /// The names of the source's custom search attributes.
    async fn attribute_names(&self) -> Result<BTreeSet<String>> {
        let listed = call!(self.migration.source, ListSearchAttributesRequest {}).await?;
        Ok(listed.custom_attributes.into_keys().collect())
    }

    /// Looks for the blockers and losses of the open runs, while the source works.
    pub(super) async fn check_open_runs(&self) -> Result<()> {
        let attributes = &self.attribute_names().await?;
        let check = |run: Box<Run>| async move {
            let _memory = self.reserve_for(&run).await;
            self.read_movable(&run, attributes).await?;
            if run.is_open() {
                self.name_losses(&run);
            }
            Ok(())
        };

        let count = self
            .for_each_run("open runs", OPEN, &|run| check(run).boxed())
            .await?;
        lock(&self.migration.report).open_runs = count;
        Ok(())
    }

    /// How long the target keeps a closed run. It gets the source's retention, unless it has a longer one. That matters for
    /// the runs that a rule or an operator keeps beyond the source's.
    async fn retention_at_target_ns(&self) -> Result<i64> {
        let retention_ns = |described: api::DescribeNamespaceResponse| {
            let config = described.config.unwrap_or_default();
            nanos(config.workflow_execution_retention_ttl.as_ref())
        };

        let source = call!(self.migration.source, api::DescribeNamespaceRequest {}).await?;
        let target = self.target_namespace().await?;
        Ok(retention_ns(source).max(target.map_or(0, retention_ns)))
    }

    /// Copies the runs that have closed since the last pass. They never change, so the source may work meanwhile. In a dry run
    /// or after a blocker they are only checked.
    pub(super) async fn copy_closed_runs(&self) -> Result<Sample> {
        let migration = &self.migration;
        let listed_until_ns = migration.now_ns();
        let started_at = migration.host.uptime();
        let calls_before = migration.target.calls();

        let attributes = &self.attribute_names().await?;
        let kept_ns = self.retention_at_target_ns().await? - EXPIRY_MARGIN.get().as_nanos() as i64;

        let only_checks = self.is_dry_run() || self.is_blocked();
        let copy = |run: Box<Run>| async move {
            let age_ns = migration
                .now_ns()
                .saturating_sub(time_ns(run.info.close_time.as_ref()));
            if age_ns > kept_ns.max(EXPIRY_MARGIN.get().as_nanos() as i64) {
                return Ok(());
            }
            if !only_checks {
                return self.copy_run(&run, attributes).await;
            }
            let _memory = self.reserve_for(&run).await;
            self.read_movable(&run, attributes).await.map(drop)
        };
        let filter = closed_since(self.uncopied_since_ns());
        self.for_each_run("closed runs", &filter, &|run| copy(run).boxed())
            .await?;

        let wanted = closed_since(self.recorded(|record| record.closed_since_ns));
        let count = self.count_where(&wanted).await?;
        lock(&migration.report).closed_runs = count;

        // After a blocker, the next pass must list the same runs again.
        if !self.is_blocked() {
            self.update(&|record| record.closed_until_ns = listed_until_ns)
                .await?;
        }
        Ok(Sample {
            took: migration.host.uptime() - started_at,
            calls: migration.target.calls() - calls_before,
        })
    }

    /// Imports the open runs of the held source.
    pub(super) async fn copy_open_runs(&self) -> Result<()> {
        let attributes = &self.attribute_names().await?;
        let copy = |run: Box<Run>| async move {
            self.name_losses(&run);
            self.copy_run(&run, attributes).await
        };

        let count = self
            .for_each_run("open runs", OPEN, &|run| copy(run).boxed())
            .await?;
        lock(&self.migration.report).open_runs = count;
        Ok(())
    }

    /// Has the copies that have closed during the import tell their parents and children again. A timeout may have closed one
    /// before those were imported, and Temporal drops a message to a run that it does not have.
    pub(super) async fn mend_relations(&self) -> Result<()> {
        let target = &self.migration.target;
        let refresh_if_closed = |id: WorkflowExecution| async move {
            let Some(copy) = target.describe(&id).await?.filter(|copy| !copy.is_open()) else {
                return Result::Ok(());
            };
            sometimes!("departure: copy has closed during the import");
            let refresh = RefreshWorkflowTasksRequest {
                execution: Some(copy.id.clone()),
                namespace_id: self.recorded(|record| record.target_namespace_id.clone()),
            };
            found(target.call(&refresh).await).map(drop)
        };

        let mend = |run: Box<Run>| async move {
            if !run.description.pending_children.is_empty() {
                refresh_if_closed(run.id.clone()).await?;
            }
            // It is the last run of a child's chain that tells the parent.
            if run.info.parent_execution.is_some() {
                refresh_if_closed(execution(&run.id.workflow_id, "")).await?;
            }
            Ok(())
        };
        self.for_each_run("parents and children", OPEN, &|run| mend(run).boxed())
            .await
            .map(drop)
    }

    /// Reports as blockers the source's open runs that the target does not have.
    pub(super) async fn check_nothing_left(&self) -> Result<()> {
        let check = |run: Box<Run>| async move {
            if self.migration.target.describe(&run.id).await?.is_none() {
                self.block_run(
                    &run,
                    &format!("the target does not have its run {}", run.id.run_id),
                    "if it has closed and been deleted there, add --accept-leftovers; otherwise go back with --abort --accept-repeats",
                );
            }
            Ok(())
        };

        let count = self
            .for_each_run("open runs", OPEN, &|run| check(run).boxed())
            .await?;
        lock(&self.migration.report).open_runs = count;
        Ok(())
    }

    /// Estimates the time from the hold until the target is open. `sample` is of the import of the closed runs.
    pub(super) fn estimate_pause(&self, sample: &Sample) {
        let mut per_call = 1.0 / f64::from(self.migration.options.rate.get());
        if sample.calls >= SAMPLE_CALLS_MIN {
            per_call = per_call.max(sample.took.as_secs_f64() / sample.calls as f64);
        }

        let mut report = lock(&self.migration.report);
        let calls = CALLS_PER_RUN * (report.open_runs + report.schedules);
        report.estimated_pause_seconds = Some(calls as f64 * per_call + TASK_TIMEOUT_SECONDS);
    }
}

/// The filter for the runs that closed at or after a time.
fn closed_since(since_ns: i64) -> String {
    let since = time(since_ns.max(1)).unwrap_or_default();
    format!(
        "CloseTime >= '{since}' AND ExecutionStatus != 'Running' AND ExecutionStatus != 'Paused'"
    )
}
