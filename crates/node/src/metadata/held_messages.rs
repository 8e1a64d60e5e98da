//! Finds a message between entities that a namespace's hold has stopped on its way.
//!
//! No history or description shows every such message: a run may have closed since it sent a signal. A namespace that leaves
//! this cluster must have none, since they would stay behind. While it is held they do not move, so one look at each shard is exact.

use std::time::Duration;

use mainstay_api::peer::{Named, call};
use mainstay_base::Knob;
use mainstay_consensus::let_others_run;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::{METADATA_GROUP, PageLimit, PagePosition};

use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;
use crate::unreadable;

/// A page is read on a worker thread, so it is small.
const PAGE_LIMIT: Knob<PageLimit> = Knob::new(
    "held messages: page of a scan",
    PageLimit {
        rows: 512,
        bytes: 1 << 20,
    },
    &[PageLimit { rows: 1, bytes: 1 }],
);

/// Looks through the outbox of one shard.
#[derive(Clone)]
pub(crate) struct FindHeldMessage {
    pub(crate) group: u32,
    /// Only the namespace is set.
    pub(crate) request: Named,
}

impl LeaderCall for FindHeldMessage {
    const NAME: &'static str = "FindHeldMessage";
    type Response = Named;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::FindHeldMessage(self.request.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Named, Error> {
        let shard = node.shard(attempt.group)?;
        let namespace_id = self.request.namespace_id;

        // The target of a split may not have heard of the hold yet. No entity has an empty id, so only a hold suspends that one.
        let is_held = shard
            .suspended_entities()
            .and_then(|suspended| suspended.has(&namespace_id, ""))
            .map_err(unreadable)?;
        if !is_held {
            return Err(Error::Unavailable(format!(
                "shard {} does not hold the namespace",
                attempt.group
            )));
        }

        let mut next = Some(PagePosition::FIRST);
        while let Some(position) = next {
            let page = shard
                .message_page(&position, PAGE_LIMIT.get())
                .map_err(unreadable)?;
            let mut messages = page.rows.into_iter();
            if let Some(held) = messages.find(|row| row.source_namespace_id == namespace_id) {
                let id = held.source_workflow_id;
                return Ok(Named { namespace_id, id });
            }
            next = page.next;
            let_others_run().await;
        }
        Ok(Named::default())
    }
}

/// The id of an entity of a held namespace whose message is not settled, if any shard has one.
pub(crate) async fn find<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
) -> Result<Option<String>, Error> {
    let groups = node.state().slots.placement().serving();
    for group in groups.iter().copied() {
        let request = Named {
            namespace_id: namespace_id.into(),
            id: String::new(),
        };
        let call = FindHeldMessage { group, request };
        let sender = leader_calls::at_leader(node, call, Duration::ZERO).await?;
        if !sender.id.is_empty() {
            return Ok(Some(sender.id));
        }
    }

    // A split may have moved messages to a shard that was not asked.
    reads::catch_up(node, METADATA_GROUP).await?;
    if node.state().slots.placement().serving() != groups {
        return Err(Error::Unavailable(
            "a shard was split meanwhile; try again".into(),
        ));
    }
    Ok(None)
}
