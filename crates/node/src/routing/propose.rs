//! The way of a command that has [entered](super::command_entry): it is routed to a leader, passes the leader's part of the gate, is stamped
//! with time and randomness, and proposed. Applying it gives the answer.
//!
//! A command is put in a box before the first future is made. It is 1.6 kB, each `async fn` on its way would keep room for it twice, and a
//! call's future is copied several times before it runs.

use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, Entry, PutMember, PutNamespace, Reply};
use mainstay_api::operations::OpSpec;
use mainstay_api::peer::{self, call};
use mainstay_api::record::{MemberRecord, NamespaceRecord};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::{RunId, features, sometimes};
use mainstay_engine::{Call, EntityKey, Error};
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;
use prost::Message;
use tracing::{Instrument, Span};

use crate::groups;
use crate::node::Node;
use crate::routing::admission::{self, InFlight};
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::{
    command_gate, deleted_activities, discarded, limits, reads, reserved_polls, version_facts,
};
use crate::state::slots::Place;
use crate::state::unapplied::workflows_of;

/// The target of spans that belong to traces.
const TRACE: &str = "mainstay::trace";

/// The run that a client's or worker's call is about. Some refusals of such calls concern all callers that wait for the run.
struct Subject {
    entity: EntityKey,
    /// Empty for the current run.
    run_id: String,
    call: Call,
}

fn subject(command: &Command) -> Option<Subject> {
    let (call, run_id) = mainstay_engine::subject(command.op.as_ref()?)?;
    Some(Subject {
        entity: EntityKey::of(command),
        run_id: run_id.to_string(),
        call,
    })
}

/// How a command is recognised if it is proposed more than once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposal {
    /// Empty if the command may be applied twice, or is never proposed again.
    pub(crate) command_id: Bytes,
    /// Whether an earlier proposal of it may be in the log.
    pub(crate) may_repeat: bool,
    /// The term in which the leader has checked the command against its state. It is not proposed in another.
    pub(crate) term: Option<u64>,
}

/// A command on its way to the leader who proposes it.
#[derive(Clone)]
pub(crate) struct Execute {
    pub(super) place: Place,
    pub(super) command: Box<Command>,
    pub(super) proposal: Proposal,
}

impl Execute {
    pub(super) fn new<R: Runtime>(node: &Node<R>, place: Place, command: Box<Command>) -> Self {
        Self {
            place,
            proposal: first_proposal(node, command.op.as_ref()),
            command,
        }
    }

    pub(crate) fn command_mut(&mut self) -> &mut Command {
        &mut self.command
    }

    /// Proposes the command wherever its leader is. A command that ends an entity is proposed again by force if its entry is discarded.
    pub(crate) async fn submit<R: Runtime>(self, node: &Node<R>) -> Result<Reply, Error> {
        if mainstay_shard::takes_force(&self.command)
            && node.level().now() >= features::FAULT_ISOLATION
        {
            return Box::pin(discarded::end_entity(node, self)).await;
        }
        self.submit_once(node).await
    }

    /// Proposes the command wherever its leader is, and does not repeat it by force.
    pub(super) async fn submit_once<R: Runtime>(self, node: &Node<R>) -> Result<Reply, Error> {
        leader_calls::at_leader(node, self, admission::queue_timeout(node)).await
    }

    pub(crate) fn to_peer(&self) -> peer::Execute {
        peer::Execute {
            command: Some(Command::clone(&self.command)),
            command_id: self.proposal.command_id.clone(),
        }
    }

    /// The command that another node has forwarded to this one as the leader of `group`.
    pub(crate) fn of_peer(group: u32, execute: peer::Execute) -> Self {
        let command = Box::new(execute.command.unwrap_or_default());
        // Whether it may be a repetition is told by the attempt.
        Self {
            place: Place::Group(group),
            command,
            proposal: Proposal {
                command_id: execute.command_id,
                ..Proposal::default()
            },
        }
    }
}

impl LeaderCall for Execute {
    const NAME: &'static str = "ExecuteCommand";
    const READS: bool = false;
    const WAITS: bool = false;
    type Response = Reply;

    fn place(&self) -> Place {
        self.place
    }

    fn message(&self) -> call::Call {
        call::Call::Execute(self.to_peer())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Reply, Error> {
        let proposal = Proposal {
            may_repeat: self.proposal.may_repeat || attempt.may_repeat,
            ..self.proposal
        };
        propose_as_leader(
            node,
            attempt.group,
            self.command,
            proposal,
            attempt.time_left,
        )
        .await
    }
}

/// The proposal of a new command. It gets an id if it may be repeated after a failover and is not idempotent.
pub(crate) fn first_proposal<R: Runtime>(node: &Node<R>, op: Option<&Op>) -> Proposal {
    if node.is_single_node() || OpSpec::of(op).is_idempotent {
        return Proposal::default();
    }

    // The id holds a time, by whose age the command's outcome is forgotten. So it must not be too early, as the clock of a node that
    // has just started may be.
    let command_id = mainstay_shard::command_id(
        node.now().max(R::wall_clock()).as_nanos(),
        R::random() as u64,
    );
    Proposal {
        command_id,
        ..Proposal::default()
    }
}

/// Tells the callers that wait for a run that a call about it was refused, if Temporal would drop the run from memory for that.
fn note_refusal<R: Runtime>(node: &Node<R>, group: u32, subject: &Subject, error: &Error) {
    if !subject.call.drops_memory(error) {
        return;
    }

    let current_run_id = || {
        let execution = node.shard(group).ok()?.execution(&subject.entity).ok()??;
        Some(execution.current_run_id)
    };
    let run_id = match subject.run_id.as_str() {
        "" => current_run_id(),
        id => Some(id.to_string()),
    };
    if let Some(run) = run_id.and_then(|id| id.parse().ok()) {
        drop_memory(node, &subject.entity, run);
    }
}

/// Drops what this node has in memory about a run, and wakes those who wait for the run.
pub(crate) fn drop_memory<R: Runtime>(node: &Node<R>, entity: &EntityKey, run: RunId) {
    if let Some(void) = node.state().updates.drop_memory(entity, run) {
        node.state().dispatch.retract_speculative(void, node.now());
    }
    node.state().watchers.refused(entity, run);
}

/// Proposes a command to the group of a place, wherever its leader is.
pub(crate) fn propose<R: Runtime>(
    node: &Node<R>,
    place: impl Into<Place> + Send,
    command: Command,
) -> impl Future<Output = Result<Reply, Error>> + Send {
    Execute::new(node, place.into(), Box::new(command)).submit(node)
}

/// Stamps a command and proposes it to a group that this node leads.
pub(crate) fn propose_here<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: Command,
    proposal: Proposal,
) -> impl Future<Output = Result<Reply, Error>> + Send {
    propose_as_leader(node, group, Box::new(command), proposal, Duration::ZERO)
}

/// Does all that a leader must do before a command is proposed, proposes it, and returns its reply. For `queue_timeout`, see
/// [`admission::queue_timeout`].
async fn propose_as_leader<R: Runtime>(
    node: &Node<R>,
    group: u32,
    mut command: Box<Command>,
    proposal: Proposal,
    queue_timeout: Duration,
) -> Result<Reply, Error> {
    command_gate::admit_at_leader(node, OpSpec::of(command.op.as_ref()).kind)?;

    // A member's registration holds this guard until it is answered, so that a rise of the feature level can wait for it.
    let mut _registration = None;
    if group == METADATA_GROUP {
        match command.op {
            Some(Op::PutMember(_)) => {
                _registration = Some(node.state().members.registrations.read().await)
            }
            Some(Op::RaiseLevel(_)) => Box::pin(await_registrations(node)).await?,
            _ => {}
        }
        ensure_level_is_known(node, &command)?;
    } else if let Some(Op::RemoveNamespace(removed)) = &command.op {
        Box::pin(deleted_activities::ensure_none(
            node,
            group,
            &removed.namespace_id,
        ))
        .await?;
    } else if !command.workflow_id.is_empty() {
        command.principal = node.principal().cloned();
    }

    // The command may use only what all members know at the current feature level.
    if !matches!(command.op, Some(Op::RaiseLevel(_))) {
        mainstay_shard::fit(node.level().now(), &mut command)?;
    }

    // The shard must know each namespace that the command concerns.
    if !command.namespace_id.is_empty() && group != METADATA_GROUP {
        ensure_namespace(node, group, &command.namespace_id).await?;
    }
    if let Some(Op::DeliverMessages(delivery)) = &command.op {
        let namespaces: BTreeSet<&str> = delivery
            .messages
            .iter()
            .map(|message| message.namespace_id.as_str())
            .collect();
        for namespace_id in namespaces {
            match ensure_namespace(node, group, namespace_id).await {
                // Applying the messages answers those for a deleted namespace.
                Ok(()) | Err(Error::NamespaceNotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    // Revisions of a namespace enter a shard's log one at a time, so that an older one never follows a newer one.
    let mut _namespace_turn = None;
    if group != METADATA_GROUP
        && let Some(Op::PutNamespace(PutNamespace {
            namespace: Some(namespace),
        })) = &command.op
    {
        let registry = &node.state().registry;
        let turn = Box::pin(registry.await_turn_to_put(group, &namespace.id)).await;
        if registry.revision_in(group, &namespace.id) > Some(namespace.revision) {
            // A later change has overtaken this one.
            drop(turn);
            Box::pin(ensure_namespace(node, group, &namespace.id)).await?;
            return Ok(mainstay_engine::empty());
        }
        _namespace_turn = Some(turn);
    }

    // Wait for memory and for admission control. `turn` holds both until the command has completed.
    let turn = command_gate::await_turn(node, group, &command, queue_timeout).await?;
    // Add what apply must know of worker versions. If the command pins a workflow to a version, that version's
    // deployment is told after the command has succeeded.
    let pinned = version_facts::complete(node, group, &mut command)?;
    let has_caller = !mainstay_shard::is_background(&command);
    let epoch = groups::epoch_as_leader(node, group);
    let reply = stamp_and_propose(node, group, *command, proposal).await;
    drop(turn);

    if reply.is_ok()
        && let Some(pinned) = pinned
    {
        pinned.tell(node);
    }
    // The entry has failed in apply here. Its caller is told so only when the replicas agree on that.
    if has_caller && matches!(reply, Err(Error::Discarded)) {
        return Err(Box::pin(discarded::await_verdict(node, group, epoch)).await);
    }
    reply
}

/// Waits for members that were admitted before older releases were locked out. Their commands may be held by a write
/// barrier, or be in the log and not applied yet.
async fn await_registrations<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    drop(node.state().members.registrations.write().await);

    let last = node
        .group(METADATA_GROUP)?
        .last_index()
        .await
        .map_err(|error| refusal(&error, node.is_single_node()))?;
    if !reads::await_applied(node, METADATA_GROUP, last).await? {
        return Err(Error::Unavailable(
            "the metadata group has entries that are not committed; try again".into(),
        ));
    }
    Ok(())
}

/// Refuses a member whose release does not know the cluster's feature level, and a level that a member's release does not know. So no
/// node is ever sent an entry that it would apply differently.
fn ensure_level_is_known<R: Runtime>(node: &Node<R>, command: &Command) -> Result<(), Error> {
    let cluster = node.state().members.now();
    let (members, level) = match &command.op {
        Some(Op::PutMember(PutMember {
            member: Some(member),
            ..
        })) if member.alive => (std::slice::from_ref(member), node.level().required()),
        Some(Op::RaiseLevel(raise)) => (cluster.members.as_slice(), raise.level),
        _ => return Ok(()),
    };

    let is_too_old =
        |member: &&MemberRecord| !member.removed && features::newest_of(&member.version) < level;
    match members.iter().find(is_too_old) {
        Some(MemberRecord { name, version, .. }) => Err(Error::FailedPrecondition(format!(
            "node {name} runs release {}, which does not know feature level {level}",
            features::release_of(version)
        ))),
        None => Ok(()),
    }
}

/// Encodes a command as an entry and proposes it to a group that this node leads, without the checks of [`propose_here`].
///
/// Everything that needs the command happens before the future is made, so that the future holds only the encoded entry.
pub(crate) fn stamp_and_propose<R: Runtime>(
    node: &Node<R>,
    group: u32,
    mut command: Command,
    proposal: Proposal,
) -> impl Future<Output = Result<Reply, Error>> + Send {
    // A speculative task that starts from now on may be unknown to this command, and so must wait for its outcome.
    let unapplied = node.state().unapplied.list(workflows_of(&command));

    // Apply sees only the entry. So the command gets the speculative tasks that it may concern, and names the waiting
    // polls for which apply is to start its new tasks at once.
    node.state().updates.attach(&mut command);
    let reserved = reserved_polls::reserve(node, &mut command);

    // The subject is the run that the command is about. It is needed only to tell that run's waiting callers of a
    // refusal.
    let subject = if node.state().watchers.is_empty() {
        None
    } else {
        subject(&command)
    };
    let commands = &node.state().meter.commands;
    let measured = commands.begin::<R>(&node.state().registry, &command);
    let is_new_work = OpSpec::of(command.op.as_ref()).is_new_work;

    let term = proposal.term;
    let entry = stamped(node, command, proposal);
    // The entry is subtracted from the estimate of the room that is left on the disk.
    node.0.disk.proposed(entry.len());

    // Only calls that are traced get this span.
    let is_traced = Span::current()
        .metadata()
        .is_some_and(|metadata| metadata.target() == TRACE);
    let span = if is_traced {
        tracing::info_span!(target: TRACE, "propose", "shard-id" = group, bytes = entry.len())
    } else {
        Span::none()
    };

    async move {
        let in_flight = InFlight::begin(node, is_new_work);
        let consensus = node.group(group)?;
        let outcome = match reserved {
            None => {
                let proposed = consensus.propose_in(term, entry).instrument(span).await;
                let answer = answered(node, group, proposed, subject);
                drop(unapplied);
                answer
            }
            Some(reserved) => {
                // Pollers wait for the result too, so the proposal must go on if its caller goes away.
                let node = node.clone();
                let consensus = consensus.clone();
                let proposed = async move {
                    let mut answer = answered(
                        &node,
                        group,
                        consensus.propose_in(term, entry).await,
                        subject,
                    );
                    drop(unapplied);

                    // Give the tasks that apply has started to their polls. The other reserved polls wait again.
                    reserved.settle(answer.as_mut().ok());
                    answer
                };
                uncancellable::<R, _>(proposed.instrument(span)).await
            }
        };

        if outcome.is_ok() {
            // The latency of a command that has succeeded feeds the adaptive concurrency limit.
            in_flight.completed();
        }
        measured.end(outcome.as_ref().err());
        outcome
    }
}

/// Runs work in a task of its own, so that it goes on if its caller goes away.
pub(crate) fn uncancellable<R: Runtime, T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> impl Future<Output = Result<T, Error>> + Send {
    let task = R::spawn_for_request(work);
    async {
        task.await
            .unwrap_or_else(|_| Err(Error::Unavailable("the server is shutting down".into())))
    }
}

/// Encodes a command as a log entry, with the only time and randomness that applying it may use.
fn stamped<R: Runtime>(node: &Node<R>, mut command: Command, proposal: Proposal) -> Bytes {
    let seed = R::random();
    // An entry carries the feature level by which it is applied. The entry that raises the level has the new one.
    let version = match &command.op {
        Some(Op::RaiseLevel(raise)) => raise.level,
        _ => node.level().now(),
    };
    debug_assert!(
        version <= node.level().newest(),
        "this node could not apply its own entry"
    );

    let limits = limits::of_namespace(node, &command.namespace_id, version);
    if let Some(Op::DeliverMessages(delivery)) = &mut command.op {
        delivery.receiver_limits = limits::of_receivers(node, &delivery.messages, version);
    }

    let entry = Entry {
        command_id: proposal.command_id,
        may_repeat: proposal.may_repeat,
        now_ns: node.now().as_nanos(),
        seed_high: (seed >> 64) as u64,
        seed_low: seed as u64,
        version,
        command: Some(command),
        ..Entry::default()
    };
    entry.with_limits(&limits).encode_to_vec().into()
}

/// The result of a proposal for its caller. In `proposed`, the outer error is Raft's, and the inner one is a refusal by apply.
fn answered<R: Runtime>(
    node: &Node<R>,
    group: u32,
    proposed: Result<Result<Reply, Error>, mainstay_consensus::Error>,
    subject: Option<Subject>,
) -> Result<Reply, Error> {
    if let (Ok(Err(error)), Some(subject)) = (&proposed, subject) {
        note_refusal(node, group, &subject, error);
    }
    proposed.unwrap_or_else(|error| Err(refusal(&error, node.is_single_node())))
}

/// An error of Raft as a caller gets it. In a cluster, `Moved` has the call retried at the next leader; a single node has no other.
fn refusal(error: &mainstay_consensus::Error, is_single_node: bool) -> Error {
    use mainstay_consensus::Error as E;
    match error {
        E::Busy { .. } => Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message: format!("the server is busy: {error}"),
        },
        E::TooLarge { .. } => Error::invalid(error.to_string()),
        E::NotLeader { .. } | E::Unknown | E::Stopped | E::NoQuorum | E::Members(_)
            if is_single_node =>
        {
            Error::Unavailable(error.to_string())
        }
        E::NotLeader { .. } | E::Unknown | E::Stopped | E::NoQuorum | E::Members(_) => Error::Moved,
        E::Storage(_) | E::Settings(_) => Error::Internal(error.to_string()),
    }
}

/// Makes sure that the shard's log has the revision of a namespace that this node knows. A shard must not depend on
/// another group's log, so each shard is told about a namespace before the first command that needs it.
pub(crate) async fn ensure_namespace<R: Runtime>(
    node: &Node<R>,
    group: u32,
    namespace_id: &str,
) -> Result<(), Error> {
    // `Ok(None)` means that the shard lacks nothing.
    if let Ok(None) = node.state().registry.missing(group, namespace_id) {
        return Ok(());
    }

    let _turn = node
        .state()
        .registry
        .await_turn_to_put(group, namespace_id)
        .await;

    // Another command may have put the namespace while this one waited for its turn.
    let mut missing = node.state().registry.missing(group, namespace_id);
    if let Err(Error::NamespaceNotFound(_)) = missing {
        sometimes!("namespaces: leader had not heard of a namespace");
        reads::named_namespace(node, namespace_id).await?;
        missing = node.state().registry.missing(group, namespace_id);
    } else if matches!(missing, Ok(Some(_))) && node.state().registry.is_ahead(group, namespace_id)
    {
        // The shard has a later revision than this node knows. Putting the older one would take back a limit that is in
        // force.
        Box::pin(reads::catch_up(node, METADATA_GROUP)).await?;
        missing = node.state().registry.missing(group, namespace_id);
    }

    match missing? {
        None => Ok(()),
        Some(namespace) => stamp_and_propose(node, group, put(&namespace), Proposal::default())
            .await
            .map(|_| ()),
    }
}

/// The command that stores a namespace in a group.
pub(crate) fn put(record: &NamespaceRecord) -> Command {
    Command {
        op: Some(Op::PutNamespace(PutNamespace {
            namespace: Some(record.clone()),
        })),
        ..Command::default()
    }
}
