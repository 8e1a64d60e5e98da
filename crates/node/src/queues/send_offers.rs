//! Sends tasks to the nodes that own their queues.

use std::time::Duration;

use mainstay_api::peer::{Leases, Offers, call};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;

use crate::metrics::Role;
use crate::node::Node;
use crate::peer_messages;
use crate::routing::leader_calls;

const SEND_TIMEOUT: Knob<Duration> =
    Knob::near("queues send offers: send within", Duration::from_secs(3));
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "queues send offers: retry after",
    Duration::from_millis(100),
);

/// Sends the batches of the offer outbox, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let outbox = &node.state().dispatch.outbox;
        for (to, offers) in outbox.take() {
            R::spawn_supervised("offer delivery", send(node.clone(), to, offers));
        }

        let idle_for = Knob::near("queues send offers: wait in run", Duration::from_secs(10)).get();
        node.sleep_or_wake(idle_for, outbox.ready.notified()).await;
    }
}

/// Sends one batch of tasks to the node that owns their queues. The answer grants leases for local matching, with which
/// this node may give a queue's tasks to its own polls. Without an answer the batch returns to the outbox after a
/// pause.
async fn send<R: Runtime>(node: Node<R>, to: u64, offers: Offers) {
    let begun = node.now();
    let sent = leader_calls::call_node::<_, Leases>(
        &node,
        to,
        ("AddTasks", Role::Matching),
        call::Call::Offers(offers.clone()),
        SEND_TIMEOUT.get(),
    )
    .await;

    let unsent = if let Ok(answer) = sent {
        for queue in answer.result().unwrap_or_default().queues {
            node.state()
                .dispatch
                .take_lease(&peer_messages::own_queue(queue), begun, node.now());
        }
        None
    } else {
        sometimes!("matching: offers sent again");
        R::sleep(RETRY_AFTER.get()).await;
        Some(offers)
    };
    node.state().dispatch.outbox.done(to, unsent);
}
