//! A standby's machine. Its process is killed at random, while it follows and while it is promoted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_backup::Problem;
use mainstay_backup::archive::Archive;
use mainstay_backup::standby::{Promotion, PromotionMode, Standby, StandbyError, StandbyStatus};
use mainstay_base::Failpoint;
use mainstay_base::sync::lock;
use mainstay_node::Replay;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use mainstay_storage::{LogStore, MemoryLog, MemoryState, StateStore};

use super::bucket::Bucket;
use super::fence::failing_disk::FailingDisk;
use crate::conventions::key;
use crate::violation::{Invariant, violated};

/// None if it was killed. Unlike `timeout`, it takes a future that is not `Send`.
async fn run_for<T>(lasts: Duration, process: impl Future<Output = T>) -> Option<T> {
    match select(Box::pin(process), Box::pin(SimRuntime::sleep(lasts))).await {
        Either::Left((ended, _)) => Some(ended),
        Either::Right(_) => None,
    }
}

pub struct Site {
    pub archive: Archive,
    pub state: Arc<MemoryState>,
    /// Whether its operator lets a promotion close a replica of the archive.
    pub allows_replica: bool,
    spool: Arc<Bucket>,
    /// The engine's bug, which it shares with the primary. It comes and goes while the two are at different entries.
    failpoint: Failpoint,
}

impl Site {
    pub fn new(archive: Archive, failpoint: Failpoint) -> Self {
        Self {
            archive,
            state: Arc::default(),
            allows_replica: false,
            spool: Arc::new(Bucket::calm([].into())),
            failpoint,
        }
    }

    /// A new standby with the same release.
    pub fn of_same_release(&self, archive: Archive) -> Self {
        Self::new(archive, self.failpoint.clone())
    }

    /// Another machine with a copy of its disk.
    pub fn copy(&self) -> Self {
        let (state, spool) = (
            Arc::new(self.state.after_crash(self.state.unflushed())),
            Arc::new(self.spool.copy()),
        );
        Self {
            state,
            spool,
            archive: self.archive.clone(),
            allows_replica: self.allows_replica,
            failpoint: self.failpoint.clone(),
        }
    }

    /// The same, but it follows this copy of the bucket and may close it. So no promotion of it concerns the primary.
    pub fn copy_with_bucket(&self, bucket: Bucket) -> Self {
        Self {
            archive: Archive::of(Arc::new(bucket), self.archive.cluster(), key()),
            allows_replica: true,
            ..self.copy()
        }
    }

    async fn open(&self) -> Standby {
        let state: Arc<dyn StateStore> = self.state.clone();
        // Without the cache, a crash may cut the writes anywhere.
        let state = if draw(0..2) == 0 {
            Replay::cached(state)
        } else {
            state
        };
        let opened = Standby::open(
            self.archive.clone(),
            self.spool.clone(),
            Replay {
                state,
                failpoint: self.failpoint.clone(),
            },
        );
        opened.await.unwrap_or_else(|error| {
            violated(
                Invariant::StandbyFollows,
                format!("it does not open: {error}"),
            )
        })
    }

    fn crash(&self) {
        self.state
            .crash_keeping(draw(0..self.state.unflushed() as u64 + 1) as usize);
    }

    /// One process, until it is killed.
    pub async fn follow(&self, lasts: Duration) -> StandbyStatus {
        let mut standby = self.open().await;
        if let Some(error) = run_for(lasts, standby.follow::<SimRuntime>()).await {
            violated(
                Invariant::StandbyFollows,
                format!("it has stopped: {error}"),
            );
        }
        self.crash();
        lock(&standby.status()).clone()
    }

    /// Repeats a promotion until it has an answer. The first `kills` attempts are cut short.
    pub async fn promote(
        &self,
        mode: PromotionMode,
        mut kills: u64,
    ) -> Result<Promotion, StandbyError> {
        loop {
            let lasts = if kills > 0 {
                Duration::from_micros(1 << draw(9..20))
            } else {
                Duration::from_secs(60)
            };
            let ended = run_for(lasts, self.promote_once(mode, &MemoryLog::default())).await;
            match ended {
                Some(Err(StandbyError::Archive(
                    Problem::Unreachable { .. } | Problem::Lost(_),
                ))) => {}
                Some(ended) if kills == 0 => return ended,
                _ => self.crash(),
            }
            kills = kills.saturating_sub(1);
        }
    }

    pub async fn promote_once(
        &self,
        mode: PromotionMode,
        log: &dyn LogStore,
    ) -> Result<Promotion, StandbyError> {
        let standby = self.open().await.allow_replica(self.allows_replica);
        standby.promote::<SimRuntime>(mode, 1, log).await
    }

    /// One attempt on a disk that may fail. It has no cache, so each of its writes is an access.
    pub async fn promote_on(
        &self,
        disk: &Arc<FailingDisk>,
        mode: PromotionMode,
    ) -> Result<Promotion, StandbyError> {
        let spool = disk.holding(self.spool.clone());
        let rows = Replay {
            state: disk.holding(self.state.clone()),
            failpoint: self.failpoint.clone(),
        };

        let standby = Standby::open(self.archive.clone(), spool, rows).await?;
        let standby = standby.allow_replica(self.allows_replica);
        standby
            .promote::<SimRuntime>(mode, 1, &MemoryLog::default())
            .await
    }
}
