//! A disk that stalls the log alone: its writes and syncs do not return, while the state is read and written as usual.
//!
//! The two stores may be on different devices. Whatever must be in the log before it is in the state then has to wait
//! for the log, and cannot count on the order in which a single disk does its work.

use std::any::type_name;
use std::cell::RefCell;

use madsim::task::NodeId;

/// All writes and syncs of a node's log are operations of this type, whose closures have it in their names.
const LOG_WRITER: &str = "mainstay_consensus::log::Writer";

thread_local! {
    /// A node is in here once for each fault that stalls its log.
    static STALLED_NODES: RefCell<Vec<NodeId>> = RefCell::default();
}

/// Begins or ends a stall of a node's log, during which no write or sync of it begins. Stalls may overlap.
pub fn stall_log(node: NodeId, stalls: bool) {
    STALLED_NODES.with_borrow_mut(|nodes| {
        if stalls {
            nodes.push(node);
        } else if let Some(position) = nodes.iter().position(|stalled| *stalled == node) {
            nodes.swap_remove(position);
        }
    });
}

/// Whether the running node has to wait with a disk operation of this type.
pub(crate) fn holds_back<Operation>() -> bool {
    let is_stalled = STALLED_NODES.with_borrow(|nodes| nodes.contains(&madsim::plugin::node()));

    is_stalled && type_name::<Operation>().contains(LOG_WRITER)
}
