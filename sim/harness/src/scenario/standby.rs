//! A standby follows the archive of every run that has one. Copies of it are promoted on the way, and compared with fresh
//! restores. In some runs it takes over: by a planned switchover, or by a failover beside a primary that lives on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join3;
use mainstay_api::record::fence_record::Phase;
use mainstay_backup::archive::{Archive, RestorePoint, replay};
use mainstay_backup::standby::{Promotion, PromotionMode, StandbyError};
use mainstay_base::{Failpoint, sometimes};
use mainstay_node::FirstNode;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Shard, kind_of_row, settled};
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use mainstay_storage::{MemoryLog, MemoryState, StateView};
use tokio::sync::oneshot;

use super::standby_lease::{self, Lease};
use crate::conventions::key;
use crate::violation::{Invariant, ensure, violated};
use crate::world::World;
use crate::world::bucket::Bucket;
use crate::world::fence::contract::Promise;
use crate::world::fence::{self, operate};
use crate::world::standby::Site;

const DRILLS_MAX: usize = 3;
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(60);

/// A promoted copy of the standby.
struct Drill {
    site: Site,
    promotion: Promotion,
    kills: u64,
}

/// The standby of a run.
pub struct Follower {
    bucket: Arc<Bucket>,
    stops: Arc<AtomicBool>,
    stopped: oneshot::Receiver<(Site, Vec<Drill>)>,
}

impl Follower {
    /// None if the cluster has no archive.
    pub fn begin(world: &World) -> Option<Self> {
        let (bucket, stops, (tell, stopped)) = (
            world.bucket.clone()?,
            Arc::<AtomicBool>::default(),
            oneshot::channel(),
        );
        let following = follow(
            Arc::clone(&bucket),
            world.config.failpoint.clone(),
            Arc::clone(&stops),
        );
        drop(mainstay_sim_runtime::spawn_local(async move {
            drop(tell.send(following.await))
        }));
        Some(Self {
            bucket,
            stops,
            stopped,
        })
    }

    /// Stops it, and checks its drills and some more.
    pub async fn end(self) -> Site {
        self.stops.store(true, Ordering::Relaxed);
        let (site, mut drills) = self.stopped.await.expect("the standby lives");
        drills.extend(drill(&site).await);
        drills.extend(drill_inside_a_restore_point(&self.bucket, &site).await);
        check_replica_is_refused(&self.bucket, &site).await;
        let archive = Archive::of(
            Arc::new(self.bucket.unexpired()),
            site.archive.cluster(),
            key(),
        );
        for drill in drills {
            compare(&archive, drill).await;
        }
        site
    }
}

async fn follow(
    bucket: Arc<Bucket>,
    failpoint: Failpoint,
    stops: Arc<AtomicBool>,
) -> (Site, Vec<Drill>) {
    let site = loop {
        SimRuntime::sleep(Duration::from_secs(1)).await;
        if let Ok(archive) = Archive::find(bucket.clone(), None, key()).await {
            break Site::new(archive, failpoint);
        }
    };
    let (mut drills, mut was_loaded) = (Vec::new(), false);
    while !stops.load(Ordering::Relaxed) {
        was_loaded |= site
            .follow(Duration::from_millis(draw(50..4_000)))
            .await
            .restore_point_ns
            .is_some();
        if was_loaded && drills.len() < DRILLS_MAX && draw(0..2) == 0 {
            drills.push(drill(&site).await.unwrap_or_else(|| {
                violated(Invariant::StandbyFollows, "it has lost its full copy")
            }));
        }
    }
    (site, drills)
}

/// None if it has no full copy yet.
async fn drill(site: &Site) -> Option<Drill> {
    let (mut site, kills) = (site.copy(), draw(0..3));
    site.archive = Archive::of(
        Arc::new(Bucket::calm([].into())),
        site.archive.cluster(),
        key(),
    );
    match site.promote(PromotionMode::WithoutArchive, kills).await {
        Ok(promotion) => Some(Drill {
            site,
            promotion,
            kills,
        }),
        Err(StandbyError::NotLoaded) => None,
        Err(error) => violated(
            Invariant::StandbyFollows,
            format!("it is not promoted: {error}"),
        ),
    }
}

/// A promotion that closed a copy of the bucket would leave the primary working.
async fn check_replica_is_refused(bucket: &Bucket, site: &Site) {
    let mut site = site.copy();
    site.archive = Archive::of(Arc::new(bucket.unexpired()), site.archive.cluster(), key());

    let promoted = site.promote(PromotionMode::AcceptLoss, 0).await;
    let is_refused = matches!(
        promoted,
        Err(StandbyError::Replica(_) | StandbyError::NotLoaded)
    );
    ensure(is_refused, Invariant::OnePrimary, || {
        format!("a promotion through a replica of the bucket gave {promoted:?}")
    });
}

/// As if the primary had died between two parts of a restore point, which faults seldom bring about.
async fn drill_inside_a_restore_point(bucket: &Bucket, site: &Site) -> Option<Drill> {
    let mut torn = None;
    for past in bucket.past_states() {
        let archive = Archive::of(Arc::new(past), site.archive.cluster(), key());
        if archive
            .end()
            .await
            .ok()?
            .is_some_and(|end| !end.is_complete)
            && (torn.is_none() || draw(0..2) == 0)
        {
            torn = Some(archive);
        }
    }
    let site = site.of_same_release(torn?);
    site.follow(Duration::from_secs(2)).await;
    sometimes!("standby: promoted with a part of the next restore point");
    drill(&site).await
}

/// A promoted standby has the rows of a fresh restore to its restore point.
pub async fn check_equals_restore(bucket: &Bucket, site: &Site, promotion: &Promotion) {
    let archive = Archive::of(Arc::new(bucket.unexpired()), site.archive.cluster(), key());
    let drill = Drill {
        site: site.copy(),
        promotion: promotion.clone(),
        kills: 1,
    };
    compare(&archive, drill).await;
}

async fn compare(
    archive: &Archive,
    Drill {
        site,
        promotion,
        kills,
    }: Drill,
) {
    if promotion
        .warnings
        .iter()
        .any(|warning| warning.contains(mainstay_base::failpoint::PANIC))
    {
        return sometimes!("excuse: a standby is promoted while the engine fails");
    }
    let end = promotion.point;
    let mut copies = archive
        .copies()
        .await
        .expect("the archive is whole")
        .into_iter();
    let copy = copies.rfind(|copy| {
        copy.after <= end.number
            && end
                .groups
                .iter()
                .all(|it| copy.upto(it.group) <= Some(it.upto))
    });
    let copy = copy.unwrap_or_else(|| {
        violated(
            Invariant::StandbyFollows,
            format!("no full copy leads to {end:?}"),
        )
    });
    let point = RestorePoint {
        copy,
        last: end.number,
        taken_ns: end.taken_ns,
        level: promotion.level,
        newest: end.number,
    };
    let fresh = Arc::<MemoryState>::default();
    let restored = replay(
        archive,
        &point,
        FirstNode {
            node: 1,
            log: &MemoryLog::default(),
            state: fresh.clone(),
        },
    )
    .await;
    restored
        .unwrap_or_else(|problem| violated(Invariant::ArchiveCanBeRestored, problem.to_string()));
    let (own, fresh) = (rows(&site.state, kills > 0), rows(&fresh, kills > 0));
    let different = own
        .keys()
        .chain(fresh.keys())
        .find(|key| own.get(*key) != fresh.get(*key));
    ensure(different.is_none(), Invariant::StandbyFollows, || {
        format!(
            "at part {} it differs from a restore in {:?}",
            end.number,
            different.map(|key| key.escape_ascii().to_string())
        )
    });
    for group in &end.groups {
        let shard = Shard::new(group.group, site.state.clone());
        ensure(
            shard.fence().is_ok_and(|fence| fence.epoch == 0),
            Invariant::StandbyFollows,
            || "it is fenced".into(),
        );
    }
    // What a restore from a single backup does to every run, a promotion must do to those that are open.
    let is_sticky = |(key, row): &(&Vec<u8>, &Vec<u8>)| {
        kind_of_row(key) == "a run"
            && settled(key, row.to_vec().into()).is_ok_and(|new| new.as_deref() != Some(row))
            && is_open(row)
    };
    let sticky = own
        .iter()
        .filter(is_sticky)
        .map(|(key, _)| key)
        .find(|key| is_served(&site.state, key));
    ensure(sticky.is_none(), Invariant::StandbyFollows, || {
        format!(
            "an open run has a sticky worker: {:?}",
            sticky.map(|key| key.escape_ascii().to_string())
        )
    });
}

/// Of an entity's row. During a split the other shard has a copy, which nobody reads: it is compared again, or dropped.
fn is_served(state: &Arc<MemoryState>, key: &[u8]) -> bool {
    let [a, b, c, d, _space, high, low, ..] = *key else {
        return true;
    };
    let serving = Shard::new(u32::from_be_bytes([a, b, c, d]), state.clone())
        .serving()
        .expect("memory can be read");
    serving.serves(u16::from_be_bytes([high, low]))
}

fn is_open(run: &[u8]) -> bool {
    <mainstay_api::record::RunRecord as prost::Message>::decode(run)
        .is_ok_and(|run| run.close_ns == 0)
}

/// Without the record of the restore, the time of a shard without commands, and conflict tokens that may have jumped twice.
pub fn rows(state: &MemoryState, was_repeated: bool) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    let scanned = state.scan(&[], &[u8::MAX; 4], &mut |key, value| {
        let has_token =
            was_repeated && ["a schedule", "a worker deployment"].contains(&kind_of_row(key));
        if !(key.ends_with(b"\0restored")
            || (key.ends_with(b"\0now") && value == [0; 8])
            || has_token)
        {
            rows.insert(key.to_vec(), value.to_vec());
        }
        true
    });
    scanned.expect("memory can be read");
    rows
}

/// Follows without faults until the archive has nothing newer. After a gap in the log, a new standby does.
pub async fn catch_up(mut site: Site) -> Site {
    let (until, mut lasts) = (trace::now() + CAUGHT_UP_WITHIN, Duration::ZERO);
    loop {
        // Each look at the status kills the process, and one that lives for a second may never get through a long archive.
        lasts += Duration::from_secs(1);
        let status = site.follow(lasts).await;
        if status.caught_up_ns.is_some() {
            return site;
        }
        ensure(trace::now() < until, Invariant::StandbyFollows, || {
            format!("it does not catch up: {status:?}")
        });
        if status
            .problem
            .is_some_and(|problem| problem.contains("does not continue"))
        {
            site = Site::new(site.archive, Failpoint::default());
        }
    }
}

/// Two standbys are promoted at about the same time, and the fence may be lifted, until one of them has won.
pub async fn take_over(world: &World, mut site: Site) -> (Site, Promotion) {
    let lease = Lease::draw(world, &site.archive).await;
    if let Some(lease) = &lease {
        lease.check_outage(world).await;
    }

    let mode = if draw(0..3) == 0 || (lease.is_some() && draw(0..2) == 0) {
        PromotionMode::AcceptLoss
    } else {
        PromotionMode::Planned
    };
    let soon = || SimRuntime::sleep(Duration::from_millis(draw(0..1_500)));
    let mut cancels = mode == PromotionMode::Planned && draw(0..2) == 0;
    let is_down = mode == PromotionMode::AcceptLoss && draw(0..2) == 0;
    let is_cut_off = mode == PromotionMode::AcceptLoss && lease.is_some();
    let up: Vec<_> = world.nodes.iter().filter(|node| node.is_up()).collect();
    let won = loop {
        if mode == PromotionMode::Planned {
            operate(world, "the fence", fence::raise).await;
        }
        world.bucket.iter().for_each(|bucket| bucket.stop_failing());
        site = catch_up(site).await;
        world
            .bucket
            .iter()
            .for_each(|bucket| bucket.resume_failing());
        up.iter()
            .filter(|_| is_down)
            .for_each(|node| node.crash(Crash::Power));
        if is_cut_off {
            standby_lease::cut_off_primary(world);
        }
        let promote = async || {
            let own = site.copy();
            soon().await;
            match own.promote(mode, draw(0..3)).await {
                Ok(promotion) => {
                    if let Some(lease) = &lease {
                        let stopped = Promise::Stopped("beside a promoted standby");
                        lease.contract.expect(stopped);
                    }
                    if is_cut_off {
                        standby_lease::check_stopped(world, "beside a promoted standby").await;
                    }
                    Some((own, promotion))
                }
                Err(
                    StandbyError::Closed(_) | StandbyError::NotFenced(_) | StandbyError::Gap(_),
                ) => None,
                Err(error) => violated(
                    Invariant::StandbyFollows,
                    format!("it is not promoted: {error}"),
                ),
            }
        };
        let lifts = std::mem::take(&mut cancels);
        let lift = async {
            soon().await;
            lifts
                && operate(world, "the release", |operator| {
                    fence::lift(operator, Default::default())
                })
                .await
        };
        let (one, other, is_lifted) = join3(promote(), promote(), lift).await;
        let winners = [one.is_some(), other.is_some(), is_lifted];
        ensure(
            winners.iter().filter(|won| **won).count() <= 1,
            Invariant::OnePrimary,
            || format!("of two standbys and the primary, these go on: {winners:?}"),
        );
        sometimes!(is_lifted, "fence: lifted before a standby was promoted");
        if let Some(won) = one.or(other) {
            break won;
        }
    };
    ensure(
        won.1.is_lossless == (mode == PromotionMode::Planned),
        Invariant::OnePrimary,
        || format!("{mode:?}: {:?}", won.1),
    );
    world.bucket.iter().for_each(|bucket| bucket.stop_failing());
    for node in up.iter().filter(|_| is_down) {
        node.restart().await;
    }
    if is_cut_off {
        standby_lease::check_stays_stopped(world).await;
    }
    check_stands_still(world).await;
    if let Some(lease) = &lease {
        lease.contract.check();
    }
    won
}

/// The old primary fences itself, and adds nothing to a history, also after a restart.
async fn check_stands_still(world: &World) {
    let notices =
        async |operator| while fence::status(&operator).await.0.phase() != Phase::Superseded {};
    operate(world, "the wait for the old primary", notices).await;
    SimRuntime::sleep(Duration::from_secs(10)).await;
    let before = fence::histories(world);
    for node in world.nodes.iter().filter(|node| node.is_up()) {
        node.crash(Crash::Power);
        node.restart().await;
    }
    SimRuntime::sleep(Duration::from_secs(15)).await;
    let added = fence::histories(world)
        .difference(&before)
        .next()
        .map(|key| key.escape_ascii().to_string());
    ensure(added.is_none(), Invariant::OnePrimary, || {
        format!("the old primary has written {added:?}")
    });
}
