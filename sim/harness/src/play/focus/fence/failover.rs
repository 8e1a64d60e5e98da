//! The story of a failover without a lease. The primary works on while it cannot reach the bucket, and stops soon after it can.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_backup::archive::Archive;
use mainstay_backup::standby::{Promotion, PromotionMode, StandbyError};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::interruptions;
use super::losses::{self, Loss};
use super::primary::{Primary, sleep_millis};
use super::second_primary;
use super::waiting_task::WaitingTask;
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, insist};
use crate::conventions::key;
use crate::play::focus::driving;
use crate::violation::{Invariant, ensure};
use crate::world::fence::contract::Promise;
use crate::world::fence::operate;
use crate::world::standby::Site;

/// A calm primary looks at the bucket every two seconds. This also covers two slow answers.
const NOTICES_WITHIN: Duration = Duration::from_millis(4_500);
/// Longer than the story takes.
const RARE_RESTORE_POINTS_S: u64 = 120;
const SLOW_DISK: Range<Duration> = Duration::from_millis(100)..Duration::from_millis(200);
const USUAL_DISK: Range<Duration> = Duration::from_micros(200)..Duration::from_millis(2);

pub(super) async fn play(primary: &Primary<'_>) -> (Site, Promotion) {
    // An upload would find the closing part too, and so hide a primary that does not look for it.
    let has_loss = draw(0..4) == 0;
    let every_s = if has_loss { 2 } else { RARE_RESTORE_POINTS_S };
    let archive = primary.start_backup_every(every_s, 0).await;
    let site = primary.follow(archive).await;

    check_empty_standby_is_refused(primary, &site).await;
    match draw(0..4) {
        0 => check_outage_stops_nothing(primary).await,
        1 => check_drill(primary, &site).await,
        2 => check_replica(primary, &site).await,
        _ => {}
    }
    let mut loss = Loss::None;
    if has_loss {
        loss = losses::cause(primary).await;
        interruptions::check(primary, &site, PromotionMode::AcceptLoss).await;
    }

    // Amid faults some node may be up, or start without its peers.
    let is_down = primary.is_calm && draw(0..2) == 0;
    if is_down {
        crash_with_message_under_way(primary).await;
    }
    let promotion = primary.promote(&site, PromotionMode::AcceptLoss).await;
    losses::check_is_reported(&promotion, loss);

    if is_down {
        restart_beside_successor(primary).await;
    } else if primary.is_calm {
        SimRuntime::sleep(NOTICES_WITHIN).await;
        let stopped = Promise::Stopped("although its archive is closed");
        primary.contract.expect(stopped);
    }
    (site, promotion)
}

/// A standby that has nothing to serve must leave the archive open, or the primary would stop without a successor.
async fn check_empty_standby_is_refused(primary: &Primary<'_>, site: &Site) {
    let empty = site.of_same_release(site.archive.clone());
    let empty = empty.copy_with_bucket(primary.bucket.copy());

    let promoted = empty.promote(PromotionMode::AcceptLoss, 0).await;
    let successor = empty.archive.successor().await;
    ensure(
        promoted.is_err() && matches!(successor, Ok(None)),
        Invariant::OnePrimary,
        || format!("a standby without a full copy gave {promoted:?}, and left {successor:?}"),
    );
}

/// Without a lease the primary does not depend on the bucket, not even at its start.
async fn check_outage_stops_nothing(primary: &Primary<'_>) {
    primary.cut_off_all();
    let when = "without its bucket, although it has no lease";
    primary.check_works_for(Duration::from_secs(3), when).await;

    let restart = async {
        primary.crash_all();
        primary.restart_all().await;
    };
    primary.resume_by(restart, when).await;
    primary.reconnect();
}

/// A promotion without the archive leaves production alone, and says that it has not fenced it.
async fn check_drill(primary: &Primary<'_>, site: &Site) {
    let drill = site.copy();
    let promotion = primary.promote(&drill, PromotionMode::WithoutArchive).await;
    ensure(
        !promotion.is_closed && !promotion.is_lossless,
        Invariant::OnePrimary,
        || format!("a drill reports {promotion:?}"),
    );

    primary
        .check_works_for(NOTICES_WITHIN, "after a drill")
        .await;
    second_primary::check_learns_of_primary(primary, &drill, &promotion).await;
}

/// Closing a replica of the bucket fences nothing, so it needs the operator's word.
async fn check_replica(primary: &Primary<'_>, site: &Site) {
    let mut site = site.copy();
    let replica = Arc::new(primary.bucket.copy());
    site.archive = Archive::of(replica, site.archive.cluster(), key());

    // Twice, since the closing part of the first promotion was written to the replica itself.
    for _ in 0..2 {
        let refused = site.copy().promote(PromotionMode::AcceptLoss, 0).await;
        ensure(
            matches!(refused, Err(StandbyError::Replica(_))),
            Invariant::OnePrimary,
            || format!("a promotion through a replica of the bucket gave {refused:?}"),
        );

        let mut allowed = site.copy();
        allowed.allows_replica = true;
        let promoted = allowed.promote(PromotionMode::AcceptLoss, 0).await;
        let is_true = match &promoted {
            Ok(promotion) => promotion.is_replica,
            Err(error) => matches!(error, StandbyError::Closed(_)),
        };
        ensure(is_true, Invariant::OnePrimary, || {
            format!("an allowed promotion through a replica gave {promoted:?}")
        });
    }
}

/// Leaves the start of a child in an outbox. Background work such as its delivery does not pass the gate at which calls enter.
async fn crash_with_message_under_way(primary: &Primary<'_>) {
    let world = primary.world;
    let parent = WaitingTask::create(world).await;
    let task_token = parent.take(world).await;

    // The worker has its answer long before the next entry is committed.
    world.nodes.iter().for_each(|node| node.slow(SLOW_DISK));
    let request = RespondWorkflowTaskCompletedRequest {
        namespace: NAMESPACE.into(),
        task_token,
        commands: vec![driving::start_child("child")],
        ..Default::default()
    };
    let report = async |worker: Client| {
        insist!(
            worker.stub,
            CALL_TIMEOUT,
            respond_workflow_task_completed,
            request
        )
    };
    let reported = operate(world, "a worker's report", report).await;
    reported.expect("the task is current");

    primary.crash_all();
    world.nodes.iter().for_each(|node| node.slow(USUAL_DISK));
}

/// A primary that starts does nothing before it has looked at the bucket, for which it waits five seconds.
async fn restart_beside_successor(primary: &Primary<'_>) {
    let stopped = Promise::Stopped("after a start with a closed archive");
    primary.contract.expect(stopped);

    // Timers become due meanwhile.
    sleep_millis(draw(500..2_000)).await;
    primary.cut_off_all();
    primary.restart_all().await;
    sleep_millis([0, 3_500, 3_500][draw(0..3) as usize]).await;
    primary.reconnect();
}
