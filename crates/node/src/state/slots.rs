//! Which shard serves which slots, by the metadata group's table.
//!
//! The table says which shard to ask. Whether that shard really serves the slot is decided by the shard's own log.

use std::sync::{Arc, Mutex};

use mainstay_api::log::TaskToken;
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SplitsRecord, VisibilityRecord};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_base::Slot;
use mainstay_engine::EntityKey;
use mainstay_shard::Placement;
use tokio::sync::Notify;

use crate::lock;

/// What a call is about. It determines the leader that carries the call out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// A fixed group.
    Group(u32),
    /// The group that serves this slot at the moment of the call.
    Slot(u16),
}

impl From<u32> for Place {
    fn from(group: u32) -> Self {
        Self::Group(group)
    }
}

impl Place {
    /// The place of the workflow that a request names.
    pub(crate) fn of_execution(namespace_id: &str, execution: Option<&WorkflowExecution>) -> Self {
        Self::of_workflow(
            namespace_id,
            execution.map_or("", |execution| execution.workflow_id.as_str()),
        )
    }

    /// The place of the workflow to which a worker's task belongs.
    pub(crate) fn of_token(token: &TaskToken) -> Self {
        Self::of_workflow(&token.namespace_id, &token.workflow_id)
    }

    /// The place of an entity.
    pub(crate) fn of(entity: &EntityKey) -> Self {
        Self::of_workflow(&entity.namespace_id, &entity.workflow_id)
    }

    /// The place of a workflow id: the slot to which it hashes.
    pub(crate) fn of_workflow(namespace_id: &str, workflow_id: &str) -> Self {
        Self::Slot(Slot::of(namespace_id, workflow_id).get())
    }
}

/// The table of slots in memory.
pub(crate) struct Slots {
    placement: Mutex<Arc<Placement>>,
    /// Notified when the table changes.
    pub(crate) changed: Notify,
}

impl Slots {
    /// Creates the table before any split. `shards` is how many the cluster was founded with.
    pub(crate) fn new(shards: u32) -> Self {
        Self {
            placement: Mutex::new(Arc::new(Placement::of(shards, &SplitsRecord::default()))),
            changed: Notify::new(),
        }
    }

    /// The current table.
    pub(crate) fn placement(&self) -> Arc<Placement> {
        lock(&self.placement).clone()
    }

    /// Takes the table that the metadata group's log changed, or that was read at a start.
    pub(crate) fn applied(&self, record: &SplitsRecord) {
        let mut placement = lock(&self.placement);
        *placement = Arc::new(Placement::of(placement.first_shards(), record));
        drop(placement);
        self.changed.notify_waiters();
    }
}

/// Decides which shard's copy of a row a list shows. While a slot moves, two shards may have the row; only the one that
/// serves the slot shows it.
pub(crate) struct RowOwnership {
    pub(crate) placement: Arc<Placement>,
    /// Whether every shard has only the rows of its own slots, so that no row needs a check.
    pub(crate) is_whole: bool,
}

impl RowOwnership {
    /// The ownership of rows according to this table.
    pub(crate) fn by(placement: Arc<Placement>) -> Self {
        Self {
            is_whole: placement.under_way().is_none(),
            placement,
        }
    }

    /// The slots whose rows a shard may still have, though another one shows them.
    pub(crate) fn moved_from(&self, group: u32) -> std::ops::Range<u32> {
        let split = self
            .placement
            .under_way()
            .filter(|split| split.source == group && split.phase() == Phase::Served);
        split.map_or(0..0, |split| split.from..split.to)
    }

    /// The groups whose rows are shown.
    pub(crate) fn groups(&self) -> Vec<u32> {
        self.placement.serving()
    }

    /// Whether a list shows this row from this group.
    pub(crate) fn has(&self, group: u32, row: &VisibilityRecord) -> bool {
        self.is_whole || self.placement.group_of(mainstay_shard::slot_of_row(row)) == group
    }
}
