//! Namespaces: register, describe, list, update, deprecate.

use std::collections::BTreeMap;

use mainstay_api::close_rules::mentions_rules;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::{ArchivalState, NamespaceState, ReplicationState};
use mainstay_api::temporal::namespace::v1::{
    NamespaceConfig, NamespaceInfo, UpdateNamespaceInfo,
    namespace_info::{Capabilities, Limits},
};
use mainstay_api::temporal::replication::v1::{
    ClusterReplicationConfig, NamespaceReplicationConfig,
};
use mainstay_api::temporal::workflowservice::v1::{
    DeprecateNamespaceRequest, DeprecateNamespaceResponse, DescribeNamespaceRequest,
    DescribeNamespaceResponse, ListNamespacesRequest, ListNamespacesResponse,
    RegisterNamespaceRequest, RegisterNamespaceResponse, UpdateNamespaceRequest,
    UpdateNamespaceResponse,
};
use mainstay_base::limits::{LIST_PAGE_SIZE_MAX, NAMESPACE_SIZE_MAX};
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{Knob, RunId, Timestamp};
use mainstay_engine::Error;
use mainstay_node::namespace_record::{LOST_WORKER_TIMEOUT, ensure_notice_secret, user_data_size};
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use mainstay_visibility::parse_duration;
use prost_types::Duration;

use super::{Call, Frontend, archival, redaction};
use crate::operator::{aliases, update_aliases};
use crate::status::{CallResult, invalid};
use crate::validate::{self};

/// The one cluster's name.
pub(crate) const CLUSTER: &str = "active";
/// Name and id of the namespace that belongs to the server.
pub(crate) const SYSTEM_NAMESPACE: &str = "temporal-system";
const SYSTEM_NAMESPACE_ID: &str = "32049b68-7872-4094-8e63-d0dd59896a83";
const RETENTION_MIN: Knob<i64> =
    Knob::new("namespace: shortest retention", 3600 * SECOND, &[SECOND]);
/// A longer retention is cut to a hundred years.
pub(crate) const RETENTION_MAX: i64 = 876_000 * 3600 * SECOND;
/// The longest timeout of a silent worker. A node remembers a worker for five minutes.
const LOST_WORKER_TIMEOUT_MAX: i64 = 240 * SECOND;
const PAGE_SIZE_MAX: usize = 1_000;
/// What a description has beyond its namespace's record, in bytes.
const DESCRIPTION_OVERHEAD: usize = 256;
/// How often a change is attempted while others change the same namespace, and the pause between two attempts.
const CHANGE_TRIES: u32 = 20;
const CHANGE_PAUSE: Knob<std::time::Duration> = Knob::near(
    "frontend workflow service namespaces: change pause",
    std::time::Duration::from_millis(20),
);
/// Temporal's limit for all pages of a completion together. It is shown for a namespace in which pages are off.
const COMPLETION_SIZE_MAX: i64 = 40 << 20;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Validates and creates a namespace. Global namespaces are refused.
    pub(super) async fn register_namespace(
        &self,
        call: Call<RegisterNamespaceRequest>,
    ) -> CallResult<RegisterNamespaceResponse> {
        let request = call.request;
        name_is_set(&request.namespace)?;
        validate::length("Namespace", &request.namespace)?;
        validate::search_attributes::filter_rules(&request.data, self.service.feature_level())?;
        let retention_ns = retention(
            request.workflow_execution_retention_period.as_ref(),
            self.retention_min_ns(),
        )?;
        if request.is_global_namespace {
            return Err(invalid("Cannot register global namespace when not enabled"));
        }
        check_clusters(&request.active_cluster_name, &request.clusters)?;

        let mut base = NamespaceRecord::default();
        let states = [
            request.history_archival_state(),
            request.visibility_archival_state(),
        ];
        archival::update(
            &mut base,
            self.archival_address(),
            states,
            [
                &request.history_archival_uri,
                &request.visibility_archival_uri,
            ],
        )?;

        if self.namespace_by_name(&request.namespace).is_some() {
            return Err(Error::NamespaceAlreadyExists(format!(
                "Namespace \"{}\" already exists",
                request.namespace
            ))
            .into());
        }

        // The namespace's data may set after how long the attempts of a silent worker are retried. 0 means never.
        let record = NamespaceRecord {
            lost_worker_timeout_ns: self.lost_worker_timeout(&request.data)?.unwrap_or_default(),
            id: RunId::from_random(R::random()).to_string(),
            name: request.namespace,
            state: NamespaceState::Registered as i32,
            description: request.description,
            owner_email: request.owner_email,
            data: request.data,
            retention_ns,
            created_ns: R::wall_clock().as_nanos(),
            ..base
        };
        check_size(&record)?;
        validate::close_rules::change(&BTreeMap::new(), &record.data, &record.id, &self.service)?;

        let stored = self.service.put_namespace(record).await?;
        self.audit_namespace_change(None, &stored);
        Ok(RegisterNamespaceResponse::default())
    }

    /// Describes the namespace that the request names, either by name or by id.
    pub(super) async fn describe_namespace(
        &self,
        call: Call<DescribeNamespaceRequest>,
    ) -> CallResult<DescribeNamespaceResponse> {
        let request = &call.request;
        let (namespace, name_or_id) = match (request.namespace.as_str(), request.id.as_str()) {
            ("", "") => return Err(invalid("Namespace not set on request.")),
            ("", id) => (self.namespace_with_id(id), id),
            (name, "") => (self.namespace_by_name(name), name),
            _ => {
                return Err(invalid(
                    "GetNamespace operation failed. Both ID and Name specified in request.",
                ));
            }
        };
        let namespace = namespace.ok_or_else(|| self.service.no_namespace(name_or_id))?;

        let mut described = self.describe_for(&call, &namespace);
        // Some releases of SDKs must not be told that the server ends the polls of a worker that shuts down.
        if let Some(capabilities) = described
            .namespace_info
            .as_mut()
            .and_then(|info| info.capabilities.as_mut())
        {
            capabilities.worker_poll_complete_on_shutdown = call.may_leave_polls;
        }
        Ok(described)
    }

    /// Lists the namespaces in which the caller has a role, in the order of their names. A page token is the last name of
    /// the previous page.
    pub(super) async fn list_namespaces(
        &self,
        call: Call<ListNamespacesRequest>,
    ) -> CallResult<ListNamespacesResponse> {
        let request = &call.request;
        let includes_deleted = request
            .namespace_filter
            .is_some_and(|filter| filter.include_deleted);

        let mut listed = self.service.namespaces();
        let has_system_namespace = listed
            .iter()
            .any(|namespace| namespace.name == SYSTEM_NAMESPACE);
        if !has_system_namespace {
            listed.push(system_namespace());
        }

        listed.retain(|namespace| {
            let is_after_token = namespace.name.as_bytes() > &request.next_page_token[..];
            is_after_token && (includes_deleted || namespace.state() != NamespaceState::Deleted)
        });
        if let Some(caller) = &call.caller {
            listed.retain(|namespace| !caller.rights_in(&namespace.name).is_none());
        }
        listed.sort_by(|one, other| one.name.cmp(&other.name));

        let size = page_length(&listed, request.page_size);
        let has_more = listed.len() > size;
        listed.truncate(size);
        let next = match listed.last() {
            Some(last) if has_more => last.name.clone().into_bytes(),
            _ => Vec::new(),
        };

        let namespaces = listed
            .iter()
            .map(|namespace| self.describe_for(&call, namespace))
            .collect();
        Ok(ListNamespacesResponse {
            namespaces,
            next_page_token: next.into(),
        })
    }

    /// Applies an update to a namespace's record, and returns the new description.
    pub(super) async fn update_namespace(
        &self,
        call: Call<UpdateNamespaceRequest>,
    ) -> CallResult<UpdateNamespaceResponse> {
        let request = call.request;
        name_is_set(&request.namespace)?;
        if let Some(info) = &request.update_info {
            validate::search_attributes::filter_rules(&info.data, self.service.feature_level())?;
        }

        // After this timeout the attempts of a silent worker are retried. It is given as a key in the namespace's data.
        // `None` leaves it as it is.
        let lost_worker_timeout_ns = match &request.update_info {
            Some(info) => self.lost_worker_timeout(&info.data)?,
            None => None,
        };

        let change = |record: &mut NamespaceRecord| {
            if let Some(timeout_ns) = lost_worker_timeout_ns {
                record.lost_worker_timeout_ns = timeout_ns;
            }
            if let Some(info) = &request.update_info {
                validate::close_rules::change(&record.data, &info.data, &record.id, &self.service)?;
            }
            update(record, &request, R::wall_clock(), self.retention_min_ns())?;
            ensure_notice_secret::<R>(record, self.service.feature_level());

            let Some(config) = &request.config else {
                return Ok(());
            };
            let states = [
                config.history_archival_state(),
                config.visibility_archival_state(),
            ];
            archival::update(
                record,
                self.archival_address(),
                states,
                [
                    &config.history_archival_uri,
                    &config.visibility_archival_uri,
                ],
            )
        };

        let stored = self.change_namespace(&request.namespace, change).await?;
        let sets_rules = request
            .update_info
            .as_ref()
            .is_some_and(|info| mentions_rules(&info.data));
        if stored.archival() == ArchivalState::Enabled || sets_rules {
            // From the response on, no leader may delete a run that is not in archival yet, or close one by an old rule.
            self.service
                .put_namespace_into_shards(stored.clone())
                .await?;
        }

        let DescribeNamespaceResponse {
            namespace_info,
            config,
            replication_config,
            failover_version,
            ..
        } = self.describe(&stored);
        Ok(UpdateNamespaceResponse {
            namespace_info,
            config,
            replication_config,
            failover_version,
            is_global_namespace: false,
        })
    }

    pub(super) async fn deprecate_namespace(
        &self,
        call: Call<DeprecateNamespaceRequest>,
    ) -> CallResult<DeprecateNamespaceResponse> {
        let name = call.request.namespace;
        name_is_set(&name)?;

        let deprecate = |record: &mut NamespaceRecord| {
            record.state = NamespaceState::Deprecated as i32;
            Ok(())
        };
        self.change_namespace(&name, deprecate).await?;
        Ok(DeprecateNamespaceResponse::default())
    }

    /// The shortest retention that a namespace may have. A configured one is at least a second.
    fn retention_min_ns(&self) -> i64 {
        let configured = self
            .config
            .retention_min
            .get()
            .map(|least| i64::try_from(least.as_nanos()).unwrap_or(i64::MAX));
        configured.map_or(RETENTION_MIN.get(), |least| least.max(SECOND))
    }

    /// Like [`parse_lost_worker_timeout`], but fails if the cluster's feature level has no such timeout.
    fn lost_worker_timeout(&self, data: &BTreeMap<String, String>) -> CallResult<Option<i64>> {
        let parsed = parse_lost_worker_timeout(data);
        if !matches!(parsed, Ok(None | Some(0))) {
            self.require_activity_controls(LOST_WORKER_TIMEOUT)?;
        }
        parsed
    }

    /// Reads a namespace by its name, applies `change`, and stores the result. `change` may be called several times.
    pub(crate) async fn change_namespace(
        &self,
        name: &str,
        change: impl Fn(&mut NamespaceRecord) -> CallResult<()>,
    ) -> CallResult<Namespace> {
        // A stale record could look as if the change had been made already.
        self.service.catch_up_on_namespaces().await?;
        let read = self
            .namespace_by_name(name)
            .ok_or_else(|| self.service.no_namespace(name))?;
        self.change_read_namespace(&read, change).await
    }

    /// Applies `change` to a namespace that was read, and stores the result. That is retried with the current record if
    /// another call has changed it in between. The namespace is followed by its id, since a deletion frees the name for
    /// another one.
    pub(crate) async fn change_read_namespace(
        &self,
        read: &NamespaceRecord,
        change: impl Fn(&mut NamespaceRecord) -> CallResult<()>,
    ) -> CallResult<Namespace> {
        let gone = || self.service.no_namespace(&read.name);
        let mut attempts_left = CHANGE_TRIES;
        // What the last attempt tried to store, and the record that it would have replaced.
        let mut proposed = None;
        let mut replaced: Option<Namespace> = None;

        loop {
            let current = self.namespace_with_id(&read.id).ok_or_else(gone)?;

            // The last attempt has succeeded, and its response was lost. The change must not be applied again: a second
            // removal would be refused, since there is nothing left to remove.
            if proposed.as_ref() == Some(&*current) {
                self.audit_namespace_change(replaced.as_deref(), &current);
                return Ok(current);
            }

            let mut record = (*current).clone();
            change(&mut record)?;
            if record == *current {
                return Ok(current);
            }

            // The name was given up meanwhile, as by a deletion.
            if current.name != read.name {
                return Err(gone().into());
            }
            if record.state() == NamespaceState::Deleted {
                self.check_deletion(&current)?;
            } else if user_data_size(&record) > user_data_size(&current) {
                // Only growth is checked, so a record that an earlier release let grow too large can still be changed.
                check_size(&record)?;
            }

            attempts_left -= 1;
            proposed = Some(NamespaceRecord {
                revision: record.revision + 1,
                ..record.clone()
            });
            match self.service.put_namespace(record).await {
                // The error is temporary. With `DiscardPending`, the replicas have yet to confirm that an earlier
                // command was discarded.
                Err(Error::Unavailable(_) | Error::DiscardPending) if attempts_left > 0 => {
                    replaced = Some(current);
                    R::sleep(CHANGE_PAUSE.get()).await;
                }
                answer => {
                    let stored = answer?;
                    self.audit_namespace_change(Some(&current), &stored);
                    return Ok(stored);
                }
            }
        }
    }

    /// Refuses the deletion of a namespace that must stay. It is called for any change that leaves the state as
    /// deleted, since `UpdateNamespace` can delete too.
    fn check_deletion(&self, namespace: &NamespaceRecord) -> CallResult<()> {
        let refusal = if namespace.name == SYSTEM_NAMESPACE {
            "unable to delete system namespace".into()
        } else if let Some(endpoint) = self
            .service
            .nexus_endpoints()
            .from("")
            .find(|endpoint| endpoint.namespace_id == namespace.id)
        {
            format!(
                "cannot delete a namespace that is a target of a Nexus endpoint {}",
                endpoint.name
            )
        } else if self
            .config
            .protected_namespaces
            .get()
            .contains(&namespace.name)
        {
            format!("namespace {} is protected from deletion", namespace.name)
        } else {
            return Ok(());
        };
        Err(Error::FailedPrecondition(refusal).into())
    }

    /// The namespace with this name, in any state. The system namespace always exists.
    pub(crate) fn namespace_by_name(&self, name: &str) -> Option<Namespace> {
        let system = || (name == SYSTEM_NAMESPACE).then(system_namespace);
        self.service.namespace(name).or_else(system)
    }

    /// The namespace with this id, in any state. The system namespace always exists.
    pub(crate) fn namespace_with_id(&self, id: &str) -> Option<Namespace> {
        let system = || (id == SYSTEM_NAMESPACE_ID).then(system_namespace);
        self.service.namespace_by_id(id).or_else(system)
    }
}

/// How many of these namespaces make the next page: no more than requested, and than fit into a response, but at least one.
fn page_length(namespaces: &[Namespace], requested: i32) -> usize {
    let size = usize::try_from(requested)
        .ok()
        .filter(|size| (1..=PAGE_SIZE_MAX).contains(size))
        .unwrap_or(PAGE_SIZE_MAX);

    let mut bytes = 0;
    let fits = |namespace: &&Namespace| {
        bytes += user_data_size(namespace) + DESCRIPTION_OVERHEAD;
        bytes <= LIST_PAGE_SIZE_MAX.get()
    };
    namespaces.iter().take(size).take_while(fits).count().max(1)
}

/// A stand-in for Temporal's system namespace. Clients expect to see it; nothing runs in it here.
fn system_namespace() -> Namespace {
    Namespace::new(NamespaceRecord {
        id: SYSTEM_NAMESPACE_ID.into(),
        name: SYSTEM_NAMESPACE.into(),
        state: NamespaceState::Registered as i32,
        description: "Temporal internal system namespace".into(),
        owner_email: "temporal-core@temporal.io".into(),
        retention_ns: 7 * 24 * 3600 * SECOND,
        ..NamespaceRecord::default()
    })
}

/// Parses [`LOST_WORKER_TIMEOUT`] from a namespace's data, in nanoseconds. `None` if the key is not there, and 0 for off.
pub(crate) fn parse_lost_worker_timeout(
    data: &BTreeMap<String, String>,
) -> CallResult<Option<i64>> {
    let nanos = match data.get(LOST_WORKER_TIMEOUT).map(|text| text.trim()) {
        None => return Ok(None),
        Some("" | "0" | "off") => return Ok(Some(0)),
        Some(text) => parse_duration(text)
            .ok()
            .filter(|nanos| (SECOND..=LOST_WORKER_TIMEOUT_MAX).contains(nanos)),
    };

    nanos.map(Some).ok_or_else(|| {
        invalid(format!(
            "{LOST_WORKER_TIMEOUT} must be between 1s and 4m, such as 30s, or off"
        ))
    })
}

pub(crate) fn check_size(record: &NamespaceRecord) -> CallResult<()> {
    let field = "the namespace with its description, data, bad_binaries and search attributes";
    validate::at_most(field, user_data_size(record), "bytes", NAMESPACE_SIZE_MAX)
}

fn name_is_set(name: &str) -> CallResult<()> {
    if name.is_empty() {
        Err(invalid("Namespace not set on request."))
    } else {
        Ok(())
    }
}

/// Validates a retention period, and converts it to nanoseconds.
fn retention(period: Option<&Duration>, min_ns: i64) -> CallResult<i64> {
    let nanos = |period: &Duration| {
        period
            .seconds
            .saturating_mul(SECOND)
            .saturating_add(i64::from(period.nanos))
    };

    let period = period.map(nanos).filter(|period| *period >= min_ns);
    let period =
        period.ok_or_else(|| invalid("A valid retention period is not set on request."))?;
    Ok(period.min(RETENTION_MAX))
}

/// Refuses any cluster name but that of the one cluster.
fn check_clusters(active: &str, clusters: &[ClusterReplicationConfig]) -> CallResult<()> {
    let named = clusters
        .iter()
        .map(|cluster| cluster.cluster_name.as_str())
        .chain([active]);
    match named
        .filter(|name| !name.is_empty())
        .find(|name| *name != CLUSTER)
    {
        Some(name) => Err(invalid(format!("Invalid cluster name: {name}"))),
        None => Ok(()),
    }
}

/// Applies an update to a namespace's record, except for archival and the timeout of lost workers.
fn update(
    record: &mut NamespaceRecord,
    request: &UpdateNamespaceRequest,
    now: Timestamp,
    retention_min_ns: i64,
) -> CallResult<()> {
    let period = request
        .config
        .as_ref()
        .and_then(|config| config.workflow_execution_retention_ttl);
    if period.is_some() {
        record.retention_ns = retention(period.as_ref(), retention_min_ns)?;
    }

    if request
        .replication_config
        .as_ref()
        .is_some_and(|replication| replication.state() == ReplicationState::Handover)
    {
        return Err(invalid("Handover can only be set for global namespace"));
    }
    if request.promote_namespace {
        let text = "global namespace is not enabled on this cluster, cannot update global namespace or promote local namespace";
        return Err(invalid(format!("{text}: {}", request.namespace)));
    }
    if let Some(replication) = &request.replication_config {
        check_clusters(&replication.active_cluster_name, &replication.clusters)?;
    }

    update_bad_binaries(record, request, now)?;
    if let Some(info) = &request.update_info {
        update_info(record, info)?;
    }
    let Some(config) = &request.config else {
        return Ok(());
    };
    update_aliases(record, &config.custom_search_attribute_aliases)
}

/// Updates a namespace's bad binaries. As recorded from Temporal, those in the request replace all others, and one can
/// be deleted by its checksum.
fn update_bad_binaries(
    record: &mut NamespaceRecord,
    request: &UpdateNamespaceRequest,
    now: Timestamp,
) -> CallResult<()> {
    if let Some(given) = request
        .config
        .as_ref()
        .and_then(|config| config.bad_binaries.as_ref())
    {
        let (seconds, nanos) = now.to_parts();
        let mut binaries = given.clone();
        for info in binaries.binaries.values_mut() {
            info.create_time = Some(prost_types::Timestamp { seconds, nanos });
        }
        record.bad_binaries = Some(binaries);
    }

    let checksum = &request.delete_bad_binary;
    let removed = record
        .bad_binaries
        .as_mut()
        .and_then(|all| all.binaries.remove(checksum));
    if !checksum.is_empty() && removed.is_none() {
        return Err(invalid(format!(
            "Bad binary checksum {checksum} doesn't exists."
        )));
    }
    Ok(())
}

/// Updates a namespace's description, owner, data and state. A state can only move towards deletion.
fn update_info(record: &mut NamespaceRecord, info: &UpdateNamespaceInfo) -> CallResult<()> {
    use NamespaceState::{Deleted, Deprecated, Registered, Unspecified};
    if !info.description.is_empty() {
        record.description = info.description.clone();
    }
    if !info.owner_email.is_empty() {
        record.owner_email = info.owner_email.clone();
    }
    record.data.extend(info.data.clone());

    match (record.state(), info.state()) {
        (_, Unspecified) => {}
        (from, to) if from == to => {}
        (Registered | Unspecified, Registered | Deprecated | Deleted) | (Deprecated, Deleted) => {
            record.state = info.state;
        }
        _ => return Err(invalid("Invalid namespace state update.")),
    }
    Ok(())
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// The description of a namespace, without the secrets that the caller may not see.
    fn describe_for<T>(
        &self,
        call: &Call<T>,
        namespace: &NamespaceRecord,
    ) -> DescribeNamespaceResponse {
        let mut described = self.describe(namespace);
        if let Some(info) = &mut described.namespace_info
            && !call.is_admin_in(&namespace.name)
        {
            redaction::namespace_data(&mut info.data);
        }
        described
    }

    /// The description of a namespace, with the capabilities and limits that hold in it.
    fn describe(&self, namespace: &NamespaceRecord) -> DescribeNamespaceResponse {
        let switches = self.switches(namespace);
        let limits = self.config.limits_of(&namespace.name);
        let retention = Duration {
            seconds: namespace.retention_ns / SECOND,
            nanos: (namespace.retention_ns % SECOND) as i32,
        };
        let clusters = vec![ClusterReplicationConfig {
            cluster_name: CLUSTER.into(),
            ..Default::default()
        }];
        let (archival, archival_uri) = match namespace.archival() {
            ArchivalState::Enabled => (
                ArchivalState::Enabled,
                self.archival_address().unwrap_or_default(),
            ),
            _ => (ArchivalState::Disabled, String::new()),
        };

        DescribeNamespaceResponse {
            namespace_info: Some(NamespaceInfo {
                name: namespace.name.clone(),
                state: namespace.state,
                description: namespace.description.clone(),
                owner_email: namespace.owner_email.clone(),
                data: namespace.data.clone(),
                id: namespace.id.clone(),
                capabilities: Some(Capabilities {
                    eager_workflow_start: !switches.disabled.eager_starts,
                    worker_heartbeats: true,
                    reported_problems_search_attribute: true,
                    poller_autoscaling: true,
                    worker_poll_complete_on_shutdown: true,
                    sync_update: !switches.disabled.updates,
                    async_update: true,
                    workflow_pause: self.config.workflow_pause_of(&namespace.name),
                    standalone_nexus_operation: self.has_standalone_operations(),
                    standalone_activities: switches.standalone_activities,
                    standalone_activity_start_delay: switches.standalone_activities,
                    standalone_activity_batch_operations: switches.standalone_activities,
                    standalone_activity_operator_commands: switches.standalone_activities,
                    worker_commands: switches.worker_commands,
                    workflow_update_callbacks: switches.update_callbacks,
                    workflow_task_completion_pagination: switches.completion_pages,
                    ..Capabilities::default()
                }),
                limits: Some(Limits {
                    blob_size_limit_error: self.blobs(namespace).size_max as i64,
                    memo_size_limit_error: self.blobs(namespace).limits.run.memo_size.into(),
                    workflow_task_completion_size_limit_error: if switches.completion_pages {
                        limits.worker_response_size_max() as i64
                    } else {
                        COMPLETION_SIZE_MAX
                    },
                }),
                supports_schedules: !switches.disabled.schedules,
            }),
            config: Some(NamespaceConfig {
                workflow_execution_retention_ttl: Some(retention),
                history_archival_state: archival as i32,
                visibility_archival_state: archival as i32,
                history_archival_uri: archival_uri.clone(),
                visibility_archival_uri: archival_uri,
                custom_search_attribute_aliases: aliases(namespace),
                // Temporal shows the list even when it is empty.
                bad_binaries: Some(namespace.bad_binaries.clone().unwrap_or_default()),
            }),
            replication_config: Some(NamespaceReplicationConfig {
                active_cluster_name: CLUSTER.into(),
                clusters,
                state: ReplicationState::Normal as i32,
            }),
            ..DescribeNamespaceResponse::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_has_a_least_and_is_cut_to_a_most() {
        let of = |hours: i64| {
            retention(
                Some(&Duration {
                    seconds: hours.saturating_mul(3600),
                    nanos: 0,
                }),
                RETENTION_MIN.get(),
            )
        };
        let refused = Err(invalid("A valid retention period is not set on request."));
        assert_eq!(
            (retention(None, SECOND), of(0), of(-1)),
            (refused.clone(), refused.clone(), refused)
        );
        assert_eq!(of(1), Ok(3600 * SECOND));
        assert_eq!(
            (of(876_000), of(876_001), of(i64::MAX)),
            (Ok(RETENTION_MAX), Ok(RETENTION_MAX), Ok(RETENTION_MAX))
        );
    }
}
