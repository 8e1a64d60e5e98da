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

const LOOK_EVERY: Knob<Duration> =
    Knob::near("backup fence: look every", Duration::from_millis(500));
const DRAIN_MAX_MS: u64 = 3_600_000;

impl<R: Runtime> Node<R> {
    /// The cluster's fence, as far as this node has applied it.
    #[must_use]
    pub fn fence(&self) -> FenceRecord {
        self.state().holds.fence()
    }

    /// What operators are told while the cluster is fenced.
    #[must_use]
    pub fn fence_notice(&self) -> Option<String> {
        self.state()
            .holds
            .active_fence()
            .as_ref()
            .map(mainstay_shard::describe_fence)
    }

    /// Replaces the fence that has this epoch, and returns when the live nodes know of that.
    ///
    /// # Errors
    /// If it has another epoch by now, or the metadata group is unavailable.
    pub async fn replace_fence(&self, epoch: u64, new: FenceRecord) -> Result<(), Error> {
        let fence = FenceRecord {
            epoch: epoch + 1,
            ..new
        };
        metadata::commit(self, command(fence)).await?;

        // That wait is bounded, but this node's callers read the new fence next.
        reads::catch_up(self, METADATA_GROUP).await
    }

    /// Whether this node is still held for [`crate::Config::awaits_promotion_check`].
    #[must_use]
    pub fn awaits_promotion_check(&self) -> bool {
        self.state().holds.is_promotion_unchecked()
    }

    /// Ends that hold.
    pub fn note_promotion_checked(&self) {
        self.state().holds.set_promotion_unchecked(false);
        self.state().read_timers_again();
    }
}

pub(super) fn command(fence: FenceRecord) -> Command {
    Command {
        op: Some(Op::PutFence(fence)),
        ..Command::default()
    }
}

fn in_phase(phase: Phase) -> FenceRecord {
    FenceRecord {
        phase: phase as i32,
        ..FenceRecord::default()
    }
}

/// Begins a planned fence. Idempotent.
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
        // A standby may have been promoted already, so no result may be accepted.
        Phase::Lifting => node.replace_fence(fence.epoch, in_phase(Phase::Fenced)).await,
        Phase::Open if node.archive_record().is_none_or(|archive| !archive.is_open) => Err(Error::FailedPrecondition(
            "continuous backup is off, so no standby can take over; start it first: mainstay backup start".into(),
        )),
        Phase::Open => {
            // Or the cluster would stop, and its archive never get the end.
            write_barrier::await_leaders(node).await?;
            node.archive_restore_point().await?;
            node.replace_fence(fence.epoch, FenceRecord { drain_ms, ..in_phase(Phase::Draining) }).await
        }
    }
}

/// Begins to lift the fence. Without a flag the archiver ends it, unless a standby is promoted first.
pub(crate) async fn lift<R: Runtime>(
    node: &Node<R>,
    fence: FenceRecord,
    request: &ReleaseClusterRequest,
) -> Result<(), Error> {
    let is_at_once =
        request.force || (request.without_archive && fence.phase() != Phase::Superseded);
    let next = match (fence.phase(), is_at_once) {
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

/// Ends the drain, and copies the fence into the shards that this node leads, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let (mut epoch, mut since) = (0, R::Instant::now());
    while !node.is_stopped() {
        let changed = node.state().holds.fence_changed.notified();
        let fence = node.fence();
        if fence.epoch == 0 {
            select2(changed, node.stopping()).await;
            continue;
        }
        if fence.epoch != epoch {
            tracing::info!(component = "archive", phase = ?fence.phase(), "the cluster's fence has changed");
            (epoch, since) = (fence.epoch, R::Instant::now());
        }
        // What fails is tried again at the next look.
        if fence.phase() == Phase::Draining
            && node.state().leads(METADATA_GROUP)
            && since.elapsed() >= Duration::from_millis(fence.drain_ms)
        {
            sometimes!("fence: drain ends");
            let _fenced = node.replace_fence(epoch, in_phase(Phase::Fenced)).await;
        }
        let lags = |group: u32| {
            node.shard(group)
                .is_ok_and(|shard| shard.fence().is_ok_and(|own| own.epoch < epoch))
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
