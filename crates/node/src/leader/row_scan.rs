//! A scan of a group's rows on behalf of its leader's cache, which a load and a check have in common.
//!
//! Rows are read without the group's lock, and anything may happen before the scan uses them. So it gets the lock only
//! while its generation lasts and the rows are still those that it began with.

use mainstay_api::record::TaskRow;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;
use mainstay_shard::{Page, PageLimit, PagePosition, Shard};
use mainstay_storage::StorageError;

use crate::groups::UnchangedReplica;
use crate::node::Node;
use crate::state::group::{Generation, LockedGroup};

/// The size of a page. It is small, since a page is read on a worker thread, and used while applying entries waits.
pub(super) const PAGE_LIMIT: Knob<PageLimit> = Knob::new(
    "leader cache: page of a scan",
    PageLimit {
        rows: 512,
        bytes: 1 << 20,
    },
    &[
        PageLimit {
            rows: 2,
            bytes: 1 << 20,
        },
        PageLimit {
            rows: 512,
            bytes: 2_048,
        },
    ],
);

/// Why a scan has ended early.
#[derive(Debug)]
pub(super) enum ScanError {
    /// The cache or the rows are no longer those that it began with.
    Superseded,
    /// The store has failed to read the rows.
    Unreadable(StorageError),
}

impl From<StorageError> for ScanError {
    fn from(error: StorageError) -> Self {
        Self::Unreadable(error)
    }
}

/// Takes a superseded scan for a success, since nothing is left to do for it.
pub(super) fn ignore_superseded(result: Result<(), ScanError>) -> Result<(), StorageError> {
    match result {
        Ok(()) | Err(ScanError::Superseded) => Ok(()),
        Err(ScanError::Unreadable(error)) => Err(error),
    }
}

/// A scan of one group, for one generation of its cache.
pub(super) struct RowScan<'a, R: Runtime> {
    pub(super) node: &'a Node<R>,
    pub(super) group: u32,
    pub(super) shard: &'a Shard,
    generation: Generation,
    /// While a snapshot is installed rows are missing, and the generation ends only when it is complete.
    replica: UnchangedReplica,
}

impl<'a, R: Runtime> RowScan<'a, R> {
    /// Begins a scan. Call it before the first row is read. Fails as superseded if the replica is not usable.
    pub(super) fn begin(
        node: &'a Node<R>,
        group: u32,
        generation: Generation,
    ) -> Result<Self, ScanError> {
        let replica = UnchangedReplica::from_now(node, group).map_err(|_| ScanError::Superseded)?;
        let shard = node.shard(group).map_err(|_| ScanError::Superseded)?;
        Ok(Self {
            node,
            group,
            shard,
            generation,
            replica,
        })
    }

    /// Locks the group, to use the rows that were read before this call. Fails as superseded if they must not be used.
    pub(super) fn lock(&self) -> Result<LockedGroup<'a>, ScanError> {
        if self.replica.ensure(self.node).is_err() || self.node.is_stopped() {
            return Err(ScanError::Superseded);
        }

        let locked = self
            .node
            .state()
            .lock_generation(self.group, self.generation);
        locked.ok_or(ScanError::Superseded)
    }

    /// Reads a page of task rows. If it ends among the spilled calls of a destination, the next page begins behind them:
    /// a dead destination may have millions, and its window knows where to find them.
    pub(super) fn task_page(&self, position: &PagePosition) -> Result<Page<TaskRow>, ScanError> {
        let mut page = self.shard.task_page(position, PAGE_LIMIT.get())?;

        if page.next.is_some()
            && let Some(last) = page.rows.last()
            && self.lock()?.call_windows().is_spilled(last)
        {
            sometimes!("leader cache: spilled calls skipped by a scan");
            page.next = Some(self.shard.after_queue_of(last));
        }
        Ok(page)
    }
}
