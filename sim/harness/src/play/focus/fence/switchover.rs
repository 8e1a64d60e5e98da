//! The story of a planned switchover. It may be cancelled at each of its phases first, and the last cancellation may race with two
//! promotions.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join3, select};
use mainstay_api::admin::{FenceClusterRequest, PutArchiveRequest, ReleaseClusterRequest};
use mainstay_api::record::{ArchiveRecord, fence_record::Phase};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_backup::standby::{Promotion, PromotionMode, StandbyError};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_runtime::{SimRuntime, delays, draw, marks, trace};
use tonic::Status;

use super::losses::{self, Loss};
use super::primary::{Primary, sleep_millis};
use super::waiting_task::WaitingTask;
use super::{interruptions, overtaken, split};
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, call, insist};
use crate::scenario::standby;
use crate::violation::{Invariant, ensure, violated};
use crate::world::World;
use crate::world::bucket::Bucket;
use crate::world::fence::contract::Promise;
use crate::world::fence::straggler::Straggler;
use crate::world::fence::{self, operate};
use crate::world::standby::Site;

/// The longest drain that a cluster accepts.
const DRAIN_MAX_MS: u64 = 3_600_000;
/// In a calm cluster, the archive has everything so long after the drain.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(5);
/// Long enough for a fence that does not wait for the straggler.
const STRAGGLES_FOR: Duration = Duration::from_secs(7);

pub(super) async fn play(primary: &Primary<'_>) -> (Site, Promotion) {
    // No standby could take over, and the fence could not be lifted.
    let fenced = request_fence(primary, 0).await;
    ensure(fenced.is_err(), Invariant::FenceHolds, || {
        "a cluster without a backup accepts a fence".into()
    });

    let has_lease = primary.knows_leases() && draw(0..4) == 0;
    let lease_s = if has_lease { draw(5..8) } else { 0 };
    let archive = primary.start_backup(lease_s).await;
    let mut site = primary.follow(archive).await;
    primary
        .check_planned_is_refused(&site, "beside a primary that works")
        .await;

    if draw(0..3) == 0 {
        split::begin(primary).await;
    }

    match draw(0..6) {
        0 => cancel_during_drain(primary).await,
        1 | 2 => site = cancel_behind_fence(primary, site).await,
        3 | 4 => return promote_despite_loss(primary, site).await,
        _ => {}
    }

    loop {
        raise(primary).await;
        if draw(0..2) == 0 {
            site = standby::catch_up(site).await;
        }
        interruptions::check(primary, &site, PromotionMode::Planned).await;

        if draw(0..3) == 0 {
            begin_lift_without_bucket(primary).await;
            let mode = [PromotionMode::Planned, PromotionMode::AcceptLoss][draw(0..2) as usize];
            let promotion = primary.promote(&site, mode).await;
            return checked(site, promotion);
        }
        if let Some((site, promotion)) = race(primary, &site).await {
            return checked(site, promotion);
        }
    }
}

/// The archive is complete, but the standby cannot get all of it.
async fn promote_despite_loss(primary: &Primary<'_>, site: Site) -> (Site, Promotion) {
    let loss = losses::cause(primary).await;
    raise(primary).await;
    if loss == Loss::None {
        let promotion = primary.promote(&site, PromotionMode::Planned).await;
        return checked(site, promotion);
    }

    primary.check_planned_is_refused(&site, "with a loss").await;
    for mode in [PromotionMode::AcceptLoss, PromotionMode::WithoutArchive] {
        interruptions::check(primary, &site, mode).await;
    }

    let promotion = primary.promote(&site, PromotionMode::AcceptLoss).await;
    losses::check_is_reported(&promotion, loss);
    (site, promotion)
}

fn checked(site: Site, promotion: Promotion) -> (Site, Promotion) {
    ensure(promotion.is_lossless, Invariant::OnePrimary, || {
        format!("a promotion behind a fence reports a loss: {promotion:?}")
    });
    (site, promotion)
}

async fn request_fence(primary: &Primary<'_>, drain_ms: u64) -> Result<(), Status> {
    let request = FenceClusterRequest { drain_ms };
    let send = |operator: Client| async move {
        insist!(operator.admin, CALL_TIMEOUT, fence_cluster, request).map(drop)
    };
    operate(primary.world, "the request of a fence", send).await
}

async fn release(primary: &Primary<'_>, request: ReleaseClusterRequest) -> bool {
    let lift = |operator| fence::lift(operator, request);
    operate(primary.world, "the release", lift).await
}

/// Fences the cluster, and returns when the archive has everything.
async fn raise(primary: &Primary<'_>) {
    let misses_fence = primary.is_calm && draw(0..3) == 0;
    let mut straggler = None;
    if misses_fence {
        straggler = Straggler::begin(primary.world).await;
    } else if primary.is_calm && draw(0..2) == 0 {
        check_drain(primary).await;
    } else if primary.is_calm {
        delay_copies_of_fence();
    }

    // The fence is not complete while a straggler leads a shard.
    let mut raising = pin!(operate(primary.world, "the fence", fence::raise));
    let patience = pin!(SimRuntime::sleep(STRAGGLES_FOR));
    if let Either::Right(_) = select(&mut raising, patience).await {
        if let Some(straggler) = straggler.take() {
            straggler.end().await;
        }
        primary.in_time("the fence", raising).await;
    }
    primary
        .contract
        .expect(Promise::Stopped("behind its fence"));
    if primary.is_calm {
        check_every_shard_has_fence(primary.world);
    }

    if let Some(mut straggler) = straggler {
        straggler.contend().await;
        straggler.end().await;
    }
    check_backup_stays(primary).await;
    overtaken::check_is_refused(primary.world);
}

/// The task that ends the drain also copies the fence into the shards that its node leads. It hangs between the two.
fn delay_copies_of_fence() {
    let lasts = Duration::from_millis(draw(1_000..3_000));
    marks::break_at("fence: drain ends", move |_| {
        delays::hang_running_task(trace::now() + lasts);
        true
    });
}

/// Only a fence in its log keeps a shard's next leader, which may be behind, from acknowledging what the archive lacks.
fn check_every_shard_has_fence(world: &World) {
    for group in 1..world.groups() {
        let is_fenced = world.disks().iter().any(|disk| {
            let fence = Shard::new(group, disk.state()).fence();
            fence.is_ok_and(|fence| fence.phase() == Phase::Fenced)
        });

        ensure(is_fenced, Invariant::FenceHolds, || {
            format!("the fence is said to be complete, and no replica of shard {group} has it")
        });
    }
}

/// A worker that has a task when the fence begins can report it until the drain ends, and soon after that the archive has everything.
async fn check_drain(primary: &Primary<'_>) {
    let task = WaitingTask::create(primary.world).await;
    let task_token = task.take(primary.world).await;
    let drain_ms = draw(1_500..3_000);
    let began = trace::now();
    if let Err(refusal) = request_fence(primary, drain_ms).await {
        violated(
            Invariant::OnePrimary,
            format!("the fence was refused: {refusal:?}"),
        );
    }

    let drain_end = began + Duration::from_millis(drain_ms);
    let time_left = drain_end.saturating_sub(trace::now());
    sleep_millis((time_left.as_millis() as u64).saturating_sub(draw(300..1_000))).await;

    let report = async |Client { mut stub, .. }: Client| {
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token,
            ..Default::default()
        };
        let send = |request| async move { stub.respond_workflow_task_completed(request).await };
        call(CALL_TIMEOUT, request, send).await.err()
    };
    let refusal = operate(primary.world, "a worker's report", report).await;
    let is_in_time = trace::now() < drain_end;
    ensure(
        refusal.is_none() || !is_in_time,
        Invariant::FenceHolds,
        || format!("a result is refused during the drain, so its work will run twice: {refusal:?}"),
    );

    let await_archive = async |operator| while !fence::status(&operator).await.1 {};
    let draining = operate(primary.world, "the drain", await_archive);
    primary.in_time("the drain", draining).await;
    ensure(
        trace::now() < drain_end + ARCHIVED_WITHIN,
        Invariant::EverythingCompletes,
        || format!("the archive has the fence only long after the drain's end at {drain_end:?}"),
    );
}

/// Without its backup a fenced cluster would not learn of a promotion.
async fn check_backup_stays(primary: &Primary<'_>) {
    let stop = async |Client { mut admin, .. }: Client| {
        let request = PutArchiveRequest {
            archive: Some(ArchiveRecord::default()),
        };
        let send = |request| async move { admin.put_archive(request).await };
        call(CALL_TIMEOUT, request, send).await.is_ok()
    };

    // Amid faults the request could arrive after the fence was lifted.
    let is_stopped = primary.is_calm && operate(primary.world, "backup stop", stop).await;
    ensure(!is_stopped, Invariant::FenceHolds, || {
        "the backup is stopped behind a fence".into()
    });
}

/// That needs no bucket, since no standby can have taken the archive for complete.
async fn cancel_during_drain(primary: &Primary<'_>) {
    let task = WaitingTask::create(primary.world).await;
    let too_long = request_fence(primary, DRAIN_MAX_MS + 1).await;
    let longest = request_fence(primary, DRAIN_MAX_MS).await;
    ensure(
        too_long.is_err() && longest.is_ok(),
        Invariant::OnePrimary,
        || format!("a drain of an hour gave {longest:?}, and a longer one {too_long:?}"),
    );
    let taking = task.take(primary.world);
    sleep_millis(draw(0..2_000)).await;

    let cancel = async {
        primary.cut_off_all();
        release(primary, ReleaseClusterRequest::default()).await;
        primary.reconnect();
    };
    primary.resume_by(cancel, "after a cancelled drain").await;
    primary.in_time("a poll behind the drain", taking).await;
}

/// A standby that has seen the fence must not take itself for complete afterwards.
async fn cancel_behind_fence(primary: &Primary<'_>, site: Site) -> Site {
    let task = WaitingTask::create(primary.world).await;
    raise(primary).await;
    let site = standby::catch_up(site).await;
    let first_new_part = primary.bucket.log_names().len();
    check_drill_reports_loss(primary, &site).await;

    // Nodes and shards hear of the lift one after the other, so some of these polls are matched with the task and then refused.
    let taking = task.take(primary.world);

    // An operator who changes their mind twice.
    if draw(0..3) == 0 {
        begin_lift_without_bucket(primary).await;
        if let Err(refusal) = request_fence(primary, draw(0..2_000)).await {
            violated(
                Invariant::OnePrimary,
                format!("the fence was refused: {refusal:?}"),
            );
        }
        primary.reconnect();

        // The part that the lift wanted may still be written, and a marked one follows.
        let await_archive = async |operator| while !fence::status(&operator).await.1 {};
        operate(primary.world, "the second fence", await_archive).await;
    }

    let request = ReleaseClusterRequest {
        without_archive: draw(0..3) == 0,
        ..Default::default()
    };
    let cancel = async {
        primary.contract.expect(Promise::None);
        if request.without_archive {
            primary.cut_off_all();
        }
        release(primary, request).await;
        primary.reconnect();
    };
    primary.resume_by(cancel, "after a lifted fence").await;
    primary.in_time("a poll behind the fence", taking).await;

    // With the flag, the operator answers for it that no standby is promoted.
    if request.without_archive {
        await_unmarked_part(&site).await;
    }
    primary
        .check_planned_is_refused(&site, "after the fence was lifted")
        .await;
    losses::check_gap_behind_lifted_fence(primary, &site, first_new_part).await;
    site
}

/// A promotion without the archive needs no bucket. It cannot know whether the fence that it has seen is lifted, as this one will be.
async fn check_drill_reports_loss(primary: &Primary<'_>, site: &Site) {
    let drill = site.copy_with_bucket(Bucket::calm([].into()));
    let promotion = primary.promote(&drill, PromotionMode::WithoutArchive).await;

    ensure(!promotion.is_lossless, Invariant::FenceHolds, || {
        format!("a promotion without the archive reports {promotion:?}")
    });
}

async fn await_unmarked_part(site: &Site) {
    while !matches!(site.archive.end().await, Ok(Some(end)) if !end.is_fenced) {
        sleep_millis(300).await;
    }
}

/// A lift that cannot write to the archive leaves the cluster fenced, since a standby may be promoted meanwhile.
async fn begin_lift_without_bucket(primary: &Primary<'_>) {
    primary.cut_off_all();

    let request = ReleaseClusterRequest::default();
    let send = |operator: Client| async move {
        // A second request must not get further than the first.
        for _ in 0..1 + draw(0..2) {
            insist!(operator.admin, CALL_TIMEOUT, release_cluster, request)?;
        }
        Ok::<_, Status>(())
    };
    let begun = operate(primary.world, "the request of a release", send).await;
    ensure(begun.is_ok(), Invariant::OnePrimary, || {
        format!("the release was refused: {begun:?}")
    });
    sleep_millis(draw(500..2_500)).await;
}

/// Two copies of the standby are promoted at about the same time, and perhaps the fence is lifted. None if the lift has won.
async fn race(primary: &Primary<'_>, site: &Site) -> Option<(Site, Promotion)> {
    let lifts = draw(0..2) == 0;
    if lifts {
        primary.contract.expect(Promise::None);
    }

    let promote = async || {
        let copy = site.copy();
        sleep_millis(draw(0..800)).await;
        match copy.promote(PromotionMode::Planned, draw(0..3)).await {
            Ok(promotion) => Some((copy, promotion)),
            Err(StandbyError::Closed(_) | StandbyError::NotFenced(_)) => None,
            Err(error) => violated(
                Invariant::StandbyFollows,
                format!("it is not promoted: {error}"),
            ),
        }
    };
    let lift = async {
        sleep_millis(draw(0..200)).await;
        lifts && release(primary, ReleaseClusterRequest::default()).await
    };
    let (one, other, is_lifted) = join3(promote(), promote(), lift).await;

    let winners = [one.is_some(), other.is_some(), is_lifted];
    let count = winners.iter().filter(|has_won| **has_won).count();
    ensure(count == 1, Invariant::OnePrimary, || {
        format!("of two standbys and the primary, these go on: {winners:?}")
    });

    if is_lifted {
        primary.await_work("after a lifted fence").await;
    } else {
        let stopped = Promise::Stopped("after a planned promotion");
        primary.contract.expect(stopped);
    }
    one.or(other)
}
