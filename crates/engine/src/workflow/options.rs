//! UpdateWorkflowExecutionOptions: priority, versioning override and time skipping of an open run, by field mask.
//!
//! What an update leaves is compared with what was there; a difference is one event, which carries all options. An event without a
//! priority leaves the run's priority as it was: a priority can be replaced, but not taken away. (Recorded.)

use mainstay_api::log::{Reply, reply};
use mainstay_api::temporal::enums::v1::VersioningBehavior;
use mainstay_api::temporal::history::v1::WorkflowExecutionOptionsUpdatedEventAttributes;
use mainstay_api::temporal::workflow::v1::{
    VersioningOverride, WorkflowExecutionOptions, versioning_override::Override,
};
use mainstay_api::temporal::workflowservice::v1::{
    UpdateWorkflowExecutionOptionsRequest, UpdateWorkflowExecutionOptionsResponse,
};
use mainstay_base::features;
use prost_types::FieldMask;

use crate::state::convert::or_default;
use crate::state::event::Attributes;
use crate::state::field_mask::Mask;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::{run_clock, run_version, search_attributes, version_attributes, versioning};
use crate::tasks::activity_operations::merge_priority;
use crate::tasks::{activities, workflow_task};
use crate::{ApplyResult, Error, reply_of};

pub(crate) fn update(
    tx: &mut Transaction<'_>,
    request: &UpdateWorkflowExecutionOptionsRequest,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &or_default(&request.workflow_execution).run_id)?;
    let wanted = or_default(&request.workflow_execution_options);
    let merged = apply(
        tx,
        &mut run,
        &wanted,
        request.update_mask.as_ref(),
        &request.identity,
    )?;
    run.save(tx);
    let response = UpdateWorkflowExecutionOptionsResponse {
        workflow_execution_options: Some(merged),
        ..UpdateWorkflowExecutionOptionsResponse::default()
    };
    Ok(reply_of(reply::Reply::UpdateOptions(response)))
}

/// Sets the options that the mask names; answers all of them.
pub(crate) fn apply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    wanted: &WorkflowExecutionOptions,
    mask: Option<&FieldMask>,
    identity: &str,
) -> ApplyResult<WorkflowExecutionOptions> {
    let current = current(tx, run);
    let mut merged = current.clone();
    let mask = Mask::of(mask);
    if mask.has("versioning_override") {
        merged.versioning_override = wanted.versioning_override.as_ref().map(versioning::newest);
        if tx.has(features::WORKFLOW_VERSIONS) {
            fill_pinned(tx, run, merged.versioning_override.as_mut())?;
        }
    } else if mask.has_under("versioning_override") {
        return Err(Error::invalid("versioning_override fields must be updated together").into());
    }
    merge_priority(&mut merged.priority, wanted.priority.as_ref(), &mask);
    if tx.has(features::TIME_SKIPPING) && mask.has_under("time_skipping_config") {
        if !mask.has("time_skipping_config") {
            let text = "error applying update_options: time_skipping_config doesn't support partial update";
            return Err(Error::invalid(text).into());
        }
        merged.time_skipping_config =
            run_clock::with_defaults(tx, wanted.time_skipping_config.as_ref());
    }
    // Temporal compares the request as it came with what it stored without the deprecated fields, which the CLI sends too.
    let is_restated = mask.has("versioning_override")
        && wanted
            .versioning_override
            .as_ref()
            .is_some_and(|given| *given != versioning::newest(given));
    if merged == current && !(is_restated && tx.has(features::FAITHFUL_DETAILS)) {
        return Ok(merged);
    }
    if merged.versioning_override != current.versioning_override {
        check_named(tx, run, merged.versioning_override.as_ref())?;
    }
    let event = WorkflowExecutionOptionsUpdatedEventAttributes {
        versioning_override: merged.versioning_override.clone(),
        unset_versioning_override: merged.versioning_override.is_none(),
        identity: identity.to_string(),
        priority: merged.priority.clone(),
        time_skipping_config: merged.time_skipping_config.clone(),
        time_skipping_config_updated: merged.time_skipping_config != current.time_skipping_config,
        ..WorkflowExecutionOptionsUpdatedEventAttributes::default()
    };
    let goes_elsewhere = take(tx, run, &event, tx.now());
    debug_assert!(
        run.details(tx).versioning_override == merged.versioning_override,
        "the caller would be told of an override that the run does not have"
    );
    run.add(
        tx,
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(event),
    );
    if goes_elsewhere {
        workflow_task::reroute(tx, run);
        activities::hand_out_again(tx, run)?;
    } else if run.record.priority != current.priority && tx.has(features::TASKS_OBEY_OPERATORS) {
        workflow_task::requeue(tx, run);
        activities::hand_out_again(tx, run)?;
    }
    Ok(merged)
}

fn current(tx: &Transaction<'_>, run: &Run) -> WorkflowExecutionOptions {
    WorkflowExecutionOptions {
        versioning_override: run.details(tx).versioning_override.clone(),
        priority: run.record.priority.clone(),
        time_skipping_config: run_clock::config(&run.record),
    }
}

/// What the event means for the run; also when a history is read again. Answers whether the run's tasks go elsewhere now.
pub(crate) fn take(
    tx: &Transaction<'_>,
    run: &mut Run,
    event: &WorkflowExecutionOptionsUpdatedEventAttributes,
    at_ns: i64,
) -> bool {
    if tx.has(features::TIME_SKIPPING) {
        run_clock::take_options(&mut run.record, event, at_ns);
    }
    if let Some(priority) = &event.priority {
        run.record.priority = Some(priority.clone());
    }
    let before = run.details(tx).versioning_override.clone();
    let after = match (event.unset_versioning_override, &event.versioning_override) {
        (true, _) => None,
        (false, Some(given)) => Some(given.clone()),
        (false, None) => before.clone(),
    };
    if after == before {
        return false;
    }
    run.details_mut(tx).versioning_override.clone_from(&after);
    if !tx.has(features::WORKFLOW_VERSIONS) {
        search_attributes::show_versioning(tx, run);
        return false;
    }
    let goes_elsewhere = run_version::set_override(run, after.as_ref());
    version_attributes::show(tx, run, None, "");
    goes_elsewhere
}

/// Pinned without a version means: to the one that the run is pinned to already.
fn fill_pinned(
    tx: &Transaction<'_>,
    run: &Run,
    wanted: Option<&mut VersioningOverride>,
) -> ApplyResult<()> {
    let Some(Override::Pinned(pinned)) = wanted.and_then(|wanted| wanted.r#override.as_mut())
    else {
        return Ok(());
    };
    if pinned.version.is_some() {
        return Ok(());
    }
    let (behavior, version) = run_version::of(&run.record);
    if behavior != VersioningBehavior::Pinned {
        let (id, behavior) = (&tx.entity.workflow_id, run_version::name_of(behavior));
        let why = format!(
            "workflow with id {id} has behavior {behavior} and is not yet pinned to any version"
        );
        let text = format!("must specify a specific pinned override version because {why}");
        return Err(Error::FailedPrecondition(text).into());
    }
    pinned.version = version.cloned();
    Ok(())
}

/// A version can only be pinned if its workers poll the run's task queue. At level 1 none is known.
fn check_named(
    tx: &Transaction<'_>,
    run: &Run,
    wanted: Option<&VersioningOverride>,
) -> ApplyResult<()> {
    let queue = &run.record.task_queue;
    let version = match wanted.and_then(|wanted| wanted.r#override.as_ref()) {
        Some(Override::Pinned(pinned)) => or_default(&pinned.version),
        Some(Override::OneTime(once)) if tx.has(features::WORKFLOW_VERSIONS) => {
            or_default(&once.target_deployment_version)
        }
        _ => return Ok(()),
    };
    // The leader asks about the version that it saw the run on, and a task may have completed since.
    let is_own =
        || tx.has(features::PINNING_IN_PLACE) && run_version::of(&run.record).1 == Some(&version);
    if tx.is_version_in(queue, &version).unwrap_or_else(is_own) {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "Pinned version '{}:{}' is not present in task queue '{queue}' of type 'Workflow'",
        version.deployment_name, version.build_id
    ))
    .into())
}
