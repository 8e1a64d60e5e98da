//! The commands UpsertWorkflowSearchAttributes and ModifyWorkflowProperties, with which a workflow
//! changes its own search attributes and memo. Also the limits of search attributes in all commands.

use mainstay_api::temporal::command::v1::{
    Command, ModifyWorkflowPropertiesCommandAttributes,
    UpsertWorkflowSearchAttributesCommandAttributes,
};
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    UpsertWorkflowSearchAttributesEventAttributes, WorkflowPropertiesModifiedEventAttributes,
};
use mainstay_base::features;
use prost::Message;

use super::{CommandResult, Completion, Rejection};
use crate::state::event::Attributes;
use crate::state::search_attributes;

/// Merges search attributes into the run's, and writes the event.
pub(super) fn upsert_search_attributes(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &UpsertWorkflowSearchAttributesCommandAttributes,
) -> CommandResult<()> {
    let upserted = attributes.search_attributes.clone().unwrap_or_default();
    if upserted.indexed_fields.is_empty() {
        let text = "IndexedFields is not set on UpsertWorkflowSearchAttributesCommand.";
        return Err(Rejection::Bad(Cause::BadSearchAttributes, text.into()));
    }

    let typed = completion.typed_search_attributes(&upserted)?;
    check_upsert(completion, &typed)?;
    search_attributes::merge(completion.tx, completion.run, &typed);

    let event = UpsertWorkflowSearchAttributesEventAttributes {
        workflow_task_completed_event_id: completion.completed_event_id,
        search_attributes: Some(typed),
    };
    completion.write(
        command,
        Attributes::UpsertWorkflowSearchAttributesEventAttributes(event),
    );
    Ok(())
}

/// Checks an upsert against the limits. As in Temporal, the sizes are those after the merge.
fn check_upsert(completion: &Completion<'_, '_>, upserted: &SearchAttributes) -> CommandResult<()> {
    if !completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return Ok(());
    }

    let held = held_attributes(completion)?;
    let mut merged = held.clone();
    search_attributes::upsert(&mut merged, upserted);
    let cause = Cause::BadSearchAttributes;
    check_limits(completion, upserted, &merged, &held, cause)?;

    // The values that remove an attribute are in the event, though not in what was merged.
    let fields = upserted.indexed_fields.iter();
    let removals = fields.filter(|(name, _)| !merged.indexed_fields.contains_key(*name));
    let removed_size = removals.map(|(_, value)| value.encoded_len()).sum();
    let what = "UpsertWorkflowSearchAttributesCommandAttributes";
    completion.check_size(cause, removed_size, what)
}

/// Validates the search attributes that a command gives to a child or to the next run, and returns a copy with their types
/// added. `cause` is that of a size beyond its limit.
pub(super) fn attributes_of_new_run(
    completion: &Completion<'_, '_>,
    given: &SearchAttributes,
    cause: Cause,
) -> CommandResult<SearchAttributes> {
    let typed = completion.typed_search_attributes(given)?;
    if completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        let held = held_attributes(completion)?;
        check_limits(completion, &typed, &typed, &held, cause)?;
    }
    Ok(typed)
}

/// The run's search attributes, as large as they would be if a command passed them on.
fn held_attributes(completion: &Completion<'_, '_>) -> CommandResult<SearchAttributes> {
    let tx = &*completion.tx;
    let details = completion.run.details(tx);
    let mut held = details.search_attributes.clone().unwrap_or_default();

    // Imported values may lack the type that a command's values get. One that cannot get it stays as it is.
    let namespace = tx.namespace()?;
    for (name, value) in &mut held.indexed_fields {
        search_attributes::name_type(name, value, &namespace, tx.context.version);
    }
    Ok(held)
}

/// Checks the number of the attributes that are `given` in a command, and the sizes of the `resulting` ones.
///
/// As in Temporal, too many fail the workflow task, and too large ones terminate the run.
fn check_limits(
    completion: &Completion<'_, '_>,
    given: &SearchAttributes,
    resulting: &SearchAttributes,
    held: &SearchAttributes,
    cause: Cause,
) -> CommandResult<()> {
    let limits = &completion.tx.context.limits;
    search_attributes::check_count(given, Some(held), limits)
        .map_err(|excess| Rejection::Bad(Cause::BadSearchAttributes, excess.to_string()))?;

    let Err(excess) = search_attributes::check_sizes(resulting, Some(held), limits) else {
        return Ok(());
    };

    // A run that is already above a limit began under other rules. It waits for an operator to raise the limit, or for
    // other code, instead of being lost.
    let was_above_limit = search_attributes::check_sizes(held, None, limits).is_err();
    if was_above_limit {
        let text = format!("{excess} ({})", excess.setting());
        Err(Rejection::Bad(cause, text))
    } else {
        Err(Rejection::Fatal(cause, excess.to_string()))
    }
}

/// Merges fields into the run's memo, and writes the event. The size limit applies to the merged
/// memo, and exceeding it terminates the run.
pub(super) fn modify(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &ModifyWorkflowPropertiesCommandAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadModifyWorkflowPropertiesAttributes;
    let upserted = attributes.upserted_memo.clone().unwrap_or_default();
    if upserted.fields.is_empty() {
        let text = "UpsertedMemo.Fields is not set on ModifyWorkflowPropertiesCommand.";
        return Err(Rejection::Bad(cause, text.into()));
    }

    let mut memo = completion.run.details(completion.tx).memo.clone();
    search_attributes::merge_memo(&mut memo, &upserted);
    let field = "ModifyWorkflowPropertiesCommandAttributes. Memo";
    completion.check_memo(cause, memo.as_ref(), field)?;
    completion.run.details_mut(completion.tx).memo = memo;
    // Lists show the memo, so the visibility record must be written again.
    completion.run.mark_listed();

    let event = WorkflowPropertiesModifiedEventAttributes {
        workflow_task_completed_event_id: completion.completed_event_id,
        upserted_memo: attributes.upserted_memo.clone(),
    };
    completion.write(
        command,
        Attributes::WorkflowPropertiesModifiedEventAttributes(event),
    );
    Ok(())
}
