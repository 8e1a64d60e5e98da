//! Counts the close notices that are pending or were given up, for the metrics. The leader of the metadata group does this, so
//! that one node reports each namespace.
//!
//! It counts rows of lists and not calls in queues, since a notice that backs off is in no queue.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::close_rules::{self, GIVEN_UP_FILTER, PENDING_FILTER};
use mainstay_api::time::time;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{EntityKind, Knob, features};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::metrics::{NoticeCounts, NoticeGauges};
use crate::node::Node;
use crate::service::Namespace;
use crate::{groups, lists};

/// The shortest rest between two counts.
const REST_MIN: Knob<Duration> = Knob::near("jobs notice backlog: rest", Duration::from_secs(15));
/// A count reads each row that it finds. The rest is this many times as long as the count, so a large backlog costs little.
const REST_FACTOR: u32 = 20;
/// A notice is late if it is still pending this long after its run has closed.
const LATE_AFTER_NS: i64 = 600 * NANOS_PER_SECOND;

/// Keeps the gauges current, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut gauges = NoticeGauges::default();
    let mut counts = BTreeMap::new();

    while node.until_released().await {
        let begun = R::Instant::now();
        counts = count_all(&node, &counts).await;
        gauges.report(&counts);

        let rest = begun.elapsed().saturating_mul(REST_FACTOR);
        node.sleep(rest.clamp(REST_MIN.get(), REST_MIN.get() * REST_FACTOR))
            .await;
    }
}

/// The counts by the name of their namespace. A namespace that cannot be counted now keeps what it has in `earlier`, since a
/// zero would end its alert.
async fn count_all<R: Runtime>(
    node: &Node<R>,
    earlier: &BTreeMap<String, NoticeCounts>,
) -> BTreeMap<String, NoticeCounts> {
    let mut by_namespace = BTreeMap::new();
    let is_in_charge = groups::epoch_as_leader(node, METADATA_GROUP).is_some()
        && node.level().now() >= features::CLOSE_RULES;
    if !is_in_charge {
        return by_namespace;
    }

    for namespace in node.state().registry.all() {
        if !close_rules::mentions_notices(&namespace.data) {
            continue;
        }

        let counted = count(node, &namespace).await.ok();
        if let Some(counts) = counted.or_else(|| earlier.get(&namespace.name).copied()) {
            by_namespace.insert(namespace.name.clone(), counts);
        }
    }
    by_namespace
}

async fn count<R: Runtime>(node: &Node<R>, namespace: &Namespace) -> Result<NoticeCounts, Error> {
    let pending = count_runs(node, namespace, PENDING_FILTER.into()).await?;
    let given_up = count_runs(node, namespace, GIVEN_UP_FILTER.into()).await?;

    let mut late = 0;
    if pending > 0 {
        let cutoff_ns = node.now().as_nanos().saturating_sub(LATE_AFTER_NS);
        let cutoff = time(cutoff_ns).unwrap_or_default();
        let filter = format!("{PENDING_FILTER} AND CloseTime < '{cutoff}'");
        late = count_runs(node, namespace, filter).await?;
    }

    Ok(NoticeCounts {
        pending,
        late,
        given_up,
    })
}

async fn count_runs<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    filter: String,
) -> Result<i64, Error> {
    let counted = lists::count_rows(node, EntityKind::Workflow, namespace.clone(), filter).await?;
    Ok(counted.count)
}
