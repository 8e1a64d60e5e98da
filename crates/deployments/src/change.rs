//! What a change does to a deployment, or why it is refused. Everything is decided by the stored record, so that of two changes at one time the
//! second sees what the first did.

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{
    ChangeDeployment, DeploymentChanged, DeploymentLimits, DeploymentPoll, ImportDeployment,
    LookForPinned, SetCurrentBuild, SetRampingBuild, UpdateBuildMetadata,
};
use mainstay_api::migration::IDENTITY;
use mainstay_api::record::{
    DeploymentDrainage, DeploymentQueue, DeploymentRamp, DeploymentRecord, DeploymentRouting,
    DeploymentVersionRecord,
};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use prost::Message;

use crate::routing::{has_queue, has_type};
use crate::{CopyProblem, Refusal, Version, check_copy, old_string};

/// Deployments that a namespace may have.
pub const DEPLOYMENTS_MAX: u32 = 100;
/// Versions that a deployment may have.
pub const VERSIONS_MAX: u32 = 100;
/// Task queues that a version may have.
pub const QUEUES_MAX: u32 = 100;
/// Versions that a task queue may be in.
pub const VERSIONS_OF_QUEUE_MAX: u32 = 200;
/// The largest metadata of a version, in bytes. Every node has all metadata in memory.
pub const METADATA_BYTES_MAX: usize = 64 << 10;

/// What becomes of the stored record.
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// It stays as it is.
    Kept,
    /// It is replaced, or there is one from now on.
    Put(Box<DeploymentRecord>),
    /// It is deleted.
    Removed,
}

/// Whether [`decide`] needs the namespace's other deployments for this change, to check limits.
#[must_use]
pub fn needs_others(stored: Option<&DeploymentRecord>, change: &ChangeDeployment) -> bool {
    stored.is_none() || matches!(change.change, Some(Change::Poll(_) | Change::Copy(_)))
}

/// The task queues of the current version that another version lacks.
#[must_use]
pub fn left_behind(deployment: &DeploymentRecord, build: &str) -> Vec<DeploymentPoll> {
    let current = deployment
        .routing
        .as_ref()
        .map(|routing| routing.current_build_id.as_str())
        .unwrap_or_default();
    if current.is_empty() || build.is_empty() || current == build {
        return Vec::new();
    }

    let find = |build: &str| {
        deployment
            .versions
            .iter()
            .find(|version| version.build_id == build)
    };
    let Some(current) = find(current) else {
        return Vec::new();
    };
    let next = find(build);

    let mut missing = Vec::new();
    for queue in &current.queues {
        for &kind in &queue.types {
            let queue_type = TaskQueueType::try_from(kind).unwrap_or_default();
            if !next.is_some_and(|next| has_queue(next, &queue.name, queue_type)) {
                missing.push(DeploymentPoll {
                    task_queue: queue.name.clone(),
                    r#type: kind,
                });
            }
        }
    }
    missing
}

/// The opaque token for optimistic concurrency: a change that carries a token is refused unless it is
/// this one. It includes the time of creation, so it does not fit a later deployment of the same name.
#[must_use]
pub fn conflict_token(deployment: &DeploymentRecord) -> Vec<u8> {
    [
        deployment.created_ns.to_be_bytes(),
        deployment.token.to_be_bytes(),
    ]
    .concat()
}

/// Applies a change to a deployment's stored record. Returns what to persist, and the reply for the
/// caller. `others` are the namespace's other deployments, if [`needs_others`].
///
/// # Errors
/// If the change is refused. Then nothing changes.
pub fn decide(
    stored: Option<DeploymentRecord>,
    change: &ChangeDeployment,
    others: &[DeploymentRecord],
    now_ns: i64,
) -> Result<(Decision, DeploymentChanged), Refusal> {
    let context = ChangeContext {
        request: change,
        others,
        now_ns,
        limits: change.limits.unwrap_or_default(),
    };
    let before = stored.clone();
    let (record, mut reply) = context.apply(stored)?;

    let Some(mut record) = record else {
        let decision = if before.is_some() {
            Decision::Removed
        } else {
            Decision::Kept
        };
        return Ok((decision, reply));
    };

    reply.conflict_token = conflict_token(&record).into();
    if before.as_ref() == Some(&record) {
        return Ok((Decision::Kept, reply));
    }

    record.revision += 1;
    debug_assert!(
        record
            .versions
            .iter()
            .all(|version| version.queues.is_sorted_by(|a, b| a.name < b.name)),
        "queues are searched"
    );
    Ok((Decision::Put(Box::new(record)), reply))
}

/// The record after a change, or `None` if the deployment does not exist then, and the reply.
type ChangeOutcome = (Option<DeploymentRecord>, DeploymentChanged);

/// One change, with all that decides it apart from the deployment's own record.
struct ChangeContext<'a> {
    request: &'a ChangeDeployment,
    others: &'a [DeploymentRecord],
    now_ns: i64,
    limits: DeploymentLimits,
}

/// The limit in force. In a change, 0 stands for the default.
pub(crate) fn or_default(limit: u32, default: u32) -> u32 {
    if limit == 0 { default } else { limit }
}

fn has_version(record: &DeploymentRecord, build: &str) -> bool {
    record
        .versions
        .iter()
        .any(|version| version.build_id == build)
}

fn version_mut<'a>(
    record: &'a mut DeploymentRecord,
    build: &str,
) -> Option<&'a mut DeploymentVersionRecord> {
    record
        .versions
        .iter_mut()
        .find(|version| version.build_id == build)
}

/// Whether a version is current or ramping, and so gets workflows that are not pinned.
pub(crate) fn is_in_use(record: &DeploymentRecord, build: &str) -> bool {
    let Some(routing) = &record.routing else {
        return false;
    };
    routing.current_build_id == build
        || routing
            .ramp
            .as_ref()
            .is_some_and(|ramp| ramp.build_id == build)
}

/// The bytes of a version's metadata, as its limit counts them.
pub(crate) fn metadata_size(version: &DeploymentVersionRecord) -> usize {
    version
        .metadata
        .iter()
        .map(|(name, value)| name.len() + value.encoded_len())
        .sum()
}

fn is_draining(version: &DeploymentVersionRecord) -> bool {
    version
        .drainage
        .as_ref()
        .is_some_and(|drainage| !drainage.is_drained)
}

impl ChangeContext<'_> {
    /// Carries out the requested change. Returns the new record, or `None` if the deployment does not exist afterwards,
    /// and the reply.
    fn apply(&self, stored: Option<DeploymentRecord>) -> Result<ChangeOutcome, Refusal> {
        // A change of a kind that only a newer release knows decodes as `None`.
        match self.request.change.as_ref().ok_or(Refusal::Newer)? {
            Change::Create(_) => self.create(stored),
            Change::CreateVersion(_) => self.create_version(self.existing(stored)?),
            Change::Poll(poll) => self.poll(stored, poll),
            Change::SetCurrent(set) => self.set_current(stored, set),
            Change::SetRamping(set) => self.set_ramping(stored, set),
            Change::SetManager(manager) => self.set_manager(self.existing(stored)?, manager),
            Change::UpdateMetadata(update) => self.update_metadata(self.existing(stored)?, update),
            Change::DeleteVersion(delete) => {
                self.delete_version(self.existing(stored)?, delete.skips_drainage)
            }
            Change::Delete(_) => match stored {
                Some(record) if !record.versions.is_empty() => Err(Refusal::HasVersions),
                _ => Ok((None, DeploymentChanged::default())),
            },
            // The result of a search for workflows that are still pinned to a draining version.
            Change::Look(look) => Ok((
                stored.map(|record| self.record_drainage_check(record, look)),
                DeploymentChanged::default(),
            )),
            // A workflow was pinned to a version. If that was drained or inactive, it begins to drain.
            Change::Pin(_) => Ok((
                stored.map(|record| self.pin(record)),
                DeploymentChanged::default(),
            )),
            Change::Copy(import) => {
                Ok((self.import(stored, import)?, DeploymentChanged::default()))
            }
        }
    }

    /// The build id that the change names. In a change of routing, an empty one means unversioned workers.
    fn build(&self) -> &str {
        &self.request.build_id
    }

    fn version(&self) -> Version {
        Version::new(self.request.name.clone(), self.build())
    }

    fn existing(&self, stored: Option<DeploymentRecord>) -> Result<DeploymentRecord, Refusal> {
        stored.ok_or_else(|| Refusal::NoDeployment(self.request.name.clone()))
    }

    /// Creates the record of a new deployment, unless the namespace has reached its limit. The caller of
    /// [`decide`] fills in the namespace.
    fn new_deployment(&self) -> Result<DeploymentRecord, Refusal> {
        let max = or_default(self.limits.deployments, DEPLOYMENTS_MAX);
        if self.others.len() >= max as usize {
            return Err(Refusal::TooManyDeployments(max));
        }
        Ok(DeploymentRecord {
            name: self.request.name.clone(),
            created_ns: self.now_ns,
            routing: Some(DeploymentRouting::default()),
            ..DeploymentRecord::default()
        })
    }

    /// Adds the version that the change names. At the limit it first removes the oldest versions that are
    /// not in use, not draining and not polled.
    fn add_version(&self, record: &mut DeploymentRecord) -> Result<(), Refusal> {
        let max = or_default(self.limits.versions, VERSIONS_MAX);
        while record.versions.len() >= max as usize {
            let polled = &self.request.polled_build_ids;
            let is_needed = |version: &DeploymentVersionRecord| {
                is_in_use(record, &version.build_id)
                    || is_draining(version)
                    || polled.contains(&version.build_id)
            };
            let Some(oldest) = record
                .versions
                .iter()
                .position(|version| !is_needed(version))
            else {
                return Err(Refusal::TooManyVersions {
                    version: old_string(Some(&self.version())),
                    max,
                });
            };
            record.versions.remove(oldest);
        }

        record.versions.push(DeploymentVersionRecord {
            build_id: self.build().into(),
            created_ns: self.now_ns,
            ..DeploymentVersionRecord::default()
        });
        Ok(())
    }

    /// Creates a deployment. A retry with the same request id succeeds and changes nothing.
    fn create(&self, stored: Option<DeploymentRecord>) -> Result<ChangeOutcome, Refusal> {
        let Some(stored) = stored else {
            let mut record = self.new_deployment()?;
            record.request_id = self.request.request_id.clone();
            record.last_modifier = self.request.identity.clone();
            return Ok((Some(record), DeploymentChanged::default()));
        };

        let is_retry =
            !stored.request_id.is_empty() && stored.request_id == self.request.request_id;
        if !is_retry {
            return Err(Refusal::DeploymentExists {
                name: stored.name,
                by_polls: stored.by_polls,
            });
        }
        Ok((Some(stored), DeploymentChanged::default()))
    }

    /// Creates a version before its workers poll. A retry with the same request id succeeds and changes
    /// nothing.
    fn create_version(&self, mut record: DeploymentRecord) -> Result<ChangeOutcome, Refusal> {
        if let Some(version) = version_mut(&mut record, self.build()) {
            let is_retry =
                !version.request_id.is_empty() && version.request_id == self.request.request_id;
            if !is_retry {
                return Err(Refusal::VersionExists(old_string(Some(&self.version()))));
            }
            return Ok((Some(record), DeploymentChanged::default()));
        }

        self.add_version(&mut record)?;
        if let Some(version) = record.versions.last_mut() {
            version.request_id = self.request.request_id.clone();
            version.last_modifier = self.request.identity.clone();
            version.awaits_workers = true;
        }
        Ok((Some(record), DeploymentChanged::default()))
    }

    /// Registers that a worker of a version polls a task queue. Creates the deployment and the version if
    /// they are new.
    fn poll(
        &self,
        stored: Option<DeploymentRecord>,
        poll: &DeploymentPoll,
    ) -> Result<ChangeOutcome, Refusal> {
        let mut record = match stored {
            Some(record) => record,
            None => DeploymentRecord {
                by_polls: true,
                ..self.new_deployment()?
            },
        };
        let queue_type = poll.r#type();
        if !has_version(&record, self.build()) {
            self.add_version(&mut record)?;
        }

        let all_versions = self
            .others
            .iter()
            .chain([&record])
            .flat_map(|deployment| &deployment.versions);
        let versions_with_queue = all_versions
            .filter(|version| has_queue(version, &poll.task_queue, queue_type))
            .count();

        let Some(version) = version_mut(&mut record, self.build()) else {
            return Err(Refusal::NoVersion);
        };
        // A version that was created through the API has the status Created until its first poll.
        version.awaits_workers = false;
        let place = version
            .queues
            .binary_search_by(|queue| queue.name.cmp(&poll.task_queue));
        if place.is_ok_and(|at| has_type(&version.queues[at], queue_type)) {
            return Ok((Some(record), DeploymentChanged::default()));
        }

        let max = or_default(self.limits.versions_of_queue, VERSIONS_OF_QUEUE_MAX);
        if versions_with_queue >= max as usize {
            return Err(Refusal::TooManyVersionsOfQueue(max));
        }

        match place {
            Ok(at) => {
                version.queues[at].types.push(poll.r#type);
                version.queues[at].types.sort_unstable();
            }
            Err(at) => {
                let max = or_default(self.limits.queues, QUEUES_MAX);
                if version.queues.len() >= max as usize {
                    return Err(Refusal::TooManyQueues {
                        queue: poll.task_queue.clone(),
                        max,
                    });
                }
                let queue = DeploymentQueue {
                    name: poll.task_queue.clone(),
                    types: vec![poll.r#type],
                };
                version.queues.insert(at, queue);
            }
        }
        Ok((Some(record), DeploymentChanged::default()))
    }

    /// Refuses a change whose conflict token is stale. One without a token passes.
    fn check_token(&self, record: &DeploymentRecord) -> Result<(), Refusal> {
        let token = &self.request.conflict_token;
        if token.is_empty() || **token == *conflict_token(record) {
            Ok(())
        } else {
            Err(Refusal::Changed)
        }
    }

    /// Refuses a change unless the deployment has no manager, or the caller is its manager.
    fn check_manager(&self, record: &DeploymentRecord) -> Result<(), Refusal> {
        let identity = &self.request.identity;
        if record.manager.is_empty() || record.manager == *identity {
            return Ok(());
        }
        Err(Refusal::Managed {
            manager: record.manager.clone(),
            identity: identity.clone(),
        })
    }

    /// The deployment whose routing is to change. It is created if `may_be_new` and the change names a build.
    fn deployment_to_route(
        &self,
        stored: Option<DeploymentRecord>,
        may_be_new: bool,
    ) -> Result<DeploymentRecord, Refusal> {
        match stored {
            None if may_be_new && !self.build().is_empty() => self.new_deployment(),
            stored => self.existing(stored),
        }
    }

    /// Checks that the deployment has the version that the change names, and adds it if `may_be_new`.
    fn ensure_version(
        &self,
        record: &mut DeploymentRecord,
        may_be_new: bool,
    ) -> Result<(), Refusal> {
        if self.build().is_empty() || has_version(record, self.build()) {
            return Ok(());
        }
        if may_be_new {
            return self.add_version(record);
        }
        Err(Refusal::NoBuild {
            build: self.build().into(),
            deployment: record.name.clone(),
        })
    }

    /// Refuses to give the change's version this `role` if it lacks one of the `busy` task queues of the
    /// current version.
    fn check_queues(
        &self,
        record: &DeploymentRecord,
        busy: &[DeploymentPoll],
        role: &'static str,
    ) -> Result<(), Refusal> {
        let lacks_busy_queue = left_behind(record, self.build())
            .iter()
            .any(|queue| busy.contains(queue));
        if lacks_busy_queue {
            return Err(Refusal::MissesQueues {
                role,
                version: self.version().to_string(),
            });
        }
        Ok(())
    }

    /// Records the caller as the last modifier, and invalidates the conflict token.
    fn record_modifier(&self, record: &mut DeploymentRecord) {
        record.last_modifier = self.request.identity.clone();
        record.token += 1;
    }

    /// Makes the change's version current. The previous one begins to drain.
    fn set_current(
        &self,
        stored: Option<DeploymentRecord>,
        set: &SetCurrentBuild,
    ) -> Result<ChangeOutcome, Refusal> {
        // With `may_be_new`, a deployment or a version that does not exist yet is created.
        let mut record = self.deployment_to_route(stored, set.may_be_new)?;
        let mut routing = record.routing.clone().unwrap_or_default();
        let previous = routing.current_build_id.clone();
        let reply = DeploymentChanged {
            previous_build_id: Some(previous.clone()),
            ..DeploymentChanged::default()
        };

        // A retry succeeds before its conflict token, which the first attempt made stale, is checked.
        let is_same = previous == self.build();
        if is_same && record.last_modifier == self.request.identity {
            return Ok((Some(record), reply));
        }

        self.check_token(&record)?;
        self.ensure_version(&mut record, set.may_be_new)?;
        // If the deployment has a manager, only that identity may change its routing.
        self.check_manager(&record)?;
        // The version must have each task queue of the current version that is still busy.
        self.check_queues(&record, &set.busy_queues, "current")?;

        self.record_modifier(&mut record);
        if is_same {
            return Ok((Some(record), reply));
        }

        routing.current_build_id = self.build().into();
        routing.current_changed_ns = self.now_ns;
        routing.revision += 1;

        // A version that becomes current ends its ramp.
        let was_ramping = routing
            .ramp
            .as_ref()
            .is_some_and(|ramp| ramp.build_id == self.build());
        if was_ramping {
            routing.ramp = None;
            routing.ramp_changed_ns = self.now_ns;
            routing.percentage_changed_ns = self.now_ns;
        }
        record.routing = Some(routing);

        self.deactivate(&mut record, &previous);
        self.activate(&mut record);
        if let Some(version) = version_mut(&mut record, self.build()) {
            version.last_current_ns = self.now_ns;
        }
        Ok((Some(record), reply))
    }

    /// Begins, changes or ends the ramp. A version that stops ramping begins to drain.
    fn set_ramping(
        &self,
        stored: Option<DeploymentRecord>,
        set: &SetRampingBuild,
    ) -> Result<ChangeOutcome, Refusal> {
        // With `may_be_new`, a deployment or a version that does not exist yet is created.
        let mut record = self.deployment_to_route(stored, set.may_be_new)?;
        let mut routing = record.routing.clone().unwrap_or_default();
        let before = routing.ramp.clone();
        let ramp = if set.ends {
            None
        } else {
            Some(DeploymentRamp {
                build_id: self.build().into(),
                percentage: set.percentage,
            })
        };
        let reply = DeploymentChanged {
            previous_build_id: before.as_ref().map(|ramp| ramp.build_id.clone()),
            previous_percentage: before.as_ref().map_or(0.0, |ramp| ramp.percentage),
            ..DeploymentChanged::default()
        };

        // A retry succeeds before its conflict token, which the first attempt made stale, is checked.
        let is_same = before == ramp;
        if is_same && record.last_modifier == self.request.identity {
            return Ok((Some(record), reply));
        }

        self.check_token(&record)?;
        if ramp.is_some() && routing.current_build_id == self.build() {
            let version = Some(self.version()).filter(|version| !version.build.is_empty());
            return Err(Refusal::AlreadyCurrent(old_string(version.as_ref())));
        }
        self.ensure_version(&mut record, set.may_be_new)?;
        // If the deployment has a manager, only that identity may change its routing.
        self.check_manager(&record)?;
        let build_of =
            |ramp: &Option<DeploymentRamp>| ramp.as_ref().map(|ramp| ramp.build_id.clone());
        let is_other_build = build_of(&before) != build_of(&ramp);
        if is_other_build && ramp.is_some() {
            // The version must have each task queue of the current version that is still busy.
            self.check_queues(&record, &set.busy_queues, "ramping")?;
        }

        self.record_modifier(&mut record);
        if is_same {
            return Ok((Some(record), reply));
        }

        routing.revision += 1;
        routing.percentage_changed_ns = self.now_ns;
        if is_other_build {
            routing.ramp_changed_ns = self.now_ns;
        }
        let is_ramping = ramp.is_some();
        routing.ramp = ramp;
        record.routing = Some(routing);

        if is_other_build && let Some(before) = before {
            self.deactivate(&mut record, &before.build_id);
        }
        if is_ramping {
            self.activate(&mut record);
        }
        Ok((Some(record), reply))
    }

    /// Records that the change's version, if it names one, is now current or ramping. That ends its drainage.
    fn activate(&self, record: &mut DeploymentRecord) {
        let Some(version) = version_mut(record, self.build()) else {
            return;
        };

        if version.first_activation_ns == 0 {
            version.first_activation_ns = self.now_ns;
        }
        version.awaits_workers = false;
        version.last_deactivation_ns = 0;
        version.routing_changed_ns = self.now_ns;
        version.drainage = None;
    }

    /// Records that a version is no longer current or ramping, and begins its drainage.
    fn deactivate(&self, record: &mut DeploymentRecord, build: &str) {
        let Some(version) = version_mut(record, build) else {
            return;
        };
        version.last_deactivation_ns = self.now_ns;
        version.routing_changed_ns = self.now_ns;
        version.drainage = Some(self.new_drainage());
    }

    /// A drainage that begins now.
    fn new_drainage(&self) -> DeploymentDrainage {
        DeploymentDrainage {
            is_drained: false,
            changed_ns: self.now_ns,
            checked_ns: self.now_ns,
        }
    }

    /// Sets the manager, or removes it if `manager` is empty. The caller need not be the present manager.
    fn set_manager(
        &self,
        mut record: DeploymentRecord,
        manager: &str,
    ) -> Result<ChangeOutcome, Refusal> {
        let reply = DeploymentChanged {
            previous_manager: record.manager.clone(),
            ..DeploymentChanged::default()
        };
        if record.manager == manager && record.last_modifier == self.request.identity {
            return Ok((Some(record), reply));
        }

        self.check_token(&record)?;
        self.record_modifier(&mut record);
        record.manager = manager.into();
        Ok((Some(record), reply))
    }

    /// Adds and removes entries of a version's metadata. An entry that is named for both is removed.
    fn update_metadata(
        &self,
        mut record: DeploymentRecord,
        update: &UpdateBuildMetadata,
    ) -> Result<ChangeOutcome, Refusal> {
        let version = version_mut(&mut record, self.build()).ok_or(Refusal::NoVersion)?;
        version.metadata.extend(update.upserted.clone());
        version
            .metadata
            .retain(|name, _| !update.removed.contains(name));

        let size = metadata_size(version);
        if size > METADATA_BYTES_MAX {
            let version = self.version().to_string();
            return Err(Refusal::MetadataTooLarge {
                version,
                size,
                max: METADATA_BYTES_MAX,
            });
        }

        version.last_modifier = self.request.identity.clone();
        let metadata = version.metadata.clone();
        Ok((
            Some(record),
            DeploymentChanged {
                metadata,
                ..DeploymentChanged::default()
            },
        ))
    }

    /// Deletes a version that is not in use, has no pollers, and is not draining unless `skips_drainage`.
    /// Deleting one that does not exist succeeds. If the deployment has a manager, all other identities are refused.
    fn delete_version(
        &self,
        mut record: DeploymentRecord,
        skips_drainage: bool,
    ) -> Result<ChangeOutcome, Refusal> {
        self.check_manager(&record)?;
        let Some(at) = record
            .versions
            .iter()
            .position(|version| version.build_id == self.build())
        else {
            return Ok((Some(record), DeploymentChanged::default()));
        };

        let version = self.version().to_string();
        if is_in_use(&record, self.build()) {
            return Err(Refusal::InUse(version));
        }
        if !skips_drainage && is_draining(&record.versions[at]) {
            return Err(Refusal::Draining(version));
        }
        let has_pollers = self
            .request
            .polled_build_ids
            .iter()
            .any(|build| build == self.build());
        if has_pollers {
            return Err(Refusal::HasPollers(version));
        }

        record.versions.remove(at);
        Ok((Some(record), DeploymentChanged::default()))
    }

    /// Records the result of a search for workflows that are pinned to a draining version. A result from an
    /// earlier drainage of the version is ignored.
    fn record_drainage_check(
        &self,
        mut record: DeploymentRecord,
        look: &LookForPinned,
    ) -> DeploymentRecord {
        let drainage =
            version_mut(&mut record, self.build()).and_then(|version| version.drainage.as_mut());
        if let Some(drainage) = drainage
            && !drainage.is_drained
            && drainage.changed_ns == look.draining_since_ns
        {
            drainage.checked_ns = self.now_ns;
            if look.found_none {
                drainage.is_drained = true;
                drainage.changed_ns = self.now_ns;
            }
        }
        record
    }

    /// Replaces the deployment by a migration's copy, or removes an earlier copy. Returns the new record.
    fn import(
        &self,
        stored: Option<DeploymentRecord>,
        import: &ImportDeployment,
    ) -> Result<Option<DeploymentRecord>, Refusal> {
        // A copy has the migration's identity as its request id. A deployment that was made at the target is not removed.
        if import.record.is_empty() {
            return Ok(stored.filter(|record| record.request_id != IDENTITY));
        }

        let decoded = DeploymentRecord::decode(import.record.clone())
            .map_err(|_| CopyProblem::Invalid("the record cannot be read"))?;
        let earlier = stored.unwrap_or_default();
        let mut copy = DeploymentRecord {
            namespace_id: earlier.namespace_id.clone(),
            name: self.request.name.clone(),
            revision: earlier.revision,
            token: earlier.token,
            request_id: IDENTITY.into(),
            by_polls: false,
            ..decoded
        };
        check_copy(&copy, self.others, self.limits)?;

        // Copied runs may know the earlier revision, and would ignore a routing with a lower one.
        let earlier_revision = earlier
            .routing
            .as_ref()
            .map_or(0, |routing| routing.revision);
        let routing = copy.routing.get_or_insert_default();
        routing.revision = routing.revision.max(earlier_revision);

        if copy.routing != earlier.routing || copy.manager != earlier.manager {
            copy.token += 1;
        }
        Ok(Some(copy))
    }

    /// Records that a workflow was pinned to a version. One that was drained or inactive begins to drain.
    fn pin(&self, mut record: DeploymentRecord) -> DeploymentRecord {
        if !is_in_use(&record, self.build())
            && let Some(version) = version_mut(&mut record, self.build())
            && !is_draining(version)
        {
            version.drainage = Some(self.new_drainage());
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::log::{DeleteBuild, Empty};
    use mainstay_api::temporal::enums::v1::WorkerDeploymentVersionStatus as Status;

    use super::*;
    use crate::status_of;

    /// A deployment that changes one after the other.
    #[derive(Default)]
    struct Deployment {
        stored: Option<DeploymentRecord>,
        now_ns: i64,
        limits: DeploymentLimits,
        polled: Vec<String>,
        token: Vec<u8>,
    }

    impl Deployment {
        /// Versions whose workers poll "q" for workflow tasks.
        fn polled_by(builds: &[&str]) -> Self {
            let mut deployment = Self::default();
            builds
                .iter()
                .for_each(|build| deployment.poll(build, "q").unwrap());
            deployment
        }

        fn change(
            &mut self,
            who: &str,
            build: &str,
            change: Change,
        ) -> Result<DeploymentChanged, Refusal> {
            self.now_ns += 1;
            let asked = ChangeDeployment {
                name: "d".into(),
                build_id: build.into(),
                identity: who.into(),
                request_id: who.into(),
                limits: Some(self.limits),
                polled_build_ids: self.polled.clone(),
                conflict_token: std::mem::take(&mut self.token).into(),
                change: Some(change),
            };
            let (decision, answer) = decide(self.stored.clone(), &asked, &[], self.now_ns)?;
            match decision {
                Decision::Kept => {}
                Decision::Put(record) => {
                    let before = self.stored.as_ref().map_or(0, |record| record.revision);
                    assert_eq!(record.revision, before + 1);
                    self.stored = Some(*record);
                }
                Decision::Removed => self.stored = None,
            }
            Ok(answer)
        }

        fn poll(&mut self, build: &str, queue: &str) -> Result<(), Refusal> {
            let poll = DeploymentPoll {
                task_queue: queue.into(),
                r#type: TaskQueueType::Workflow as i32,
            };
            self.change("", build, Change::Poll(poll)).map(drop)
        }

        fn set_current(&mut self, who: &str, build: &str) -> Result<DeploymentChanged, Refusal> {
            self.change(who, build, Change::SetCurrent(SetCurrentBuild::default()))
        }

        fn ramp(&mut self, build: &str, percentage: f32) -> Result<DeploymentChanged, Refusal> {
            let ends = build.is_empty() && percentage == 0.0;
            self.change(
                "me",
                build,
                Change::SetRamping(SetRampingBuild {
                    ends,
                    percentage,
                    ..Default::default()
                }),
            )
        }

        fn routing(&self) -> DeploymentRouting {
            self.stored.clone().unwrap().routing.unwrap()
        }

        fn statuses(&self) -> Vec<Status> {
            let stored = self.stored.as_ref().unwrap();
            stored
                .versions
                .iter()
                .map(|version| status_of(stored, version))
                .collect()
        }

        fn look(&mut self, build: &str, found_none: bool) {
            let stored = self.stored.as_ref().unwrap();
            let version = stored
                .versions
                .iter()
                .find(|version| version.build_id == build)
                .unwrap();
            let draining_since_ns = version.drainage.map_or(0, |drainage| drainage.changed_ns);
            self.change(
                "",
                build,
                Change::Look(LookForPinned {
                    draining_since_ns,
                    found_none,
                }),
            )
            .unwrap();
        }
    }

    #[test]
    fn a_poll_makes_what_is_missing_once() {
        let mut deployment = Deployment::polled_by(&["1"]);
        let stored = deployment.stored.clone();
        deployment.poll("1", "q").unwrap();
        assert_eq!(deployment.stored, stored, "nothing is written");
        deployment.poll("1", "a").unwrap();
        let queues = &deployment.stored.as_ref().unwrap().versions[0].queues;
        assert_eq!(
            queues
                .iter()
                .map(|queue| queue.name.as_str())
                .collect::<Vec<_>>(),
            ["a", "q"]
        );
        assert_eq!(deployment.statuses(), [Status::Inactive]);
        let again = deployment
            .change("me", "", Change::Create(Empty {}))
            .unwrap_err();
        assert!(
            again
                .to_string()
                .ends_with("already exists (auto-created from worker polls)")
        );
    }

    #[test]
    fn the_same_request_makes_nothing_twice() {
        let mut deployment = Deployment::default();
        let made = deployment
            .change("me", "", Change::Create(Empty {}))
            .unwrap();
        assert_eq!(
            deployment
                .change("me", "", Change::Create(Empty {}))
                .unwrap(),
            made
        );
        assert!(matches!(
            deployment.change("you", "", Change::Create(Empty {})),
            Err(Refusal::DeploymentExists { .. })
        ));
        let create = Change::CreateVersion(Empty {});
        deployment.change("me", "1", create.clone()).unwrap();
        deployment.change("me", "1", create.clone()).unwrap();
        assert_eq!(
            deployment.change("you", "1", create),
            Err(Refusal::VersionExists("d.1".into()))
        );
        assert_eq!(deployment.statuses(), [Status::Created]);
        deployment.poll("1", "q").unwrap();
        assert_eq!(deployment.statuses(), [Status::Inactive]);
    }

    #[test]
    fn a_new_current_version_lets_the_former_drain() {
        let mut deployment = Deployment::polled_by(&["1", "2"]);
        assert_eq!(
            deployment
                .set_current("me", "1")
                .unwrap()
                .previous_build_id
                .as_deref(),
            Some("")
        );
        assert_eq!(
            deployment
                .set_current("me", "2")
                .unwrap()
                .previous_build_id
                .as_deref(),
            Some("1")
        );
        assert_eq!(deployment.statuses(), [Status::Draining, Status::Current]);
        deployment.look("1", false);
        assert_eq!(deployment.statuses()[0], Status::Draining);
        deployment.look("1", true);
        assert_eq!(deployment.statuses()[0], Status::Drained);
        deployment.change("", "1", Change::Pin(Empty {})).unwrap();
        assert_eq!(
            deployment.statuses()[0],
            Status::Draining,
            "a workflow was pinned to it"
        );
        deployment.set_current("me", "1").unwrap();
        let version = deployment.stored.clone().unwrap().versions.remove(0);
        assert_eq!((version.drainage, version.last_deactivation_ns), (None, 0));
        assert!(version.first_activation_ns < version.last_current_ns);
        assert_eq!(deployment.routing().revision, 3);
    }

    #[test]
    fn a_late_look_does_not_end_another_drainage() {
        let mut deployment = Deployment::polled_by(&["1", "2"]);
        deployment.set_current("me", "1").unwrap();
        deployment.set_current("me", "2").unwrap();
        let since = deployment.stored.as_ref().unwrap().versions[0]
            .drainage
            .unwrap()
            .changed_ns;
        deployment.set_current("me", "1").unwrap();
        deployment.set_current("me", "2").unwrap();
        let late = LookForPinned {
            draining_since_ns: since,
            found_none: true,
        };
        deployment.change("", "1", Change::Look(late)).unwrap();
        assert_eq!(deployment.statuses()[0], Status::Draining);
    }

    #[test]
    fn what_changes_nothing_needs_no_token_but_is_signed() {
        let mut deployment = Deployment::polled_by(&["1", "2"]);
        let first = deployment.set_current("me", "1").unwrap().conflict_token;
        deployment.token = b"rubbish".to_vec();
        assert_eq!(
            deployment.set_current("me", "1").unwrap().conflict_token,
            first
        );
        let signed = deployment.set_current("you", "1").unwrap().conflict_token;
        assert_ne!(signed, first);
        assert_eq!(
            (
                deployment.routing().revision,
                deployment.stored.clone().unwrap().last_modifier
            ),
            (1, "you".into())
        );
        deployment.token = first.to_vec();
        assert_eq!(deployment.set_current("me", "2"), Err(Refusal::Changed));
        deployment.token = signed.to_vec();
        deployment.set_current("me", "2").unwrap();
    }

    #[test]
    fn a_ramp_begins_grows_moves_and_ends() {
        let mut deployment = Deployment::polled_by(&["1", "2", "3"]);
        assert_eq!(
            deployment.ramp("", 5.0),
            Err(Refusal::AlreadyCurrent("__unversioned__".into()))
        );
        deployment.set_current("me", "1").unwrap();
        assert_eq!(
            deployment.ramp("1", 0.0),
            Err(Refusal::AlreadyCurrent("d.1".into()))
        );
        assert_eq!(deployment.ramp("2", 5.0).unwrap().previous_build_id, None);
        let begun = deployment.routing();
        assert_eq!(deployment.ramp("2", 30.5).unwrap().previous_percentage, 5.0);
        let grown = deployment.routing();
        assert_eq!(grown.ramp_changed_ns, begun.ramp_changed_ns);
        assert!(grown.percentage_changed_ns > begun.percentage_changed_ns);
        deployment.ramp("3", 0.0).unwrap();
        assert_eq!(
            deployment.statuses(),
            [Status::Current, Status::Draining, Status::Ramping]
        );
        deployment.set_current("me", "2").unwrap();
        assert_eq!(
            deployment.statuses(),
            [Status::Draining, Status::Current, Status::Ramping],
            "the ramp stays"
        );
        deployment.set_current("me", "3").unwrap();
        assert_eq!(
            (deployment.routing().ramp, deployment.statuses()[2]),
            (None, Status::Current),
            "it has arrived"
        );
        deployment.ramp("", 20.0).unwrap();
        deployment.set_current("me", "").unwrap();
        assert_eq!(
            deployment.routing().ramp,
            None,
            "that of workers without a version has arrived, too"
        );
        deployment.ramp("1", 1.0).unwrap();
        assert_eq!(
            deployment
                .ramp("", 0.0)
                .unwrap()
                .previous_build_id
                .as_deref(),
            Some("1")
        );
        assert_eq!(deployment.statuses(), [Status::Draining; 3]);
    }

    #[test]
    fn only_the_manager_changes_the_routing() {
        let mut deployment = Deployment::polled_by(&["1"]);
        deployment
            .change("boss", "", Change::SetManager("boss".into()))
            .unwrap();
        assert!(matches!(
            deployment.set_current("me", "1"),
            Err(Refusal::Managed { .. })
        ));
        let delete = Change::DeleteVersion(DeleteBuild::default());
        assert!(matches!(
            deployment.change("me", "1", delete),
            Err(Refusal::Managed { .. })
        ));
        deployment.set_current("boss", "1").unwrap();
        let freed = deployment
            .change("me", "", Change::SetManager(String::new()))
            .unwrap();
        assert_eq!(freed.previous_manager, "boss");
        deployment.set_current("me", "").unwrap();
    }

    #[test]
    fn busy_queues_are_not_left_behind() {
        let mut deployment = Deployment::polled_by(&["1"]);
        deployment.set_current("me", "1").unwrap();
        deployment.poll("2", "other").unwrap();
        let left = left_behind(deployment.stored.as_ref().unwrap(), "2");
        assert_eq!(
            left.iter()
                .map(|queue| queue.task_queue.as_str())
                .collect::<Vec<_>>(),
            ["q"]
        );
        let set = SetCurrentBuild {
            may_be_new: false,
            busy_queues: left,
        };
        let refused = deployment
            .change("me", "2", Change::SetCurrent(set))
            .unwrap_err();
        assert!(
            refused
                .to_string()
                .starts_with("proposed current version 'd:2' is missing active task queues")
        );
        deployment.set_current("me", "2").unwrap();
    }

    #[test]
    fn a_version_is_made_for_a_change_that_says_so() {
        let mut deployment = Deployment::default();
        assert_eq!(
            deployment.set_current("me", "1"),
            Err(Refusal::NoDeployment("d".into()))
        );
        let set = Change::SetCurrent(SetCurrentBuild {
            may_be_new: true,
            busy_queues: Vec::new(),
        });
        deployment.change("me", "1", set).unwrap();
        assert_eq!(deployment.statuses(), [Status::Current]);
        assert!(matches!(
            deployment.set_current("me", "2"),
            Err(Refusal::NoBuild { .. })
        ));
    }

    #[test]
    fn versions_go_when_nobody_needs_them() {
        let mut deployment = Deployment::polled_by(&["1", "2"]);
        let delete = |skips_drainage| Change::DeleteVersion(DeleteBuild { skips_drainage });
        deployment.set_current("me", "1").unwrap();
        assert_eq!(
            deployment.change("me", "1", delete(true)),
            Err(Refusal::InUse("d:1".into()))
        );
        deployment.set_current("me", "2").unwrap();
        assert_eq!(
            deployment.change("me", "1", delete(false)),
            Err(Refusal::Draining("d:1".into()))
        );
        deployment.polled = vec!["1".into()];
        assert_eq!(
            deployment.change("me", "1", delete(true)),
            Err(Refusal::HasPollers("d:1".into()))
        );
        deployment.polled.clear();
        deployment.change("me", "1", delete(true)).unwrap();
        deployment
            .change("me", "1", delete(true))
            .expect("it is gone already");
        assert_eq!(
            deployment.change("me", "", Change::Delete(Empty {})),
            Err(Refusal::HasVersions)
        );
        deployment.set_current("me", "").unwrap();
        deployment.change("me", "2", delete(true)).unwrap();
        deployment
            .change("me", "", Change::Delete(Empty {}))
            .unwrap();
        deployment
            .change("me", "", Change::Delete(Empty {}))
            .expect("it is gone already");
        assert_eq!(deployment.stored, None);
    }

    #[test]
    fn limits_are_met_in_temporals_words() {
        let mut deployment = Deployment::polled_by(&["1", "2"]);
        deployment.limits = DeploymentLimits {
            deployments: 1,
            versions: 2,
            queues: 1,
            versions_of_queue: 2,
        };
        deployment.set_current("me", "1").unwrap();
        deployment.polled = vec!["2".into()];
        let refused = deployment.poll("3", "a").unwrap_err().to_string();
        assert_eq!(
            refused,
            "cannot add version d.3 since maximum number of versions (2) have been registered in the deployment"
        );
        deployment.polled.clear();
        deployment.poll("3", "a").expect("nobody needs the second");
        let builds: Vec<_> = deployment
            .stored
            .as_ref()
            .unwrap()
            .versions
            .iter()
            .map(|v| v.build_id.clone())
            .collect();
        assert_eq!(builds, ["1", "3"]);
        let refused = deployment.poll("3", "b").unwrap_err().to_string();
        assert_eq!(
            refused,
            "cannot add task queue b since maximum number of task queues (1) have been registered in deployment"
        );
        let asked = ChangeDeployment {
            change: Some(Change::Create(Empty {})),
            ..ChangeDeployment::default()
        };
        let limited = ChangeDeployment {
            limits: Some(deployment.limits),
            ..asked
        };
        let others = [deployment.stored.clone().unwrap()];
        assert_eq!(
            decide(None, &limited, &others, 1),
            Err(Refusal::TooManyDeployments(1))
        );
        deployment.limits.versions_of_queue = 1;
        deployment.limits.versions = 9;
        assert_eq!(
            deployment.poll("4", "q"),
            Err(Refusal::TooManyVersionsOfQueue(1))
        );
    }

    #[test]
    fn people_keep_notes_with_versions() {
        let mut deployment = Deployment::polled_by(&["1"]);
        let payload = |size: usize| mainstay_api::temporal::common::v1::Payload {
            data: vec![7; size].into(),
            ..Default::default()
        };
        let update = |upserted: &[(&str, usize)], removed: &[&str]| {
            Change::UpdateMetadata(UpdateBuildMetadata {
                upserted: upserted
                    .iter()
                    .map(|(name, size)| ((*name).into(), payload(*size)))
                    .collect(),
                removed: removed.iter().map(|name| (*name).into()).collect(),
            })
        };
        let kept = deployment
            .change("me", "1", update(&[("a", 1), ("b", 2)], &["a", "none"]))
            .unwrap()
            .metadata;
        assert_eq!(kept.into_keys().collect::<Vec<_>>(), ["b"]);
        let refused = deployment
            .change("me", "1", update(&[("c", METADATA_BYTES_MAX)], &[]))
            .unwrap_err();
        assert!(matches!(refused, Refusal::MetadataTooLarge { .. }));
        assert_eq!(
            deployment.change("me", "2", update(&[], &["a"])),
            Err(Refusal::NoVersion)
        );
    }
}
