//! Passes over the lists of runs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, ready, try_join};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use mainstay_api::migration::MARKER;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{time, time_ns};
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use tonic::Code;
use xxhash_rust::xxh3::xxh3_64;

use crate::estimate::Sample;
use crate::list_lag::is_marker;
use crate::runs::{Pass, execution};
use crate::server::{Items, Server, call, for_each, request, unless};
use crate::{Migration, Progress, Result};

/// The least time that the source's lists get to show a change.
pub(crate) const LIST_LAG: Knob<Duration> =
    Knob::near("migration: lag of lists", Duration::from_secs(3));
/// Runs that closed so long before the last pass are listed again.
const OVERLAP: Knob<Duration> = Knob::near(
    "migration: overlap of closed runs",
    Duration::from_secs(300),
);
/// How long to wait for the source to come to rest. Longer than the longest workflow task timeout.
pub(crate) const SETTLE_TIMEOUT: Knob<Duration> =
    Knob::near("migration: settle within", Duration::from_secs(130));
const PAGE_SIZE: Knob<i32> = Knob::new("migration: runs in a page", 200, &[1, 3]);
const BUCKETS: Knob<usize> = Knob::new("migration: buckets of a digest", 1 << 14, &[1, 2]);
/// How often the final pass lists the source again while it finds new workflows.
const ROUNDS_MAX: usize = 10;
pub(crate) const RUNNING: &str = "ExecutionStatus = 'Running'";
pub(crate) const PAUSED: &str = "ExecutionStatus = 'Paused'";

/// Which runs of a namespace to list.
#[derive(Clone, Copy)]
pub(crate) enum RunList {
    Open,
    /// Those that closed at or after this time, in nanoseconds since 1970.
    ClosedSince(i64),
}

impl RunList {
    fn query(self) -> String {
        match self {
            Self::Open => RUNNING.into(),
            // Temporal's SQL stores give open runs a close time in the year 9999, and older servers do not know the status of paused ones.
            Self::ClosedSince(ns) => {
                let since = time(ns.max(1)).unwrap_or_default();
                format!(
                    "CloseTime >= '{since}' AND CloseTime < '2200-01-01T00:00:00Z' AND ExecutionStatus != 'Running'"
                )
            }
        }
    }
}

impl Server {
    /// Lists runs, without the migration's own markers. The open ones include those that are paused.
    pub(crate) fn runs(&self, list: RunList) -> Items<'_, WorkflowExecutionInfo> {
        let matching = |query| {
            self.list(request!(
                self,
                api::ListWorkflowExecutionsRequest {
                    query,
                    page_size: PAGE_SIZE.get()
                }
            ))
            .try_filter(|info| ready(!is_marker(info)))
            .boxed()
        };
        let RunList::Open = list else {
            return matching(list.query());
        };

        // Older servers do not know the status `Paused`, and reject the query.
        let paused = matching(PAUSED.into())
            .filter_map(|item| async { unless(item, &[Code::InvalidArgument]).transpose() });
        matching(list.query()).chain(paused).boxed()
    }

    /// For each bucket, the sum of the hashes of its open runs.
    async fn digest(&self) -> Result<Vec<u64>> {
        let mut sums = vec![0_u64; BUCKETS.get()];
        let mut listed = self.runs(RunList::Open);
        while let Some(info) = listed.try_next().await? {
            let (bucket, hash) = bucket_of(&info.execution.unwrap_or_default());
            sums[bucket] = sums[bucket].wrapping_add(hash);
        }
        Ok(sums)
    }
}

/// The bucket of a run in a digest, and the hash that it adds there.
fn bucket_of(run: &WorkflowExecution) -> (usize, u64) {
    let hash = xxh3_64(run.run_id.as_bytes());
    (hash as usize % BUCKETS.get(), hash)
}

impl Migration {
    /// Counts runs of the source. Unlike [`Server::runs`], it leaves paused runs out of the open ones.
    ///
    /// Counts serve only the progress, the estimate and the report. So one that fails gives 0 and a warning.
    pub(crate) async fn count(&self, list: RunList) -> u64 {
        if self.has_count_failed.load(Ordering::Relaxed) {
            return 0;
        }

        let query = match list {
            RunList::Open => list.query(),
            RunList::ClosedSince(_) => format!("{} AND WorkflowType != '{MARKER}'", list.query()),
        };
        let counted = call!(self.source, api::CountWorkflowExecutionsRequest { query });
        if let Some(response) = self.briefly(counted).await {
            return response.count.max(0).unsigned_abs();
        }

        self.has_count_failed.store(true, Ordering::Relaxed);
        self.warn(
            "namespace",
            &self.options.source,
            "the source does not count its runs, so the progress, the estimate and the number of closed runs are too low",
            "none is needed: all runs are copied",
        );
        0
    }

    /// Calls `work` for the source's runs, several at a time, and shows the progress. Returns how many
    /// runs there were.
    pub(crate) async fn for_each_run<'a>(
        &'a self,
        list: RunList,
        work: &(dyn Fn(WorkflowExecutionInfo) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<u64> {
        let subject = if matches!(list, RunList::Open) {
            "open runs"
        } else {
            "closed runs"
        };
        let total = self.count(list).await;
        let started_at = self.host.uptime();
        let count = AtomicU64::new(0);

        for_each(self.source.runs(list), &|info| {
            let done = count.fetch_add(1, Ordering::Relaxed);
            let seconds = (self.host.uptime() - started_at).as_secs_f64()
                * total.saturating_sub(done) as f64
                / done.max(1) as f64;
            let time_left = Duration::try_from_secs_f64(seconds).unwrap_or_default();
            self.host.show(Progress {
                namespace: &self.options.source,
                subject,
                done,
                total,
                time_left,
            });
            work(info)
        })
        .await?;
        Ok(count.into_inner())
    }

    /// A time before the last whole pass began.
    pub(crate) fn last_pass_ns(&self) -> i64 {
        lock(&self.record)
            .closed_until_ns
            .saturating_sub(OVERLAP.get().as_nanos() as i64)
    }

    /// The closed runs that the user wants, and that earlier passes may have missed.
    pub(crate) fn recently_closed(&self) -> RunList {
        RunList::ClosedSince(self.last_pass_ns().max(lock(&self.record).closed_since_ns))
    }

    /// Copies runs while the source still works. Returns how long the open runs took, for the estimate of
    /// the pause.
    pub(crate) async fn copy_runs_ahead(&self) -> Result<Sample> {
        let listed_until_ns = self.source_time().await?;
        self.copy_closed(Pass::Ahead).await?;

        // Open runs come last, so that as few as possible change until the final pass.
        let started_at = self.host.uptime();
        let calls_before = self.source.calls();
        self.copy_open(Pass::Ahead).await?;
        let sample = Sample {
            took: self.host.uptime() - started_at,
            calls: self.source.calls() - calls_before,
        };

        self.end_pass(listed_until_ns).await?;
        Ok(sample)
    }

    /// Makes the final pass: copies the runs of the source, whose workers and clients are stopped, and lists it again
    /// until no new workflow appears. Reports a blocker if they still appear after `ROUNDS_MAX` rounds.
    pub(crate) async fn copy_runs_finally(&self) -> Result<()> {
        // `end_pass` stores this time, so that a later pass need not list the runs that closed long before it.
        let listed_until_ns = self.source_time().await?;
        let pass = Pass::Final(self.host.uptime() + SETTLE_TIMEOUT.get());

        let correction_ns = self.clock_correction_ns();

        // The rounds below need lists that show the last changes before the source was stopped.
        try_join(self.copy_open(pass), self.await_lists()).await?;

        // The wait may have shown that this machine's clock is wrong. Then the runs were held against a wrong time of the
        // cutover, and a worker that still uses the source may have gone unnoticed.
        if self.redate_cutover(correction_ns).await? {
            self.copy_open(pass).await?;
        }

        for _ in 0..ROUNDS_MAX {
            // Copy the runs that are open on one side only, and then those that have closed since the last pass.
            let has_new_open = self.copy_differences(pass).await?;
            let has_new_closed = self.copy_closed(pass).await?;
            if !(has_new_open || has_new_closed) || self.is_blocked() {
                return self.end_pass(listed_until_ns).await;
            }
            sometimes!("migration: lists are read once more");
            self.host.sleep(LIST_LAG.get()).await;
        }

        self.block(
            "namespace",
            &self.options.source,
            "its lists keep showing new workflows",
            "wait for the source's visibility store, and repeat the command",
        );
        Ok(())
    }

    /// A time that the source's clock has reached, although it may be behind ours.
    async fn source_time(&self) -> Result<i64> {
        let now_ns = self.now_ns();
        let mut latest_ns = 0;
        for list in [RunList::Open, self.recently_closed()] {
            let newest = self.source.runs(list).try_next().await?;
            let newest_time = newest.and_then(|info| info.close_time.or(info.start_time));
            latest_ns = latest_ns.max(time_ns(newest_time.as_ref()));
        }
        Ok(latest_ns.min(now_ns))
    }

    /// Counts the closed runs for the report, and persists that those up to `listed_until_ns` were listed.
    async fn end_pass(&self, listed_until_ns: i64) -> Result<()> {
        let all_closed = RunList::ClosedSince(lock(&self.record).closed_since_ns);
        let closed = self.count(all_closed).await;
        lock(&self.report).closed_runs = closed;

        // After a blocker, the next pass must list the same closed runs again.
        if self.is_blocked() && !self.options.is_dry_run {
            return Ok(());
        }
        self.update(&|record| record.closed_until_ns = listed_until_ns)
            .await
    }

    /// Brings the copy of every open run of the source up to date.
    async fn copy_open(&self, pass: Pass) -> Result<()> {
        let stale_rows = &AtomicU64::new(0);
        let copy = |info: WorkflowExecutionInfo| async move {
            let copied = self.copy_run(info.execution.unwrap_or_default(), pass);
            if copied.await?.has_ended {
                stale_rows.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };

        let rows = self
            .for_each_run(RunList::Open, &|info| copy(info).boxed())
            .await?;
        lock(&self.report).open_runs = rows - stale_rows.load(Ordering::Relaxed);
        Ok(())
    }

    /// Copies the runs that have closed since the last pass, unless the target has them as closed already. Returns
    /// whether a workflow was new to the target.
    async fn copy_closed(&self, pass: Pass) -> Result<bool> {
        let has_new_workflow = &AtomicBool::new(false);
        let copy = |info: WorkflowExecutionInfo| async move {
            let run = info.execution.unwrap_or_default();
            let latest = execution(&run.workflow_id, "");
            let closed_current = self
                .copy_of(&latest)
                .await?
                .filter(|current| !current.is_open());
            if closed_current
                .as_ref()
                .is_some_and(|current| current.id == run)
            {
                return Ok(());
            }

            let lacks_closed_copy = self.copy_of(&run).await?.is_none_or(|copy| copy.is_open());
            let is_current_older = closed_current.is_some_and(|current| {
                time_ns(current.info.start_time.as_ref()) < time_ns(info.start_time.as_ref())
            });
            if lacks_closed_copy {
                let copied = self.copy_run(run, pass).await?;
                has_new_workflow.fetch_or(copied.has_new_workflow, Ordering::Relaxed);
            } else if is_current_older {
                // The run was copied while its predecessor's copy was still open, so it did not become current.
                self.copy_run(latest, pass).await?;
            }
            Ok(())
        };

        self.for_each_run(self.recently_closed(), &|info| copy(info).boxed())
            .await?;
        Ok(has_new_workflow.load(Ordering::Relaxed))
    }

    /// Copies the runs that are open on one side only. Each side's digest hashes its open runs into buckets, and only
    /// the runs in buckets that differ are looked at, so no set of all ids is needed. Returns whether a workflow was
    /// new to the target.
    async fn copy_differences(&self, pass: Pass) -> Result<bool> {
        let source = &self.source.digest().await?;
        let target = &self.target.digest().await?;
        let has_new_workflow = &AtomicBool::new(false);
        let copy = |run: WorkflowExecution| async move {
            let (bucket, _) = bucket_of(&run);
            if source[bucket] != target[bucket] {
                let copied = self.copy_run(run, pass).await?;
                has_new_workflow.fetch_or(copied.has_new_workflow, Ordering::Relaxed);
            }
            Ok(())
        };

        if source != target {
            let both = self
                .target
                .runs(RunList::Open)
                .chain(self.source.runs(RunList::Open))
                .boxed();
            for_each(both, &|info| {
                copy(info.execution.unwrap_or_default()).boxed()
            })
            .await?;
        }
        Ok(has_new_workflow.load(Ordering::Relaxed))
    }
}
