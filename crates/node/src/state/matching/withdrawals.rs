//! Takes a task out of its queue although its row stays, as when a split freezes its slot or its workflow is set aside.
//!
//! A row that is deleted never comes back, so any node may say at any time that it is gone. A withdrawal can be undone, and the
//! next leader may offer the task again before the notice of the previous one has arrived. The task would then be in no queue,
//! and its workflow would hang. So a leader tells the owners its term before it offers anything, and they ignore withdrawals of
//! earlier terms. A task that stays in its queue for that reason is harmless: its shard decides whether it starts.

use std::collections::BTreeMap;

use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, Withdrawal};
use mainstay_api::record::TaskRow;
use mainstay_base::Timestamp;

use crate::lock;
use crate::state::matching::{Dispatch, Inner};

/// The latest term in which a leader of each group has begun to offer its tasks.
#[derive(Default)]
pub(super) struct LeaderTerms(BTreeMap<u32, u64>);

impl LeaderTerms {
    pub(super) fn note(&mut self, group: u32, term: u64) {
        let latest = self.0.entry(group).or_default();
        *latest = term.max(*latest);
    }

    fn is_superseded(&self, group: u32, term: u64) -> bool {
        self.0.get(&group).is_some_and(|latest| *latest > term)
    }
}

impl Dispatch {
    /// Tells all nodes, this one included, that it leads `group` in `term`. Its offers must follow this.
    pub(crate) fn announce_term(&self, group: u32, term: u64) {
        let mut inner = lock(&self.inner);
        inner.leader_terms.note(group, term);

        for node in inner.owners.others() {
            let notice = Offer {
                group,
                what: Some(What::LeaderTerm(term)),
                queue: None,
            };
            self.outbox.push(node, notice);
        }
    }

    /// Removes a row from its queue, on whichever node, unless a leader of a later term than `term` has offered tasks there.
    pub(crate) fn withdraw_row(&self, group: u32, row: &TaskRow, term: u64, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let withdrawal = Withdrawal {
            sequence: row.sequence,
            term,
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
        if !inner.leader_terms.is_superseded(group, withdrawal.term) {
            self.retract_here(inner, group, withdrawal.sequence, now);
        }
    }
}
