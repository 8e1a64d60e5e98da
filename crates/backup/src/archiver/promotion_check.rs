//! Fences the cluster when a standby was promoted. The archiver's node checks all the time, and every node at its start.

use std::time::Duration;

use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use super::Archiver;
use crate::Problem;
use crate::archive::Archive;

/// How often the archive is checked for a promotion.
const CHECK_INTERVAL: Knob<Duration> =
    Knob::near("backup promotion check: look every", Duration::from_secs(2));
/// The timeout of a check. After it a starting node without a lease works anyway, or an outage of the object store would be
/// one of the cluster.
pub(super) const CHECK_TIMEOUT: Knob<Duration> = Knob::near(
    "backup promotion check: answer within",
    Duration::from_secs(5),
);

impl Archiver {
    /// Checks whether a standby was promoted, which a starting node must rule out before it accepts work. If none was,
    /// or the archive cannot be read, the node may go on. Otherwise it is held until [`Archiver::run`] has fenced the
    /// cluster.
    pub async fn check_at_start<R: Runtime>(&self) {
        // A node that serves before it has a lease would refuse its first callers.
        self.renew_lease::<R>().await;

        let answer = R::timeout(CHECK_TIMEOUT.get(), async {
            loop {
                match self.successor().await {
                    Err(Problem::Unreachable { .. }) => R::sleep(self.schedule.poll_every).await,
                    answer => return answer.ok(),
                }
            }
        });
        match answer.await {
            // The archive names the promoted standby as this cluster's successor.
            Ok(Some(Some(_))) => {
                sometimes!("fence: a starting node finds the archive closed");
                return;
            }
            // The archive names no successor.
            Ok(Some(None)) => {}
            Ok(None) | Err(_) => tracing::warn!(
                component = "archive",
                "the archive cannot be read, so this node starts without knowing whether a standby was promoted"
            ),
        }
        self.node.note_promotion_checked();
    }

    /// Checks for a promotion forever, while this node is the archiver or is still held from its start.
    pub(super) async fn watch_for_promotion<R: Runtime>(&self) {
        loop {
            let is_held = self.node.awaits_promotion_check();
            let epoch = self.node.fence().epoch;
            if is_held || self.node.archive_to_write().is_some() {
                // Errors are ignored here, since the log upload reports a store that fails.
                match R::timeout(CHECK_TIMEOUT.get(), self.successor()).await {
                    Ok(Ok(Some(successor))) => drop(self.supersede(epoch, successor).await),
                    Ok(Ok(None)) if is_held => self.node.note_promotion_checked(),
                    _ => {}
                }
            }

            R::sleep(CHECK_INTERVAL.get()).await;
        }
    }

    /// The cluster whose promotion has closed the archive. None also if there is no archive, or the fence says so already.
    async fn successor(&self) -> Result<Option<String>, Problem> {
        let is_known = self.node.fence().phase() == Phase::Superseded;
        let Some(record) = self
            .node
            .archive_record()
            .filter(|record| record.is_open && !is_known)
        else {
            return Ok(None);
        };

        let (store, key) = self.store_and_key(&record)?;
        Archive::of(store, &self.node.cluster_id(), key)
            .successor()
            .await
    }

    /// Fences the cluster as superseded by `successor`. `epoch` is the fence's from before the archive was read, so that this
    /// fails if an operator has released the cluster since.
    pub(super) async fn supersede(&self, epoch: u64, successor: String) -> Result<(), Error> {
        tracing::warn!(
            component = "archive",
            successor,
            "a standby was promoted, so this cluster fences itself"
        );

        let fence = FenceRecord {
            phase: Phase::Superseded as i32,
            successor,
            ..FenceRecord::default()
        };
        self.node.replace_fence(epoch, fence).await
    }
}
