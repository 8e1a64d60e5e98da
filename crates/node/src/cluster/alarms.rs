//! Shows the alarms of all nodes to operators, and clears them. [`crate::evidence`] keeps those of this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::Alarm;
use mainstay_api::admin::alarm::Kind;
use mainstay_api::peer::{Named, call};
use mainstay_base::{Knob, Reason};
use mainstay_consensus::Peers;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::cluster::status;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;

const POLL_INTERVAL: Knob<Duration> = Knob::near("alarms: poll interval", Duration::from_secs(1));
/// The other node syncs a file before it answers.
const CLEAR_TIMEOUT: Knob<Duration> = Knob::near("alarms: clear timeout", Duration::from_secs(5));

/// The line of `cluster check` for an alarm of the node with this name.
pub(super) fn problem(node_name: &str, alarm: &Alarm) -> String {
    let Alarm { id, text, .. } = alarm;
    let seconds = alarm.raised_ns / 1_000_000_000;
    let raised = prost_types::Timestamp { seconds, nanos: 0 };
    format!(
        "node {node_name} raised an alarm at {raised}: {text}. Once that is dealt with: mainstay cluster clear-alarm {id}"
    )
}

/// Makes new alarms durable until the node stops. It also raises the alarm for lost writes, of which Raft leaves only a notice.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut known_losses = BTreeSet::new();
    let mut has_failed = false;

    while node.every(POLL_INTERVAL.get()).await {
        // A notice stays for a minute, and must not bring back an alarm that was cleared meanwhile.
        let notices = node.peers().map(Peers::notices).unwrap_or_default();
        let losses: BTreeSet<String> = notices
            .into_iter()
            .filter(|notice| Reason::of(notice) == Some(Reason::WritesLost))
            .collect();
        if let Some(loss) = losses.difference(&known_losses).next() {
            let text = format!(
                "{loss}. To read the lost writes from that directory: mainstay data history DIRECTORY WORKFLOW_ID"
            );
            node.evidence()
                .raise(Kind::WritesLost, METADATA_GROUP, text, node.now());
        }
        known_losses = losses;

        if node.evidence().is_dirty() {
            let persisted = persist(&node).await;
            // Only the first failure of a series is logged.
            if let Err(error) = &persisted
                && !has_failed
            {
                tracing::warn!(component = "alarms", "{error}");
            }
            has_failed = persisted.is_err();
        }
    }
}

/// Clears the alarm with this id, on whichever node it was raised.
pub(crate) async fn clear<R: Runtime>(node: &Node<R>, id: String) -> Result<(), Error> {
    let status = status::status_of_all(node).await;
    let holder = status
        .nodes
        .into_iter()
        .find(|other| other.alarms.iter().any(|alarm| alarm.id == id))
        .and_then(|holder| holder.member)
        .ok_or_else(unknown_alarm)?;
    if holder.node_id == node.id() {
        return clear_here(node, id).await;
    }

    let request = call::Call::ClearAlarm(Named {
        id,
        ..Named::default()
    });
    let operation = (SHARED_NAME, Role::History);
    let reply = leader_calls::call_node(
        node,
        holder.node_id,
        operation,
        request,
        CLEAR_TIMEOUT.get(),
    )
    .await;

    let unanswered =
        |error| Error::Unavailable(format!("node {} has the alarm: {error}", holder.name));
    reply.map_err(unanswered)?.result()
}

/// Clears an alarm of this node.
pub(crate) async fn clear_here<R: Runtime>(node: &Node<R>, id: String) -> Result<(), Error> {
    if !node.evidence().clear(&id) {
        return Err(unknown_alarm());
    }

    tracing::info!(
        component = "alarms",
        id,
        "an operator has cleared the alarm"
    );
    persist(node).await
}

/// Writes the alarms of this node to its disk, and waits for the sync.
async fn persist<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let evidence = Arc::clone(node.evidence());
    R::disk(move || evidence.persist()).await.map_err(|error| {
        Error::Unavailable(format!(
            "the alarms of this node cannot be stored, so a restart would undo their last change: {error}"
        ))
    })
}

fn unknown_alarm() -> Error {
    Error::NotFound(
        "no node that answers has an alarm with this id; mainstay cluster check lists the alarms"
            .into(),
    )
}
