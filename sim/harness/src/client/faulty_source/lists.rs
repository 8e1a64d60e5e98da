//! A visibility store that is late, lacks a row, or has rows that it never updates.
//!
//! It goes by the simulator's own time, since the clocks of the nodes may be wrong. So it delays only the changes that it
//! is told of: those of the migration's command, and the starts of the tenant's clients.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_sim_runtime::{draw, trace};

use super::SourceFaults;

const RUNNING: &str = "ExecutionStatus = 'Running'";

/// How the source's lists differ from the truth.
pub(super) struct Lists {
    lag: Duration,
    /// How many more rows may become stale for good.
    stale_rows_left: u32,
    /// The workflows that are in no list yet, each with the time at which it appears.
    hidden_until: BTreeMap<String, Duration>,
    /// The last row of each run that was listed as open, by run id.
    open_rows: BTreeMap<String, WorkflowExecutionInfo>,
    /// The runs that are listed with that row whatever has become of them, each until a time.
    stale_until: BTreeMap<String, Duration>,
}

impl Lists {
    pub(super) fn new(faults: &SourceFaults) -> Self {
        Self {
            lag: Duration::from_millis(faults.list_lag_ms),
            stale_rows_left: faults.stale_rows,
            hidden_until: BTreeMap::new(),
            open_rows: BTreeMap::new(),
            stale_until: BTreeMap::new(),
        }
    }

    /// A workflow has just started, and appears after the lag.
    pub(super) fn note_start(&mut self, workflow_id: &str) {
        self.hidden_until
            .insert(workflow_id.into(), trace::now() + self.lag);
    }

    /// A run has just closed, and is listed as open for the lag.
    pub(super) fn note_close(&mut self, run_id: &str) {
        if self.open_rows.contains_key(run_id) {
            self.stale_until
                .entry(run_id.into())
                .or_insert(trace::now() + self.lag);
        }
    }

    /// Keeps a workflow out of all lists until [`Self::reveal`].
    pub(super) fn hide(&mut self, workflow_id: &str) {
        self.hidden_until.insert(workflow_id.into(), Duration::MAX);
    }

    pub(super) fn reveal(&mut self) {
        self.hidden_until.retain(|_, until| *until != Duration::MAX);
    }

    /// Whether all lists are right at this moment.
    pub(super) fn are_exact(&mut self) -> bool {
        self.catch_up();
        self.hidden_until.is_empty() && self.stale_until.is_empty()
    }

    fn catch_up(&mut self) {
        let now = trace::now();
        self.hidden_until.retain(|_, until| *until > now);
        self.stale_until.retain(|_, until| *until > now);
    }

    /// Turns the true rows of a page into those that this store has.
    pub(super) fn distort(
        &mut self,
        request: &api::ListWorkflowExecutionsRequest,
        rows: Vec<WorkflowExecutionInfo>,
    ) -> Vec<WorkflowExecutionInfo> {
        self.catch_up();
        let lists_all_open = request.query == RUNNING;
        let lists_closed = ["CloseTime", "!= 'Running'"]
            .iter()
            .any(|condition| request.query.contains(condition));

        // A stale row matches although its run does not. All of them come with the first page.
        let mut stale_rows = Vec::new();
        if lists_all_open && request.next_page_token.is_empty() {
            let run_ids = self.stale_until.keys();
            stale_rows.extend(run_ids.map(|run_id| self.open_rows[run_id].clone()));
        }

        let mut shown = Vec::new();
        for row in rows {
            let run = row.execution.clone().unwrap_or_default();
            if self.hidden_until.contains_key(&run.workflow_id) {
                sometimes!("faulty source: a list lacks a run");
            } else if !self.stale_until.contains_key(&run.run_id) {
                if lists_all_open {
                    self.remember(run.run_id, &row);
                }
                shown.push(row);
            } else if lists_closed {
                sometimes!("faulty source: a closed run is listed as open");
            } else if !lists_all_open {
                shown.push(self.open_rows[&run.run_id].clone());
            }
        }

        shown.extend(stale_rows);
        shown
    }

    /// Keeps the row of an open run, which may be the last one that the store ever has of it.
    fn remember(&mut self, run_id: String, row: &WorkflowExecutionInfo) {
        if self.stale_rows_left > 0 && draw(0..4) == 0 {
            self.stale_rows_left -= 1;
            self.stale_until.insert(run_id.clone(), Duration::MAX);
        }
        self.open_rows.insert(run_id, row.clone());
    }
}
