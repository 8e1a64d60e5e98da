//! Tells shards that a namespace is held or open. The call that changes this does so too, but may be cut short, or miss the
//! target of a split. No command need follow that would bring the record, and the shard's timers would wait for ever.

use std::time::Duration;

use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_base::Knob;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::propose;

const LOOK_EVERY: Knob<Duration> =
    Knob::near("jobs namespace holds: look every", Duration::from_secs(5));

/// Brings the record of each migrated namespace into the shards that this node leads, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.until_released().await {
        let mut migrated = node.state().registry.all();
        // A deleted one would come back into shards that have forgotten it.
        migrated.retain(|namespace| {
            namespace.migration.is_some() && namespace.state() != NamespaceState::Deleted
        });

        for namespace in migrated {
            for group in node.state().slots.placement().serving() {
                if node.state().leads(group) {
                    // A failure is retried at the next look.
                    let _ignored = propose::ensure_namespace(&node, group, &namespace.id).await;
                }
            }
        }
        node.sleep(LOOK_EVERY.get()).await;
    }
}
