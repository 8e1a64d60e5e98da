//! The limits that an open run must meet when an import or a migration brings it in: those that it would have met here.
//!
//! The copy of a closed run only has to meet the limits of a request, which bound the memory for decoding it. It does no more
//! work, and a migration would have to leave it behind.

use bytes::Bytes;
use mainstay_api::log::RunCopy;
use mainstay_api::temporal::common::v1::callback::Variant;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_api::wire::{self, NamedMessage, RequestError};
use mainstay_base::{features, limits};
use prost::Message;

use crate::state::convert::or_default;
use crate::state::event::Attributes;
use crate::state::run_limits::HistoryLimits;
use crate::state::search_attribute_limits;
use crate::state::transaction::Transaction;
use crate::workflow::past::Past;
use crate::workflow::replay::ReplayState;
use crate::{Error, rules};

/// A limit, as a refusal names it.
#[derive(Clone, Copy)]
struct Limit {
    max: i64,
    /// The key of its setting. Empty if it has none, or cannot be raised.
    key: &'static str,
}

impl Limit {
    fn set(key: &'static str, max: impl Into<i64>) -> Self {
        Self {
            max: max.into(),
            key,
        }
    }

    fn fixed(max: usize) -> Self {
        Self::set("", max as i64)
    }

    fn of_names(tx: &Transaction<'_>) -> Self {
        Self::set("limit.maxIDLength", tx.context.limits.run.id_length)
    }

    fn of_queue_names(tx: &Transaction<'_>) -> Self {
        Self::fixed(tx.context.limits.run.lasting_id_length())
    }

    fn of_attribute_count(tx: &Transaction<'_>) -> Self {
        let max = tx.context.limits.attribute_count;
        Self::set("frontend.searchAttributesNumberOfKeysLimit", max)
    }

    fn of_blobs(tx: &Transaction<'_>) -> Self {
        Self::set("limit.blobSize.error", tx.context.limits.blob_size as i64)
    }

    /// Refuses `amount` if it is above this limit. `what` says what is counted, as in "signals".
    fn check(self, amount: usize, what: &str) -> Result<(), String> {
        let Self { max, key } = self;
        if amount as i64 <= max {
            return Ok(());
        }

        let text = format!("has {amount} {what}, and the limit is {max}");
        if key.is_empty() {
            Err(text)
        } else {
            Err(format!("{text} ({key})"))
        }
    }
}

/// Holds the description and each event of a copy to the limits of a request. They travel as bytes, so the check of the
/// request that brings them does not look inside.
pub(super) fn check_encoding(tx: &Transaction<'_>, copy: &RunCopy) -> Result<(), Error> {
    if !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return Ok(());
    }

    if let Some(violation) = violation_of::<DescribeWorkflowExecutionResponse>(&copy.description) {
        return Err(Error::invalid(format!("the description: {violation}")));
    }

    for (index, event) in copy.events.iter().enumerate() {
        if let Some(violation) = violation_of::<HistoryEvent>(event) {
            return Err(Error::invalid(format!("event {}: {violation}", index + 1)));
        }
    }
    Ok(())
}

/// The limit of a request that an encoded message exceeds. A malformed one is refused later, when it is read.
fn violation_of<M: NamedMessage>(encoded: &Bytes) -> Option<wire::Violation> {
    match wire::decode_limited::<M>(encoded.clone()) {
        Err(RequestError::Limit(violation)) => Some(violation),
        Ok(_) | Err(RequestError::Malformed(_)) => None,
    }
}

/// Refuses a replayed run that is above a limit, and notes in any other the limits of its history.
pub(super) fn admit(
    tx: &Transaction<'_>,
    past: &Past,
    state: &mut ReplayState,
) -> Result<(), Error> {
    if !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return Ok(());
    }

    check_counts(tx, past, state)
        .and_then(|()| check_names(tx, state))
        .and_then(|()| check_nexus(state))
        .and_then(|()| check_search_attributes(tx, state))
        .map_err(|problem| Error::invalid(format!("the run {problem}")))?;

    let written = past.batches.iter().flat_map(|(_, batch)| &batch.events);
    for (index, encoded) in written.chain(&past.buffered).enumerate() {
        let event = HistoryEvent::decode(encoded.clone())
            .map_err(|error| Error::invalid(error.to_string()))?;
        check_event(tx, &event)
            .map_err(|problem| Error::invalid(format!("event {} {problem}", index + 1)))?;
    }

    HistoryLimits::configured(tx).store(tx, &mut state.run.record);
    Ok(())
}

/// Refuses a copy whose pending activities have too large heartbeat details. No event has those.
pub(super) fn check_attempts(
    tx: &Transaction<'_>,
    activities: &[PendingActivityInfo],
) -> Result<(), Error> {
    if !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return Ok(());
    }

    for activity in activities {
        let id = &activity.activity_id;
        let size = size_of(activity.heartbeat_details.as_ref());
        Limit::of_blobs(tx)
            .check(size, "bytes of heartbeat details")
            .map_err(|problem| Error::invalid(format!("activity {id:?} {problem}")))?;
    }
    Ok(())
}

/// Checks the size of the history and the memo, and the numbers of signals, updates and pending items.
fn check_counts(tx: &Transaction<'_>, past: &Past, state: &ReplayState) -> Result<(), String> {
    let limits = tx.context.limits.run;
    let record = &state.run.record;

    let event_count = record.next_event_id as usize - 1 + past.buffered.len();
    Limit::set("limit.historyCount.error", limits.history_count).check(event_count, "events")?;
    Limit::set("limit.historySize.error", tx.context.limits.history_size)
        .check(record.history_size_bytes as usize, "bytes of history")?;
    let memo_size = size_of(state.run.details(tx).memo.as_ref());
    Limit::set("limit.memoSize.error", limits.memo_size).check(memo_size, "bytes of memo")?;

    Limit::set("history.maximumSignalsPerExecution", limits.signals)
        .check(record.signal_count as usize, "signals")?;
    Limit::set("history.maxTotalUpdates", limits.updates).check(state.updates.len(), "updates")?;
    Limit::set("history.maxInFlightUpdates", limits.updates_in_flight).check(
        record.open_update_count.max(0) as usize,
        "updates in flight",
    )?;

    // A run with a pending signal or cancel request to another workflow is refused anyway.
    Limit::set(
        "limit.numPendingActivities.error",
        limits.pending_activities,
    )
    .check(state.activities.len(), "pending activities")?;
    Limit::set(
        "limit.numPendingChildExecutions.error",
        limits.pending_children,
    )
    .check(state.children.len(), "pending children")
}

/// Checks the names and fairness keys of the run and of what is pending in it.
fn check_names(tx: &Transaction<'_>, state: &ReplayState) -> Result<(), String> {
    let record = &state.run.record;
    let names = Limit::of_names(tx);
    let queue_names = Limit::of_queue_names(tx);
    let fairness_keys = Limit::fixed(rules::FAIRNESS_KEY_MAX);

    names.check(tx.entity.workflow_id.len(), "bytes in its workflow id")?;
    names.check(record.workflow_type.len(), "bytes in its workflow type")?;
    queue_names.check(
        record.task_queue.len(),
        "bytes in the name of its task queue",
    )?;
    let key_length = or_default(&record.priority).fairness_key.len();
    fairness_keys.check(key_length, "bytes in its fairness key")?;

    for activity in state.activities.values() {
        names.check(activity.activity_id.len(), "bytes in an activity id")?;
        names.check(activity.activity_type.len(), "bytes in an activity type")?;
        queue_names.check(
            activity.task_queue.len(),
            "bytes in the name of an activity's task queue",
        )?;
        let key_length = or_default(&activity.priority).fairness_key.len();
        fairness_keys.check(key_length, "bytes in an activity's fairness key")?;
    }
    for timer in state.timers.values() {
        names.check(timer.timer_id.len(), "bytes in a timer id")?;
    }

    let of_updates = state.updates.values().map(|update| &update.nexus_context);
    let details = state.run.details(tx);
    for context in of_updates.chain([&details.nexus_context]).flatten() {
        for name in [&context.endpoint, &context.service, &context.operation] {
            Limit::fixed(limits::ID_LENGTH_MAX).check(
                name.len(),
                "bytes in a name of a Nexus serialization context",
            )?;
        }
    }
    Ok(())
}

/// Checks the callbacks of the run, and the number of its pending Nexus operations.
fn check_nexus(state: &ReplayState) -> Result<(), String> {
    // The limit that is set for operations is not in this entry. It stops the run from scheduling further ones.
    Limit::fixed(limits::NEXUS_OPERATIONS_CEILING as usize)
        .check(state.nexus_operations.len(), "pending Nexus operations")?;
    Limit::fixed(limits::CALLBACKS_MAX).check(state.callbacks.len(), "callbacks")?;

    let mut bytes = 0;
    for callback in state
        .callbacks
        .iter()
        .filter_map(|record| record.callback.as_ref())
    {
        bytes += callback.encoded_len();
        if let Some(Variant::Nexus(nexus)) = &callback.variant {
            Limit::fixed(limits::NEXUS_HEADER_SIZE_MAX).check(
                rules::header_size(&nexus.header),
                "bytes in the header of a callback",
            )?;
        }
    }
    Limit::fixed(limits::CALLBACK_BYTES_MAX).check(bytes, "bytes of callbacks")
}

/// Checks the sizes of the search attributes that the run has now.
fn check_search_attributes(tx: &Transaction<'_>, state: &ReplayState) -> Result<(), String> {
    let Some(attributes) = &state.run.details(tx).search_attributes else {
        return Ok(());
    };

    search_attribute_limits::check_imported(attributes, &tx.context.limits)
        .map_err(|excess| format!("is above a limit: {excess} ({})", excess.setting()))
}

/// Checks the links and the blobs of an event, and what only starts, upserts, signals and Nexus operations have.
fn check_event(tx: &Transaction<'_>, event: &HistoryEvent) -> Result<(), String> {
    Limit::fixed(limits::LINKS_MAX).check(event.links.len(), "links")?;
    for link in &event.links {
        Limit::fixed(limits::LINK_SIZE_MAX).check(link.encoded_len(), "bytes in a link")?;
    }

    let Some(attributes) = &event.attributes else {
        return Ok(());
    };
    Limit::of_blobs(tx).check(largest_blob(attributes), "bytes in a payload")?;

    let check_attribute_count = |given| {
        let count = search_attribute_limits::count_of_user(given);
        Limit::of_attribute_count(tx).check(count, "search attributes")
    };
    match attributes {
        Attributes::WorkflowExecutionStartedEventAttributes(started) => {
            check_attribute_count(started.search_attributes.as_ref())
        }
        Attributes::UpsertWorkflowSearchAttributesEventAttributes(upserted) => {
            check_attribute_count(upserted.search_attributes.as_ref())
        }
        Attributes::WorkflowExecutionSignaledEventAttributes(signal) => {
            Limit::of_names(tx).check(signal.signal_name.len(), "bytes in its signal name")
        }
        Attributes::NexusOperationScheduledEventAttributes(scheduled) => {
            Limit::fixed(limits::NEXUS_HEADER_SIZE_MAX).check(
                rules::header_size(&scheduled.nexus_header),
                "bytes in its Nexus header",
            )
        }
        Attributes::NexusOperationStartedEventAttributes(started) => {
            Limit::fixed(limits::NEXUS_TOKEN_SIZE_MAX).check(
                started.operation_token.len(),
                "bytes in its operation token",
            )
        }
        _ => Ok(()),
    }
}

/// The bytes of the largest input, result, details, header or failure that a client or a worker has put into an event.
fn largest_blob(attributes: &Attributes) -> usize {
    use Attributes as A;

    match attributes {
        A::WorkflowExecutionStartedEventAttributes(event) => size_of(event.input.as_ref())
            .max(size_of(event.header.as_ref()))
            .max(size_of(event.last_completion_result.as_ref())),
        A::WorkflowExecutionSignaledEventAttributes(event) => {
            size_of(event.input.as_ref()).max(size_of(event.header.as_ref()))
        }
        A::ActivityTaskScheduledEventAttributes(event) => {
            size_of(event.input.as_ref()).max(size_of(event.header.as_ref()))
        }
        A::StartChildWorkflowExecutionInitiatedEventAttributes(event) => {
            size_of(event.input.as_ref()).max(size_of(event.header.as_ref()))
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(event) => {
            size_of(event.input.as_ref()).max(size_of(event.header.as_ref()))
        }
        A::MarkerRecordedEventAttributes(event) => {
            let details_size: usize = event.details.values().map(Message::encoded_len).sum();
            details_size.max(size_of(event.header.as_ref()))
        }
        A::ActivityTaskCompletedEventAttributes(event) => size_of(event.result.as_ref()),
        A::ActivityTaskFailedEventAttributes(event) => size_of(event.failure.as_ref()),
        A::ActivityTaskCanceledEventAttributes(event) => size_of(event.details.as_ref()),
        A::ChildWorkflowExecutionCompletedEventAttributes(event) => size_of(event.result.as_ref()),
        A::ChildWorkflowExecutionFailedEventAttributes(event) => size_of(event.failure.as_ref()),
        A::ChildWorkflowExecutionCanceledEventAttributes(event) => size_of(event.details.as_ref()),
        A::NexusOperationScheduledEventAttributes(event) => size_of(event.input.as_ref()),
        A::NexusOperationCompletedEventAttributes(event) => size_of(event.result.as_ref()),
        A::WorkflowExecutionUpdateCompletedEventAttributes(event) => {
            size_of(event.outcome.as_ref())
        }
        _ => 0,
    }
}

fn size_of<M: Message>(message: Option<&M>) -> usize {
    message.map_or(0, Message::encoded_len)
}
