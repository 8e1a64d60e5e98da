//! Completion callbacks of a start, and the links that come with them.

use mainstay_api::temporal::common::v1::link::workflow_event::Reference;
use mainstay_api::temporal::common::v1::{Callback, Link, callback, link};
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_base::features;
use mainstay_base::limits::{CALLBACK_BYTES_MAX, CALLBACKS_MAX, NEXUS_HEADER_SIZE_MAX};
use mainstay_engine::Error;
use mainstay_node::Service;
use prost::Message;

use crate::status::{CallResult, invalid};
use crate::validate::{at_most, required, sizes, task_queue};

/// Checks the callbacks and links of a workflow's start. Header keys become lower case, and a link
/// that a callback also has is removed from the request's links.
pub(crate) fn normalise(
    request: &mut StartWorkflowExecutionRequest,
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    let StartWorkflowExecutionRequest {
        completion_callbacks: callbacks,
        links: request_links,
        on_conflict_options,
        ..
    } = request;

    let attaches_callbacks_without_request_id = on_conflict_options
        .as_ref()
        .is_some_and(|options| options.attach_completion_callbacks && !options.attach_request_id);
    if attaches_callbacks_without_request_id {
        return Err(invalid(
            "attaching request ID is required for attaching completion callbacks",
        ));
    }
    normalise_all(callbacks, namespace_id, service)?;

    // The limit on links applies to those of the callbacks and of the request together.
    let mut all_links = links_of(callbacks);
    request_links.retain(|link| !all_links.contains(link));
    all_links.extend(request_links.iter().cloned());
    links(&all_links)
}

/// Checks the callbacks of any request, with their links. Header keys become lower case.
pub(crate) fn normalise_all(
    callbacks: &mut [Callback],
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    if callbacks.is_empty() {
        return Ok(());
    }

    if callbacks.len() > CALLBACKS_MAX {
        return Err(invalid(format!(
            "cannot attach more than {CALLBACKS_MAX} callbacks to an execution"
        )));
    }
    at_most(
        "completion_callbacks",
        callbacks.iter().map(Message::encoded_len).sum(),
        "bytes",
        CALLBACK_BYTES_MAX,
    )?;

    for callback in callbacks.iter_mut() {
        normalise_one(callback, namespace_id, service)?;
    }

    if service.feature_level() < features::NEXUS {
        let text = "completion callbacks are available once all nodes of the cluster are upgraded";
        return Err(Error::FailedPrecondition(text.into()).into());
    }

    links(&links_of(callbacks))
}

/// Copies of the links of all callbacks.
fn links_of(callbacks: &[Callback]) -> Vec<Link> {
    callbacks
        .iter()
        .flat_map(|callback| callback.links.clone())
        .collect()
}

/// Checks a callback's kind, URL and header size, and makes its header keys lower case.
fn normalise_one(
    callback: &mut Callback,
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    let nexus = match &mut callback.variant {
        Some(callback::Variant::Nexus(nexus)) => nexus,
        Some(callback::Variant::NexusHandler(handler)) => {
            return nexus_handler(handler, service.feature_level());
        }
        Some(callback::Variant::Internal(_)) | None => {
            let text = "unknown callback variant: only Nexus callbacks are supported";
            return Err(Error::Unimplemented(text.into()).into());
        }
    };

    service
        .nexus_endpoints()
        .check_new_callback(&nexus.url, namespace_id, &service.nexus_settings())
        .map_err(invalid)?;

    let header_size: usize = nexus
        .header
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if header_size > NEXUS_HEADER_SIZE_MAX {
        return Err(invalid(format!(
            "invalid header: header size longer than max allowed size of {NEXUS_HEADER_SIZE_MAX}"
        )));
    }

    nexus.header = std::mem::take(&mut nexus.header)
        .into_iter()
        .map(|(key, value)| (key.to_ascii_lowercase(), value))
        .collect();
    Ok(())
}

/// Checks a callback that goes to a worker of its own namespace. Its `source_context` counts towards the size of all callbacks.
fn nexus_handler(handler: &callback::NexusHandler, level: u32) -> CallResult<()> {
    required("nexus_handler.task_queue_name", &handler.task_queue_name)?;
    task_queue::target_name(&handler.task_queue_name)?;
    required("nexus_handler.service", &handler.service)?;
    required("nexus_handler.operation", &handler.operation)?;

    if level < features::HANDLER_CALLBACKS {
        let text =
            "callbacks to a Nexus handler are available once all nodes of the cluster are upgraded";
        return Err(Error::FailedPrecondition(text.into()).into());
    }
    Ok(())
}

/// Checks the number and sizes of links, and that links to events and batch jobs name their target.
pub(crate) fn links(links: &[Link]) -> CallResult<()> {
    sizes::links(links)?;

    for link in links {
        match &link.variant {
            None => return Err(invalid("unsupported link variant")),
            Some(link::Variant::WorkflowEvent(event)) => workflow_event(event)?,
            Some(link::Variant::BatchJob(job)) if job.job_id.is_empty() => {
                return Err(invalid("batch job link must not have an empty job ID"));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Checks that a link names a run, and that it has an event type if it has an event id.
fn workflow_event(event: &link::WorkflowEvent) -> CallResult<()> {
    for (field, value) in [
        ("namespace", &event.namespace),
        ("workflow ID", &event.workflow_id),
        ("run ID", &event.run_id),
    ] {
        if value.is_empty() {
            return Err(invalid(format!(
                "workflow event link must not have an empty {field} field"
            )));
        }
    }

    let has_id_without_type = matches!(
        &event.reference,
        Some(Reference::EventRef(target)) if target.event_type == 0 && target.event_id != 0
    );
    if has_id_without_type {
        return Err(invalid(
            "workflow event link ref cannot have an unspecified event type and a non-zero event ID",
        ));
    }
    Ok(())
}
