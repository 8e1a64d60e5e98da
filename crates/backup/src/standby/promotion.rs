//! Makes a standby the first node of a new cluster. It may be the only copy, so every step can be repeated after a crash.
//!
//! The new cluster's id is in the spool before the archive is closed, and the outcome before any row is converted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::RestoredRecord;
use mainstay_base::{Knob, RunId, features, sometimes};
use mainstay_node::FirstNode;
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::LogStore;
use serde::{Deserialize, Serialize};

use super::apply::in_parallel;
use super::position::Position;
use super::{Standby, StandbyError};
use crate::Problem;
use crate::archive::restore::begin_groups;
use crate::archive::{End, Upload, object};

/// The name in the spool of the record that fixes the new cluster's id.
const BEGUN: &str = "promotion-begun";
/// The name in the spool of the record with the promotion's outcome.
const DECIDED: &str = "promotion";
/// How long the primary may take to commit what it had proposed when its lease expired.
const LEASE_MARGIN: Knob<Duration> = Knob::near("standby: lease margin", Duration::from_secs(5));
/// The primary's clocks may be slower than this one by one part in so many.
const CLOCK_DRIFT_DIVISOR: u32 = 100;

/// How much loss the operator accepts in a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionMode {
    /// No loss: the primary must be fenced.
    Planned,
    /// The loss of what the primary has not archived.
    AcceptLoss,
    /// Also the loss of what was not downloaded, and a primary that does not learn of the promotion.
    WithoutArchive,
}

/// The cluster that a standby becomes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Promotion {
    /// Its id.
    pub cluster_id: String,
    /// Its feature level.
    pub level: u32,
    /// How many shards the original cluster was founded with.
    pub shards: u32,
    /// Replicas of each shard.
    pub replicas: u32,
    /// Its restore point.
    pub point: End,
    /// Whether it has everything that the primary acknowledged.
    pub is_lossless: bool,
    /// Whether the archive is closed, so that the primary fences itself.
    pub is_closed: bool,
    /// Whether what it closed looked like a replica of the archive, which the primary does not read.
    #[serde(default)]
    pub is_replica: bool,
    /// The primary's lease in seconds, if it had one, and the promotion has waited for its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited_lease_s: Option<u64>,
    /// Why it lacks something that the archive has.
    pub warnings: Vec<String>,
    /// The workflows whose entries were discarded here.
    pub incomplete_workflows: BTreeSet<String>,
    /// The number of the last log part that the standby had.
    archive_end: u64,
}

impl Standby {
    /// Lets a promotion close an archive that looks like a replica.
    #[must_use]
    pub fn allow_replica(self, allows_replica: bool) -> Self {
        Self {
            allows_replica,
            ..self
        }
    }

    /// Promotes the standby. `log` must be empty. Afterwards the node with the id `node` can start on that log and the rows.
    ///
    /// # Errors
    /// If the mode does not allow it, another standby was promoted, or a store fails. The standby can then be opened and
    /// promoted again.
    pub async fn promote<R: Runtime>(
        mut self,
        mode: PromotionMode,
        node: u64,
        log: &dyn LogStore,
    ) -> Result<Promotion, StandbyError> {
        let earlier = self.promotion().await?;
        sometimes!(earlier.is_some(), "standby: promotion resumed");
        let promotion = match earlier {
            Some(decided) => decided,
            None => self.decide::<R>(mode).await?,
        };

        // Convert the rows into those of a new cluster.
        let groups = &promotion.point.groups;
        let is_lossless = promotion.is_lossless;
        let shards = groups.iter().map(|group| self.rows.shard(group.group));
        in_parallel::<R>(
            shards
                .map(|shard| Box::new(move || Ok(shard.settle(is_lossless)?)) as _)
                .collect(),
        )
        .await?;
        Position::remove(&*self.rows.state)?;

        let restored = RestoredRecord {
            cluster_id: self.archive.cluster().to_owned(),
            taken_ns: promotion.point.taken_ns,
            archive: self.archive.store.address().to_owned(),
            archive_end: promotion.archive_end,
            is_lossless,
            ..RestoredRecord::default()
        };
        begin_groups(
            FirstNode {
                node,
                log,
                state: Arc::clone(&self.rows.state),
            },
            groups,
            restored,
        )?;
        Ok(promotion)
    }

    /// The outcome that an earlier attempt has persisted, if there is one.
    pub(super) async fn promotion(&self) -> Result<Option<Promotion>, Problem> {
        Ok(self.spool.read(DECIDED).await?.map(|stored| stored.content))
    }

    /// Persists a record in the spool, unless it has one of this name already. Returns the record that is stored then.
    async fn persist_once(&self, name: &str, promotion: &Promotion) -> Result<Promotion, Problem> {
        let (content, _) =
            object::write(promotion, features::STANDBY_FENCE, &[], self.spool.key())?;
        self.spool
            .put(&Upload {
                name: name.into(),
                content,
            })
            .await?;

        Ok(self
            .spool
            .read(name)
            .await?
            .ok_or_else(|| Problem::Lost(self.spool.path(name)))?
            .content)
    }

    /// Closes the archive unless the mode is `WithoutArchive`, applies the remaining log, and waits out the primary's
    /// lease. Then it persists the outcome, after which the promotion can only go forward.
    ///
    /// To *close* the archive is to append a log part that names the new cluster, at which the primary stops. The
    /// *lease* is how long the primary works on after it last found the archive open.
    async fn decide<R: Runtime>(&mut self, mode: PromotionMode) -> Result<Promotion, StandbyError> {
        // A standby that has no restore point yet must not close the archive.
        self.point()?;

        // A repeated attempt gets the id of the first, and so recognises a closing part as its own.
        let begun = Promotion {
            cluster_id: RunId::from_random(R::random()).to_string(),
            ..Promotion::default()
        };
        let mut promotion = self.persist_once(BEGUN, &begun).await?;

        // The closing part has the lease of the archive's end, which a standby behind a gap does not reach.
        let mut closing_part = None;
        if mode != PromotionMode::WithoutArchive {
            // The primary does not read a replica of its object store, so closing one would not stop it.
            promotion.is_replica = self.archive.is_replica().await?;
            if promotion.is_replica && !self.allows_replica {
                sometimes!("standby: promotion through a replica refused");
                return Err(self.replica_error());
            }
            closing_part = self.close::<R>(mode, &promotion.cluster_id).await?;
            promotion.is_closed = closing_part.is_some();
        }
        let closed_at = R::Instant::now();

        promotion.warnings.extend(self.catch_up::<R>(mode).await?);
        promotion.point = self.point()?.clone();
        let Position {
            copy,
            level,
            forced,
            ..
        } = &self.position;
        // `forced` has the reason if this promotion has had to discard entries that fail here.
        promotion.warnings.extend(forced.clone());
        promotion.level = *level;
        promotion.shards = copy.shards;
        promotion.replicas = copy.replicas;
        // A primary that was fenced at the last restore point has acknowledged nothing after it.
        promotion.is_lossless =
            promotion.point.is_fenced && promotion.is_closed && promotion.warnings.is_empty();
        promotion.archive_end = self.last_part().0;

        // Report the workflows whose entries were discarded here without the primary's confirmation.
        for group in &promotion.point.groups {
            let discarded = self.rows.shard(group.group).discards()?.unconfirmed;
            promotion.incomplete_workflows.extend(
                discarded
                    .into_iter()
                    .flat_map(|entry| entry.entities)
                    .map(|entity| entity.workflow_id),
            );
        }
        self.flush::<R>().await?;

        // The wait comes before the outcome is persisted, so that a promotion that is interrupted here waits again. A
        // lossless promotion does not wait, since its primary was fenced and has stopped already.
        let lease_s = closing_part.as_ref().unwrap_or(&promotion.point).lease_s;
        if let Some(lease_s) = lease_s.filter(|_| !promotion.is_lossless) {
            sometimes!("standby: promotion waits for the primary's lease");
            let lease = Duration::from_secs(lease_s);
            R::sleep_until(closed_at + lease + lease / CLOCK_DRIFT_DIVISOR + LEASE_MARGIN.get())
                .await;
            promotion.awaited_lease_s = Some(lease_s);
        }

        Ok(self.persist_once(DECIDED, &promotion).await?)
    }

    /// The primary's lease at this standby's restore point. A promotion that is not planned waits for about so long.
    #[must_use]
    pub fn lease(&self) -> Option<Duration> {
        self.position
            .point
            .as_ref()?
            .lease_s
            .map(Duration::from_secs)
    }

    /// The last restore point that was applied. Fails if there is none yet.
    fn point(&self) -> Result<&End, StandbyError> {
        self.position.point.as_ref().ok_or(StandbyError::NotLoaded)
    }

    /// Closes the archive by appending a log part that names `cluster_id` as the successor, which keeps the primary
    /// from writing more. Returns that closing part. `None` if the primary's feature level does not support closing.
    async fn close<R: Runtime>(
        &mut self,
        mode: PromotionMode,
        cluster_id: &str,
    ) -> Result<Option<End>, StandbyError> {
        // Each pass tries to create the part after the last one. The next pass sees whether this standby, the primary or another
        // standby has won that number.
        loop {
            let number = self.archive.last_number().await?.unwrap_or_default();
            let last_part = self.archive.part_of_any_level(number).await?;
            let (last, stored) =
                last_part.ok_or_else(|| Problem::NoArchive(self.archive.path("")))?;

            if let Some(successor) = last
                .content
                .successor
                .clone()
                .filter(|successor| successor != cluster_id)
            {
                sometimes!("standby: another one was promoted first");
                return Err(StandbyError::Closed(successor));
            }

            // A planned promotion must lose nothing, so the last restore point must be one at which the primary was
            // fenced. If catching up finds parts after `last`, the next number is taken, and the closing below loses
            // the race.
            if mode == PromotionMode::Planned {
                self.catch_up::<R>(mode).await?;
                if !self.point()?.is_fenced || self.position.forced.is_some() {
                    return Err(StandbyError::NotFenced(self.point()?.taken_ns));
                }
            }

            // The last part is this standby's own closing part. Copy it to the fixed name that the primary checks.
            if last.content.successor.is_some() {
                self.archive.publish_closing(stored).await?;
                return Ok(Some(last.end()));
            }
            if last.level < features::STANDBY_FENCE {
                return Ok(None);
            }
            self.archive.close_after(&last.end(), cluster_id).await?;
        }
    }

    /// Downloads and applies all restore points that the standby can get. If it cannot get them all and the mode accepts that,
    /// it returns a warning for the operator.
    async fn catch_up<R: Runtime>(
        &mut self,
        mode: PromotionMode,
    ) -> Result<Option<String>, StandbyError> {
        let accepts_loss = mode != PromotionMode::Planned;
        loop {
            // `Ok(true)` means that there is nothing more to download.
            let downloaded = if mode == PromotionMode::WithoutArchive {
                Ok(true)
            } else {
                self.download(true).await
            };

            // An entry that fails here stalls the standby. If loss is accepted, such entries are discarded from now on.
            let mut applied = self.apply::<R>().await;
            if let (Err(StandbyError::Stalled(group, reason)), true) = (&applied, accepts_loss) {
                sometimes!("standby: promoted past an entry that fails");
                self.position.forced = Some(format!(
                    "shard {group} was not replayed as the primary applied it: {reason}"
                ));
                self.position.write(&*self.rows.state)?;
                applied = self.apply::<R>().await;
            }

            // A part from a later release is refused before any of its restore point is applied, so the rows are
            // consistent. Any other failure may have left half of a restore point.
            if !matches!(
                applied,
                Ok(()) | Err(StandbyError::Archive(Problem::TooNew { .. }))
            ) {
                return applied.map(|()| None);
            }

            let reason = match applied.and(downloaded) {
                Ok(true) => return Ok(None),
                // The spool was full, and the archive has more parts.
                Ok(false) => {
                    self.flush::<R>().await?;
                    continue;
                }
                Err(StandbyError::Gap(last)) if accepts_loss => {
                    format!("its log has a gap after part {last}")
                }
                Err(StandbyError::Archive(
                    problem @ (Problem::TooNew { .. } | Problem::Damaged { .. }),
                )) if accepts_loss => problem.to_string(),
                Err(error) => return Err(error),
            };
            return Ok(Some(format!(
                "the archive has later restore points, but {reason}"
            )));
        }
    }
}
