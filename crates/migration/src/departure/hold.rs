//! Holds the source at a moment at which its histories tell everything.
//!
//! A hold stops timers and messages too, so what is under way then would never end. If it has caught something, it is lifted, and
//! tried again when that has ended. This is safe for as long as the target has no open copy.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use mainstay_api::admin::GetMigrationRequest;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};

use super::Departure;
use crate::passes::SETTLE_TIMEOUT;
use crate::runs::execution;
use crate::server::{call, for_each};
use crate::{Phase, Result};

const LOOK_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "departure: look at busy runs again after",
    Duration::from_millis(500),
);
/// The most busy runs that are watched. The next hold finds the others.
const WATCHED_MAX: usize = 100;

/// Why a run cannot be copied just now.
#[derive(Clone, Copy)]
pub(super) struct Unrest {
    pub(super) problem: &'static str,
    pub(super) remedy: &'static str,
}

const MESSAGE_UNDER_WAY: Unrest = Unrest {
    problem: "its message to another workflow is not delivered",
    remedy: "see that the receiver is neither set aside nor in a held namespace, and repeat the command",
};

/// Busy runs by workflow id and run id.
type BusyRuns = BTreeMap<(String, String), Unrest>;

impl Departure {
    /// Holds the source when nothing is under way in it. Returns false if that has not succeeded. Then there is a blocker, and
    /// the source serves as before.
    pub(super) async fn hold_at_rest(&self) -> Result<bool> {
        if self.recorded(|record| record.is_importing) {
            return Ok(true);
        }

        let host = &self.migration.host;
        let deadline = host.uptime() + SETTLE_TIMEOUT.get();
        loop {
            self.hold().await?;
            let mut busy = self.find_busy_runs().await?;
            if busy.is_empty() && !self.is_blocked() {
                return Ok(true);
            }

            sometimes!("departure: hold lifted for work under way");
            self.release_unless_importing().await?;
            if self.is_blocked() {
                return Ok(false);
            }
            if host.uptime() >= deadline {
                for ((id, _), Unrest { problem, remedy }) in busy {
                    self.migration.block("workflow", &id, problem, remedy);
                }
                return Ok(false);
            }

            while !busy.is_empty() && host.uptime() < deadline {
                host.sleep(LOOK_AGAIN_AFTER.get()).await;
                busy = self.still_busy(busy).await?;
            }
        }
    }

    /// Returns when every shard of the source holds the namespace.
    async fn hold(&self) -> Result<()> {
        let now_ns = self.migration.now_ns();
        self.update(&|record| {
            record.set_phase(Phase::Fenced);
            record.pass += 1;
            record.stopped_ns = now_ns.max(record.stopped_ns);
        })
        .await
    }

    /// Lets the source serve again, unless the target may have open copies.
    pub(super) async fn release_unless_importing(&self) -> Result<()> {
        self.update(&|record| {
            if !record.is_importing {
                record.set_phase(Phase::Copying);
            }
        })
        .await
    }

    /// Finds some of the runs that the hold has caught at work. Those that waiting does not help become blockers.
    async fn find_busy_runs(&self) -> Result<BusyRuns> {
        let source = &self.migration.source;
        let state = call!(source, GetMigrationRequest { find_message: true }).await?;
        if !state.message_sender.is_empty() {
            sometimes!("departure: hold has caught a message");
            let sender = (state.message_sender, String::new());
            return Ok([(sender, MESSAGE_UNDER_WAY)].into());
        }

        let busy = &Mutex::new(BusyRuns::new());
        let look_at = |id: WorkflowExecution| async move {
            let Some(run) = source.describe(&id).await? else {
                return Ok(());
            };
            self.check_description(&run);

            let mut busy = lock(busy);
            if let Some(unrest) = self.unrest_of(&run)
                && busy.len() < WATCHED_MAX
            {
                busy.insert((id.workflow_id, id.run_id), unrest);
            }
            Ok(())
        };
        for_each(self.open_runs(), &|id| look_at(id).boxed()).await?;
        Ok(lock(busy).clone())
    }

    /// Those of the runs that are still busy. A message shows in no description, so its sender drops out here.
    async fn still_busy(&self, runs: BusyRuns) -> Result<BusyRuns> {
        let mut busy = BusyRuns::new();
        for (workflow_id, run_id) in runs.into_keys().filter(|(_, run_id)| !run_id.is_empty()) {
            let id = execution(&workflow_id, &run_id);
            let run = self.migration.source.describe(&id).await?;
            if let Some(unrest) = run.and_then(|run| self.unrest_of(&run)) {
                busy.insert((workflow_id, run_id), unrest);
            }
        }
        Ok(busy)
    }
}
