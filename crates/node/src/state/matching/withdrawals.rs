//! Takes a task out of its queue although its row stays, as when a split freezes its slot or its workflow is set aside.
//!
//! A row that is deleted never comes back, so any node may say at any time that it is gone. A withdrawal can be undone, and a later
//! load may offer the task again before the notice has arrived. That load is the next leader's, or the same leader's if a batch of
//! notices is handled after it has timed out and was sent again. The task would then be in no queue, and its workflow would hang.
//!
//! So each load announces itself to the owners before it offers anything, and they ignore the withdrawals from before it. A task
//! that stays in its queue for that reason is harmless: its shard decides whether it starts.

use std::collections::BTreeMap;

use mainstay_api::peer::offer::What;
use mainstay_api::peer::{LoadId, Offer, Withdrawal};
use mainstay_api::record::TaskRow;
use mainstay_base::Timestamp;

use crate::lock;
use crate::state::matching::{Dispatch, Inner};

/// The latest load of each group that has begun to offer its tasks.
#[derive(Default)]
pub(super) struct LatestLoads(BTreeMap<u32, LoadId>);

impl LatestLoads {
    pub(super) fn note(&mut self, group: u32, load: LoadId) {
        if !self.is_superseded(group, load) {
            self.0.insert(group, load);
        }
    }

    /// Generations begin anew in each process. They are still in order within a term, since a node that restarts leads in a new one.
    fn is_superseded(&self, group: u32, load: LoadId) -> bool {
        self.0
            .get(&group)
            .is_some_and(|latest| (latest.term, latest.generation) > (load.term, load.generation))
    }
}

impl Dispatch {
    /// Tells all nodes, this one included, that it begins a load of `group`. The load's offers must follow this.
    pub(crate) fn announce_load(&self, group: u32, load: LoadId) {
        let mut inner = lock(&self.inner);
        inner.latest_loads.note(group, load);

        for node in inner.owners.others() {
            let notice = Offer {
                group,
                what: Some(What::LoadBegun(load)),
                queue: None,
            };
            self.outbox.push(node, notice);
        }
    }

    /// Removes a row from its queue, on whichever node, unless a later load than `load` has begun to offer tasks there.
    pub(crate) fn withdraw_row(&self, group: u32, row: &TaskRow, load: LoadId, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let withdrawal = Withdrawal {
            sequence: row.sequence,
            load: Some(load),
        };

        self.withdraw_here(&mut inner, group, withdrawal, now);
        self.tell_row_has_left(&mut inner, group, row, &What::Withdrawn(withdrawal), now);
    }

    pub(super) fn withdraw_here(
        &self,
        inner: &mut Inner,
        group: u32,
        withdrawal: Withdrawal,
        now: Timestamp,
    ) {
        let load = withdrawal.load.unwrap_or_default();
        if !inner.latest_loads.is_superseded(group, load) {
            self.retract_here(inner, group, withdrawal.sequence, now);
        }
    }
}
