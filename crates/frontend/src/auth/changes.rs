//! How a handler completes the audit event of its call with what the request does not say: the old value of a setting,
//! or the name of something that was given by its id.

use std::fmt::Display;

use mainstay_access::audit::AuditValues;
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::log::{ChangeDeployment, DeploymentChanged};
use mainstay_api::record::{
    ArchivalRecord, ArchiveRecord, KeyRecord, NamespaceRecord, NexusEndpointRecord,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_base::sync::lock;
use mainstay_engine::Error;
use mainstay_nexus::address::Origin;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Subject, settings};
use crate::workflow_service::Frontend;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Whether the current call has an audit event to complete. If not, a handler need not read old values.
    pub(crate) fn is_audited(&self) -> bool {
        self.audit_subject.is_some()
    }

    /// Completes the audit event of the current call. Does nothing without an audit log.
    pub(crate) fn add_to_audit(&self, complete: impl FnOnce(&mut Subject)) {
        if let Some(subject) = &self.audit_subject {
            complete(&mut lock(subject));
        }
    }

    /// Reports the old and the new value of one setting, if they differ.
    pub(crate) fn audit_setting(&self, name: &'static str, old: impl Display, new: impl Display) {
        self.add_to_audit(|subject| {
            subject.changed(
                &AuditValues::from([(name, old.to_string())]),
                &AuditValues::from([(name, new.to_string())]),
            );
        });
    }

    /// Names the API key that a call is about. Its request has at most one of name and id.
    pub(crate) fn audit_key(&self, key: &KeyRecord) {
        self.add_to_audit(|subject| {
            subject.fact("key_id", &key.id);
            subject.fact("key_name", &key.name);
        });
    }

    /// Reports a committed change of a namespace's record. `old` is `None` for a new namespace.
    pub(crate) fn audit_namespace_change(
        &self,
        old: Option<&NamespaceRecord>,
        new: &NamespaceRecord,
    ) {
        self.add_to_audit(|subject| {
            let missing = NamespaceRecord::default();
            let before = old.map(|old| settings::of_namespace(old, new));
            let after = settings::of_namespace(new, old.unwrap_or(&missing));
            subject.changed(&before.unwrap_or_default(), &after);

            subject.namespace.clone_from(&old.unwrap_or(new).name);
            subject.fact("namespace_id", &new.id);
            subject.fact(
                "data_keys",
                settings::changed_data_keys(old.unwrap_or(&missing), new),
            );
        });
    }

    /// Reports a committed change of a task queue's rate limits and fairness weights.
    pub(crate) fn audit_task_queue_change(&self, old: &TaskQueueConfig, new: &TaskQueueConfig) {
        self.add_to_audit(|subject| {
            subject.changed(
                &settings::of_task_queue(old, new),
                &settings::of_task_queue(new, old),
            );
        });
    }

    /// Reports a committed change of a worker deployment's routing.
    pub(crate) fn audit_deployment_change(
        &self,
        request: &ChangeDeployment,
        result: &DeploymentChanged,
    ) {
        self.add_to_audit(|subject| {
            let [before, after] = settings::of_deployment(request, result);
            subject.changed(&before, &after);
        });
    }

    /// Reports that archival was started, changed or stopped.
    pub(crate) fn audit_archival_change(&self, old: Option<&ArchivalRecord>, new: &ArchivalRecord) {
        self.add_to_audit(|subject| {
            subject.changed(
                &settings::of_archival(old),
                &settings::of_archival(Some(new)),
            );
        });
    }

    /// Starts, changes or stops continuous backup, and adds its old and new settings to the audit event.
    pub(crate) async fn change_archive(
        &self,
        wanted: ArchiveRecord,
    ) -> Result<Option<ArchiveRecord>, Error> {
        if self.is_audited() {
            // A node that lags would report settings that were replaced already.
            self.service.catch_up_on_namespaces().await?;
        }
        let old = self.service.archive_settings();

        let new = self.service.put_archive(wanted).await?;
        self.add_to_audit(|subject| {
            subject.changed(
                &settings::of_archive(old.as_ref()),
                &settings::of_archive(new.as_ref()),
            );
        });
        Ok(new)
    }

    /// Changes a Nexus endpoint, and adds its name and its old and new values to the audit event.
    pub(crate) async fn change_endpoint(
        &self,
        id: String,
        change: Change,
    ) -> Result<Option<NexusEndpointRecord>, Error> {
        if !self.is_audited() {
            return self.service.change_nexus_endpoint(id, change).await;
        }

        // A node that lags would report values that were replaced already.
        self.service.catch_up_on_namespaces().await?;
        let old = self.service.nexus_endpoints().by_id(&id).cloned();
        if let Some(old) = &old {
            self.add_to_audit(|subject| subject.fact("endpoint", &old.name));
        }

        let new = self.service.change_nexus_endpoint(id, change).await?;
        let before = old.map(|old| self.endpoint_values(&old));
        let after = new.as_ref().map(|new| self.endpoint_values(new));
        self.add_to_audit(|subject| {
            subject.changed(&before.unwrap_or_default(), &after.unwrap_or_default());
        });
        Ok(new)
    }

    /// A Nexus endpoint's settings for an audit event, with the names of namespaces where known.
    fn endpoint_values(&self, endpoint: &NexusEndpointRecord) -> AuditValues {
        let name_of = |id: &String| match self.service.namespace_by_id(id) {
            Some(namespace) => namespace.name.clone(),
            None => id.clone(),
        };

        // The rest of a URL may hold a secret.
        let target = match Origin::of(&endpoint.url) {
            Some(origin) => origin.to_string(),
            None => format!(
                "{}/{}",
                name_of(&endpoint.namespace_id),
                endpoint.task_queue
            ),
        };
        let callers = match &endpoint.callers {
            Some(callers) => {
                let names: Vec<String> = callers.namespace_ids.iter().map(name_of).collect();
                format!("only: {}", names.join(" "))
            }
            None => "all".to_owned(),
        };

        AuditValues::from([
            ("name", endpoint.name.clone()),
            ("target", target),
            ("callers", callers),
            ("version", endpoint.version.to_string()),
        ])
    }
}
