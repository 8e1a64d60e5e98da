//! Finds in a dry run the parents that wait for a child whose end they will never learn.
//!
//! The final pass takes such a parent for one whose message is under way, and would give up on it only during the pause.

use std::time::Duration;

use mainstay_api::temporal::workflow::v1::PendingChildExecutionInfo;
use mainstay_api::time::time_ns;
use mainstay_base::Knob;

use crate::runs::{Run, execution};
use crate::{Migration, Result};

/// A source that works has told the parent by then.
const NOTICE_TIMEOUT: Knob<Duration> = Knob::near(
    "migration: a parent learns of its child's end within",
    Duration::from_secs(60),
);

impl Migration {
    /// Reports an open run as a blocker if one of its pending children was deleted, or has closed long ago.
    pub(crate) async fn check_children(&self, run: &Run) -> Result<()> {
        for pending in &run.description.pending_children {
            if pending.run_id.is_empty() || !self.has_ended_long_ago(pending).await? {
                continue;
            }

            // The source works, so the parent may have been told since it was read.
            let is_same = |child: &PendingChildExecutionInfo| child.run_id == pending.run_id;
            let still_waits = self.source.describe(&run.id).await?.is_some_and(|parent| {
                parent.is_open() && parent.description.pending_children.iter().any(is_same)
            });
            if still_waits {
                self.block(
                    "workflow",
                    &run.id.workflow_id,
                    &format!(
                        "it waits for its child {:?}, which does not run any more",
                        pending.workflow_id
                    ),
                    "reset it to before that child, terminate it, or leave it behind with --skip",
                );
            }
        }
        Ok(())
    }

    async fn has_ended_long_ago(&self, pending: &PendingChildExecutionInfo) -> Result<bool> {
        let latest = execution(&pending.workflow_id, "");
        let child = match self.source.describe(&latest).await {
            Ok(Some(child)) => child,
            Ok(None) => return Ok(true),
            // A child that cannot be read is reported under its own id.
            Err(error) if !error.is_transient() => return Ok(false),
            Err(error) => return Err(error),
        };

        let is_same_chain = [&child.info.first_run_id, &child.id.run_id].contains(&&pending.run_id);
        let ended = match (is_same_chain, child.is_open()) {
            (true, true) => return Ok(false),
            (true, false) => child.info.close_time,
            // Another workflow has taken the id since.
            (false, _) => child.info.start_time,
        };
        let age_ns = self.now_ns().saturating_sub(time_ns(ended.as_ref()));
        Ok(age_ns > NOTICE_TIMEOUT.get().as_nanos() as i64)
    }
}
