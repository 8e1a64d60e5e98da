//! Restore points: a consistent cut across all groups, taken under a write barrier.
//!
//! 1. The leader of each group raises a [write barrier](super::write_barrier).
//! 2. This node waits until its replicas have caught up, and takes a checkpoint of its store. For a group without a
//!    usable replica here, the leader takes a [remote checkpoint](super::remote_checkpoints).
//! 3. Each leader confirms that it still leads and proposed nothing, and lifts its barrier. If one cannot confirm that,
//!    the attempt is repeated.
//!
//! The checkpoints hold what the cluster would have if all nodes lost power at that instant: everything that was
//! acknowledged, and nothing later. A message in flight between two groups is in an outbox and is delivered after a
//! restore, as after a power loss.
//!
//! The rows are read afterwards, while the cluster serves: [`super::backup_rows`].

use std::time::Duration;

use mainstay_api::admin::{BackupGroup, BackupPoint};
use mainstay_api::log::{Command, command::Op};
use mainstay_api::peer::{self, StandsStill};
use mainstay_api::record::{BackupRecord, split_record::Phase};
use mainstay_base::{Knob, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::{METADATA_GROUP, Placement};

use crate::backup::backup_rows::{self, Checkpoints, RemoteSource};
use crate::backup::remote_checkpoints::{self, CheckpointCall};
use crate::backup::write_barrier;
use crate::groups;
use crate::node::Node;
use crate::routing::leader_calls;
use crate::routing::propose;
use crate::service::BackupParts;
use crate::unreadable;

/// How long the barrier waits for the replicas on the node that takes the backup. A group whose replica still lags then
/// is read from its leader.
const CATCH_UP_TIMEOUT: Knob<Duration> = Knob::near(
    "backup restore point: catch up within",
    Duration::from_millis(500),
);
/// How many attempts a backup makes to take its restore point. A change of leaders fails an attempt.
const ATTEMPTS_MAX: u64 = 5;
/// The shortest pause after the first failed attempt. It grows with the number of attempts.
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "backup restore point: retry after",
    Duration::from_millis(300),
);
/// How often the position of a replica is read while it catches up with its barrier.
const POLL_EVERY: Knob<Duration> =
    Knob::near("backup restore point: poll every", Duration::from_millis(2));
/// The clock skew between two nodes that is tolerated.
const CLOCK_SKEW_MAX_NS: i64 = 300_000_000_000;

/// The cluster's last backup, as far as this node has heard.
pub(crate) fn last_backup<R: Runtime>(node: &Node<R>) -> Option<BackupRecord> {
    node.shard(METADATA_GROUP).ok()?.last_backup().ok()?
}

/// Records that a backup was written completely.
pub(crate) async fn report<R: Runtime>(node: &Node<R>, backup: BackupRecord) -> Result<(), Error> {
    if backup.taken_ns <= 0
        || backup.taken_ns > node.now().as_nanos().saturating_add(CLOCK_SKEW_MAX_NS)
    {
        return Err(Error::invalid(
            "the time of the reported backup is not a restore point of this cluster",
        ));
    }

    let command = Command {
        op: Some(Op::ReportBackup(backup)),
        ..Command::default()
    };
    propose::propose(node, METADATA_GROUP, command)
        .await
        .map(|_| ())
}

/// Takes a restore point, which is a consistent cut across all groups, and returns a stream of everything that the
/// cluster held at that point. Writes pause while it is taken.
pub(crate) async fn back_up<R: Runtime>(node: &Node<R>) -> Result<BackupParts, Error> {
    // The feature level must have backups, and at older levels no split may be under way.
    check(node)?;

    // Every node that will take a checkpoint flushes its store first, while the cluster still accepts writes, so that
    // the checkpoint is fast. `is_here` says that this node has a readable replica of the group.
    remote_checkpoints::prepare(node).await?;
    for group in (0..node.group_count()).filter(|group| !is_here(node, *group)) {
        call_checkpoint(
            node,
            group,
            peer::LendView {
                backup: 0,
                prepare: true,
            },
        )
        .await?;
    }

    let mut last_error = String::new();
    for attempt in 1..=ATTEMPTS_MAX {
        match try_checkpoints(node).await {
            Ok((checkpoints, point)) => {
                return Ok(backup_rows::parts(node.clone(), checkpoints, point));
            }
            Err(error) => last_error = error.to_string(),
        }

        // The pause has jitter, or two backups that began together would collide again.
        let pause = RETRY_AFTER
            .get()
            .mul_f64(1.0 + (R::random() % 100) as f64 / 50.0);
        node.sleep(pause * u32::try_from(attempt).unwrap_or(1))
            .await;
    }

    Err(Error::Unavailable(format!(
        "the write barrier for a backup failed: {last_error}; try again"
    )))
}

/// Whether this node has a replica of a group whose rows can be read.
fn is_here<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    node.has_replica(group) && !groups::is_quarantined(node, group)
}

/// Waits until the local replica has applied the entry `applied`. Returns false if the node stops or `until` passes
/// first, as it may for a replica that has just been added.
async fn catches_up<R: Runtime>(
    node: &Node<R>,
    group: u32,
    applied: u64,
    until: R::Instant,
) -> Result<bool, Error> {
    while groups::applied_position(node.shard(group)?.applied()).map_err(unreadable)? < applied {
        if R::Instant::now() >= until || node.is_stopped() {
            return Ok(false);
        }
        R::sleep(POLL_EVERY.get()).await;
    }
    Ok(true)
}

/// Asks the leader of a group to take a remote checkpoint, or to prepare for one.
async fn call_checkpoint<R: Runtime>(
    node: &Node<R>,
    group: u32,
    request: peer::LendView,
) -> Result<peer::ViewLent, Error> {
    leader_calls::at_leader(node, CheckpointCall { group, request }, Duration::ZERO).await
}

/// Fails unless the cluster's feature level has backups.
pub(crate) fn check_level<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let level = node.level().now();
    if level >= features::BACKUPS {
        return Ok(());
    }

    Err(Error::FailedPrecondition(format!(
        "backups need feature level {}, and this cluster is at level {level}; `mainstay cluster upgrade` tells what keeps it from rising",
        features::BACKUPS
    )))
}

/// Fails unless the cluster can be backed up now.
fn check<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let refuse = |message: String| Err(Error::FailedPrecondition(message));
    check_level(node)?;

    // A backup is restored on a single node, where an earlier release could not finish a split.
    if let Some(split) = node
        .state()
        .slots
        .placement()
        .under_way()
        .filter(|_| node.level().now() < features::AUTO_SCALING)
    {
        return refuse(format!(
            "shard {} is being split; create the backup when that is done",
            split.source
        ));
    }
    Ok(())
}

/// Makes one attempt to take checkpoints of all groups behind the write barrier, which keeps their leaders from
/// proposing. The point records for how long writes stood still.
async fn try_checkpoints<R: Runtime>(
    node: &Node<R>,
) -> Result<(Checkpoints<R>, BackupPoint), Error> {
    // Behind their barriers, the other groups would wait for one that has no leader.
    write_barrier::await_leaders(node).await?;

    let begun = R::Instant::now();
    let (barriers, failure) = write_barrier::raise(node).await;
    let checkpointed = match failure {
        None => take_checkpoints(node, &barriers.raised, begun + CATCH_UP_TIMEOUT.get()).await,
        Some(error) => Err(error),
    };

    // The barriers are lifted before any error is returned. The checkpoints count only if all barriers held until then.
    let lifted = barriers.lift().await;
    let paused = R::Instant::now() - begun;
    let (checkpoints, point) = checkpointed?;
    lifted?;
    // A split may have begun meanwhile, which rules out a backup at older feature levels.
    check(node)?;

    let stood_still_ms = u64::try_from(paused.as_millis()).unwrap_or(u64::MAX);
    Ok((
        checkpoints,
        BackupPoint {
            stood_still_ms,
            ..point
        },
    ))
}

/// Takes a restore point without its rows: only the log position of each group. The positions form a consistent cut,
/// since they are read behind write barriers, which keep all leaders from proposing.
pub(crate) async fn log_positions<R: Runtime>(node: &Node<R>) -> Result<BackupPoint, Error> {
    // The feature level must have backups, and at older levels no split may be under way.
    check(node)?;

    let begun = R::Instant::now();
    let (barriers, failure) = write_barrier::raise(node).await;
    let taken_ns = node.now().as_nanos();
    // The barriers are lifted at once: raising them has already given the index that each group had applied.
    let lifted = barriers.lift().await;
    let paused = R::Instant::now() - begun;

    // The point counts only if all barriers were raised, and held until they were lifted.
    failure.map_or(Ok(()), Err)?;
    let barriers = lifted?;

    // The check for new groups reads the local metadata, which must have reached the metadata group's barrier.
    let metadata_applied = barriers.first().map_or(0, |(_, barrier)| barrier.applied);
    if !catches_up(
        node,
        METADATA_GROUP,
        metadata_applied,
        R::Instant::now() + CATCH_UP_TIMEOUT.get(),
    )
    .await?
    {
        return Err(Error::Aborted("this node is behind".into()));
    }
    ensure_all_groups(node, barriers.len())?;

    let group = |(group, barrier): &(u32, StandsStill)| BackupGroup {
        group: *group,
        applied: barrier.applied,
    };
    let groups = barriers.iter().map(group).collect();
    let stood_still_ms = u64::try_from(paused.as_millis()).unwrap_or(u64::MAX);

    // A fence stops the cluster for a standby, which takes the fence in a point as proof that no change follows. So
    // every group must have had the same one.
    let fence = barriers
        .first()
        .and_then(|(_, barrier)| barrier.fence.clone());
    let fence = fence.filter(|fence| {
        barriers
            .iter()
            .all(|(_, barrier)| barrier.fence.as_ref() == Some(fence))
    });

    Ok(BackupPoint {
        stood_still_ms,
        fence,
        ..point(node, taken_ns, groups)
    })
}

/// Takes checkpoints of the whole cluster: a local one for the replicas that catch up with their barriers by `until`,
/// and remote ones at the leaders of the other groups. A barrier keeps a group's leader from proposing, and has the
/// index that it had applied.
async fn take_checkpoints<R: Runtime>(
    node: &Node<R>,
    barriers: &[(u32, StandsStill)],
    until: R::Instant,
) -> Result<(Checkpoints<R>, BackupPoint), Error> {
    let mut here = Vec::new();
    let mut elsewhere = Vec::new();
    for (group, barrier) in barriers {
        let is_usable =
            is_here(node, *group) && catches_up(node, *group, barrier.applied, until).await?;
        if is_usable {
            here.push(*group);
        } else if *group == METADATA_GROUP {
            return Err(Error::Aborted("this node is behind".into()));
        } else {
            elsewhere.push((*group, barrier.applied));
        }
    }

    // The point is dated no earlier than the latest entry of any group.
    let mut checkpoints = Checkpoints::new(remote_checkpoints::take(node).await?);
    let mut groups = Vec::new();
    let mut taken_ns = node.now().as_nanos();
    for group in &here {
        let (applied, now_ns) = remote_checkpoints::position_in(node, &*checkpoints.local, *group)?;
        groups.push(BackupGroup {
            group: *group,
            applied,
        });
        taken_ns = taken_ns.max(now_ns);
    }

    for (group, applied) in &elsewhere {
        let remote = call_checkpoint(
            node,
            *group,
            peer::LendView {
                backup: checkpoints.backup,
                prepare: false,
            },
        )
        .await?;
        // A checkpoint that is behind the barrier cannot come from the leader that raised it.
        if remote.applied < *applied {
            return Err(Error::Aborted(format!(
                "shard {group} changed its leader meanwhile"
            )));
        }

        checkpoints.remote.push(RemoteSource {
            group: *group,
            node: remote.node,
        });
        groups.push(BackupGroup {
            group: *group,
            applied: remote.applied,
        });
        taken_ns = taken_ns.max(remote.now_ns);
    }
    groups.sort_by_key(|group| group.group);

    // The metadata group is behind a barrier too, so its live rows name the same groups as its checkpoint.
    ensure_all_groups(node, barriers.len())?;
    Ok((checkpoints, point(node, taken_ns, groups)))
}

/// Fails if a split has added a group since the barriers were raised. `barriers` is how many of them there are.
fn ensure_all_groups<R: Runtime>(node: &Node<R>, barriers: usize) -> Result<(), Error> {
    check(node)?;

    let placement = Placement::of(
        node.config().shards,
        &node.shard(METADATA_GROUP)?.splits().map_err(unreadable)?,
    );
    // One barrier is that of the metadata group.
    if placement.shards() as usize + 1 != barriers {
        return Err(Error::Aborted("a split has just begun".into()));
    }

    let phase = placement.under_way().map(|split| split.phase());
    sometimes!(
        phase == Some(Phase::Copying),
        "split: restore point while rows are copied"
    );
    sometimes!(
        phase == Some(Phase::Served),
        "split: restore point before rows are dropped"
    );
    Ok(())
}

/// The description of a restore point. The caller fills in the pause and the fence.
fn point<R: Runtime>(node: &Node<R>, taken_ns: i64, groups: Vec<BackupGroup>) -> BackupPoint {
    let config = node.config();
    BackupPoint {
        cluster_id: config.cluster_id.clone(),
        level: node.level().now(),
        taken_ns,
        stood_still_ms: 0,
        shards: config.shards,
        replicas: config.replicas,
        groups,
        fence: None,
    }
}
