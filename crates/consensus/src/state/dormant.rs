//! The state of a dormant replica: one whose node is no member of the group any more (`group/dormant.rs` has the rest).

use mainstay_storage::StateBatch;

use crate::state::machine::StateRange;

/// A batch that deletes all rows of a replica except its applied position.
pub(crate) fn removal(range: &StateRange) -> StateBatch {
    let mut batch = StateBatch::new();
    batch.delete_range(range.from.clone(), range.mark.clone());

    // The smallest key after the position's is that key with a zero byte added.
    let mut after_position = range.mark.clone();
    after_position.push(0);
    batch.delete_range(after_position, range.to.clone());
    batch
}
