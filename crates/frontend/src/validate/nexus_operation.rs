//! Requests about standalone Nexus operations, and the context of an operation in the requests of its handler.

use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext;
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_api::temporal::workflowservice::v1::StartNexusOperationExecutionRequest;
use mainstay_base::features;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::Error;
use mainstay_engine::rules::{self, HeaderProblem};
use prost::Message;

use crate::status::{CallResult, invalid};
use crate::validate::sizes::Blobs;
use crate::validate::{self, callbacks, search_attributes, times};

/// Checks the serialization context that a Nexus handler sends with a start or an update. Below the feature level that
/// stores it, it is dropped, as by the release before. A refusal would fail every handler of a current SDK.
pub(crate) fn normalise_context(
    context: &mut Option<PropagatedSerializationContext>,
    level: u32,
) -> CallResult<()> {
    if level < features::API_1_33 {
        *context = None;
    }
    let Some(context) = context else {
        return Ok(());
    };

    for (name, value) in [
        ("endpoint", &context.endpoint),
        ("service", &context.service),
        ("operation", &context.operation),
    ] {
        let field = format!("propagated_nexus_serialization_context.{name}");
        validate::at_most(&field, value.len(), "bytes", ID_LENGTH_MAX)?;
    }
    Ok(())
}

/// Checks the length of a field that may be empty, with the text that standalone executions use.
pub(crate) fn length(field: &str, value: &str) -> CallResult<()> {
    length_within(field, value, ID_LENGTH_MAX)
}

fn length_within(field: &str, value: &str, limit: usize) -> CallResult<()> {
    let length = value.len();
    if length > limit {
        return Err(invalid(format!(
            "{field} exceeds length limit. Length={length} Limit={limit}"
        )));
    }
    Ok(())
}

/// Checks that a field is neither empty nor too long.
fn required(field: &str, value: &str) -> CallResult<()> {
    if value.is_empty() {
        Err(invalid(format!("{field} is required")))
    } else {
        length(field, value)
    }
}

/// Checks that a payload, if there is one, has at most `limit` bytes.
fn size(field: &str, payload: Option<&Payload>, limit: usize) -> CallResult<()> {
    let size = payload.map_or(0, Message::encoded_len);
    if size > limit {
        return Err(invalid(format!(
            "{field} exceeds size limit. Length={size} Limit={limit}"
        )));
    }
    Ok(())
}

/// Checks the sizes of the summary and the details of a standalone operation or activity.
pub(crate) fn user_metadata(metadata: Option<&UserMetadata>, blobs: Blobs) -> CallResult<()> {
    let Some(metadata) = metadata else {
        return Ok(());
    };

    size(
        "user_metadata.summary",
        metadata.summary.as_ref(),
        blobs.limits.summary_size as usize,
    )?;
    size(
        "user_metadata.details",
        metadata.details.as_ref(),
        blobs.limits.details_size as usize,
    )
}

/// Checks the ids with which a request names an operation. The run id may be empty.
pub(crate) fn ids(operation_id: &str, run_id: &str) -> CallResult<()> {
    required("operation_id", operation_id)?;
    validate::run_id(run_id).map_err(|_| invalid("run_id is not a valid UUID"))
}

/// Checks a start request, and normalises its timeouts, its header and its search attributes.
pub(crate) fn normalise_start(
    r: &mut StartNexusOperationExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
) -> CallResult<()> {
    required("operation_id", &r.operation_id)?;
    length("request_id", &r.request_id)?;
    length("identity", &r.identity)?;
    required("endpoint", &r.endpoint)?;
    required("service", &r.service)?;
    required("operation", &r.operation)?;

    // The namespace may have a lower limit for the names of a new operation.
    for (field, name) in [
        ("operation_id", &r.operation_id),
        ("service", &r.service),
        ("operation", &r.operation),
    ] {
        length_within(field, name, blobs.limits.run.lasting_id_length())?;
    }

    for (field, timeout) in [
        (
            "schedule_to_close_timeout",
            &mut r.schedule_to_close_timeout,
        ),
        (
            "schedule_to_start_timeout",
            &mut r.schedule_to_start_timeout,
        ),
        ("start_to_close_timeout", &mut r.start_to_close_timeout),
    ] {
        times::normalise(timeout).map_err(|why| invalid(format!("{field} is invalid: {why}")))?;
    }

    // If the namespace limits how long an operation may take, the limit is also the default.
    let timeout_max =
        std::time::Duration::from_nanos(blobs.limits.operation_timeout_ns.unsigned_abs());
    let requested_timeout: std::time::Duration = r
        .schedule_to_close_timeout
        .and_then(|timeout| timeout.try_into().ok())
        .unwrap_or_default();
    if !timeout_max.is_zero() && (requested_timeout.is_zero() || requested_timeout > timeout_max) {
        r.schedule_to_close_timeout = timeout_max.try_into().ok();
    }

    size("input", r.input.as_ref(), blobs.size_max)?;
    r.nexus_header = rules::nexus_header(&r.nexus_header).map_err(|problem| match problem {
        HeaderProblem::Disallowed(key) => {
            invalid(format!("nexus_header contains a disallowed key: {key:?}"))
        }
        HeaderProblem::TooLarge => invalid("nexus_header exceeds size limit"),
    })?;
    user_metadata(r.user_metadata.as_ref(), blobs)?;

    let has_conflict_options = r
        .on_conflict_options
        .as_ref()
        .is_some_and(|options| options.encoded_len() > 0);
    if !r.completion_callbacks.is_empty() || has_conflict_options {
        let text = "completion_callbacks and on_conflict_options of a standalone Nexus operation are not supported";
        return Err(Error::Unimplemented(text.into()).into());
    }

    callbacks::links(&r.links)?;
    search_attributes::normalise(&mut r.search_attributes, namespace, blobs)
}
