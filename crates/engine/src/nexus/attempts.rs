//! The attempts at one call: its task row, its count, and the backoff between them.

use mainstay_api::log::EndNexusAttempt;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallAttempts, TaskRow, task_row::Kind};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_base::sometimes;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use prost::Message;

use crate::Error;
use crate::state::transaction::Transaction;

/// The backoff after the first attempt, in nanoseconds. It is doubled with each further attempt.
const BACKOFF_FIRST: i64 = SECOND;
/// The longest backoff, in nanoseconds.
const BACKOFF_LAST: i64 = 3_600 * SECOND;
/// The largest failure that is stored whole. A description shows the last failure of every pending call, and must fit
/// into one message.
const FAILURE_SIZE_MAX: usize = 4 << 10;
/// How many bytes of a larger failure's message are stored.
const MESSAGE_SIZE_KEPT: usize = 1 << 10;

/// Identifies an outbound call of the transaction's entity: the start or cancellation of an operation, or a callback.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) kind: Kind,
    pub(crate) run_id: &'a str,
    /// The id of the callback, or the operation's Scheduled event. It is 0 for a standalone operation.
    pub(crate) id: i64,
    /// The name of the endpoint, or the scheme and authority of the callback's URL.
    pub(crate) destination: &'a str,
}

impl Call<'_> {
    /// Adds the task row that has the leader make the next attempt. The call must have no task row yet.
    pub(crate) fn schedule(self, tx: &mut Transaction<'_>, attempts: &mut CallAttempts) {
        debug_assert!(
            attempts.task_sequence == 0,
            "nobody would remove the task row that it has"
        );

        attempts.set_state(State::Scheduled);
        attempts.next_ns = 0;
        attempts.task_sequence = tx.next_task_sequence();
        tx.add_task(self.row(tx, attempts));
    }

    /// Schedules the next attempt if the backoff is over.
    pub(crate) fn retry_if_due(self, tx: &mut Transaction<'_>, attempts: &mut CallAttempts) {
        if attempts.state() == State::BackingOff && attempts.next_ns <= tx.now() {
            sometimes!("nexus: call retried after its backoff");
            self.schedule(tx, attempts);
        }
    }

    /// Removes the task row, if there is one.
    pub(crate) fn withdraw(self, tx: &mut Transaction<'_>, attempts: &mut CallAttempts) {
        if attempts.task_sequence != 0 {
            tx.remove_task(self.row(tx, attempts));
            attempts.task_sequence = 0;
        }
    }

    /// Records the result of the current attempt, which leads to `state`. For a backoff it also sets the time of the
    /// next attempt; the caller must add the timer for that.
    pub(crate) fn end(
        self,
        tx: &mut Transaction<'_>,
        attempts: &mut CallAttempts,
        state: State,
        failure: Option<&Failure>,
    ) {
        self.withdraw(tx, attempts);
        attempts.set_state(state);
        attempts.ended = attempts.ended.saturating_add(1);
        attempts.last_ended_ns = tx.now();
        attempts.last_failure = failure.map(shortened);
        if state == State::BackingOff {
            attempts.next_ns = backoff(tx, attempts.ended).saturating_add(tx.now());
        }
    }

    /// The task row of the current attempt.
    fn row(self, tx: &Transaction<'_>, attempts: &CallAttempts) -> TaskRow {
        TaskRow {
            kind: self.kind as i32,
            namespace_id: tx.entity.namespace_id.clone(),
            task_queue: self.destination.into(),
            sequence: attempts.task_sequence,
            workflow_id: tx.entity.workflow_id.clone(),
            run_id: self.run_id.into(),
            scheduled_event_id: self.id,
            attempt: attempts.ended.saturating_add(1),
            created_ns: tx.context.now.as_nanos(),
            ..TaskRow::default()
        }
    }
}

/// Refuses the result of an attempt that has one already, or that was withdrawn.
pub(crate) fn check_awaited(
    attempts: Option<&CallAttempts>,
    report: &EndNexusAttempt,
) -> Result<(), Error> {
    let is_awaited = attempts.is_some_and(|attempts| {
        attempts.task_sequence != 0 && attempts.ended.saturating_add(1) == report.attempt
    });
    sometimes!(!is_awaited, "nexus: result of a stale attempt refused");
    if is_awaited {
        Ok(())
    } else {
        Err(not_awaited())
    }
}

/// The error for a result of a kind that its call cannot have.
pub(crate) fn malformed() -> Error {
    Error::invalid("the result does not fit its call")
}

/// The error for a result that no call waits for.
pub(crate) fn not_awaited() -> Error {
    Error::not_found("this attempt is not awaited")
}

/// The exponential backoff after this attempt, in nanoseconds. Jitter makes it 80 to 100 % of the nominal time.
fn backoff(tx: &mut Transaction<'_>, attempt: i32) -> i64 {
    let nominal = (BACKOFF_FIRST << (attempt - 1).clamp(0, 12)).min(BACKOFF_LAST);
    nominal - tx.prng.below(nominal.unsigned_abs() / 5) as i64
}

/// A failure that is small enough to store. Of a large one and of its direct cause, only the beginning of the message
/// is kept, and `failure_info` if that is small.
fn shortened(failure: &Failure) -> Failure {
    if failure.encoded_len() <= FAILURE_SIZE_MAX {
        return failure.clone();
    }

    let without_cause = |failure: &Failure| Failure {
        message: failure.message[..failure.message.floor_char_boundary(MESSAGE_SIZE_KEPT)].into(),
        failure_info: failure
            .failure_info
            .clone()
            .filter(|info| info.encoded_len() <= MESSAGE_SIZE_KEPT),
        ..Failure::default()
    };
    Failure {
        cause: failure
            .cause
            .as_deref()
            .map(|cause| Box::new(without_cause(cause))),
        ..without_cause(failure)
    }
}
