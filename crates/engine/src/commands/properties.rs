//! The commands UpsertWorkflowSearchAttributes and ModifyWorkflowProperties, with which a workflow
//! changes its own search attributes and memo.

use mainstay_api::temporal::command::v1::{
    Command, ModifyWorkflowPropertiesCommandAttributes,
    UpsertWorkflowSearchAttributesCommandAttributes,
};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    UpsertWorkflowSearchAttributesEventAttributes, WorkflowPropertiesModifiedEventAttributes,
};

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
