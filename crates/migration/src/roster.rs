//! Tells a run that the cutover has missed from one that was copied, and has been deleted at the target since.
//!
//! The target lacks both, and moving the second would repeat its work. So when the target opens, the record notes its
//! youngest runs, the *roster*. Late lists can hide only young runs, and the record stays small in a large namespace.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use mainstay_api::record::MigrationRecord;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{nanos, time_ns};
use mainstay_base::Knob;
use mainstay_base::limits::MIGRATION_SIZE_MAX;
use mainstay_base::sync::lock;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::runs::Run;
use crate::server::{call, request};
use crate::{Migration, Result};

const ROSTER_MAX: Knob<usize> = Knob::new("migration: runs in the roster", 2_048, &[64]);
/// The record keeps this much room for its other fields to grow.
const RECORD_RESERVE_BYTES: usize = 256;
/// Without a roster, a run that started at most so long before the cutover is taken to have been hidden by late lists.
const HIDDEN_FOR_MAX: Duration = Duration::from_secs(300);

/// The youngest runs of the target.
pub(crate) struct Roster {
    /// Sorted.
    hashes: Vec<u32>,
    /// It has all runs that started after this time.
    since_ns: i64,
}

impl Roster {
    pub(crate) fn store_in(&self, record: &mut MigrationRecord) {
        record.roster.clone_from(&self.hashes);
        record.roster_since_ns = self.since_ns;
    }
}

/// Whether the cutover has copied a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Copied {
    Yes,
    No,
    /// The run is older than the roster.
    Unknown,
}

/// Two runs with the same hash would make a missed run look copied. With a full roster that is one in two million.
fn hash(run_id: &str) -> u32 {
    xxh3_64(run_id.as_bytes()) as u32
}

impl Migration {
    /// Lists the youngest runs of the target, which must still be held.
    pub(crate) async fn take_roster(&self) -> Result<Roster> {
        let used_bytes = lock(&self.record).encoded_len() + RECORD_RESERVE_BYTES;
        let room = MIGRATION_SIZE_MAX.saturating_sub(used_bytes) / size_of::<u32>();
        let capacity = ROSTER_MAX.get().min(room);

        let youngest_first = request!(
            self.target,
            api::ListWorkflowExecutionsRequest {
                query: "ORDER BY StartTime DESC".into()
            }
        );
        let mut listed = self.target.list(youngest_first).take(capacity + 1);

        let mut roster = Roster {
            hashes: Vec::new(),
            since_ns: 1,
        };
        while let Some(info) = listed.try_next().await? {
            if roster.hashes.len() < capacity {
                roster
                    .hashes
                    .push(hash(&info.execution.unwrap_or_default().run_id));
            } else {
                roster.since_ns = time_ns(info.start_time.as_ref()).max(1);
            }
        }
        roster.hashes.sort_unstable();
        Ok(roster)
    }

    /// Whether there is no roster, and a copy may have ended at the target and outlived its retention by now.
    pub(crate) async fn may_retention_hide_copies(&self) -> Result<bool> {
        if lock(&self.record).roster_since_ns != 0 {
            return Ok(false);
        }

        let described = call!(self.target, api::DescribeNamespaceRequest {}).await?;
        let config = described.config.unwrap_or_default();
        let retention_ns = nanos(config.workflow_execution_retention_ttl.as_ref());
        let open_for_ns = self.now_ns().saturating_sub(lock(&self.record).opened_ns);
        // The other half allows for clocks that differ.
        Ok(open_for_ns > retention_ns / 2)
    }

    /// Whether the target had this run of the source when it was opened. Ask only about runs that it lacks now.
    pub(crate) fn was_copied(&self, run: &Run) -> Copied {
        let record = lock(&self.record);
        if record.roster.binary_search(&hash(&run.id.run_id)).is_ok() {
            return Copied::Yes;
        }

        // Release 0.2.0 and a target below feature level 5 store no roster.
        let known_since_ns = match record.roster_since_ns {
            0 => record
                .stopped_ns
                .saturating_sub(HIDDEN_FOR_MAX.as_nanos() as i64),
            since_ns => since_ns,
        };
        if time_ns(run.info.start_time.as_ref()) > known_since_ns {
            Copied::No
        } else {
            Copied::Unknown
        }
    }
}
