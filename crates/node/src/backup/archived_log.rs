//! The node's part of log archiving for point-in-time recovery: the archive's settings, restore points, and the log
//! between them. [`crate::state::log_retention`] records how much of the log must be kept until it is archived.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{ArchiveStatus, BackupPoint};
use mainstay_api::log::{Command, command::Op};
use mainstay_api::peer::{self, call};
use mainstay_api::record::{ArchiveRecord, fence_record::Phase};
use mainstay_consensus::{Group, LogPart};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::backup::{archive_lease, restore_point, write_barrier};
use crate::config::ArchiveNote;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::{metadata, reads};
use crate::state::slots::Place;
use crate::{lock, unreadable};

/// The most bytes in the address of an archive, and in the path of its key file.
const ADDRESS_MAX: usize = 2_000;
/// The longest interval between restore points, in seconds. It is well within the log that a node keeps for a
/// failover of the archiver.
const EVERY_MAX_S: u64 = 120;

impl<R: Runtime> Node<R> {
    /// The archive's settings, if this node must write the archive now. That is the job of the metadata group's leader.
    #[must_use]
    pub fn archive_to_write(&self) -> Option<ArchiveRecord> {
        let is_archiver = self.state().leads(METADATA_GROUP)
            && self.fence().phase() != Phase::Superseded
            && !self.is_stopped();
        self.archive_record().filter(|_| is_archiver)
    }

    /// The archive's settings, as far as this node has applied them.
    #[must_use]
    pub fn archive_record(&self) -> Option<ArchiveRecord> {
        self.shard(METADATA_GROUP).ok()?.archive().ok()?
    }

    /// Where the archiver puts the status that this node reports.
    #[must_use]
    pub fn archive_note(&self) -> ArchiveNote {
        Arc::clone(&self.config().archive)
    }

    /// Waits until every group has a leader, so that a restore point would not have to wait for one.
    ///
    /// # Errors
    /// If a group has no leader.
    pub async fn await_leaders(&self) -> Result<(), Error> {
        write_barrier::await_leaders(self).await
    }

    /// Takes a restore point: log positions at which the states of all groups are consistent.
    ///
    /// # Errors
    /// If the write barrier fails, or the cluster cannot be backed up now.
    pub async fn archive_restore_point(&self) -> Result<BackupPoint, Error> {
        restore_point::log_positions(self).await
    }

    /// The index of the last entry of each group, as far as this node knows. It is `u64::MAX` for a group that has no
    /// replica here, since that group may always have more entries.
    #[must_use]
    pub fn log_ends(&self) -> Vec<u64> {
        let end = |(number, group): (u32, &Group<R, _>)| {
            if self.has_replica(number) {
                group.metrics().last.unwrap_or_default()
            } else {
                u64::MAX
            }
        };
        (0..).zip(self.groups()).map(end).collect()
    }

    /// Reads a part of a group's log, from the replica here or else from the group's leader. `None` if the entries are
    /// purged; see [`mainstay_consensus::Group::log_part`].
    ///
    /// # Errors
    /// If it cannot be read.
    pub async fn log_part(
        &self,
        group: u32,
        after: Option<u64>,
        upto: u64,
    ) -> Result<Option<LogPart>, Error> {
        if self.has_replica(group) {
            return self
                .group(group)?
                .log_part(after, upto)
                .await
                .map_err(unreadable);
        }

        let request = peer::ReadLog {
            from: after.map_or(0, |after| after + 1),
            upto,
        };
        let read =
            leader_calls::at_leader(self, ReadLog { group, request }, Duration::ZERO).await?;
        Ok((!read.is_purged).then_some(LogPart {
            upto: read.upto,
            commands: read.commands,
        }))
    }

    /// Records why this node could not write the archive, such as a missing key. Another node is then preferred.
    pub fn note_archive_preflight_error(&self, preflight_error: Option<String>) {
        self.state()
            .log_retention
            .note_preflight_error(preflight_error);
    }

    /// Records up to which entry each group is archived. `None`: this node no longer archives.
    pub fn note_archived(&self, upto: Option<Vec<u64>>) {
        self.state().log_retention.note_archived(upto);
    }
}

/// Reads the log of a group at its leader.
#[derive(Clone)]
pub(crate) struct ReadLog {
    pub(crate) group: u32,
    pub(crate) request: peer::ReadLog,
}

impl LeaderCall for ReadLog {
    const NAME: &'static str = "ReadLog";
    type Response = peer::LogRead;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::ReadLog(self.request)
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<peer::LogRead, Error> {
        let peer::ReadLog { from, upto } = self.request;
        let part = node
            .group(self.group)?
            .log_part(from.checked_sub(1), upto)
            .await
            .map_err(unreadable)?;

        Ok(match part {
            Some(LogPart { upto, commands }) => peer::LogRead {
                is_purged: false,
                upto,
                commands,
            },
            None => peer::LogRead {
                is_purged: true,
                ..peer::LogRead::default()
            },
        })
    }
}

/// The time up to which the archive is complete, in nanoseconds since 1970, if this node must write it; otherwise 0.
///
/// Until the archiver reports, this is the archive's beginning, so an archive that no node can write looks as old as
/// it is.
pub(crate) fn archived_until<R: Runtime>(node: &Node<R>) -> i64 {
    let reported_ns = lock(&node.config().archive)
        .as_ref()
        .map_or(0, |note| note.complete_ns);
    node.archive_to_write()
        .map_or(0, |record| reported_ns.max(record.begun_ns))
}

/// The message for operators if the archiver's status reports a problem.
pub(crate) fn problem(note: Option<&ArchiveStatus>) -> Option<String> {
    let note = note.filter(|note| !note.problem.is_empty())?;
    Some(format!(
        "the archive: {}; more: mainstay backup status",
        note.problem
    ))
}

/// Starts, changes or stops continuous archiving; an empty address in `wanted` stops it. Returns the stored setting.
pub(crate) async fn decide<R: Runtime>(
    node: &Node<R>,
    wanted: ArchiveRecord,
) -> Result<Option<ArchiveRecord>, Error> {
    // The node must know whether its cluster was restored, and the cluster's feature level must have backups.
    node.state().restored.ensure_known()?;
    restore_point::check_level(node)?;

    // A node that is behind would replace a running backup, or change its lease. Stopping it must work on any node.
    if !wanted.address.is_empty() {
        reads::catch_up(node, METADATA_GROUP).await?;
    }
    let current = node.archive_record();

    if wanted.address.len() > ADDRESS_MAX || wanted.key_file.len() > ADDRESS_MAX {
        return Err(Error::invalid(
            "the address of an archive and the path of its key have at most 2000 bytes each",
        ));
    }
    if wanted.every_s > EVERY_MAX_S {
        let got = wanted.every_s;
        return Err(Error::invalid(format!(
            "the interval of restore points must be at most {EVERY_MAX_S} s, got {got} s"
        )));
    }

    archive_lease::validate(&wanted, current.as_ref())?;

    // A request without `begun_ns` asks for a new archive, which must not replace a running one.
    if let Some(current) = current.filter(|current| {
        wanted.begun_ns == 0 && !wanted.address.is_empty() && !current.address.is_empty()
    }) {
        return Err(Error::FailedPrecondition(format!(
            "this cluster archives itself to {}; end that first: mainstay backup stop",
            current.address
        )));
    }
    if node.awaits_release() && !wanted.address.is_empty() {
        return Err(Error::FailedPrecondition(
            "this cluster was restored and is held, so nothing changes in it; release it first: mainstay cluster release".into(),
        ));
    }

    let command = Command {
        op: Some(Op::PutArchive(wanted)),
        ..Command::default()
    };
    metadata::commit(node, command).await?;
    Ok(node.archive_record())
}
