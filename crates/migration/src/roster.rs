//! Tells a run that the cutover has missed from one that was copied, and has been deleted at the target since.
//!
//! The target lacks both, and moving the second would repeat its work. So when the target opens, the record notes its
//! youngest runs, the *roster*. Late lists can hide only young runs, and the record stays small in a large namespace.

use futures_util::{StreamExt, TryStreamExt};
use mainstay_api::record::MigrationRecord;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;
use mainstay_base::Knob;
use mainstay_base::limits::MIGRATION_SIZE_MAX;
use mainstay_base::sync::lock;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use crate::runs::Run;
use crate::server::request;
use crate::{Migration, Result};

const ROSTER_MAX: Knob<usize> = Knob::new("migration: runs in the roster", 2_048, &[64]);
/// The record keeps this much room for its other fields to grow.
const RECORD_RESERVE_BYTES: usize = 256;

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
    /// The run is older than the roster, or there is none.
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

    /// Whether the target had this run of the source when it was opened. Ask only about runs that it lacks now.
    pub(crate) fn was_copied(&self, run: &Run) -> Copied {
        let record = lock(&self.record);
        if record.roster.binary_search(&hash(&run.id.run_id)).is_ok() {
            return Copied::Yes;
        }

        // Release 0.2.0 and a target below feature level 5 store no roster.
        let has_roster = record.roster_since_ns != 0;
        if has_roster && time_ns(run.info.start_time.as_ref()) > record.roster_since_ns {
            Copied::No
        } else {
            Copied::Unknown
        }
    }
}
