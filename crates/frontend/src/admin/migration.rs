//! The target's side of `mainstay migrate`: the migration's state, and the import of its copies.

use mainstay_access::Caller;
use mainstay_api::admin::{
    GetMigrationRequest, GetMigrationResponse, ImportCopyRequest, ImportCopyResponse,
    MigrationLimits, PutMigrationRequest, PutMigrationResponse,
};
use mainstay_api::log::{
    ImportCopy, KeepRun, MissedRun, ScheduleCopy, command::Op, import_copy::Change,
};
use mainstay_api::record::migration_record::Phase;
use mainstay_api::record::{MigrationRecord, NamespaceRecord, ScheduledBy};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_api::wire;
use mainstay_base::limits::{GRPC_MESSAGE_SIZE_MAX, MIGRATION_SIZE_MAX};
use mainstay_base::{EntityKind, RunId, features};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::Admin;
use super::copied_deployments::adapt_description;
use super::import::{KnownRevisions, adapt_start};
use crate::status::{CallResult, Refusal, invalid};
use crate::validate::{self, schedule, search_attributes, sizes::Blobs};

/// The most running workflows that an imported schedule may have. Each costs a log entry.
const RUNNING_WORKFLOWS_MAX: usize = 100;

pub(super) fn precondition(text: String) -> Refusal {
    Error::FailedPrecondition(text).into()
}

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Returns a namespace's migration record, and whether existing data keeps one from starting.
    pub(super) async fn get_migration(
        &self,
        _: &Caller,
        r: GetMigrationRequest,
    ) -> CallResult<GetMigrationResponse> {
        let limits = Some(self.migration_limits(&r.namespace));
        if r.limits_only {
            return Ok(GetMigrationResponse {
                limits,
                ..GetMigrationResponse::default()
            });
        }

        let namespace = self.migration_target(&r.namespace).await?;
        let is_occupied = self.is_occupied(&namespace).await?;
        let migration = namespace.migration.as_deref().cloned();
        let mut message_sender = String::new();
        if r.find_message {
            message_sender = self.held_message_sender(&namespace).await?;
        }
        Ok(GetMigrationResponse {
            message_sender,
            migration,
            namespace_id: namespace.id.clone(),
            is_occupied,
            limits,
        })
    }

    /// What a namespace of this name accepts. Settings are by name, so it need not exist.
    fn migration_limits(&self, name: &str) -> MigrationLimits {
        let feature_level = self.0.service.feature_level();
        let limits = self.0.config.limits_of(name).at_level(feature_level);
        let deployments = self.0.config.deployments.get();
        MigrationLimits {
            feature_level,
            runs: Some(mainstay_api::log::ReceiverLimits::new("", &limits)),
            deployments: deployments.limits(),
            has_deployments: deployments.enabled,
        }
    }

    /// Stores the next version of a namespace's migration record, and passes it to every shard.
    pub(super) async fn put_migration(
        &self,
        _: &Caller,
        r: PutMigrationRequest,
    ) -> CallResult<PutMigrationResponse> {
        if let Some(next) = super::departure::requested(&r) {
            return self.put_departure(&r, next).await;
        }

        let namespace = self.migration_target(&r.namespace).await?;
        let mut next = r.migration.unwrap_or_default();
        // The log would drop these fields, and a repeated request would no longer equal the stored record.
        if self.0.service.feature_level() < features::MISSED_RUNS {
            next.forget_cutover();
        }

        check_id(&namespace, &r.namespace_id)?;
        validate::at_most("migration", next.encoded_len(), "bytes", MIGRATION_SIZE_MAX)?;
        let source_id = &next.source_namespace_id;
        if source_id.parse::<RunId>().is_err() || *source_id == namespace.id {
            return Err(invalid(
                "source_namespace_id must be the UUID of another namespace",
            ));
        }
        if self.is_occupied(&namespace).await? {
            return Err(precondition(format!(
                "namespace {} must be empty",
                namespace.name
            )));
        }

        let stored = self
            .0
            .change_read_namespace(&namespace, |record| advance(record, &next))
            .await?;
        self.0.service.put_namespace_into_shards(stored).await?;
        Ok(PutMigrationResponse {})
    }

    /// Looks up a namespace after catching up on changes of namespaces. Fails if the cluster's
    /// feature level does not allow migrations yet.
    pub(super) async fn migration_target(&self, name: &str) -> CallResult<Namespace> {
        self.0.service.catch_up_on_namespaces().await?;
        if self.0.service.feature_level() < features::MIGRATIONS {
            return Err(precondition(
                "migrations are available once all nodes of the cluster are upgraded".into(),
            ));
        }
        self.0.namespace(name)
    }

    /// Whether a namespace has data that keeps a migration from starting. Once it has a migration
    /// record, its data does not count.
    async fn is_occupied(&self, namespace: &Namespace) -> CallResult<bool> {
        if namespace.migration.is_some() {
            return Ok(false);
        }

        for kind in [
            EntityKind::Workflow,
            EntityKind::Schedule,
            EntityKind::Activity,
            EntityKind::NexusOperation,
        ] {
            let service = &self.0.service;
            let count = service
                .count(kind, namespace.clone(), String::new())
                .await?
                .count;
            if count > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks and applies one copy from the source: a run, the removal of a run, a schedule or a worker deployment.
    pub(super) async fn import_copy(
        &self,
        caller: &Caller,
        r: ImportCopyRequest,
    ) -> CallResult<ImportCopyResponse> {
        let mut copy = r.copy.unwrap_or_default();
        let mut entity = r.workflow_id;

        // A migration copies in numbered passes. This node catches up on changes of namespaces only if it does not know
        // of the copy's pass yet.
        let is_current = |known: &Namespace| {
            known.id == r.namespace_id
                && known
                    .migration
                    .as_ref()
                    .is_some_and(|migration| migration.pass >= copy.pass)
        };
        let namespace = match self.0.namespace(&r.namespace).ok().filter(is_current) {
            Some(known) => known,
            None => self.migration_target(&r.namespace).await?,
        };
        check_id(&namespace, &r.namespace_id)?;

        if let Some(deployment) = r.deployment {
            if copy.change.is_some() {
                return Err(invalid("with a deployment, copy must have only pass"));
            }
            self.import_deployment(namespace, copy.pass, deployment)
                .await?;
            return Ok(ImportCopyResponse {});
        }

        let blobs = self.0.blobs(&namespace);

        match &mut copy.change {
            Some(Change::Run(run) | Change::MissedRun(MissedRun { run: Some(run), .. })) => {
                validate::workflow_id(&entity, blobs.existing_id_length())?;
                // This comes first, since it bounds the memory that decoding an event takes.
                mainstay_engine::check_copy_under(&entity, run, blobs.limits, blobs.level)?;

                let revisions = KnownRevisions(self.0.service.deployments(&namespace));
                adapt_description(&mut run.description, &revisions);
                if let Some(first) = run.events.first_mut() {
                    adapt_start(first, &namespace, &revisions);
                }
                self.mark_untrusted_tokens(caller, &mut run.events);
            }
            Some(Change::RemovedRunId(id) | Change::KeptRun(KeepRun { run_id: id, .. })) => {
                validate::workflow_id(&entity, blobs.existing_id_length())?;
                validate::run_id(id)?;
            }
            Some(Change::Schedule(copied)) => {
                entity = EntityKind::Schedule.entity_id(&copied.schedule_id);
                self.link_schedule(&namespace, copy.pass, &entity, copied)
                    .await?;
            }
            // Links to a schedule are made by `link_schedule`, and never come from a client.
            Some(Change::ScheduledBy(_) | Change::MissedRun(_)) | None => {
                return Err(invalid("copy must have run, removed_run_id or schedule"));
            }
        }

        self.0
            .execute(&namespace, &entity, Op::ImportCopy(copy))
            .await?;
        Ok(ImportCopyResponse {})
    }

    /// Validates a schedule, and tells its running workflows to report to it. Rewrites `copy` with
    /// the normalised schedule, whose running workflows are only those that are open here.
    async fn link_schedule(
        &self,
        namespace: &Namespace,
        pass: u64,
        entity: &str,
        copy: &mut ScheduleCopy,
    ) -> CallResult<()> {
        schedule::new_id(&copy.schedule_id, self.0.blobs(namespace))?;
        copy.run_id = copy
            .run_id
            .parse::<RunId>()
            .map_err(|_| invalid("run_id must be a UUID"))?
            .to_string();

        validate::at_most(
            "description",
            copy.description.len(),
            "bytes",
            GRPC_MESSAGE_SIZE_MAX,
        )?;
        let mut schedule_description: DescribeScheduleResponse =
            wire::decode_limited(copy.description.clone())
                .map_err(|error| invalid(format!("the description cannot be read: {error}")))?;

        check_last_result(copy, self.0.blobs(namespace))?;

        let level = self.0.service.feature_level();
        schedule::definition(
            schedule_description.schedule.get_or_insert_default(),
            namespace,
            self.0.blobs(namespace),
            level,
        )?;
        self.0
            .blobs(namespace)
            .memo(schedule_description.memo.as_ref())?;
        search_attributes::normalise(
            &mut schedule_description.search_attributes,
            namespace,
            self.0.blobs(namespace),
        )?;

        let info = schedule_description.info.get_or_insert_default();
        validate::at_most(
            "the schedule",
            info.running_workflows.len(),
            "running workflows",
            RUNNING_WORKFLOWS_MAX,
        )?;
        for WorkflowExecution { workflow_id, .. } in std::mem::take(&mut info.running_workflows) {
            validate::workflow_id(&workflow_id, self.0.blobs(namespace).existing_id_length())?;
            let current = WorkflowExecution {
                workflow_id: workflow_id.clone(),
                run_id: String::new(),
            };
            let current_run = match self.0.service.describe(namespace.clone(), current).await {
                Err(Error::NotFound(_)) => None,
                described => described?.workflow_execution_info,
            };

            // The workflow is recorded by the first run of its chain.
            if let Some(run) = current_run
                && run.close_time.is_none()
            {
                info.running_workflows.push(WorkflowExecution {
                    workflow_id,
                    run_id: run.first_run_id,
                });
            }
        }

        for (index, running) in info.running_workflows.iter().enumerate() {
            let number = mainstay_engine::schedule::running_number(info, index);
            let by = ScheduledBy {
                entity_id: entity.into(),
                schedule_run_id: copy.run_id.clone(),
                number,
            };
            let link = ImportCopy {
                pass,
                change: Some(Change::ScheduledBy(by)),
            };
            self.0
                .execute(namespace, &running.workflow_id, Op::ImportCopy(link))
                .await?;
        }

        copy.description = schedule_description.encode_to_vec().into();
        Ok(())
    }
}

/// Holds the last result and failure of a schedule's copy to the limits of a request. They travel as bytes, so the check of
/// the request that brings them does not look inside.
fn check_last_result(copy: &ScheduleCopy, blobs: Blobs) -> CallResult<()> {
    let result: Payloads = wire::decode_limited(copy.last_result.clone())
        .map_err(|error| invalid(format!("last_result cannot be read: {error}")))?;
    let failure: Failure = wire::decode_limited(copy.last_failure.clone())
        .map_err(|error| invalid(format!("last_failure cannot be read: {error}")))?;

    for (field, size) in [
        ("last result", result.encoded_len()),
        ("last failure", failure.encoded_len()),
    ] {
        if size > blobs.size_max {
            return Err(invalid(format!(
                "its {field} has {size} bytes, and the limit is {} (limit.blobSize.error)",
                blobs.size_max
            )));
        }
    }
    Ok(())
}

/// Checks that the namespace is still the one that the request means, and not a newer one with the
/// same name.
pub(super) fn check_id(namespace: &NamespaceRecord, id: &str) -> CallResult<()> {
    if namespace.id == id {
        return Ok(());
    }
    Err(precondition(format!(
        "namespace_id must be {}: was namespace {} deleted meanwhile?",
        namespace.id, namespace.name
    )))
}

/// Replaces a namespace's migration record with `next`, which must have the following version and
/// a phase that may follow. Repeating the current record succeeds, so that a caller can retry.
///
/// `record` is changed even if this fails, so the caller must then discard it.
fn advance(record: &mut NamespaceRecord, next: &MigrationRecord) -> CallResult<()> {
    // Only a departure changes its own record, which a command of an earlier release would drop.
    super::departure::check_arrival(record)?;
    let next = &MigrationRecord {
        departure: record.departure().cloned(),
        ..next.clone()
    };

    let last = record
        .migration
        .replace(Box::new(next.clone()))
        .unwrap_or_default();
    if *last == *next {
        return Ok(());
    }

    // `Finishing` terminates the source's runs.
    let is_own_step = matches!(
        (last.phase(), next.phase()),
        (Phase::Open, Phase::Finishing) | (Phase::Finishing, Phase::Finished)
    );
    check_successor(
        (last.version, last.phase()),
        (next.version, next.phase()),
        is_own_step,
    )
}

/// Checks that a record of either direction has the version after that of the last one, and a phase that may follow.
/// `is_own_step` allows a change of phase that only this direction has.
pub(super) fn check_successor(
    (last_version, last_phase): (u64, Phase),
    (next_version, next_phase): (u64, Phase),
    is_own_step: bool,
) -> CallResult<()> {
    let expected = last_version + 1;
    if next_version != expected {
        return Err(precondition(format!(
            "expected version {expected}, got {next_version}: has another `mainstay migrate` taken over?"
        )));
    }

    // While `Copying`, the source serves, and from `Fenced` on it is stopped. `Open` lets clients use the target.
    let is_shared_step = match (last_phase, next_phase) {
        (Phase::Unspecified, to) => to == Phase::Copying,
        (Phase::Copying, Phase::Fenced)
        | (Phase::Fenced, Phase::Open)
        | (Phase::Copying | Phase::Fenced | Phase::Open, Phase::Aborted) => true,
        (from, to) => from == to,
    };
    if is_shared_step || is_own_step {
        return Ok(());
    }
    Err(precondition(format!(
        "phase {next_phase:?} must not follow {last_phase:?}"
    )))
}
