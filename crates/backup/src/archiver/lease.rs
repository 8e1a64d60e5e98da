//! Renews the optional lease on the archive. Every node does, since a node that is cut off from the others must stop too.
//!
//! A lease counts from before the request that found the archive open. So a standby that closes the archive, and then waits for as
//! long as a lease lasts, knows that none is left.

use std::time::Duration;

use mainstay_api::record::{ArchiveRecord, fence_record::Phase};
use mainstay_base::sometimes;
use mainstay_node::ArchiveLease;
use mainstay_runtime::Runtime;

use super::Archiver;
use super::promotion_check::CHECK_TIMEOUT;
use crate::Problem;
use crate::archive::Archive;

/// The pause after a renewal, and the timeout of the next, each take this part of a lease. That leaves half of it for retries.
const RENEWALS_PER_LEASE: u32 = 4;

impl Archiver {
    /// Keeps the node's lease current, forever.
    pub(super) async fn keep_lease<R: Runtime>(&self) {
        loop {
            let record = self.leased_record();
            let pause = self.renew_lease::<R>().await;

            // Settings that change meanwhile take effect at once.
            let changed = async {
                while self.leased_record() == record {
                    R::sleep(self.schedule.poll_every).await;
                }
            };
            let _changed = R::timeout(pause, changed).await;
        }
    }

    /// Tries once to renew the lease, without which this node refuses work. It is renewed if no promoted standby has
    /// closed the archive; otherwise this cluster is fenced as superseded. Returns the pause before the next attempt.
    pub(super) async fn renew_lease<R: Runtime>(&self) -> Duration {
        // Without an archive that has a lease there is nothing to renew.
        let Some(record) = self.leased_record() else {
            self.node.drop_unneeded_archive_lease();
            return self.schedule.reopen_after();
        };
        let duration = Duration::from_secs(record.lease_s);
        let period = duration / RENEWALS_PER_LEASE;

        // Both are read before the request: the lease counts from then, and an operator may change the fence meanwhile.
        let fence = self.node.fence();
        let asked_at = self.node.uptime();
        let timeout = period.min(CHECK_TIMEOUT.get());
        match R::timeout(timeout, self.confirmed_successor(&record)).await {
            // The archive names no successor, so it is still open.
            Ok(Ok(None)) => {
                self.node.extend_archive_lease(ArchiveLease {
                    begun_ns: record.begun_ns,
                    until: asked_at + duration,
                });
                period
            }
            Ok(Ok(Some(successor))) => {
                if fence.phase() != Phase::Superseded {
                    // With the earlier epoch, this fails if an operator has changed the fence meanwhile.
                    let _retried_at_next_renewal = self.supersede(fence.epoch, successor).await;
                }
                period
            }
            // This node could not read the archive, and takes over another node's lease instead. One node's credentials
            // or network must not stop the shards that it leads. The log upload and the preflight check report the
            // store's error.
            Ok(Err(_)) | Err(_) => {
                let peer_lease = self.node.archive_lease_of_peers().await;
                // `begun_ns` identifies an archive, so a lease on an earlier one does not count.
                let peer_lease = peer_lease.filter(|lease| lease.begun_ns == record.begun_ns);
                sometimes!(peer_lease.is_some(), "lease: taken from another node");
                if let Some(lease) = peer_lease {
                    self.node.extend_archive_lease(lease);
                }
                self.schedule.poll_every
            }
        }
    }

    /// The archive's settings, if they have a lease.
    fn leased_record(&self) -> Option<ArchiveRecord> {
        self.node.archive_record().filter(ArchiveRecord::has_lease)
    }

    /// Asks the store whether a promotion has closed the archive, see [`Archive::confirmed_successor`].
    async fn confirmed_successor(&self, record: &ArchiveRecord) -> Result<Option<String>, Problem> {
        let (store, key) = self.store_and_key(record)?;
        Archive::of(store, &self.node.cluster_id(), key)
            .confirmed_successor()
            .await
    }
}
