//! Subjects of calls that change a namespace, or copy workflows into it.

use std::any::Any;

use mainstay_api::admin::{
    GetMigrationRequest, ImportCopyRequest, ImportWorkflowRequest, PutMigrationRequest,
};
use mainstay_api::log::import_copy::Change;
use mainstay_api::temporal::operatorservice::v1::{
    AddSearchAttributesRequest, DeleteNamespaceRequest, RemoveSearchAttributesRequest,
};
use mainstay_api::temporal::workflowservice::v1::{
    DeprecateNamespaceRequest, RegisterNamespaceRequest, UpdateNamespaceRequest,
};

use super::{Subject, duration_text, enum_text, list_text};

pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    of_settings(request).or_else(|| of_copies(request))
}

/// What the audit log shows of a request about a namespace or its search attributes. `None` for any other request.
fn of_settings(request: &dyn Any) -> Option<Subject> {
    if let Some(register) = request.downcast_ref::<RegisterNamespaceRequest>() {
        return Some(Subject::named(&register.namespace));
    }
    if let Some(update) = request.downcast_ref::<UpdateNamespaceRequest>() {
        return Some(Subject::new(&update.namespace, requested_change(update)));
    }
    if let Some(deprecate) = request.downcast_ref::<DeprecateNamespaceRequest>() {
        return Some(Subject::named(&deprecate.namespace));
    }
    if let Some(delete) = request.downcast_ref::<DeleteNamespaceRequest>() {
        let given = if delete.namespace.is_empty() {
            &delete.namespace_id
        } else {
            &delete.namespace
        };
        return Some(Subject::named(given));
    }

    if let Some(add) = request.downcast_ref::<AddSearchAttributesRequest>() {
        return Some(Subject::named(&list_text(add.search_attributes.keys())));
    }
    let remove = request.downcast_ref::<RemoveSearchAttributesRequest>()?;
    Some(Subject::named(&list_text(&remove.search_attributes)))
}

/// Describes for the audit log the parts of an update that can lose data or stop work. An update that is refused has no
/// old and new values, so this is all that its audit event says of the change.
fn requested_change(update: &UpdateNamespaceRequest) -> String {
    let mut parts = Vec::new();
    if let Some(config) = &update.config {
        if let Some(retention) = config.workflow_execution_retention_ttl {
            let seconds = u64::try_from(retention.seconds).unwrap_or_default();
            parts.push(("retention", duration_text(seconds)));
        }
        let archival = config.history_archival_state().as_str_name();
        parts.push(("archival", enum_text(archival, "ARCHIVAL_STATE_")));
    }
    if let Some(info) = &update.update_info {
        parts.push((
            "state",
            enum_text(info.state().as_str_name(), "NAMESPACE_STATE_"),
        ));
    }

    let parts: Vec<String> = parts
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name} {value}"))
        .collect();
    parts.join(", ")
}

/// What the audit log shows of a request about a migration, an import or a fork. `None` for any other request.
///
/// The name is empty where the event's workflow id already says what is changed.
fn of_copies(request: &dyn Any) -> Option<Subject> {
    // GetMigration changes nothing, but it needs the role `admin`, and all such calls are audited.
    if let Some(get) = request.downcast_ref::<GetMigrationRequest>() {
        return Some(Subject::named(&get.namespace));
    }
    if let Some(put) = request.downcast_ref::<PutMigrationRequest>() {
        return Some(match &put.migration {
            Some(next) => Subject::new(
                &next.source_namespace_id,
                format!("{:?}", next.phase()).to_lowercase(),
            ),
            None => Subject::named(&put.namespace),
        });
    }

    if let Some(import) = request.downcast_ref::<ImportWorkflowRequest>() {
        let change = if import.fork.is_some() {
            "fork"
        } else {
            "import"
        };
        let events = import
            .history
            .as_ref()
            .map_or(0, |history| history.events.len());
        let subject = Subject::new("", change)
            .with_fact("events", events)
            .with_flag("terminate_running", import.terminate_running)
            .with_flag("accept_lost_children", import.accept_lost_children)
            .with_reason(&import.reason);
        return Some(subject);
    }

    let import = request.downcast_ref::<ImportCopyRequest>()?;
    if let Some(deployment) = &import.deployment {
        let change = match deployment.record {
            Some(_) => "copy worker deployment",
            None => "remove worker deployment",
        };
        return Some(Subject::new(&deployment.name, change));
    }

    Some(
        match import.copy.as_ref().and_then(|copy| copy.change.as_ref()) {
            Some(Change::Run(_)) => Subject::new("", "copy run"),
            Some(Change::MissedRun(_)) => Subject::new("", "copy missed run"),
            Some(Change::RemovedRunId(run_id)) => Subject::new("", "remove run").with_run(run_id),
            Some(Change::KeptRun(kept)) => Subject::new("", "keep run").with_run(&kept.run_id),
            Some(Change::Schedule(copy)) => Subject::new(&copy.schedule_id, "copy schedule"),
            Some(Change::ScheduledBy(_)) => Subject::new("", "link to its schedule"),
            None => Subject::default(),
        },
    )
}
