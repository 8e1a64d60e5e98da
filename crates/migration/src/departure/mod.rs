//! The way back: moves a namespace from Mainstay, the *source*, to a self-hosted Temporal, the *target*.
//!
//! Here it is the source that keeps the record and can be held, while a run lives at the target from the moment of its import.
//! So open runs are imported only once, when the source is held and at rest. Read `steps` first.
//! (Design: docs/internals/migration-back.md.)

mod checks;
mod clearing;
mod deployments;
mod events;
mod hold;
mod passes;
mod read_back;
mod runs;
mod schedule_return;
mod schedules;
mod settings;
mod steps;
mod target;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::admin::GetMigrationRequest;
use mainstay_api::record::{DepartureRecord, MigrationRecord};
use mainstay_base::features;
use mainstay_base::sync::lock;
use serde::Serialize;

use crate::server::{Server, call};
use crate::{Error, Finding, Findings, Host, Migration, Options, Phase, Report, Result, Side};
use target::Target;

/// The user's options for the way back of one namespace.
#[derive(Clone)]
pub struct DepartureOptions {
    /// Those of either direction. The rate limit is for the calls to the target.
    pub options: Options,
    /// Whether the runs and schedules that are in the way at the target may be deleted.
    pub replaces: bool,
    /// Whether work may be done twice: a started attempt of an activity, or after an abort what the target has done.
    pub accepts_repeats: bool,
    /// Is called for everything that is in the way, before it is deleted. A report has room for only a hundred.
    pub announce: Arc<dyn Fn(&Finding) + Send + Sync>,
}

/// What the steps of the way back have found and done in one namespace. Its field names are the keys of `-o json`.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DepartureReport {
    /// What the way in reports too.
    #[serde(flatten)]
    pub report: Report,
    /// State that does not move, and does not block.
    pub losses: Findings,
    /// The target's runs and schedules that `--replace` deletes.
    pub in_the_way: Findings,
    /// The runs that this invocation has deleted at the target.
    pub deleted_runs: u64,
}

/// The way back of one namespace.
pub struct Departure {
    /// The two clients, the record of the departure, and the report.
    migration: Migration,
    /// The record of the way in. It is empty if the namespace was not migrated here.
    arrival: MigrationRecord,
    replaces: bool,
    accepts_repeats: bool,
    announce: Arc<dyn Fn(&Finding) + Send + Sync>,
    /// What [`Self::begin`] has found out about the target.
    target: Target,
    /// The part of the report that the way in lacks.
    own_report: Mutex<DepartureReport>,
    /// The uptime at which the target's namespace or its search attributes may have been created.
    configured_at: Mutex<Duration>,
    /// Hashes of the ids of the runs that were named as in the way.
    listed_runs: Mutex<BTreeSet<u128>>,
    /// The worker versions to which the open runs that were read are pinned.
    pinned_versions: Mutex<BTreeSet<deployments::Version>>,
}

impl Departure {
    /// Reads the state of the way back from the source. It writes nothing, and does not call the target: an abort must be
    /// able to release the source without it.
    ///
    /// # Errors
    /// If the call fails, or the source is too old.
    pub async fn load(host: Arc<dyn Host>, options: DepartureOptions) -> Result<Self> {
        let shared = options.options;
        let interval = Duration::from_secs(1) / shared.rate.get();
        let source = Server::new(
            Arc::clone(&host),
            Side::Source,
            shared.source.clone(),
            Duration::ZERO,
        );
        let target = Server::new(
            Arc::clone(&host),
            Side::Target,
            shared.target.clone(),
            interval,
        );

        let stored = call!(source, GetMigrationRequest {}).await?;
        if stored.limits.unwrap_or_default().feature_level < features::DEPARTURES {
            return Err(Error::Refused(
                "the way back is available once all nodes of the cluster are upgraded".into(),
            ));
        }
        let mut arrival = stored.migration.unwrap_or_default();
        let record = MigrationRecord {
            departure: Some(arrival.departure.take().unwrap_or_default()),
            ..MigrationRecord::default()
        };

        let mut migration = Migration::new(host, shared, source, target, record);
        migration.source_id = stored.namespace_id;
        Ok(Self {
            configured_at: Mutex::new(migration.host.uptime()),
            migration,
            arrival,
            replaces: options.replaces,
            accepts_repeats: options.accepts_repeats,
            announce: options.announce,
            target: Target::default(),
            own_report: Mutex::default(),
            listed_runs: Mutex::default(),
            pinned_versions: Mutex::default(),
        })
    }

    /// The current phase. `Unspecified` if the way back has not begun.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.migration.phase()
    }

    /// Whether the next phase must wait.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.migration.is_blocked()
    }

    /// What the steps have found and done so far.
    #[must_use]
    pub fn report(&self) -> DepartureReport {
        DepartureReport {
            report: self.migration.report(),
            ..lock(&self.own_report).clone()
        }
    }

    /// Warns of the workers that have polled the source since the target was opened.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn name_pollers(&self) -> Result<()> {
        self.migration.name_pollers().await
    }

    /// Reads a value from the cached record.
    fn recorded<T>(&self, read: impl FnOnce(&DepartureRecord) -> T) -> T {
        let mut record = lock(&self.migration.record);
        read(record.departure.get_or_insert_default())
    }

    /// Changes the record, and persists it at the source, as [`Migration::update`] does.
    async fn update(&self, change: &(dyn Fn(&mut DepartureRecord) + Sync)) -> Result<()> {
        self.migration
            .update(&|record| change(record.departure.get_or_insert_default()))
            .await
    }

    fn is_dry_run(&self) -> bool {
        self.migration.options.is_dry_run
    }

    /// Reports state that does not move.
    fn lose(&self, kind: &'static str, id: &str, problem: &str, remedy: &str) {
        lock(&self.own_report)
            .losses
            .add(Finding::new(kind, id, problem, remedy));
    }

    /// Whether the namespace came from the very namespace that it now goes to.
    fn is_return(&self) -> bool {
        let target_id = self.recorded(|record| record.target_namespace_id.clone());
        !target_id.is_empty() && self.arrival.source_namespace_id == target_id
    }

    /// The way in, whose source is this departure's target. It sets and lifts its fence there. It writes no record.
    fn way_in(&self) -> Migration {
        let back = &self.migration;
        let options = Options {
            source: back.options.target.clone(),
            target: back.options.source.clone(),
            is_dry_run: true,
            ..back.options.clone()
        };
        Migration::new(
            Arc::clone(&back.host),
            options,
            back.target.for_namespace(back.target.namespace.clone()),
            back.source.for_namespace(back.source.namespace.clone()),
            self.arrival.clone(),
        )
    }
}
