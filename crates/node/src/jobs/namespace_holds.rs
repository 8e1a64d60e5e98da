//! Tells shards that a namespace is held or open. The call that changes this does so too, but may be cut short, or miss the
//! target of a split. No command need follow that would bring the record, and the shard's timers would wait for ever.
//!
//! The same holds for the rules about closing runs: a timer would close a run by an old rule, or send a notice to an old target.

use std::time::Duration;

use mainstay_api::close_rules::mentions_rules;
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_base::Knob;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::propose;

const LOOK_EVERY: Knob<Duration> =
    Knob::near("jobs namespace holds: look every", Duration::from_secs(5));

/// Brings the record of each namespace that is migrated or has such rules into the shards that this node leads, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while node.until_released().await {
        let mut urgent = node.state().registry.all();
        // A deleted one would come back into shards that have forgotten it.
        urgent.retain(|namespace| {
            let affects_timers = namespace.migration.is_some() || mentions_rules(&namespace.data);
            affects_timers && namespace.state() != NamespaceState::Deleted
        });

        for namespace in urgent {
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
