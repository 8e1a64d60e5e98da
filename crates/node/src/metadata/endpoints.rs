//! Changes of endpoints, and what the commands of a workflow task need to know of them.

use std::collections::BTreeSet;

use mainstay_access::audit::Denial;
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::log::command::Op;
use mainstay_api::log::{
    CalledEndpoint, ChangeNexusEndpoint, Command, InvalidInput, NexusFacts, TaskToken, reply::Reply,
};
use mainstay_api::record::NexusEndpointRecord;
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_base::{RunId, features, sometimes};
use mainstay_engine::{Error, rules};
use mainstay_nexus::endpoints::allows;
use mainstay_nexus::system;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::node::Node;
use crate::routing::{metadata, reads};

/// Returns when this node knows every change of endpoints that was acknowledged before.
pub(crate) async fn catch_up<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    Box::pin(reads::catch_up(node, METADATA_GROUP)).await
}

/// Creates, updates or deletes a Nexus endpoint, and returns when the nodes that can be reached know the change. The result is the
/// stored endpoint, or None after a deletion. For a creation, `id` is ignored.
pub(crate) async fn change<R: Runtime>(
    node: &Node<R>,
    mut id: String,
    change: Change,
) -> Result<Option<NexusEndpointRecord>, Error> {
    // A creation brings a random key for signing completion tokens. It is stored only if the cluster has none yet.
    let mut signing_key = Vec::new();
    if matches!(change, Change::Create(_)) {
        id = RunId::from_random(R::random()).to_string();
        signing_key = [R::random(), R::random()]
            .iter()
            .flat_map(|half| half.to_le_bytes())
            .collect();
    }

    let change = ChangeNexusEndpoint {
        id,
        signing_key: signing_key.into(),
        change: Some(change),
    };
    let command = Command {
        op: Some(Op::ChangeNexusEndpoint(change)),
        ..Command::default()
    };
    let reply = metadata::commit(node, command).await?;
    Ok(match reply.reply {
        Some(Reply::NexusEndpoint(record)) => Some(record),
        _ => None,
    })
}

/// What the engine must know of the endpoints that a workflow task's commands call. None if no command schedules an operation.
/// `invalid_inputs` names the commands to the system endpoint whose input is not a valid request, and is passed on.
pub(crate) async fn facts<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    commands: &[commands::Command],
    invalid_inputs: Vec<InvalidInput>,
) -> Result<Option<NexusFacts>, Error> {
    let mut names = BTreeSet::new();
    for command in commands {
        if let Some(Attributes::ScheduleNexusOperationCommandAttributes(scheduled)) =
            &command.attributes
        {
            names.insert(scheduled.endpoint.as_str());
        }
    }
    if names.is_empty() || node.level().now() < features::NEXUS {
        return Ok(None);
    }

    // A missing or forbidden endpoint fails the workflow task, which must not rest on a stale copy.
    let mut endpoints = called(node, namespace_id, &names);
    let allowed = endpoints
        .iter()
        .filter(|endpoint| endpoint.is_allowed)
        .count();
    if allowed < names.len() {
        sometimes!("nexus: leader caught up before it refused an endpoint");
        catch_up(node).await?;
        endpoints = called(node, namespace_id, &names);
    }

    Ok(Some(NexusFacts {
        endpoints,
        invalid_inputs,
        operations_max: node.config().nexus.settings.get().operations_max,
    }))
}

/// Writes an audit line for each endpoint that a workflow task calls although its namespace is not among the callers.
/// The engine then fails the task, and only the workflow's own history would tell of it.
pub(crate) fn audit_forbidden<R: Runtime>(node: &Node<R>, token: &TaskToken, facts: &NexusFacts) {
    for endpoint in facts
        .endpoints
        .iter()
        .filter(|endpoint| !endpoint.is_allowed)
    {
        let namespace = node.state().registry.by_id(&token.namespace_id);
        let namespace = namespace
            .as_ref()
            .map_or(&token.namespace_id, |namespace| &namespace.name);

        node.audit_denial(Denial {
            method: "ScheduleNexusOperation",
            namespace,
            workflow_id: &token.workflow_id,
            run_id: &token.run_id,
            subject: &endpoint.name,
            reason: &rules::forbidden_caller(namespace, &endpoint.name),
            ..Denial::default()
        });
    }
}

/// The endpoints with these names, and whether the namespace may call each. Names that this node does not know are left out.
fn called<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    names: &BTreeSet<&str>,
) -> Vec<CalledEndpoint> {
    let endpoints = node.state().nexus.endpoints();

    let mut called = Vec::new();
    for &name in names {
        if name == system::ENDPOINT {
            called.push(CalledEndpoint {
                name: name.into(),
                id: String::new(),
                is_allowed: true,
            });
        } else if let Some(endpoint) = endpoints.by_name(name) {
            called.push(CalledEndpoint {
                name: name.into(),
                id: endpoint.id.clone(),
                is_allowed: allows(endpoint, namespace_id),
            });
        }
    }
    called
}
