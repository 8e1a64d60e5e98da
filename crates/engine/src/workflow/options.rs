//! UpdateWorkflowExecutionOptions: changes the priority, versioning override and time skipping of an open run, by field mask.
//!
//! If the merged options differ from the current ones, one event records all of them. An event without a priority leaves the run's priority
//! as it was: a priority can be replaced, but not removed. (Recorded.)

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

/// Handles UpdateWorkflowExecutionOptions. The reply has all options after the change.
pub(crate) fn update(
    tx: &mut Transaction<'_>,
    request: &UpdateWorkflowExecutionOptionsRequest,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &or_default(&request.workflow_execution).run_id)?;
    let requested = or_default(&request.workflow_execution_options);

    let merged = apply(
        tx,
        &mut run,
        &requested,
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

/// Sets the options that `mask` names to their `requested` values, and returns all options. The caller saves the run.
pub(crate) fn apply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    requested: &WorkflowExecutionOptions,
    mask: Option<&FieldMask>,
    identity: &str,
) -> ApplyResult<WorkflowExecutionOptions> {
    let mask = Mask::of(mask);
    let current = current_options(tx, run);
    let merged = merge(tx, run, current.clone(), requested, &mask)?;

    // Temporal compares the override as it was sent with the stored one, which lacks the deprecated fields. The CLI sends those too, so
    // there Temporal writes an event even if nothing changes.
    let has_deprecated_fields = mask.has("versioning_override")
        && requested
            .versioning_override
            .as_ref()
            .is_some_and(|sent| *sent != versioning::newest(sent));
    let forces_event = has_deprecated_fields && tx.has(features::FAITHFUL_DETAILS);
    if merged == current && !forces_event {
        return Ok(merged);
    }
    if merged.versioning_override != current.versioning_override {
        check_override_version(tx, run, merged.versioning_override.as_ref())?;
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
    let must_reroute = apply_event(tx, run, &event, tx.now());
    debug_assert!(
        run.details(tx).versioning_override == merged.versioning_override,
        "the caller would be told of an override that the run does not have"
    );
    run.add(
        tx,
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(event),
    );

    // Tasks that already wait in a queue carry the old version and priority, so they are dispatched again.
    if must_reroute {
        workflow_task::reroute(tx, run);
        activities::hand_out_again(tx, run)?;
    } else if run.record.priority != current.priority && tx.has(features::TASKS_OBEY_OPERATORS) {
        workflow_task::requeue(tx, run);
        activities::hand_out_again(tx, run)?;
    }
    Ok(merged)
}

/// Replaces the fields of `options` that `mask` names by their `requested` values. Only the priority can be updated in part.
fn merge(
    tx: &Transaction<'_>,
    run: &Run,
    mut options: WorkflowExecutionOptions,
    requested: &WorkflowExecutionOptions,
    mask: &Mask,
) -> ApplyResult<WorkflowExecutionOptions> {
    if mask.has("versioning_override") {
        options.versioning_override = requested
            .versioning_override
            .as_ref()
            .map(versioning::newest);
        if tx.has(features::WORKFLOW_VERSIONS) {
            fill_pinned_version(tx, run, options.versioning_override.as_mut())?;
        }
    } else if mask.has_under("versioning_override") {
        return Err(Error::invalid("versioning_override fields must be updated together").into());
    }

    merge_priority(&mut options.priority, requested.priority.as_ref(), mask);

    if tx.has(features::TIME_SKIPPING) && mask.has_under("time_skipping_config") {
        if !mask.has("time_skipping_config") {
            let text = "error applying update_options: time_skipping_config doesn't support partial update";
            return Err(Error::invalid(text).into());
        }
        options.time_skipping_config =
            run_clock::with_defaults(tx, requested.time_skipping_config.as_ref());
    }
    Ok(options)
}

fn current_options(tx: &Transaction<'_>, run: &Run) -> WorkflowExecutionOptions {
    WorkflowExecutionOptions {
        versioning_override: run.details(tx).versioning_override.clone(),
        priority: run.record.priority.clone(),
        time_skipping_config: run_clock::config(&run.record),
    }
}

/// Applies an OptionsUpdated event of the time `at_ns` to the run's state. Replay uses it too.
///
/// Returns whether the run's tasks must now go to workers of another version.
pub(crate) fn apply_event(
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

    let old_override = run.details(tx).versioning_override.clone();
    let new_override = match (event.unset_versioning_override, &event.versioning_override) {
        (true, _) => None,
        (false, Some(given)) => Some(given.clone()),
        (false, None) => old_override.clone(),
    };
    if new_override == old_override {
        return false;
    }
    run.details_mut(tx)
        .versioning_override
        .clone_from(&new_override);

    // Below this feature level an override is only displayed, and routes no task.
    if !tx.has(features::WORKFLOW_VERSIONS) {
        search_attributes::show_versioning(tx, run);
        return false;
    }

    let must_reroute = run_version::set_override(run, new_override.as_ref());
    // No worker has completed a task here, so there is no version or build to add to those that the run has used.
    version_attributes::show(tx, run, None, "");
    must_reroute
}

/// Completes a pinned override that names no version with the version that the run is already pinned to. Fails if the run is not pinned.
fn fill_pinned_version(
    tx: &Transaction<'_>,
    run: &Run,
    requested: Option<&mut VersioningOverride>,
) -> ApplyResult<()> {
    let Some(Override::Pinned(pinned)) =
        requested.and_then(|requested| requested.r#override.as_mut())
    else {
        return Ok(());
    };
    if pinned.version.is_some() {
        return Ok(());
    }

    let (behavior, version) = run_version::of(&run.record);
    if behavior != VersioningBehavior::Pinned {
        let id = &tx.entity.workflow_id;
        let behavior = run_version::name_of(behavior);
        let why = format!(
            "workflow with id {id} has behavior {behavior} and is not yet pinned to any version"
        );
        let text = format!("must specify a specific pinned override version because {why}");
        return Err(Error::FailedPrecondition(text).into());
    }

    pinned.version = version.cloned();
    Ok(())
}

/// Refuses an override to a version whose workers do not poll the run's task queue. At feature level 1 no version is known to do so.
fn check_override_version(
    tx: &Transaction<'_>,
    run: &Run,
    requested: Option<&VersioningOverride>,
) -> ApplyResult<()> {
    let queue = &run.record.task_queue;
    let version = match requested.and_then(|requested| requested.r#override.as_ref()) {
        Some(Override::Pinned(pinned)) => or_default(&pinned.version),
        Some(Override::OneTime(once)) if tx.has(features::WORKFLOW_VERSIONS) => {
            or_default(&once.target_deployment_version)
        }
        _ => return Ok(()),
    };

    // The leader looked up the version that it saw the run on, and a task may have completed on another since. So if the command says nothing
    // about this version, it is accepted when the run is on it now.
    let is_present = tx.is_version_in(queue, &version).unwrap_or_else(|| {
        let (_, version_of_run) = run_version::of(&run.record);
        tx.has(features::PINNING_IN_PLACE) && version_of_run == Some(&version)
    });
    if is_present {
        return Ok(());
    }

    Err(Error::FailedPrecondition(format!(
        "Pinned version '{}:{}' is not present in task queue '{queue}' of type 'Workflow'",
        version.deployment_name, version.build_id
    ))
    .into())
}
