//! The shard's feature level: one number that decides how an entry is applied (see [`mainstay_base::features`]).
//!
//! It is the highest that an entry had so far, and a row, so that entries in flight while it rises, entries of a leader that has not heard
//! of it, and a log that is replayed mean the same on every replica. There is no row at the first level.

use bytes::Bytes;
use mainstay_api::log::{
    ActivityTarget, Command, ConfiguredLimits, DeliverMessages, Entry, activity_target::Target,
    change_deployment, command::Op, import_copy::Change, put_access,
};
use mainstay_api::operations::OpSpec;
use mainstay_api::record::entity_message::Body;
use mainstay_api::wire;
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::isolation::is_deferred;
use crate::overlay::Overlay;
use crate::{Shard, corrupt};

impl Shard {
    /// The feature level that the shard's entries are applied with.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode, or if only a later release knows this level.
    pub fn level(&self) -> Result<u32, StorageError> {
        let level = decode(self.store().get(&self.keys().level())?)?;
        if level > self.newest {
            Err(too_new(level))
        } else {
            Ok(level)
        }
    }
}

/// Decodes the row of the feature level.
fn decode(value: Option<Bytes>) -> Result<u32, StorageError> {
    let Some(value) = value else {
        return Ok(features::FIRST);
    };

    let bytes =
        <[u8; 4]>::try_from(value.as_ref()).map_err(|e| corrupt("the shard's feature level", e))?;
    Ok(u32::from_be_bytes(bytes))
}

/// Makes a command fit the level in force before it is logged: fields of later levels are taken out, since older nodes would lose them.
/// `crates/api/fields.txt` has the level of each; a test here tries them all.
///
/// # Errors
/// If the whole operation is of a later level.
pub fn fit(level: u32, command: &mut Command) -> Result<(), Error> {
    command.force &= level >= features::FAULT_ISOLATION;
    if level < features::FAULT_ISOLATION
        && let Some(Op::AcknowledgeMessages(acknowledged)) = &mut command.op
    {
        acknowledged
            .messages
            .retain(|message| !message.outcome.as_ref().is_some_and(is_deferred));
    }

    if level < features::BELOW_MARK_OUTCOME
        && let Some(Op::AcknowledgeMessages(acknowledged)) = &mut command.op
    {
        // The destination has heard of the level before this node, and has sent an outcome that the old level lacks.
        // Without the acknowledgement the message stays in the outbox, and is delivered again.
        acknowledged.messages.retain(|message| {
            !message
                .outcome
                .as_ref()
                .is_some_and(mainstay_engine::is_below_mark)
        });
    }

    if level < features::CONFIGURED_RUN_LIMITS
        && let Some(Op::DeliverMessages(delivery)) = &mut command.op
    {
        delivery.receiver_limits.clear();
    }

    if level < features::CONDITIONAL_MEMBER_CHANGES
        && let Some(Op::PutMember(put)) = &mut command.op
    {
        put.expected_epoch = 0;
    }

    if level < features::AUTO_SCALING {
        match &mut command.op {
            Some(Op::PutSplit(put)) => {
                if let Some(split) = &mut put.split {
                    split.reason.clear();
                }
            }
            Some(Op::PutReplicas(put)) => {
                if let Some(replicas) = &mut put.replicas {
                    replicas.load_move = None;
                }
            }
            _ => {}
        }
    }

    if level < features::ABORTABLE_SPLITS
        && let Some(Op::PutSplit(put)) = &mut command.op
        && let Some(split) = &mut put.split
    {
        split.is_abortable = false;
        split.abort = None;
        split.verified_digest = None;
    }

    if level < features::REPLACEMENTS_DURING_SPLITS
        && let Some(Op::PutReplicas(put)) = &mut command.op
    {
        put.includes_split_target = false;
    }

    if level < features::MISSED_RUNS
        && let Some(Op::PutNamespace(put)) = &mut command.op
        && let Some(namespace) = &mut put.namespace
        && let Some(migration) = &mut namespace.migration
    {
        migration.forget_cutover();
    }

    if level < features::TOKEN_SOURCES
        && let Some(Op::EndNexusAttempt(attempt)) = &mut command.op
    {
        attempt.token_source = None;
    }

    if level < features::LINKS_END_WITH_SECRETS
        && let Some(Op::PutAccess(put)) = &mut command.op
        && let Some(put_access::Row::Access(settings)) = &mut put.row
    {
        for link in &mut settings.login_links {
            link.key_secret_hash.clear();
        }
    }

    if level < features::COMPLETE_COPIES
        && let Some(Op::ImportCopy(import)) = &mut command.op
        && let Some(mainstay_api::log::import_copy::Change::Schedule(copy)) = &mut import.change
    {
        copy.last_result.clear();
        copy.last_failure.clear();
    }

    if level < features::NEXUS
        && let Some(Op::CompleteWorkflowTask(complete)) = &mut command.op
    {
        complete.nexus = None;
    }

    if level < features::ACTIVITY_CONTROLS {
        for poll in &mut command.reserved_polls {
            poll.worker = None;
        }
    }

    if level < features::PRINCIPALS {
        command.principal = None;
        for poll in &mut command.reserved_polls {
            poll.principal = None;
        }
    }

    if level < features::BACKUPS
        && let Some(Op::FireTimers(fire)) = &mut command.op
    {
        fire.missed_until_ns = 0;
    }

    if level < features::WORKFLOW_VERSIONS {
        drop_versions(command);
    }

    if level < features::LOST_MAJORITIES
        && let Some(Op::DeliverMessages(delivery)) = &mut command.op
    {
        for message in &mut delivery.messages {
            match &mut message.body {
                Some(Body::StartChild(start)) => start.run_id.clear(),
                Some(Body::StartScheduled(start)) => start.run_id.clear(),
                _ => {}
            }
        }
    }

    if let Some(op) = &command.op {
        ensure_known(level, op)?;
    }

    if level < features::API_1_33 {
        drop_later_api_fields(level, command)?;
    }
    Ok(())
}

/// Removes the fields that Temporal's API has gained since a level, wherever they are in a command.
fn drop_later_api_fields(level: u32, command: &mut Command) -> Result<(), Error> {
    if let Some(known) = wire::without_later_fields::<Command>(level, &command.encode_to_vec()) {
        *command = wire::decode_stored(known.into())
            .map_err(|error| Error::Internal(format!("a command does not decode: {error}")))?;
    }
    Ok(())
}

/// Refuses an operation that the cluster's feature level lacks, or that uses a field without which it would mean
/// something else.
fn ensure_known(level: u32, op: &Op) -> Result<(), Error> {
    let needed = OpSpec::of(Some(op)).level;
    let too_low = |subject: &str, needed: u32| {
        Error::FailedPrecondition(format!(
            "{subject} feature level {needed}, and this cluster is at level {level}; `mainstay cluster upgrade` tells what keeps it \
             from rising"
        ))
    };

    // This refusal can be retried. It is for operations that only a node at the level proposes, and whose senders would give
    // up after a final refusal.
    let lagging = || {
        Error::Unavailable("this node does not know yet that the feature level has risen".into())
    };

    Err(match op {
        _ if level < features::ACTIVITY_CONTROLS && has_newer_activities(op) => lagging(),
        _ if level < features::API_1_33 && has_nexus_context(op) => lagging(),
        Op::ImportWorkflow(import) if level < features::FORKS && import.fork.is_some() => {
            too_low("a fork needs", features::FORKS)
        }
        Op::PutNamespace(put)
            if level < features::MIGRATIONS
                && put
                    .namespace
                    .as_ref()
                    .is_some_and(|namespace| namespace.migration.is_some()) =>
        {
            lagging()
        }
        Op::PutNamespace(put)
            if level < features::DEPARTURES
                && put
                    .namespace
                    .as_ref()
                    .and_then(|namespace| namespace.migration.as_ref())
                    .is_some_and(|migration| migration.departure.is_some()) =>
        {
            lagging()
        }
        Op::PutNamespace(put)
            if level < features::ARCHIVAL
                && put
                    .namespace
                    .as_ref()
                    .is_some_and(|namespace| namespace.archival != 0) =>
        {
            lagging()
        }
        Op::PutAccess(put)
            if level < features::GRANTS_END_WITH_NAMESPACES
                && matches!(&put.row, Some(put_access::Row::Key(key)) if !key.ended_grants.is_empty()) =>
        {
            lagging()
        }
        Op::ChangeDeployment(change)
            if level < features::COMPLETE_COPIES
                && matches!(change.change, Some(change_deployment::Change::Copy(_))) =>
        {
            lagging()
        }
        Op::ImportCopy(copy)
            if level < features::MISSED_RUNS
                && matches!(copy.change, Some(Change::MissedRun(_))) =>
        {
            too_low("moving a missed run needs", features::MISSED_RUNS)
        }
        Op::ImportCopy(copy)
            if level < features::CLOSE_RULES && matches!(copy.change, Some(Change::KeptRun(_))) =>
        {
            too_low("keeping a run needs", features::CLOSE_RULES)
        }
        Op::PutArchive(archive) if level < features::STANDBY_FENCE && archive.every_s != 0 => {
            too_low(
                "an interval of restore points needs",
                features::STANDBY_FENCE,
            )
        }
        Op::PutArchive(archive) if level < features::ARCHIVE_LEASE && archive.lease_s != 0 => {
            too_low("a lease on the archive needs", features::ARCHIVE_LEASE)
        }
        Op::DeliverMessages(delivery)
            if level < features::TIME_SKIPPING && passes_clock_on(delivery) =>
        {
            lagging()
        }
        // Older nodes would lose the field that asks for a child, and answer as if there were no such child.
        Op::DeliverMessages(delivery)
            if level < features::OPERATION_IMPORT_WORKFLOW && asks_for_child(delivery) =>
        {
            lagging()
        }
        _ if level >= needed => return Ok(()),
        // From here on the whole operation is of a later level, and the arms only choose the error.
        Op::PutAccess(_) => too_low("API keys and other settings of access need", needed),
        Op::PutFence(_) => too_low("a fence needs", needed),
        Op::PutArchival(_) => too_low("archival needs", needed),
        Op::RepairRelation(_) => too_low("the repair of lost messages needs", needed),
        Op::KeepRun(_) => too_low("keeping a run needs", needed),
        Op::ChangeDeployment(_) => too_low("worker deployments need", needed),
        Op::ChangeNexusEndpoint(_) => too_low("Nexus needs", needed),
        Op::CompleteNexusOperation(_) | Op::StartNexusOperation(_) | Op::ImportCopy(_) => lagging(),
        Op::CommitSplit(_) | Op::AbortSplit(_) | Op::UndoSplit(_) => lagging(),
        _ => Error::Unimplemented(
            "some nodes of the cluster have an older release, which does not know this operation"
                .into(),
        ),
    })
}

/// Whether an operation uses a field of standalone activities or of a namespace's activity controls. It would mean something
/// else without that field. Only a node that is at the level proposes it.
fn has_newer_activities(op: &Op) -> bool {
    let by_id = |target: &Option<ActivityTarget>| {
        let target = target.as_ref().and_then(|target| target.target.as_ref());
        matches!(target, Some(Target::ById(by_id)) if by_id.is_standalone)
    };

    match op {
        Op::StartActivityTask(command) => {
            command.permit.is_some()
                || !command.sdk_name.is_empty()
                || !command.sdk_version.is_empty()
        }
        Op::CompleteActivity(command) => by_id(&command.target),
        Op::FailActivity(command) => by_id(&command.target),
        Op::CancelActivity(command) => by_id(&command.target),
        Op::HeartbeatActivity(command) => by_id(&command.target),
        Op::OperateActivities(command) => command.is_standalone || !command.request_id.is_empty(),
        Op::PutNamespace(command) => command.namespace.as_ref().is_some_and(|namespace| {
            !namespace.queue_limits.is_empty()
                || !namespace.rules.is_empty()
                || namespace.lost_worker_timeout_ns != 0
        }),
        Op::StartStandaloneActivity(_) => true,
        _ => false,
    }
}

/// Whether an operation has the serialization context of a Nexus caller, without which that caller could not read its
/// result. Only a node that is at the level leaves one in a request.
fn has_nexus_context(op: &Op) -> bool {
    match op {
        Op::StartWorkflow(command) => command
            .request
            .as_ref()
            .is_some_and(|start| start.propagated_nexus_serialization_context.is_some()),
        Op::StartStandaloneActivity(command) => command
            .request
            .as_ref()
            .is_some_and(|start| start.propagated_nexus_serialization_context.is_some()),
        Op::CompleteWorkflowTask(command) => command
            .sent_updates
            .iter()
            .any(|update| update.propagated_nexus_serialization_context.is_some()),
        _ => false,
    }
}

/// Whether a delivery starts a child that inherits its parent's clock.
fn passes_clock_on(delivery: &DeliverMessages) -> bool {
    delivery.messages.iter().any(
        |message| matches!(&message.body, Some(Body::StartChild(start)) if start.clock.is_some()),
    )
}

/// Whether a delivery has the question for a child that a workflow asks when it goes on from a backup.
fn asks_for_child(delivery: &DeliverMessages) -> bool {
    delivery
        .messages
        .iter()
        .any(|message| matches!(message.body, Some(Body::AskChild(_))))
}

/// Clears the fields of worker versioning, which a leader or another workflow has filled in.
fn drop_versions(command: &mut Command) {
    command.queue_versions.clear();
    for task in command
        .speculative_tasks
        .iter_mut()
        .filter_map(|speculative| speculative.task.as_mut())
    {
        task.target = None;
        task.target_changed = false;
    }

    match &mut command.op {
        Some(Op::StartWorkflowTask(start)) => start.target = None,
        Some(Op::StartActivityTask(start)) => start.workflow_target = None,
        Some(Op::DeliverMessages(delivery)) => {
            for message in &mut delivery.messages {
                if let Some(Body::StartChild(start)) = &mut message.body {
                    start.pinned_version = None;
                    start.upgrading_from = None;
                    start.is_version_absent = false;
                }
            }
        }
        _ => {}
    }
}

/// The entry as it is applied at the shard's `level`, which may be above the one with which it was stamped.
pub(crate) fn lifted(mut entry: Entry, level: u32) -> Entry {
    // An entry of an earlier level cannot say that an operator has raised the limits of search attributes. Their defaults
    // would terminate a run that is within its limits, so this entry has none, as at its own level.
    let lacks_limits = entry.version < features::CONFIGURED_RUN_LIMITS;
    if lacks_limits && level >= features::LIMITS_ON_EVERY_WAY_IN {
        entry.configured_limits = Some(ConfiguredLimits {
            attribute_count: u32::MAX,
            attribute_size: u32::MAX,
            attributes_size: u32::MAX,
            ..ConfiguredLimits::default()
        });
    }

    entry.version = level;
    entry
}

/// Raises the shard's level to the entry's, if that is higher, before the entry is applied.
///
/// # Errors
/// If only a later release knows what the entry means. A replica that skipped it would have other rows than the rest.
pub(crate) fn raise(
    overlay: &mut Overlay<'_>,
    level: &mut u32,
    newest: u32,
    entry: &Entry,
) -> Result<Option<Effect>, StorageError> {
    let new_level = entry.version.max(*level);
    if new_level > newest {
        return Err(too_new(new_level));
    }
    // An operation that this release does not know decodes as none.
    if entry
        .command
        .as_ref()
        .is_none_or(|command| command.op.is_none())
    {
        return Err(too_new(newest + 1));
    }

    if new_level == *level {
        return Ok(None);
    }
    debug_assert!(new_level > *level, "a feature level never falls");
    *level = new_level;
    overlay.put(
        overlay.keys.level(),
        Bytes::copy_from_slice(&new_level.to_be_bytes()),
    );
    Ok(Some(Effect::LevelRaised(new_level)))
}

/// The error for data of a level that this release does not know. It names the release to run.
fn too_new(level: u32) -> StorageError {
    let needed = match features::first_release_with(level) {
        Some(release) => format!("release {release} or a later one"),
        None => "a later release".into(),
    };
    StorageError::TooNew(format!(
        "the data is of feature level {level}, which this release does not know: run {needed}"
    ))
}
