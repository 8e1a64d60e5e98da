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
use crate::validate::{at_most, sizes};

/// Checks callbacks and links. Header keys become lower case, and links that a callback has are taken out of the request's own.
pub(crate) fn normalise(
    request: &mut StartWorkflowExecutionRequest,
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    let StartWorkflowExecutionRequest {
        completion_callbacks: callbacks,
        links: own,
        on_conflict_options,
        ..
    } = request;
    if on_conflict_options
        .as_ref()
        .is_some_and(|it| it.attach_completion_callbacks && !it.attach_request_id)
    {
        return Err(invalid(
            "attaching request ID is required for attaching completion callbacks",
        ));
    }
    normalise_all(callbacks, namespace_id, service)?;
    let mut all: Vec<Link> = callbacks
        .iter()
        .flat_map(|callback| callback.links.clone())
        .collect();
    own.retain(|link| !all.contains(link));
    all.extend(own.iter().cloned());
    links(&all)
}

/// Checks the callbacks of any request, with their links.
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
    callbacks
        .iter_mut()
        .try_for_each(|callback| normalise_one(callback, namespace_id, service))?;
    if service.feature_level() < features::NEXUS {
        let text = "completion callbacks are available once all nodes of the cluster are upgraded";
        return Err(Error::FailedPrecondition(text.into()).into());
    }
    links(
        &callbacks
            .iter()
            .flat_map(|callback| callback.links.clone())
            .collect::<Vec<_>>(),
    )
}

fn normalise_one(
    callback: &mut Callback,
    namespace_id: &str,
    service: &impl Service,
) -> CallResult<()> {
    let Some(callback::Variant::Nexus(nexus)) = &mut callback.variant else {
        return Err(Error::Unimplemented(
            "unknown callback variant: only Nexus callbacks are supported".into(),
        )
        .into());
    };
    service
        .nexus_endpoints()
        .check_new_callback(&nexus.url, namespace_id, &service.nexus_settings())
        .map_err(invalid)?;
    if nexus
        .header
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>()
        > NEXUS_HEADER_SIZE_MAX
    {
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

/// Links that must lead somewhere.
pub(crate) fn links(links: &[Link]) -> CallResult<()> {
    sizes::links(links)?;
    links.iter().try_for_each(|link| {
        match link
            .variant
            .as_ref()
            .ok_or_else(|| invalid("unsupported link variant"))?
        {
            link::Variant::WorkflowEvent(event) => workflow_event(event),
            link::Variant::BatchJob(job) if job.job_id.is_empty() => {
                Err(invalid("batch job link must not have an empty job ID"))
            }
            _ => Ok(()),
        }
    })
}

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
    if matches!(&event.reference, Some(Reference::EventRef(to)) if to.event_type == 0 && to.event_id != 0)
    {
        return Err(invalid(
            "workflow event link ref cannot have an unspecified event type and a non-zero event ID",
        ));
    }
    Ok(())
}
