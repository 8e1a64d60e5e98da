//! Contracts at inner boundaries, checked with what no node knows: what was really delivered, and how far each group
//! has come.
//!
//! An outbox acknowledges only messages that were delivered, and a read sees every entry that any node had applied when
//! it began. The evidence is the [`Fact`]s that production code reports. So a mistake is found where it is made,
//! without the second coincidence that its harm may need. The only excuse is a loss that the simulator has planted.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_base::mark::{self, Fact};
use mainstay_engine::MessageId;
use mainstay_sim_runtime::{NodeId, marks, trace};

use super::server_time;
use crate::fault::{delays, outbox_mistakes};
use crate::observations;
use crate::violation::{Invariant, violated};

/// What the watched nodes have reported so far.
#[derive(Default)]
struct Facts {
    /// The machines of the watched nodes. A node's number is its index here.
    machines: Vec<NodeId>,
    /// When an entry of a group was first applied, anywhere.
    applied: BTreeMap<(u32, u64), Duration>,
    /// The source slot and sequence number of each message that was delivered.
    delivered: BTreeSet<(u16, u64)>,
    /// The first breach. It waits for [`check`], since a node would take a panic in apply for a bug of the engine.
    breach: Option<String>,
    listeners: Vec<Listener>,
}

/// Gets each fact with the number of its node. It runs inside production code, so it must not panic.
type Listener = Box<dyn FnMut(usize, Fact<'_>)>;

thread_local! {
    static FACTS: RefCell<Facts> = RefCell::default();
}

/// Begins to watch the facts that the production code of one cluster's nodes reports, such as an applied entry. Each
/// fact goes to the listeners and is checked against the contracts. The first breach is recorded.
pub fn begin(machines: Vec<NodeId>) {
    FACTS.set(Facts {
        machines,
        ..Facts::default()
    });

    mark::observe_facts(Some(|fact| {
        FACTS.with_borrow_mut(|facts| {
            let Some(node) = facts.machines.iter().position(|id| *id == marks::machine()) else {
                return;
            };

            // Applying entries and messages costs simulated time, which is charged to the task that reports the fact.
            delays::charge_apply(node, &fact);
            for listener in &mut facts.listeners {
                listener(node, fact);
            }

            if !facts.admits(node, fact) {
                facts.breach.get_or_insert_with(|| {
                    format!("at {:?} node {node} is wrong: {fact:?}", trace::now())
                });
            }
        })
    }));
}

/// Passes the facts of the watched nodes to another oracle from now on. The listener must not call into this module.
pub fn listen(listener: impl FnMut(usize, Fact<'_>) + 'static) {
    FACTS.with_borrow_mut(|facts| facts.listeners.push(Box::new(listener)));
}

impl Facts {
    /// Records a fact, and returns whether it keeps the contracts.
    fn admits(&mut self, node: usize, fact: Fact<'_>) -> bool {
        match fact {
            Fact::Clock { ns } => server_time::note(node, ns),
            Fact::Applied { group, index } => {
                self.applied
                    .entry((group, index))
                    .or_insert_with(trace::now);
            }
            Fact::Delivered { slot, sequence } => _ = self.delivered.insert((slot, sequence)),
            Fact::Called { service, body } => observations::count_peer_call(service, body),
            // An outbox may acknowledge only a message that was delivered, unless the simulator has planted its loss.
            Fact::Acknowledged { slot, sequence } => {
                let id = MessageId {
                    source_slot: slot,
                    sequence,
                };
                return self.delivered.contains(&(slot, sequence))
                    || outbox_mistakes::may_have_lost(id);
            }
            Fact::Read {
                group,
                index,
                waited,
            } => {
                // The node has measured the wait with its own clock, which drifts.
                let began = trace::now().saturating_sub(waited + waited / 1_000);

                // No later entry than the one that was read may have been applied before the read began.
                return self
                    .applied
                    .range((group, index.saturating_add(1))..(group + 1, 0))
                    .all(|(_, at)| *at >= began);
            }
        }
        true
    }
}

/// Returns the index of the last entry of a group that any node has applied.
#[must_use]
pub fn last_applied(group: u32) -> Option<u64> {
    FACTS.with_borrow(|facts| {
        let last = facts
            .applied
            .range((group, 0)..=(group, u64::MAX))
            .next_back();
        last.map(|((_, index), _)| *index)
    })
}

/// Reports the first breach of a contract since the last call.
///
/// # Panics
/// If a contract was broken.
pub fn check() {
    if let Some(breach) = FACTS.with_borrow_mut(|facts| facts.breach.take()) {
        violated(Invariant::ContractsHold, breach);
    }
}
