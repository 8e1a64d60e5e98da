//! The migration of one namespace, and its record at the target.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{
    GetMigrationRequest, ImportCopyRequest, MigrationLimits, PutMigrationRequest,
};
use mainstay_api::log::{ImportCopy, import_copy::Change};
use mainstay_api::record::MigrationRecord;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_base::{Knob, RunId, Timestamp};
use mainstay_runtime::Quota;
use tonic::Code;
use xxhash_rust::xxh3::xxh3_128;

use crate::deployments::DeploymentsOfPass;
use crate::server::{Server, call, unless};
use crate::shared_fields::shared_fields;
use crate::{Error, Finding, Host, Phase, Report, Result, Side};

/// Half of it is for the encoded histories that are copied at a time.
const HISTORY_QUOTA_BYTES: Knob<usize> = Knob::new(
    "migration: bytes of histories under way",
    32 << 20,
    &[8 << 10],
);

/// The user's options for the migration of one namespace.
#[derive(Clone, Debug)]
pub struct Options {
    /// The namespace at the source.
    pub source: String,
    /// The namespace at the target.
    pub target: String,
    /// All namespaces that move together, by their names at the source.
    pub namespaces: Vec<String>,
    /// The rate limit for calls to the source, per second.
    pub rate: NonZeroU32,
    /// Runs that closed earlier are left out. None: as in the last invocation, at first none are.
    pub closed_since: Option<Timestamp>,
    /// Whether to only look for blockers, and write nothing.
    pub is_dry_run: bool,
}

/// The migration of one namespace.
pub struct Migration {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) options: Options,
    pub(crate) source: Server,
    pub(crate) target: Server,
    /// The id of the namespace at the source.
    pub(crate) source_id: String,
    /// Whether the source has confirmed `source_id`. If not, that is what the record says.
    is_source_verified: bool,
    /// The id of the namespace at the target. Empty while it does not exist.
    pub(crate) target_id: String,
    /// Whether the target's namespace has workflows, schedules or activities of its own.
    pub(crate) is_target_occupied: bool,
    /// The root workflows that [`Self::skip`] has named, and that [`Self::begin`] persists.
    pub(crate) newly_skipped: Vec<String>,
    /// The workflows that [`Self::move_anyway`] has named.
    pub(crate) moved_anyway: Vec<String>,
    /// Whether [`Self::accept_leftovers`] was called.
    pub(crate) accepts_leftovers: bool,
    /// The run ids at the top of the missed families that cannot move. Held while a family is moved.
    pub(crate) stuck_families: tokio::sync::Mutex<BTreeSet<String>>,
    /// How late the source's lists were when that was last measured.
    pub(crate) list_lag: Mutex<Option<Duration>>,
    /// How far the source's clock is known to be ahead of this machine's.
    pub(crate) clock_correction_ns: AtomicI64,
    /// Whether another command had begun an abort when this one read the record.
    pub(crate) was_aborted_before: bool,
    /// Whether the source has failed to count runs, after which it is not asked again.
    pub(crate) has_count_failed: AtomicBool,
    /// The cached record. Change it only with [`Self::update`]. On the way back it has only its `departure`, and on the way in
    /// all but that.
    pub(crate) record: Mutex<MigrationRecord>,
    pub(crate) report: Mutex<Report>,
    /// What the target accepts, as it said at the start of this pass.
    pub(crate) target_limits: Mutex<MigrationLimits>,
    /// It is held while a worker deployment is copied.
    pub(crate) deployments: tokio::sync::Mutex<DeploymentsOfPass>,
    /// Bounds the memory of the histories that are being copied or compared.
    pub(crate) histories: Quota,
    /// The shortest timeouts of activities that have no attempt left, in nanoseconds, with their workflows.
    pub(crate) short_timeouts: Mutex<BTreeSet<(i64, String)>>,
    /// Held while the record is written.
    writing: tokio::sync::Mutex<()>,
}

impl Migration {
    /// Reads the state of the migration from the target. Writes nothing.
    ///
    /// # Errors
    /// If a call fails, or the target's namespace is not for this source.
    pub async fn load(host: Arc<dyn Host>, options: Options) -> Result<Self> {
        // Only the calls to the source are rate-limited, to one per `interval`.
        let interval = Duration::from_nanos(NANOS_PER_SECOND.unsigned_abs()) / options.rate.get();
        let source = Server::new(
            Arc::clone(&host),
            Side::Source,
            options.source.clone(),
            interval,
        );
        let target = Server::new(
            Arc::clone(&host),
            Side::Target,
            options.target.clone(),
            Duration::ZERO,
        );

        // Both sides are asked at once, or the user would wait twice for the retries if neither can be reached.
        let (stored, described) =
            join(call!(target, GetMigrationRequest {}), source.namespace_id()).await;
        let stored = unless(stored, &[Code::NotFound]);

        // If both sides fail, the source's error comes first. It tells a user who has given the source's credentials to the
        // target which flags take them.
        let stored = match stored {
            Ok(stored) => stored.unwrap_or_default(),
            Err(error) => return Err(described.err().unwrap_or(error)),
        };

        // A migration that has begun can be ended without the source. Steps that need it call `verify_source`.
        let is_source_verified = described.is_ok();
        let source_id = match (described, &stored.migration) {
            (Err(_), Some(record)) => record.source_namespace_id.clone(),
            (described, _) => described?,
        };
        if stored.namespace_id == source_id {
            return Err(Error::Refused(
                "the source and the target must be different clusters".into(),
            ));
        }

        if let Some(reason) = stored
            .migration
            .as_ref()
            .and_then(MigrationRecord::why_superseded)
        {
            let name = &options.target;
            return Err(Error::Refused(format!(
                "namespace {name} at the target {reason}"
            )));
        }

        let mut record = stored.migration.unwrap_or(MigrationRecord {
            source_namespace_id: source_id.clone(),
            ..<_>::default()
        });
        check_source(&options, &record.source_namespace_id, &source_id)?;
        // The server keeps the record of an aborted way back by itself.
        record.departure = None;

        Ok(Self {
            is_source_verified,
            target_id: stored.namespace_id,
            is_target_occupied: stored.is_occupied,
            ..Self::new(host, options, source, target, record)
        })
    }

    /// A migration with this record, of whose target nothing is known yet.
    pub(crate) fn new(
        host: Arc<dyn Host>,
        options: Options,
        source: Server,
        target: Server,
        record: MigrationRecord,
    ) -> Self {
        let list_lag = (record.list_lag_ns > 0)
            .then(|| Duration::from_nanos(record.list_lag_ns.unsigned_abs()));

        Self {
            report: Mutex::new(Report {
                namespace: options.source.clone(),
                ..Report::default()
            }),
            host,
            options,
            source,
            target,
            source_id: record.source_namespace_id.clone(),
            is_source_verified: true,
            target_id: String::new(),
            is_target_occupied: false,
            newly_skipped: Vec::new(),
            moved_anyway: Vec::new(),
            accepts_leftovers: false,
            stuck_families: tokio::sync::Mutex::default(),
            list_lag: Mutex::new(list_lag),
            clock_correction_ns: AtomicI64::new(0),
            was_aborted_before: record.phase() == Phase::Aborted,
            has_count_failed: AtomicBool::new(false),
            record: Mutex::new(record),
            target_limits: Mutex::default(),
            deployments: tokio::sync::Mutex::default(),
            histories: Quota::new(HISTORY_QUOTA_BYTES.get(), 1),
            short_timeouts: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Whether this is a part of the way back, whose record the source keeps.
    pub(crate) fn is_departure(&self) -> bool {
        lock(&self.record).departure.is_some()
    }

    /// The side that is Mainstay and keeps the record, with the id of its namespace.
    pub(crate) fn keeper(&self) -> (&Server, String) {
        if self.is_departure() {
            (&self.source, self.source_id.clone())
        } else {
            (&self.target, self.target_id.clone())
        }
    }

    /// Fails unless the source is the one that the migration began with.
    pub(crate) async fn verify_source(&self) -> Result<()> {
        if self.is_source_verified {
            return Ok(());
        }
        let described = self.source.namespace_id().await?;
        check_source(&self.options, &self.source_id, &described)
    }

    /// The current phase. `Unspecified` if the migration has not begun.
    #[must_use]
    pub fn phase(&self) -> Phase {
        shared_fields(&mut lock(&self.record)).phase
    }

    /// The number of this command's pass.
    pub(crate) fn pass(&self) -> u64 {
        shared_fields(&mut lock(&self.record)).pass
    }

    /// Whether the cutover has opened the target to clients and workers.
    pub(crate) fn has_target_opened(&self) -> bool {
        matches!(
            self.phase(),
            Phase::Open | Phase::Finishing | Phase::Finished
        )
    }

    /// What the steps have found and done so far.
    #[must_use]
    pub fn report(&self) -> Report {
        let phase = match self.phase() {
            Phase::Unspecified => "none".into(),
            phase => format!("{phase:?}").to_lowercase(),
        };
        let list_lag = *lock(&self.list_lag);
        Report {
            phase,
            list_lag_seconds: list_lag.map(|lag| lag.as_secs_f64()),
            ..lock(&self.report).clone()
        }
    }

    /// Whether the next phase must wait.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        !lock(&self.report).blockers.is_empty()
    }

    /// Reports a problem that keeps the next phase from beginning. The current step goes on.
    pub(crate) fn block(&self, kind: &'static str, id: &str, problem: &str, remedy: &str) {
        let blocker = Finding::new(kind, id, problem, remedy);
        let is_listed = {
            let blockers = &mut lock(&self.report).blockers;
            blockers.add(blocker.clone());
            blockers.listed.contains(&blocker)
        };
        if !is_listed {
            self.host.show_blocker(&blocker);
        }
    }

    /// Reports a problem that stops nothing.
    pub(crate) fn warn(&self, kind: &'static str, id: &str, problem: &str, remedy: &str) {
        lock(&self.report)
            .warnings
            .add(Finding::new(kind, id, problem, remedy));
    }

    /// Reports a blocker, which keeps the migration's next phase from beginning, if the target has refused a request
    /// for its content. Any other error, such as a timeout, is returned.
    pub(crate) fn block_if_refused<T>(
        &self,
        kind: &'static str,
        id: &str,
        result: Result<T>,
    ) -> Result<()> {
        let Err(error) = result else {
            return Ok(());
        };

        let is_feature_off = error.is(&[Code::Unimplemented]);
        let remedy = if is_feature_off {
            "give the target the source's dynamic configuration"
        } else {
            "change or remove it at the source"
        };
        self.block(
            kind,
            id,
            &format!("the target refuses it: {}", error.refusal()?),
            remedy,
        );
        Ok(())
    }

    /// Draws a random UUID for a request or a run.
    pub(crate) fn new_id(&self) -> String {
        RunId::from_random(self.host.random()).to_string()
    }

    /// The UUID that every command of this migration derives from `purpose`, so that what two of them send takes effect once.
    pub(crate) fn shared_id(&self, purpose: &str) -> String {
        let seed = format!("{} {purpose}", self.source_id);
        RunId::from_random(xxh3_128(seed.as_bytes())).to_string()
    }

    /// Changes the record, and persists it at the target if that made a difference. A dry run changes
    /// only the cached record.
    pub(crate) async fn update(
        &self,
        change: &(dyn Fn(&mut MigrationRecord) + Sync),
    ) -> Result<()> {
        let _writing = self.writing.lock().await;
        let mut next = lock(&self.record).clone();
        change(&mut next);

        if next != *lock(&self.record) && !self.options.is_dry_run {
            *shared_fields(&mut next).version += 1;

            let (keeper, namespace_id) = self.keeper();
            call!(
                keeper,
                PutMigrationRequest {
                    namespace_id,
                    migration: Some(next.clone())
                }
            )
            .await?;
        }

        *lock(&self.record) = next;
        Ok(())
    }

    /// Sends one change to the target's copy of the namespace, as part of the current pass. Does nothing
    /// in a dry run.
    pub(crate) async fn import(&self, workflow_id: &str, change: Change) -> Result<()> {
        if self.options.is_dry_run {
            return Ok(());
        }

        let copy = Some(ImportCopy {
            pass: self.pass(),
            change: Some(change),
        });
        let (keeper, namespace_id) = self.keeper();
        let response = call!(
            keeper,
            ImportCopyRequest {
                namespace_id,
                workflow_id: workflow_id.into(),
                copy
            }
        );
        response.await?;
        Ok(())
    }
}

impl Server {
    async fn namespace_id(&self) -> Result<String> {
        let described = call!(self, api::DescribeNamespaceRequest {}).await?;
        Ok(described.namespace_info.unwrap_or_default().id)
    }
}

/// Fails unless the source's namespace has the id that the record names.
fn check_source(options: &Options, expected_id: &str, source_id: &str) -> Result<()> {
    if expected_id == source_id {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "namespace {} at the target is a copy of another source: expected namespace id {expected_id}, got {source_id}",
        options.target
    )))
}
