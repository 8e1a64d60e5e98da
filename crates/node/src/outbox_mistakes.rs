//! Lets simulations make a leader's outbox wrong on purpose, to test what notices and repairs that. No server calls this.

use mainstay_api::log::command::Op;
use mainstay_api::log::{AcknowledgeMessages, AcknowledgedMessage, Command};
use mainstay_api::record::message_outcome::Outcome;
use mainstay_api::record::{Done, EntityMessage, MessageOutcome};
use mainstay_engine::{Error, MessageId};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::propose;

impl<R: Runtime> Node<R> {
    /// Drops a message of this namespace from the cache of a shard that this node leads, so that a low-water mark can pass
    /// it. Returns the shard and the message, if there was one for which `is_wanted` holds.
    pub fn forget_message(
        &self,
        namespace: &str,
        is_wanted: fn(&EntityMessage) -> bool,
    ) -> Option<(u32, MessageId)> {
        let is_candidate = |message: EntityMessage| {
            let source = self.state().registry.by_id(&message.source_namespace_id);
            source.is_some_and(|source| source.name == namespace) && is_wanted(&message)
        };

        (1..self.group_count()).find_map(|group| {
            let shard = self.shard(group).ok()?;
            let mut locked = self.state().lock_group(group)?;
            // A shard whose cache is not loaded is skipped.
            locked.loaded_generation()?;

            let id = locked.outbox().ids().into_iter().rfind(|id| {
                matches!(
                    shard.message(*id).map(|row| row.map(is_candidate)),
                    Ok(Some(true))
                )
            })?;
            locked.forget_message(id);
            Some((group, id))
        })
    }

    /// Acknowledges a message as done without delivering it, as release 0.2.0 could during a split.
    ///
    /// # Errors
    /// If the proposal fails. It may have been applied all the same.
    pub async fn lose_message(&self, group: u32, id: MessageId) -> Result<(), Error> {
        let acknowledged = AcknowledgedMessage {
            source_slot: u32::from(id.source_slot),
            sequence: id.sequence,
            outcome: Some(MessageOutcome {
                outcome: Some(Outcome::Done(Done {})),
            }),
        };

        let messages = vec![acknowledged];
        let command = Command {
            op: Some(Op::AcknowledgeMessages(AcknowledgeMessages { messages })),
            ..Command::default()
        };
        propose::propose(self, group, command).await.map(drop)
    }
}
