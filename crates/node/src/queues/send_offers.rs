//! Sends tasks to the nodes that own their queues.

use std::time::Duration;

use mainstay_api::peer::{Offers, call};
use mainstay_base::sometimes;
use mainstay_runtime::Runtime;

use crate::metrics::Role;
use crate::node::Node;
use crate::routing::leader_calls;

const SEND_WITHIN: Duration = Duration::from_secs(3);
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let outbox = &node.state().dispatch.outbox;
        for (to, offers) in outbox.take() {
            R::spawn_supervised("offer delivery", send(node.clone(), to, offers));
        }
        node.sleep_or_wake(Duration::from_secs(10), outbox.ready.notified()).await;
    }
}

async fn send<R: Runtime>(node: Node<R>, to: u64, offers: Offers) {
    let sent = leader_calls::call_node::<_, ()>(
        &node,
        to,
        ("AddTasks", Role::Matching),
        call::Call::Offers(offers.clone()),
        SEND_WITHIN,
    )
    .await;
    let unsent = if sent.is_ok() {
        None
    } else {
        sometimes!("matching: offers sent again");
        R::sleep(RETRY_AFTER).await;
        Some(offers)
    };
    node.state().dispatch.outbox.done(to, unsent);
}
