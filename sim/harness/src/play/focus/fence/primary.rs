//! The primary of a run: what its operator does with it, and the checks that all stories share.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_api::admin::{
    GetClusterStatusRequest, GetClusterStatusResponse, PutArchivalRequest, PutArchiveRequest,
    ReleaseClusterRequest,
};
use mainstay_api::record::{ArchivalRecord, ArchiveRecord, FenceRecord, fence_record::Phase};
use mainstay_backup::archive::Archive;
use mainstay_backup::standby::{Promotion, PromotionMode, StandbyError};
use mainstay_base::{Failpoint, features};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use mainstay_storage::StateStore;
use tonic::Status;

use super::overtaken;
use super::traffic::{self, RUN_TIMEOUT_MAX, Traffic};
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::conventions::{key, key_file};
use crate::scenario::standby;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure, violated};
use crate::world::World;
use crate::world::bucket::{ADDRESS, Bucket};
use crate::world::fence::contract::{Contract, Promise};
use crate::world::fence::{self, operate};
use crate::world::standby::Site;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A primary that may work does so within this time, at every node.
const RESUMES_WITHIN: Duration = Duration::from_secs(40);
/// The same if nothing else fails. It covers an election and a start that waits for the bucket.
const CALM_RESUMES_WITHIN: Duration = Duration::from_secs(15);
/// A callback arrives within this time after its node has decided to make it, also if its link is cut meanwhile.
const CALLBACK_TRANSIT: Duration = Duration::from_millis(1_200);

pub(super) struct Primary<'a> {
    pub(super) world: &'a World,
    pub(super) bucket: Arc<Bucket>,
    pub(super) contract: Contract,
    pub(super) traffic: Arc<Traffic>,
    /// A bug of the engine that only its standbys have.
    pub(super) standby_failpoint: Failpoint,
    /// Whether nothing fails but what the story says.
    pub(super) is_calm: bool,
    level: u32,
    /// Whether the archive's last part names a lease.
    has_lease: Cell<bool>,
}

pub(super) async fn sleep_millis(millis: u64) {
    SimRuntime::sleep(Duration::from_millis(millis)).await;
}

impl<'a> Primary<'a> {
    pub(super) fn new(shape: &Shape, world: &'a World) -> Self {
        let is_calm = shape.faults.is_empty();
        let bucket = world.bucket.clone().expect("the shape has an archive");
        if is_calm {
            bucket.stop_failing();
        }

        // A renewal of the shortest lease times out after 1.25 s.
        bucket.delay_answers(Duration::from_millis([0, 100, 1_000][draw(0..3) as usize]));

        Self {
            world,
            bucket,
            contract: Contract::watch(world),
            traffic: Traffic::begin(world),
            standby_failpoint: Failpoint::default(),
            is_calm,
            level: shape.level,
            has_lease: Cell::new(false),
        }
    }

    pub(super) fn knows_leases(&self) -> bool {
        self.level >= features::ARCHIVE_LEASE
    }

    pub(super) fn has_lease(&self) -> bool {
        self.has_lease.get()
    }

    /// Gives expired histories a location.
    pub(super) async fn start_archival(&self) {
        let request = PutArchivalRequest {
            archival: Some(ArchivalRecord {
                address: "sim://histories".into(),
                key_file: key_file(),
                every_s: 3,
            }),
        };
        let put =
            async |operator: Client| insist!(operator.admin, CALL_TIMEOUT, put_archival, request);
        let started = operate(self.world, "the start of archival", put).await;
        started.expect("the request is valid");
    }

    /// Changes the settings of continuous backup, with retries until the answer stands.
    pub(super) async fn put_archive(&self, record: ArchiveRecord) -> Result<(), Status> {
        let request = PutArchiveRequest {
            archive: Some(record),
        };
        let put = async |operator: Client| {
            insist!(operator.admin, CALL_TIMEOUT, put_archive, request).map(drop)
        };
        operate(self.world, "a change of the backup", put).await
    }

    /// The settings of continuous backup, if it is on.
    pub(super) async fn archive_record(&self) -> Option<ArchiveRecord> {
        self.status().await?.archive
    }

    async fn status(&self) -> Option<GetClusterStatusResponse> {
        let ask = async |operator: Client| {
            let request = GetClusterStatusRequest {};
            insist!(operator.admin, CALL_TIMEOUT, get_cluster_status, request)
        };
        operate(self.world, "the status", ask).await.ok()
    }

    pub(super) async fn fence(&self) -> FenceRecord {
        let ask = async |operator| fence::status(&operator).await.0;
        operate(self.world, "the status", ask).await
    }

    /// Starts continuous backup, and returns when the archive has a restore point of it.
    pub(super) async fn start_backup(&self, lease_s: u64) -> Archive {
        self.start_backup_every(draw(1..3), lease_s).await
    }

    /// The same with so many seconds between restore points.
    pub(super) async fn start_backup_every(&self, every_s: u64, lease_s: u64) -> Archive {
        let record = ArchiveRecord {
            address: ADDRESS.into(),
            every_s,
            lease_s,
            ..ArchiveRecord::default()
        };

        // If the first answer was lost, the next one says that it runs already.
        let refusal = self.put_archive(record).await.err();
        let refusal = refusal.filter(|status| !status.message().contains("archives itself to"));
        ensure(refusal.is_none(), Invariant::ArchiveCanBeRestored, || {
            format!("a backup with a lease of {lease_s} s was refused: {refusal:?}")
        });

        // The last part of an earlier backup may name the same lease, and one more may be on its way.
        let earlier_parts = self.bucket.log_names().len();
        while earlier_parts > 0 && self.bucket.log_names().len() < earlier_parts + 2 {
            SimRuntime::sleep(LOOK_EVERY).await;
        }
        let archived = self.await_archived_lease(lease_s);
        self.in_time("the start of the backup", archived).await
    }

    /// Returns when the archive's last part names this lease, or none for 0. From then on a promotion relies on it.
    pub(super) async fn await_archived_lease(&self, lease_s: u64) -> Archive {
        loop {
            if let Ok(archive) = Archive::find(self.bucket.clone(), None, key()).await
                && let Ok(Some(end)) = archive.end().await
                && end.lease_s.unwrap_or_default() == lease_s
            {
                self.has_lease.set(lease_s != 0);
                if lease_s != 0 {
                    let lease = Duration::from_secs(lease_s);
                    self.contract.expect(Promise::Lease(lease));
                }
                return archive;
            }
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }

    /// A new standby that has caught up with the archive.
    pub(super) async fn follow(&self, archive: Archive) -> Site {
        standby::catch_up(Site::new(archive, self.standby_failpoint.clone())).await
    }

    /// From now on these nodes, and no others, cannot reach the bucket.
    pub(super) fn cut_off(&self, nodes: impl IntoIterator<Item = usize>) {
        let machines: Vec<u8> = nodes.into_iter().map(|node| node as u8 + 1).collect();
        trace::event(format!("cut off from the bucket: machines {machines:?}"));
        self.world.archivers.cut_off(machines);
    }

    pub(super) fn cut_off_all(&self) {
        self.cut_off(0..self.world.nodes.len());
    }

    pub(super) fn reconnect(&self) {
        self.cut_off([]);
    }

    pub(super) fn crash_all(&self) {
        for node in self.world.nodes.iter().filter(|node| node.is_up()) {
            node.crash([Crash::Power, Crash::Process][draw(0..2) as usize]);
        }
    }

    pub(super) async fn restart_all(&self) {
        for node in 0..self.world.nodes.len() {
            self.world.restart(node).await;
        }
    }

    fn resumes_within(&self) -> Duration {
        if self.is_calm {
            CALM_RESUMES_WITHIN
        } else {
            RESUMES_WITHIN
        }
    }

    /// Returns when every node has acknowledged a write that was sent after this call.
    pub(super) async fn await_work(&self, when: &str) {
        let began = trace::now();
        for node in 0..self.world.nodes.len() {
            loop {
                let mut writes = self.traffic.writes();
                writes.retain(|write| write.node == node && write.sent_at >= began);
                if writes.iter().any(|write| write.error.is_none()) {
                    break;
                }

                let has_time = trace::now() < began + self.resumes_within();
                ensure(has_time, Invariant::EverythingCompletes, || {
                    format!("the primary does not work {when}: {:?}", writes.last())
                });
                SimRuntime::sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Lets time pass. In a calm run the primary must refuse no write meanwhile.
    pub(super) async fn check_works_for(&self, lasts: Duration, when: &str) {
        let began = trace::now();
        SimRuntime::sleep(lasts).await;

        let mut writes = self.traffic.writes().into_iter();
        let refused = writes.find(|write| write.sent_at >= began && write.error.is_some());
        let is_excused = refused.is_none() || !self.is_calm;
        ensure(is_excused, Invariant::CalmCallsSucceed, || {
            format!("the primary refuses work {when}: {refused:?}")
        });
    }

    /// Runs a step after which a primary that stood still must work. Its overdue timers must fire before any new write wakes them.
    pub(super) async fn resume_by(&self, step: impl Future<Output = ()>, when: &str) {
        self.traffic.set_paused(true);
        step.await;

        let deadline = trace::now() + RUN_TIMEOUT_MAX + self.resumes_within();
        loop {
            let count = async |operator: Client| {
                let filter = "ExecutionStatus = 'Running' AND WorkflowId STARTS_WITH 'write-'";
                operator.count(filter).await.expect("the filter is valid")
            };
            let running = operate(self.world, "the count", count).await;
            if running == 0 {
                break;
            }
            ensure(
                trace::now() < deadline,
                Invariant::EverythingCompletes,
                || format!("{running} workflows do not time out {when}"),
            );
            sleep_millis(700).await;
        }

        self.traffic.set_paused(false);
        self.await_work(when).await;

        let job = operate(self.world, "a batch job", traffic::run_batch_job);
        self.in_time(&format!("a batch job {when}"), job).await;
    }

    /// Waits for a step that has no reason to take long.
    pub(super) async fn in_time<T>(&self, what: &str, step: impl Future<Output = T>) -> T {
        let patience = pin!(SimRuntime::sleep(2 * self.resumes_within()));
        match select(pin!(step), patience).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => violated(
                Invariant::EverythingCompletes,
                format!("{what} does not end"),
            ),
        }
    }

    /// Promotes a standby whose process may be killed on the way. Nothing may stand in its way.
    pub(super) async fn promote(&self, site: &Site, mode: PromotionMode) -> Promotion {
        Self::expect_promoted(site.promote(mode, draw(0..3)).await)
    }

    pub(super) fn expect_promoted(promoted: Result<Promotion, StandbyError>) -> Promotion {
        promoted.unwrap_or_else(|error| {
            violated(
                Invariant::StandbyFollows,
                format!("it is not promoted: {error}"),
            )
        })
    }

    /// A planned promotion of a copy of this standby must be refused.
    pub(super) async fn check_planned_is_refused(&self, site: &Site, when: &str) {
        let promoted = site.copy().promote(PromotionMode::Planned, 0).await;
        ensure(promoted.is_err(), Invariant::FenceHolds, || {
            format!("a planned promotion {when} gave {promoted:?}")
        });
    }

    /// Checks all that the primary has committed and sent so far against its promises.
    pub(super) fn check_contract(&self) {
        self.contract.check();

        // A pause or a delay of a task can hold a call back for any time.
        let callbacks = self.traffic.callbacks().into_iter();
        for arrived_at in callbacks.filter(|_| self.is_calm) {
            let earliest = arrived_at.saturating_sub(CALLBACK_TRANSIT);
            let breach = self.contract.breach_at(earliest);
            if let Some(breach) = breach.and(self.contract.breach_at(arrived_at)) {
                violated(
                    Invariant::FenceHolds,
                    format!("the primary makes a callback at {arrived_at:?} {breach}"),
                );
            }
        }
    }

    /// Once the primary reaches the bucket, it learns of its successor, and only an operator who insists makes it work again.
    pub(super) async fn check_is_superseded(&self, site: &Site, promotion: &Promotion) {
        self.check_contract();
        self.reconnect();

        let deadline = trace::now() + self.resumes_within();
        loop {
            let fence = self.fence().await;
            if fence.phase() == Phase::Superseded && fence.successor == promotion.cluster_id {
                break;
            }
            ensure(trace::now() < deadline, Invariant::FenceHolds, || {
                format!("the primary does not learn of its successor: {fence:?}")
            });
        }
        if self.is_calm {
            sleep_millis(500).await;
            self.contract
                .expect(Promise::Stopped("although it knows its successor"));
        }

        let release = ReleaseClusterRequest {
            without_archive: draw(0..2) == 0,
            ..Default::default()
        };
        let lift = |operator| fence::lift(operator, release);
        let is_released = operate(self.world, "the release", lift).await;
        ensure(!is_released, Invariant::FenceHolds, || {
            format!("{release:?} lets the primary work beside its successor")
        });
        sleep_millis(draw(500..3_000)).await;

        overtaken::check_is_refused(self.world);
        if promotion.is_lossless {
            self.check_nothing_is_lost(site);
        }
        self.check_contract();
    }

    /// The standby has all history that any replica of the primary has.
    fn check_nothing_is_lost(&self, site: &Site) {
        let state: Arc<dyn StateStore> = site.state.clone();
        let of_standby = fence::histories_in(&state, self.world.groups());
        let of_primary = fence::histories(self.world);

        let lost = of_primary.difference(&of_standby).next();
        ensure(lost.is_none(), Invariant::FenceHolds, || {
            let key = lost.map(|key| key.escape_ascii().to_string());
            format!("a promotion without loss lacks the history {key:?}")
        });
    }

    /// `cluster release --beside`: the old primary works again, and its closed archive does not fence it once more.
    pub(super) async fn release_beside_successor(&self) {
        self.contract.expect(Promise::None);
        let release = ReleaseClusterRequest {
            force: true,
            ..Default::default()
        };
        let releasing = async {
            let lift = |operator| fence::lift(operator, release);
            operate(self.world, "the release", lift).await;
        };
        let when = "after a release beside its successor";
        self.resume_by(releasing, when).await;

        // The successor archives runs with the same ids. Amid faults the status may come from a node that is behind.
        let archival = self.status().await.and_then(|status| status.archival);
        ensure(
            archival.is_none() || !self.is_calm,
            Invariant::OnePrimary,
            || format!("{when}, the primary still moves histories to {archival:?}"),
        );

        // A backup to the closed archive never begins, and must not stop the cluster.
        if draw(0..2) == 0 {
            let record = ArchiveRecord {
                address: ADDRESS.into(),
                ..ArchiveRecord::default()
            };
            let _may_be_refused = self.put_archive(record).await;
        }
        self.check_works_for(Duration::from_secs(3), when).await;
    }
}
