//! The commands StartTimer and CancelTimer.

use mainstay_api::record::UserTimerRecord;
use mainstay_api::temporal::command::v1::{
    CancelTimerCommandAttributes, Command, StartTimerCommandAttributes,
};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    TimerCanceledEventAttributes, TimerStartedEventAttributes,
};
use mainstay_base::features;

use super::{CommandResult, Completion, Rejection};
use crate::state::convert::nanos;
use crate::state::event::Attributes;
use crate::state::run_limits::{self, TooLong};
use crate::state::transaction::Transaction;
use crate::tasks::timers;

/// Writes the TimerStarted event, and arms the timer. Its id must not be that of a pending timer.
pub(super) fn start(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &StartTimerCommandAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadStartTimerAttributes;
    let timer_id = &attributes.timer_id;
    check_timer_id(completion.tx, cause, "StartTimerCommand", timer_id)?;

    let timeout_ns = nanos(attributes.start_to_fire_timeout.as_ref());
    if timeout_ns < 0 {
        let text = "An invalid StartToFireTimeout is set on StartTimerCommand: negative duration.";
        return Err(Rejection::Bad(cause, format!("{text} TimerId={timer_id}")));
    }
    if timers::pending(completion.tx, completion.run, timer_id)?.is_some() {
        let text = format!(
            "invalid history builder state for action: add-timer-started-event, TimerID: {timer_id}"
        );
        return Err(Rejection::Bad(Cause::StartTimerDuplicateId, text));
    }

    let event = Attributes::TimerStartedEventAttributes(TimerStartedEventAttributes {
        timer_id: timer_id.clone(),
        start_to_fire_timeout: attributes.start_to_fire_timeout,
        workflow_task_completed_event_id: completion.completed_event_id,
    });
    let started_event_id = completion.write(command, event);

    let timer = UserTimerRecord {
        timer_id: timer_id.clone(),
        started_event_id,
        due_ns: completion.tx.now().saturating_add(timeout_ns),
    };
    timers::add(completion.tx, completion.run, &timer);
    Ok(())
}

/// Removes a timer, and writes the TimerCanceled event.
///
/// A timer that has fired can still be cancelled while its TimerFired event is buffered. The event
/// is then dropped, as if the timer had never fired.
pub(super) fn cancel(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &CancelTimerCommandAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadCancelTimerAttributes;
    let timer_id = &attributes.timer_id;
    if !completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        check_timer_id(completion.tx, cause, "CancelTimerCommand", timer_id)?;
    }

    let tx = &mut *completion.tx;
    let run = &mut *completion.run;
    let started_event_id = if let Some(timer) = timers::pending(tx, run, timer_id)? {
        timers::remove_rows(tx, run, &timer);
        run.record.timer_count -= 1;
        timer.started_event_id
    } else if let Some(started_event_id) = run.take_buffered_fire(tx, timer_id)? {
        // If that was the only unseen event, a later command may close the run after all.
        if run.record.buffered_count <= 0 {
            completion.has_unseen_events = false;
        }
        started_event_id
    } else {
        // The id is checked only now, so that a timer can be cancelled after the limit was lowered.
        check_timer_id(tx, cause, "CancelTimerCommand", timer_id)?;

        let text = "invalid history builder state for action: add-timer-canceled-event";
        return Err(Rejection::Bad(
            cause,
            format!("{text}, TimerID: {timer_id}"),
        ));
    };

    let event = Attributes::TimerCanceledEventAttributes(TimerCanceledEventAttributes {
        timer_id: timer_id.clone(),
        started_event_id,
        workflow_task_completed_event_id: completion.completed_event_id,
        identity: completion.identity.clone(),
    });
    completion.write(command, event);
    Ok(())
}

/// Rejects a command with `cause` if its timer id is empty or too long.
fn check_timer_id(
    tx: &Transaction<'_>,
    cause: Cause,
    command_name: &str,
    timer_id: &str,
) -> CommandResult<()> {
    if timer_id.is_empty() {
        let text = format!("TimerId is not set on {command_name}.");
        return Err(Rejection::Bad(cause, text));
    }

    if let Err(TooLong { length, limit }) = run_limits::check_name(tx, timer_id, &[]) {
        let text = format!(
            "TimerId on {command_name} exceeds length limit. TimerId={timer_id} Length={length} Limit={limit}"
        );
        return Err(Rejection::Bad(cause, text));
    }
    Ok(())
}
