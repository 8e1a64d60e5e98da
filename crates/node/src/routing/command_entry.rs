//! Where a command about an entity enters, whether a client, a worker or one of the node's own jobs has made it. It passes the
//! [gate](super::command_gate), gets its id, and goes to the leader that [proposes](super::propose) it.

use std::future::Future;

use mainstay_api::log::{Command, Reply};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::command_gate;
use crate::routing::propose::Execute;
use crate::state::slots::Place;

/// Runs a command in the shard of its entity.
pub(crate) fn run<R: Runtime>(
    node: &Node<R>,
    command: Command,
) -> impl Future<Output = Result<Reply, Error>> + Send {
    // The command is boxed before the future is made, which would otherwise keep room for it twice.
    let command = Box::new(command);
    async move { enter(node, command)?.submit(node).await }
}

/// The first half of [`run`], for a caller that adds something before it submits the command.
pub(crate) fn enter<R: Runtime>(node: &Node<R>, command: Box<Command>) -> Result<Execute, Error> {
    command_gate::admit(node, &command)?;
    let place = Place::of(&EntityKey::of(&command));
    Ok(Execute::new(node, place, command))
}
