//! Requests about standalone activities. What they share with the activities of workflows is checked by the engine.

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::{SearchAttributes, callback};
use mainstay_api::temporal::enums::v1::{ActivityIdConflictPolicy, ActivityIdReusePolicy};
use mainstay_api::temporal::workflowservice::v1::StartActivityExecutionRequest;
use mainstay_node::Service;

use crate::status::{CallResult, invalid};
use crate::validate::nexus_operation::{length, user_metadata};
use crate::validate::sizes::Blobs;
use crate::validate::{self, callbacks, retry, search_attributes, task_queue, times};

/// Checks the ids with which a request names an activity. The run id may be empty.
pub(crate) fn ids(activity_id: &str, run_id: &str) -> CallResult<()> {
    if activity_id.is_empty() {
        return Err(invalid("activity ID is required"));
    }
    length("activity ID", activity_id)?;
    validate::run_id(run_id).map_err(|_| invalid("invalid run id: must be a valid UUID"))
}

/// Checks the fields that the requests which change an activity have in common.
pub(crate) fn change(request_id: &str, identity: &str) -> CallResult<()> {
    length("request ID", request_id)?;
    length("identity", identity)
}

/// Checks and normalises a start request, except for what [`normalise_attachments`] checks.
///
/// Returns the search attributes with their types added. Those in the request stay as they are.
pub(crate) fn normalise_start(
    r: &mut StartActivityExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
) -> CallResult<Option<SearchAttributes>> {
    times::normalise(&mut r.start_delay)
        .map_err(|why| invalid(format!("invalid StartDelay: {why}")))?;
    task_queue::normalise_target(&mut r.task_queue)?;

    let activity_type = r.activity_type.as_ref().map_or("", |kind| &kind.name);
    let required_names = [
        ("activityId", r.activity_id.as_str()),
        ("activityType", activity_type),
    ];
    for (field, value) in required_names {
        if value.is_empty() {
            return Err(invalid(format!("{field} is not set")));
        }
    }
    retry::check(r.retry_policy.as_mut())?;
    for (field, value) in required_names {
        length(field, value)?;
    }

    for (field, timeout) in [
        ("ScheduleToCloseTimeout", &mut r.schedule_to_close_timeout),
        ("ScheduleToStartTimeout", &mut r.schedule_to_start_timeout),
        ("StartToCloseTimeout", &mut r.start_to_close_timeout),
        ("HeartbeatTimeout", &mut r.heartbeat_timeout),
    ] {
        times::normalise(timeout).map_err(|why| invalid(format!("invalid {field}: {why}")))?;
    }

    // This checks the lengths of the two fields, as for a request that changes an activity.
    change(&r.request_id, &r.identity)?;
    if blobs.is_too_large(r.input.as_ref()) {
        return Err(invalid("input exceeds length limit"));
    }
    blobs.check(r.header.as_ref())?;
    user_metadata(r.user_metadata.as_ref(), blobs)?;

    let mut typed_attributes = r.search_attributes.clone();
    search_attributes::normalise(&mut typed_attributes, namespace, blobs)?;
    // Attributes that mean "not set" count towards no limit above, but they stay in the request.
    blobs.check(r.search_attributes.as_ref())?;

    ActivityIdReusePolicy::try_from(r.id_reuse_policy).map_err(|_| {
        invalid(format!(
            "unsupported ID reuse policy: {}",
            r.id_reuse_policy
        ))
    })?;
    ActivityIdConflictPolicy::try_from(r.id_conflict_policy).map_err(|_| {
        invalid(format!(
            "unsupported ID conflict policy: {}",
            r.id_conflict_policy
        ))
    })?;

    Ok(typed_attributes)
}

/// Checks and normalises a start's callbacks and links, and the options that attach them to a run
/// that already exists.
pub(crate) fn normalise_attachments(
    r: &mut StartActivityExecutionRequest,
    namespace_id: &str,
    are_callbacks_enabled: bool,
    service: &impl Service,
) -> CallResult<()> {
    if !are_callbacks_enabled && !r.completion_callbacks.is_empty() {
        return Err(invalid(
            "completion callbacks are not enabled for this namespace",
        ));
    }
    let has_internal_callback = r
        .completion_callbacks
        .iter()
        .any(|callback| matches!(callback.variant, Some(callback::Variant::Internal(_))));
    if has_internal_callback {
        return Err(invalid(
            "unsupported callback variant: *common.Callback_Internal_",
        ));
    }

    callbacks::normalise_all(&mut r.completion_callbacks, namespace_id, service)?;
    callbacks::links(&r.links)?;

    let options = r.on_conflict_options.unwrap_or_default();
    if options.attach_completion_callbacks && !options.attach_request_id {
        return Err(invalid(
            "on_conflict_options: attach_completion_callbacks requires attach_request_id to be set",
        ));
    }
    if options.attach_request_id && r.completion_callbacks.is_empty() && r.links.is_empty() {
        return Err(invalid(
            "on_conflict_options: attach_request_id requires at least one completion callback or link",
        ));
    }
    Ok(())
}
