//! Makes the outbox of a running node wrong on purpose.

use std::time::Duration;

use mainstay_api::record::EntityMessage;
use mainstay_base::sync::lock;
use mainstay_engine::MessageId;
use mainstay_node::Node;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::process::Machine;

/// How often the outboxes are searched. A message stays in one for only some milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An order to a node: drop the next such message from a leader's cache.
#[derive(Clone, Copy)]
pub struct OutboxMistake {
    /// The namespace of the message.
    pub namespace: &'static str,
    /// Whether a message is of the right kind.
    pub is_wanted: fn(&EntityMessage) -> bool,
    /// Whether the message is also acknowledged, which deletes its row.
    pub is_lost: bool,
    /// The order expires at this time.
    pub until: Duration,
    /// Gets the message's id before anything can follow from the mistake.
    pub report: fn(MessageId),
}

/// Carries out the orders that a machine gets while this process runs. It never returns.
pub(crate) async fn make_when_ordered(machine: &Machine, node: &Node<SimRuntime>) {
    loop {
        machine.mistake_ordered.notified().await;
        let order = lock(&machine.ordered_mistake).take();
        if let Some(order) = order {
            make(order, node).await;
        }
    }
}

/// Waits for a message that fits the order, and makes the mistake with it. It gives up when the order expires.
async fn make(order: OutboxMistake, node: &Node<SimRuntime>) {
    while trace::now() < order.until {
        let Some((group, id)) = node.forget_message(order.namespace, order.is_wanted) else {
            SimRuntime::sleep(POLL_INTERVAL).await;
            continue;
        };

        trace::event(format!("the leader of shard {group} forgets {id:?}"));
        (order.report)(id);
        if order.is_lost {
            let acknowledged = node.lose_message(group, id).await;
            trace::event(format!("{id:?} is acknowledged as done: {acknowledged:?}"));
        }
        return;
    }
}
