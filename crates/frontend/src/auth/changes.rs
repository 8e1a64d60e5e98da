//! How a handler completes the audit event of its call with what the request does not say: the old value of a setting,
//! or the name of something that was given by its id.

use mainstay_access::audit::AuditValues;
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::record::NexusEndpointRecord;
use mainstay_base::sync::lock;
use mainstay_engine::Error;
use mainstay_nexus::address::Origin;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Subject;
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
            subject.changed(before.unwrap_or_default(), after.unwrap_or_default());
        });
        Ok(new)
    }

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
