//! What happens when this node gains or loses the leadership of a group.
//!
//! A node takes a group over once the first entry of its term is applied. From then on the effects of applied entries
//! change its cache, and `leader::loader` adds what the rows had before. When the leadership ends, the calls that wait
//! here go to the next leader (`routing::leader_calls`).

use std::sync::atomic::Ordering;

use mainstay_consensus::Leadership;
use mainstay_runtime::{Runtime, Select2, select2};
use mainstay_storage::StorageError;

use crate::groups;
use crate::node::Node;

/// Begins to act as the leader of a group. Raft has elected this node, and it has applied an entry of its own term.
pub(crate) fn take_over<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    // If this node's clock was far behind when it started, the group's time would stand still otherwise.
    if let Ok(shard) = node.shard(group) {
        node.advance_clock_to(shard.now()?);
    }

    if let Some(mut locked) = node.state().lock_group(group) {
        locked.become_leader(node.now());
    }
    Ok(())
}

/// Stops acting as the leader of a group, if this node does.
fn step_down<R: Runtime>(node: &Node<R>, group: u32, term: u64) {
    let locked = node.state().lock_group(group);
    if locked.is_some_and(|mut locked| locked.become_follower(node.now())) {
        tracing::info!(
            component = "shard",
            "shard-id" = group,
            term,
            "lost leadership"
        );
    }
}

/// Keeps this node's role in a group in line with Raft, until the node stops.
pub(crate) async fn follow<R: Runtime>(node: Node<R>, group: u32) {
    let Ok(consensus) = node.group(group) else {
        return;
    };
    let Some(state) = node.state().group(group) else {
        return;
    };

    // A leader stamps entries, so the node leads nothing before its clock was compared with the others.
    if let Select2::Second(()) = select2(node.0.clock.until_checked(), node.stopping()).await {
        return;
    }

    // A single node has taken its first groups over already.
    let mut known = if state.leads() {
        consensus.leadership()
    } else {
        Leadership::default()
    };

    while !node.is_stopped() {
        // Wake up when the leadership changes, or when the leader's cache no longer matches the rows.
        let changed = select2(
            consensus.leadership_after(known),
            state.invalidated.notified(),
        );
        if let Select2::Second(()) = select2(changed, node.stopping()).await {
            return;
        }

        let current = consensus.leadership();
        let is_same_leadership = known.leading && current == known;
        known = current;

        // Another node may have led since the last look, so the cache of an earlier leadership is dropped first.
        if !is_same_leadership {
            step_down(&node, group, current.term);
        }

        if current.leading {
            state.led_term.store(current.term, Ordering::Release);
        }
        if current.leading
            && !state.leads()
            && let Err(error) = take_over(&node, group)
        {
            // This has a damaged replica rebuilt. After any other error it ends the process, unless the replica is
            // quarantined already.
            groups::cannot_read(&node, group, &error);
        }

        if current.leading && !is_same_leadership {
            tracing::info!(
                component = "shard",
                "shard-id" = group,
                term = current.term,
                "leads"
            );
        }
    }
}
