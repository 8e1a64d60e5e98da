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

/// Which run of which activity a request means.
pub(crate) fn ids(activity_id: &str, run_id: &str) -> CallResult<()> {
    if activity_id.is_empty() {
        return Err(invalid("activity ID is required"));
    }
    length("activity ID", activity_id)?;
    validate::run_id(run_id).map_err(|_| invalid("invalid run id: must be a valid UUID"))
}

/// What requests that change an activity have in common.
pub(crate) fn change(request_id: &str, identity: &str) -> CallResult<()> {
    length("request ID", request_id)?;
    length("identity", identity)
}

/// Returns the search attributes with their types. Those of the request stay as they were given.
pub(crate) fn normalise_start(
    r: &mut StartActivityExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
) -> CallResult<Option<SearchAttributes>> {
    times::normalise(&mut r.start_delay)
        .map_err(|why| invalid(format!("invalid StartDelay: {why}")))?;
    task_queue::normalise_target(&mut r.task_queue)?;
    let named = [
        ("activityId", r.activity_id.as_str()),
        (
            "activityType",
            r.activity_type.as_ref().map_or("", |kind| &kind.name),
        ),
    ];
    if let Some((field, _)) = named.iter().find(|(_, value)| value.is_empty()) {
        return Err(invalid(format!("{field} is not set")));
    }
    retry::check(r.retry_policy.as_mut())?;
    named
        .iter()
        .try_for_each(|(field, value)| length(field, value))?;
    for (field, timeout) in [
        ("ScheduleToCloseTimeout", &mut r.schedule_to_close_timeout),
        ("ScheduleToStartTimeout", &mut r.schedule_to_start_timeout),
        ("StartToCloseTimeout", &mut r.start_to_close_timeout),
        ("HeartbeatTimeout", &mut r.heartbeat_timeout),
    ] {
        times::normalise(timeout).map_err(|why| invalid(format!("invalid {field}: {why}")))?;
    }
    change(&r.request_id, &r.identity)?;
    if blobs.is_too_large(r.input.as_ref()) {
        return Err(invalid("input exceeds length limit"));
    }
    blobs.check(r.header.as_ref())?;
    user_metadata(r.user_metadata.as_ref(), blobs)?;
    let mut listed = r.search_attributes.clone();
    search_attributes::normalise(&mut listed, namespace, blobs)?;
    // Those that mean "not set" have no limit of their own.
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
    Ok(listed)
}

/// The callbacks and links of a start, and what it would attach to a run that is there.
pub(crate) fn normalise_attachments(
    r: &mut StartActivityExecutionRequest,
    namespace_id: &str,
    has_callbacks: bool,
    service: &impl Service,
) -> CallResult<()> {
    if !has_callbacks && !r.completion_callbacks.is_empty() {
        return Err(invalid(
            "completion callbacks are not enabled for this namespace",
        ));
    }
    if r.completion_callbacks
        .iter()
        .any(|it| matches!(it.variant, Some(callback::Variant::Internal(_))))
    {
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
