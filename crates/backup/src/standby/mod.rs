//! A warm standby: a restore that keeps running. It is no cluster, and serves nothing until it is promoted.
//!
//! It downloads parts of the log into a local spool, and applies a restore point only when all its parts are there. So
//! it reaches a consistent state without the object store. A part leaves the spool when the rows with it are durable.

mod apply;
mod download;
mod error;
mod position;
mod promotion;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_node::Replay;
use mainstay_runtime::{Instant, Runtime};
use serde::{Deserialize, Serialize};

pub use error::StandbyError;
pub use promotion::{Promotion, PromotionMode};

use crate::Problem;
use crate::archive::{Archive, Store};
use download::Backlog;
use position::Position;

const POLL_EVERY: Knob<Duration> = Knob::near("standby: poll every", Duration::from_millis(500));
/// How often an idle standby lists the log. Only that tells an expired part from one that is not written yet.
const LIST_EVERY: Knob<Duration> = Knob::new(
    "standby: list every",
    Duration::from_secs(30),
    &[Duration::from_secs(2)],
);
/// What was applied since the last flush is applied again after a crash.
const FLUSH_EVERY: Knob<Duration> = Knob::new(
    "standby: flush every",
    Duration::from_secs(15),
    &[Duration::from_millis(500), Duration::from_secs(3)],
);

/// The progress of a standby. Times are in nanoseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyStatus {
    /// The last restore point that was applied. None while the full copy is loaded.
    pub restore_point_ns: Option<i64>,
    /// Whether the primary was fenced at that point.
    pub is_fenced: bool,
    /// When the archive was last seen to have nothing newer.
    pub caught_up_ns: Option<i64>,
    /// The size of the parts that are downloaded and not applied.
    pub backlog_bytes: u64,
    /// Whether it follows a replica of the archive, through which no promotion can fence the primary.
    pub is_replica: bool,
    /// The error of the last attempt to follow the archive, if it failed.
    pub problem: Option<String>,
}

/// How far one round of downloading and applying has come.
enum StepOutcome {
    /// The archive had no further part.
    CaughtUp,
    /// The download stopped at its limit, so the archive may have more.
    Behind,
}

/// The standby of one archive.
pub struct Standby {
    archive: Archive,
    /// The local copies of downloaded parts of the log, stored like an archive.
    spool: Archive,
    rows: Replay,
    position: Position,
    backlog: Backlog,
    status: Arc<Mutex<StandbyStatus>>,
    /// Whether a promotion may go ahead although the archive is a replica.
    allows_replica: bool,
}

impl Standby {
    /// Opens a standby where it left off. `rows` is its state, and `spool` is the local store of the log parts that it
    /// has downloaded. Sends no request to the archive.
    ///
    /// # Errors
    /// If they cannot be read.
    pub async fn open(
        archive: Archive,
        spool: Arc<dyn Store>,
        rows: Replay,
    ) -> Result<Self, StandbyError> {
        let spool = Archive::of(spool, archive.cluster(), archive.key().cloned());
        let position = Position::read(&*rows.state)?;
        if position.point.is_some() && position.copy.cluster != archive.cluster() {
            return Err(StandbyError::OtherCluster(position.copy.cluster));
        }

        let mut standby = Self {
            archive,
            spool,
            rows,
            position,
            backlog: Backlog::default(),
            status: Arc::default(),
            allows_replica: false,
        };
        standby.read_spool().await?;
        standby.report();
        Ok(standby)
    }

    /// Its status, which stays current while it follows.
    #[must_use]
    pub fn status(&self) -> Arc<Mutex<StandbyStatus>> {
        Arc::clone(&self.status)
    }

    /// Follows the archive until the future is dropped. Returns only with an error that no retry fixes.
    pub async fn follow<R: Runtime>(&mut self) -> StandbyError {
        // A standby cannot follow again once a promotion is decided, or has begun to discard entries that fail.
        match self.promotion().await {
            Ok(None) if self.position.forced.is_none() => {}
            Ok(_) => return StandbyError::PromotionBegun,
            Err(problem) => return problem.into(),
        }

        let mut list_at = R::Instant::now();
        let mut flush_at = R::Instant::now() + FLUSH_EVERY.get();
        let mut flushed_part = 0;
        let mut is_store_checked = false;

        loop {
            let started_at = R::Instant::now();
            let is_listing_due = started_at >= list_at;
            let mut outcome = self.step::<R>(is_listing_due).await;
            let is_caught_up = matches!(outcome, Ok(StepOutcome::CaughtUp));

            // After an error, list the log again, so that a gap is not mistaken for its end.
            if outcome.is_err() {
                list_at = started_at;
            } else if is_listing_due && is_caught_up {
                list_at = started_at + LIST_EVERY.get();
            }

            // Warn once if the store is a replica of the primary's, since a promotion through it would fence nothing.
            if !is_store_checked && is_caught_up {
                is_store_checked = self.report_replica().await.is_ok();
            }

            if R::Instant::now() >= flush_at && flushed_part != self.position.part.0 {
                outcome = self.flush::<R>().await.and(outcome);
                flushed_part = self.position.part.0;
                flush_at = R::Instant::now() + FLUSH_EVERY.get();
            }

            self.report_problem(outcome.as_ref().err());
            match outcome {
                Err(error) if error.is_fatal() => return error,
                Err(_) => R::sleep(POLL_EVERY.get() * 4).await,
                Ok(StepOutcome::CaughtUp) => R::sleep_until(started_at + POLL_EVERY.get()).await,
                Ok(StepOutcome::Behind) => {}
            }
        }
    }

    /// Sets or clears the problem in the status. Only the first of consecutive errors is logged.
    fn report_problem(&self, error: Option<&StandbyError>) {
        let problem = error.map(ToString::to_string);
        let previous = std::mem::replace(&mut lock(&self.status).problem, problem.clone());
        if previous.is_none()
            && let Some(problem) = problem
        {
            tracing::warn!(component = "standby", "{problem}");
        }
    }

    /// Downloads and applies some of the log, after loading the full copy if that is still needed.
    /// `should_list` is as for [`Standby::download`].
    async fn step<R: Runtime>(&mut self, should_list: bool) -> Result<StepOutcome, StandbyError> {
        if self.position.point.is_none() {
            self.load_copy::<R>().await?;
        }

        // What is in the spool is applied even if the download fails.
        let requested_ns = R::wall_clock().as_nanos();
        let downloaded = self.download(should_list).await;
        self.apply::<R>().await?;
        if let Some(successor) = self.backlog.successor() {
            return Err(StandbyError::Closed(successor.to_owned()));
        }

        let is_at_end = downloaded?;
        if !is_at_end {
            return Ok(StepOutcome::Behind);
        }
        lock(&self.status).caught_up_ns = Some(requested_ns);
        Ok(StepOutcome::CaughtUp)
    }

    /// Makes the rows durable, and removes their parts from the spool.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn flush<R: Runtime>(&self) -> Result<(), StandbyError> {
        let state = Arc::clone(&self.rows.state);
        R::disk(move || state.flush()).await?;
        self.spool
            .remove_parts_before(self.position.part.0 + 1)
            .await?;
        Ok(())
    }

    /// Warns if the archive is a replica, so that the operator learns it long before a promotion.
    async fn report_replica(&self) -> Result<(), Problem> {
        if self.archive.is_replica().await? {
            tracing::warn!(component = "standby", "{}", self.replica_error());
            lock(&self.status).is_replica = true;
        }
        Ok(())
    }

    fn replica_error(&self) -> StandbyError {
        StandbyError::Replica(self.archive.store.address().to_owned())
    }

    /// Copies the restore point and the size of the backlog into the shared status.
    fn report(&self) {
        let mut status = lock(&self.status);
        let point = self.position.point.as_ref();
        status.restore_point_ns = point.map(|point| point.taken_ns);
        status.is_fenced = point.is_some_and(|point| point.is_fenced);
        status.backlog_bytes = self.backlog.bytes;
    }
}
