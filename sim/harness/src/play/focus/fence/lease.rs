//! The story of a failover with a lease. A node may miss the beginning of the lease, and the primary may be cut off from the bucket at
//! any point of a renewal.

use std::time::Duration;

use futures_util::future::join;
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::archive::Archive;
use mainstay_backup::standby::{Promotion, PromotionMode};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::losses::{self, Loss};
use super::primary::{Primary, sleep_millis};
use super::split;
use crate::violation::{Invariant, ensure};
use crate::world::bucket::Mount;
use crate::world::fence::contract::Promise;
use crate::world::fence::straggler::Straggler;
use crate::world::standby::Site;

/// The lengths of a lease, in seconds, that are just outside what a cluster accepts.
const REFUSED_LEASES_S: [u64; 2] = [4, 3_601];
const LONGEST_LEASE_S: u64 = 3_600;

pub(super) async fn play(primary: &Primary<'_>) -> (Site, Promotion) {
    let lease_s = draw(5..8);
    let lease = Duration::from_secs(lease_s);
    let (site, straggler) = begin(primary, lease_s).await;

    let mut loss = Loss::None;
    if straggler.is_none() {
        primary.await_work("with a lease").await;
        check_cannot_be_changed(primary).await;
        if draw(0..4) == 0 {
            split::begin(primary).await;
        }
        match draw(0..4) {
            _ if primary.is_calm && primary.world.nodes.len() > 1 && draw(0..3) != 0 => {
                check_one_node_suffices(primary, lease).await
            }
            0 => check_resumes_with_bucket(primary, lease).await,
            1 | 2 => check_ends_with_backup(primary, lease_s).await,
            _ => loss = losses::cause(primary).await,
        }
    }

    // The primary may renew its lease until just before the archive is closed, and may learn of that or not.
    let is_unmounted = primary.is_calm && draw(0..2) == 0;
    let cut_off = async {
        sleep_millis(draw(0..2_000)).await;
        if is_unmounted {
            primary.bucket.set_mount(Mount::AboutToGo);
        } else {
            primary.cut_off_all();
        }
    };
    let promote = async {
        sleep_millis(draw(0..2_000)).await;
        primary.promote(&site, PromotionMode::AcceptLoss).await
    };
    let ((), promotion) = join(cut_off, promote).await;

    primary.contract.expect(Promise::Stopped(
        "after a promotion that has waited for its lease",
    ));
    losses::check_is_reported(&promotion, loss);

    if let Some(mut straggler) = straggler {
        straggler.contend().await;
        straggler.end().await;
    } else if draw(0..3) == 0 {
        // Longer than a starting node waits for the bucket.
        primary.crash_all();
        primary.restart_all().await;
        sleep_millis(9_000).await;
    }

    // The empty directory's answer must not pass for that of a share that was there a moment ago, or is back a moment later.
    if primary.is_calm && !is_unmounted {
        primary.bucket.set_mount(Mount::AboutToGo);
        primary.reconnect();
        sleep_millis(2_000).await;
    }
    if primary.is_calm {
        primary.bucket.set_mount(Mount::AboutToReturn);
    }
    sleep_millis(1_500).await;
    primary.bucket.set_mount(Mount::Mounted);
    (site, promotion)
}

/// Gives the primary a lease and a standby. The lease comes with a new backup, is added to a running one, or replaces a longer one.
async fn begin<'a>(primary: &Primary<'a>, lease_s: u64) -> (Site, Option<Straggler<'a>>) {
    let straggle = async || {
        let is_drawn = primary.is_calm && draw(0..5) < 3;
        if is_drawn {
            Straggler::begin(primary.world).await
        } else {
            None
        }
    };

    match draw(0..4) {
        0 => {
            let archive = primary.start_backup(0).await;
            let site = primary.follow(archive).await;
            let straggler = straggle().await;
            add_lease(primary, lease_s).await;
            (site, straggler)
        }
        1 => {
            primary.start_backup(LONGEST_LEASE_S).await;
            primary.await_work("with a lease").await;
            let straggler = straggle().await;
            stop_backup(primary).await;
            let archive = primary.start_backup(lease_s).await;
            (primary.follow(archive).await, straggler)
        }
        _ => {
            let straggler = straggle().await;
            let archive = if straggler.is_none() && draw(0..2) == 0 {
                start_backup_without_bucket(primary, lease_s).await
            } else {
                primary.start_backup(lease_s).await
            };
            (primary.follow(archive).await, straggler)
        }
    }
}

/// A lease begins only when the archive was opened, so that a wrong address stops nothing.
async fn start_backup_without_bucket(primary: &Primary<'_>, lease_s: u64) -> Archive {
    primary.cut_off_all();
    let outage = async {
        let when = "although its archive was never opened";
        primary.check_works_for(Duration::from_secs(2), when).await;
        primary.reconnect();
    };
    join(primary.start_backup(lease_s), outage).await.0
}

async fn running_backup(primary: &Primary<'_>) -> ArchiveRecord {
    loop {
        if let Some(record) = primary.archive_record().await.filter(|it| it.is_open) {
            return record;
        }
        sleep_millis(300).await;
    }
}

async fn add_lease(primary: &Primary<'_>, lease_s: u64) {
    let record = running_backup(primary).await;
    let with_lease = |lease_s| ArchiveRecord {
        lease_s,
        ..record.clone()
    };

    for refused_s in REFUSED_LEASES_S {
        let put = primary.put_archive(with_lease(refused_s)).await;
        ensure(put.is_err(), Invariant::OnePrimary, || {
            format!("a lease of {refused_s} s is accepted")
        });
    }

    let put = primary.put_archive(with_lease(lease_s)).await;
    ensure(put.is_ok(), Invariant::OnePrimary, || {
        format!("a lease of {lease_s} s is refused: {put:?}")
    });
    primary.await_archived_lease(lease_s).await;
}

async fn stop_backup(primary: &Primary<'_>) {
    primary.contract.expect(Promise::None);
    let stopped = primary.put_archive(ArchiveRecord::default()).await;
    ensure(stopped.is_ok(), Invariant::EverythingCompletes, || {
        format!("the backup cannot be stopped: {stopped:?}")
    });

    // Amid faults the status may come from a node that is behind.
    let left = primary.archive_record().await.filter(|_| primary.is_calm);
    ensure(left.is_none(), Invariant::EverythingCompletes, || {
        format!("a backup that was stopped has left {left:?}")
    });
}

/// A standby waits for the lease that it has last seen, so that one must stay true. Other settings can be changed.
async fn check_cannot_be_changed(primary: &Primary<'_>) {
    let record = running_backup(primary).await;
    for lease_s in [0, record.lease_s + 60] {
        let changed = ArchiveRecord {
            lease_s,
            ..record.clone()
        };
        let put = primary.put_archive(changed).await;
        ensure(put.is_err(), Invariant::FenceHolds, || {
            format!("the lease of a running backup is changed to {lease_s} s")
        });
    }

    // A late change of an earlier backup must not replace this one.
    let of_earlier_backup = ArchiveRecord {
        begun_ns: record.begun_ns - 1,
        lease_s: 0,
        ..record.clone()
    };
    let _ignored = primary.put_archive(of_earlier_backup).await;
    let current = running_backup(primary).await;
    ensure(current == record, Invariant::FenceHolds, || {
        format!("the backup {record:?} has become {current:?}")
    });

    let other_retention = ArchiveRecord {
        keep_s: 86_400,
        ..record
    };
    let put = primary.put_archive(other_retention).await;
    ensure(put.is_ok(), Invariant::OnePrimary, || {
        format!("the retention of a backup with a lease cannot be changed: {put:?}")
    });
}

/// The primary works without a break while any of its nodes reaches the bucket.
async fn check_one_node_suffices(primary: &Primary<'_>, lease: Duration) {
    let nodes = primary.world.nodes.len();
    let connected = draw(0..nodes as u64) as usize;
    primary.cut_off((0..nodes).filter(|node| *node != connected));

    let when = "although one node reaches the bucket";
    primary.check_works_for(lease * 3 / 2, when).await;
    primary.await_work(when).await;

    // Nodes that pass the last lease on to each other must not prolong it.
    if draw(0..2) == 0 {
        check_resumes_with_bucket(primary, lease).await;
    }
    primary.reconnect();
}

async fn let_expire(primary: &Primary<'_>, lease: Duration) {
    primary.cut_off_all();
    SimRuntime::sleep(lease + Duration::from_secs(2)).await;
    primary.check_contract();
}

async fn check_resumes_with_bucket(primary: &Primary<'_>, lease: Duration) {
    let_expire(primary, lease).await;
    let reconnect = async { primary.reconnect() };
    primary
        .resume_by(reconnect, "although the bucket is back")
        .await;
}

/// `backup stop` is the way out if the bucket stays away. The backup is started again afterwards.
async fn check_ends_with_backup(primary: &Primary<'_>, lease_s: u64) {
    let_expire(primary, Duration::from_secs(lease_s)).await;
    primary
        .resume_by(stop_backup(primary), "after its backup was stopped")
        .await;

    primary.reconnect();
    primary.start_backup(lease_s).await;
}
