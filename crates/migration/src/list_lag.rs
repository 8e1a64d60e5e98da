//! Waits until the source's lists have caught up.
//!
//! No API says how late they are, and an idle namespace gives no sign of it. So the migration starts a *marker*: a workflow
//! that no worker runs, and that times out by itself. When a list shows its end, the lists have all that came before it.

use std::time::Duration;

use futures_util::TryStreamExt;
use mainstay_api::migration::{IDENTITY, MARKER};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{duration, time_ns};
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND;

use crate::passes::{LIST_LAG, SETTLE_TIMEOUT};
use crate::runs::execution;
use crate::server::{Server, call, request};
use crate::{Migration, Result};

const MARKER_TIMEOUT_NS: i64 = NANOS_PER_SECOND;
/// Temporal answers ten lists a second by default.
const POLL_INTERVAL: Knob<Duration> = Knob::near(
    "migration: look for the marker every",
    Duration::from_millis(400),
);
/// How late the lists are taken to be if that was never measured.
pub(crate) const ASSUMED_LAG: Knob<Duration> =
    Knob::near("migration: assumed lag of lists", Duration::from_secs(30));

/// What a marker has shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lag {
    /// The lists have shown it after this time.
    Measured(Duration),
    /// The source does not start it, as when its namespace is deprecated or the right is missing.
    StartRefused,
    /// The lists have not shown it within [`SETTLE_TIMEOUT`].
    TooLong,
}

/// Whether a row of a list is a marker. One stays behind if the command is killed, or may not delete it.
pub(crate) fn is_marker(info: &WorkflowExecutionInfo) -> bool {
    info.r#type.as_ref().is_some_and(|kind| kind.name == MARKER)
}

impl Server {
    /// The row of a marker, once the lists show that it has closed.
    async fn closed_row(
        &self,
        marker: &WorkflowExecution,
    ) -> Result<Option<WorkflowExecutionInfo>> {
        let query = format!("WorkflowId = '{}'", marker.workflow_id);
        let row = self
            .list(request!(self, api::ListWorkflowExecutionsRequest { query }))
            .try_next()
            .await?;
        Ok(row.filter(|row| row.status() != WorkflowExecutionStatus::Running))
    }
}

impl Migration {
    /// Waits until the source's lists show what has happened there before this call. Reports a blocker if they do not.
    pub(crate) async fn await_lists(&self) -> Result<Lag> {
        let started_at = self.host.uptime();
        let lag = self.measure_lag().await?;

        let last_measured = *lock(&self.list_lag);
        let wait = match (lag, last_measured) {
            // The marker has passed through one of the source's shards, and others may be slower.
            (Lag::Measured(lag), _) => lag + lag / 4,
            (Lag::StartRefused, Some(earlier)) => earlier.saturating_mul(2),
            (Lag::StartRefused, None) => {
                let problem = format!(
                    "the source does not let the command start a workflow, so its lists are taken to be at most {} s late, and its clock to agree with this machine's",
                    ASSUMED_LAG.get().as_secs()
                );
                let remedy = "if they may be later, look for running workflows at the source when they have caught up";
                self.warn("namespace", &self.options.source, &problem, remedy);
                ASSUMED_LAG.get()
            }
            (Lag::TooLong, _) => {
                let problem = format!(
                    "the source still lists its runs as they were over {} s ago",
                    SETTLE_TIMEOUT.get().as_secs()
                );
                let remedy = "wait for the source's visibility store, and repeat the command";
                self.block("namespace", &self.options.source, &problem, remedy);
                Duration::ZERO
            }
        };

        let until = started_at.saturating_add(wait.max(LIST_LAG.get()));
        self.host
            .sleep(until.saturating_sub(self.host.uptime()))
            .await;
        Ok(lag)
    }

    /// Starts a marker, waits until a list shows its end, and deletes it. The lag is remembered for a later wait that
    /// cannot start one. The marker's row also shows the source's clock.
    pub(crate) async fn measure_lag(&self) -> Result<Lag> {
        let started_at = self.host.uptime();
        let called_ns = self.now_ns();
        let Some(marker) = self.start_marker().await? else {
            return Ok(Lag::StartRefused);
        };
        let during_start_ns = called_ns..=self.now_ns();

        let mut lag = Lag::TooLong;
        while self.host.uptime() < started_at + SETTLE_TIMEOUT.get() {
            self.host.sleep(POLL_INTERVAL.get()).await;
            if let Some(row) = self.source.closed_row(&marker).await? {
                self.follow_source_clock(&during_start_ns, time_ns(row.start_time.as_ref()));

                let measured = self.host.uptime() - started_at;
                *lock(&self.list_lag) = Some(measured);
                lag = Lag::Measured(measured);
                break;
            }
        }

        self.delete_marker(marker).await;
        Ok(lag)
    }

    /// Tries to delete a marker. One that stays does no harm: it closes by itself, no pass copies it, and the retention removes it.
    pub(crate) async fn delete_marker(&self, marker: WorkflowExecution) {
        let delete = request!(
            self.source,
            api::DeleteWorkflowExecutionRequest {
                workflow_execution: Some(marker)
            }
        );
        let _deleted = self.briefly(self.source.call(&delete)).await;
    }

    /// Returns `None` if the source refuses the start.
    pub(crate) async fn start_marker(&self) -> Result<Option<WorkflowExecution>> {
        let request_id = self.new_id();
        let workflow_id = format!("{MARKER}-{request_id}");
        let started = call!(
            self.source,
            api::StartWorkflowExecutionRequest {
                workflow_id: workflow_id.clone(),
                workflow_type: Some(WorkflowType {
                    name: MARKER.into()
                }),
                task_queue: Some(TaskQueue {
                    name: MARKER.into(),
                    ..TaskQueue::default()
                }),
                workflow_execution_timeout: duration(MARKER_TIMEOUT_NS),
                identity: IDENTITY.into(),
                request_id
            }
        )
        .await;

        match started {
            Ok(started) => Ok(Some(execution(&workflow_id, &started.run_id))),
            Err(error) if error.is_lasting() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The last measured lag as the record stores it, which is 0 if there is none.
    pub(crate) fn list_lag_ns(&self) -> i64 {
        lock(&self.list_lag).map_or(0, |lag| lag.as_nanos() as i64)
    }
}
