//! Changes of namespaces. The metadata group's leader makes them, one at a time, and waits until the other nodes know
//! the result.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::command_gate::CommandKind;
use mainstay_api::peer::call;
use mainstay_api::record::NamespaceRecord;
use mainstay_base::{Knob, RunId, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, join_all};
use mainstay_shard::METADATA_GROUP;

use crate::namespace_record::ensure_notice_secret;
use crate::node::Node;
use crate::routing::command_gate;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::metadata;
use crate::routing::propose::{self, Proposal, put};
use crate::service::Namespace;
use crate::state::slots::Place;

/// How long a node waits for a revision that the leader has stored.
const REVISION_TIMEOUT: Knob<Duration> = Knob::near(
    "metadata namespaces: known within",
    Duration::from_millis(500),
);
const KNOWN_PAUSE: Knob<Duration> =
    Knob::near("metadata namespaces: known pause", Duration::from_millis(5));

/// Creates or replaces a namespace, at the metadata group's leader.
pub(crate) async fn change_namespace<R: Runtime>(
    node: &Node<R>,
    mut record: NamespaceRecord,
) -> Result<Namespace, Error> {
    if record.id.is_empty() {
        // The id is chosen here and not by the leader, so that the leader recognises a repeated call.
        record.id = RunId::from_random(R::random()).to_string();
    }
    ensure_notice_secret::<R>(&mut record, node.level().now());

    if node.is_single_node() {
        return store_namespace(node, record).await;
    }

    let stored = leader_calls::at_leader(node, StoreNamespace(record), Duration::ZERO).await?;
    // If this node is behind, its own callers see the change a little later.
    let _known = await_namespace(node, &stored).await;
    Ok(Arc::new(stored))
}

/// A namespace on its way to the leader of the metadata group, who stores it.
#[derive(Clone)]
pub(crate) struct StoreNamespace(pub(crate) NamespaceRecord);

impl LeaderCall for StoreNamespace {
    const NAME: &'static str = "UpdateNamespace";
    /// It refuses from memory, before it proposes. A deposed leader would deny a namespace that it has not heard of.
    const READS: bool = true;
    type Response = NamespaceRecord;

    fn place(&self) -> Place {
        Place::Group(METADATA_GROUP)
    }

    fn message(&self) -> call::Call {
        call::Call::PutNamespace(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<NamespaceRecord, Error> {
        let stored = NamespaceRecord::clone(&*store_namespace(node, self.0).await?);
        if node.level().now() >= features::AWAIT_METADATA {
            metadata::await_live_nodes(node).await;
        } else {
            metadata::broadcast::<R, ()>(node, call::Call::AwaitNamespace(stored.clone())).await;
        }
        Ok(stored)
    }
}

/// Runs work that reads something and changes it, one caller at a time. The work runs in a task of its own: if its
/// caller goes away, the next caller still waits until the result is known.
pub(crate) async fn in_turn<R: Runtime, T: Send + 'static>(
    node: &Node<R>,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    let node = node.clone();
    propose::uncancellable::<R, _>(async move {
        let _one_at_a_time = node.namespace_changes().lock().await;
        work.await
    })
    .await
}

/// Creates or replaces a namespace. One at a time, so that two calls cannot both create the same name.
async fn store_namespace<R: Runtime>(
    node: &Node<R>,
    record: NamespaceRecord,
) -> Result<Namespace, Error> {
    let cloned = node.clone();
    in_turn(node, async move { store_now(&cloned, record).await }).await
}

/// Checks a namespace's record and stores it with the next revision. This is the part of [`store_namespace`] that runs
/// for one change at a time. A record of revision 0 is a new namespace; any other must have the stored revision.
async fn store_now<R: Runtime>(
    node: &Node<R>,
    mut record: NamespaceRecord,
) -> Result<Namespace, Error> {
    // The state machine stores any record, so the checks below must see every earlier entry. By its turn, a call may find that this node
    // is deposed or its replica quarantined, and the node may lead again before the entry is appended.
    let leadership = node.group(METADATA_GROUP)?.leadership();
    if !leadership.leading && !node.is_single_node() {
        sometimes!("namespaces: leadership ended while a change waited for its turn");
        return Err(Error::Moved);
    }

    let registry = &node.state().registry;
    let current = registry.by_id(&record.id);
    if record.revision == 0 {
        if let Some(stored) = current {
            // The answer to the first call was lost. No other caller knows this id.
            return Ok(stored);
        }
        if registry.by_name(&record.name).is_some() {
            return Err(Error::NamespaceAlreadyExists(
                "Namespace already exists.".into(),
            ));
        }
        record.created_ns = node.now().as_nanos();
    } else {
        let current = current.ok_or_else(|| Error::NamespaceNotFound(record.name.clone()))?;
        if current.revision != record.revision {
            return Err(Error::Unavailable(
                "the namespace was changed meanwhile; try again".into(),
            ));
        }
    }

    // Apply refuses the change if the cluster is fenced for its standby. It cannot tell whether this node's lease on
    // the backup archive has expired, so that is checked here.
    command_gate::admit_at_held_leader(node, CommandKind::Work)?;
    record.revision += 1;
    let proposal = Proposal {
        term: leadership.leading.then_some(leadership.term),
        ..Proposal::default()
    };
    propose::stamp_and_propose(node, METADATA_GROUP, put(&record), proposal).await?;
    registry
        .by_id(&record.id)
        .ok_or_else(|| Error::Internal("a namespace was stored and is not there".into()))
}

/// Stores a revision of a namespace in all shards now, instead of leaving that to each shard's next command.
pub(crate) async fn put_into_shards<R: Runtime>(
    node: &Node<R>,
    record: &NamespaceRecord,
) -> Result<(), Error> {
    let groups = node.state().slots.placement().serving();
    let proposals = groups
        .into_iter()
        .map(|group| propose::propose(node, group, put(record)));
    for result in join_all(proposals).await {
        result?;
    }
    Ok(())
}

/// Returns when this node knows this revision of a namespace.
pub(crate) async fn await_namespace<R: Runtime>(
    node: &Node<R>,
    record: &NamespaceRecord,
) -> Result<(), Error> {
    let deadline = R::Instant::now() + REVISION_TIMEOUT.get();
    let is_known = || {
        let known = node.state().registry.by_id(&record.id);
        known.is_some_and(|known| known.revision >= record.revision)
    };

    while !is_known() {
        if R::Instant::now() >= deadline {
            return Err(Error::DeadlineExceeded(
                "the namespace is not known yet".into(),
            ));
        }
        R::sleep(KNOWN_PAUSE.get()).await;
    }
    Ok(())
}
