//! Fences the cluster for a standby, and lifts the fence. `docs/internals/standby.md` has the protocol.

use std::time::Duration;

use mainstay_api::admin::ReleaseClusterRequest;
use mainstay_api::log::{Command, command::Op};
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, join_all, select2};
use mainstay_shard::METADATA_GROUP;

use crate::backup::write_barrier;
use crate::node::Node;
use crate::routing::{metadata, propose, reads};

/// How often [`run`] checks for the end of the drain, and for shards that lack the fence.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("backup fence: look every", Duration::from_millis(500));
/// The longest drain that an operator may request.
const DRAIN_MAX_MS: u64 = 3_600_000;

impl<R: Runtime> Node<R> {
    /// The cluster's fence, as far as this node has applied it.
    #[must_use]
    pub fn fence(&self) -> FenceRecord {
        self.state().holds.fence()
    }

    /// The message for operators while the cluster is fenced.
    #[must_use]
    pub fn fence_notice(&self) -> Option<String> {
        self.state()
            .holds
            .active_fence()
            .as_ref()
            .map(mainstay_shard::describe_fence)
    }

    /// Replaces the fence that has this epoch with `new`, in the next epoch. Returns when the live nodes know of that.
    ///
    /// # Errors
    /// If the fence has another epoch by now, or the metadata group is unavailable.
    pub async fn replace_fence(&self, epoch: u64, new: FenceRecord) -> Result<(), Error> {
        let fence = FenceRecord {
            epoch: epoch + 1,
            ..new
        };
        metadata::commit(self, command(fence)).await?;

        // The commit waits for the replicas only for a limited time, but this node's callers read the new fence next.
        reads::catch_up(self, METADATA_GROUP).await
    }

    /// Whether this node is still held for [`crate::Config::awaits_promotion_check`].
    #[must_use]
    pub fn awaits_promotion_check(&self) -> bool {
        self.state().holds.is_promotion_unchecked()
    }

    /// Ends the hold for the promotion check, and has the timers read again that were passed over during it.
    pub fn note_promotion_checked(&self) {
        self.state().holds.set_promotion_unchecked(false);
        self.state().read_timers_again();
    }
}

/// The command that stores a fence in a group.
pub(super) fn command(fence: FenceRecord) -> Command {
    Command {
        op: Some(Op::PutFence(fence)),
        ..Command::default()
    }
}

/// A fence in this phase, with all other fields unset.
fn in_phase(phase: Phase) -> FenceRecord {
    FenceRecord {
        phase: phase as i32,
        ..FenceRecord::default()
    }
}

/// Begins a planned fence, which stops the cluster so that a standby can take over. For `drain_ms` it dispatches no
/// tasks and still accepts results. Does nothing if the cluster is draining or fenced already.
pub(crate) async fn begin<R: Runtime>(node: &Node<R>, drain_ms: u64) -> Result<(), Error> {
    if drain_ms > DRAIN_MAX_MS {
        return Err(Error::invalid(format!(
            "drain_ms must be at most {DRAIN_MAX_MS} (an hour), got {drain_ms}"
        )));
    }

    reads::catch_up(node, METADATA_GROUP).await?;
    let fence = node.fence();
    match fence.phase() {
        Phase::Draining | Phase::Fenced | Phase::Superseded => Ok(()),
        // The fence was being lifted. A standby may have been promoted already, so there is no drain: no result may be
        // accepted.
        Phase::Lifting => node.replace_fence(fence.epoch, in_phase(Phase::Fenced)).await,
        Phase::Open if node.archive_record().is_none_or(|archive| !archive.is_open) => Err(Error::FailedPrecondition(
            "continuous backup is off, so no standby can take over; start it first: mainstay backup start".into(),
        )),
        Phase::Open => {
            // Prove first that a restore point can be taken. Otherwise the cluster would stop, and its archive would
            // never get the end of its log.
            write_barrier::await_leaders(node).await?;
            node.archive_restore_point().await?;

            node.replace_fence(fence.epoch, FenceRecord { drain_ms, ..in_phase(Phase::Draining) }).await
        }
    }
}

/// Begins to lift the fence, which has stopped the cluster for a standby.
///
/// A complete fence only goes to `Lifting`. The archiver opens it from there, unless a standby is promoted first. The
/// request's flags skip that step: `without_archive` unless a promotion is known (`Superseded`), and `force` in any
/// case.
pub(crate) async fn lift<R: Runtime>(
    node: &Node<R>,
    fence: FenceRecord,
    request: &ReleaseClusterRequest,
) -> Result<(), Error> {
    let opens_at_once =
        request.force || (request.without_archive && fence.phase() != Phase::Superseded);

    let next = match (fence.phase(), opens_at_once) {
        (Phase::Open, _) | (Phase::Lifting, false) => return Ok(()),
        (Phase::Draining, _) | (_, true) => Phase::Open,
        (Phase::Fenced, false) => Phase::Lifting,
        (Phase::Superseded, false) => {
            return Err(Error::FailedPrecondition(mainstay_shard::describe_fence(
                &fence,
            )));
        }
    };

    node.replace_fence(fence.epoch, in_phase(next)).await
}

/// The background task of the fence, which stops the cluster for a standby. It ends the drain when its time is over,
/// and copies the fence into the shards that this node leads. It runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut epoch = 0;
    // When this node first saw the fence of `epoch`.
    let mut since = R::Instant::now();

    while !node.is_stopped() {
        let changed = node.state().holds.fence_changed.notified();
        let fence = node.fence();

        // A cluster that never had a fence or a lease needs no polling.
        if fence.epoch == 0 {
            select2(changed, node.stopping()).await;
            continue;
        }

        if fence.epoch != epoch {
            tracing::info!(component = "archive", phase = ?fence.phase(), "the cluster's fence has changed");
            (epoch, since) = (fence.epoch, R::Instant::now());
        }

        // The results of the proposals are ignored: the next round retries what has failed.
        if fence.phase() == Phase::Draining
            && node.state().leads(METADATA_GROUP)
            && since.elapsed() >= Duration::from_millis(fence.drain_ms)
        {
            sometimes!("fence: drain ends");
            let _fenced = node.replace_fence(epoch, in_phase(Phase::Fenced)).await;
        }

        // Each shard needs the fence in its own log, since its apply refuses the commands that follow it there.
        let lags = |group: u32| {
            node.shard(group)
                .is_ok_and(|shard| shard.fence().is_ok_and(|copy| copy.epoch < epoch))
        };
        let lagging =
            (1..node.group_count()).filter(|group| node.state().leads(*group) && lags(*group));
        join_all(
            lagging
                .map(|group| propose::propose(&node, group, command(fence.clone())))
                .collect::<Vec<_>>(),
        )
        .await;

        node.sleep_or_wake(LOOK_EVERY.get(), changed).await;
    }
}
