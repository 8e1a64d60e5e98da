//! The state machine of one operation, with or without a workflow: scheduled, perhaps backing off, perhaps started, ended.
//!
//! It changes the operation's record and the rows of its calls and its timer, and returns what has happened as
//! [`Progress`]. Its owner stores the record, and turns the progress into events or a status.

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{EndNexusAttempt, NexusCompletion};
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{
    CallAttempts, NexusCancellation, NexusOperationRecord, TimerRow, task_row, timer_row,
};
use mainstay_api::temporal::common::v1::{Link, Payload};
use mainstay_api::temporal::enums::v1::TimeoutType;
use mainstay_api::temporal::failure::v1::{Failure, TimeoutFailureInfo, failure::FailureInfo};
use mainstay_base::{features, sometimes};

use crate::ApplyResult;
use crate::nexus::attempts::{self, Call, malformed};
use crate::state::convert::{deadline, least, or_default};
use crate::state::transaction::Transaction;

/// How an operation has ended.
pub(crate) enum End {
    Completed(Payload),
    Failed(Failure),
    Canceled(Failure),
    TimedOut(Failure),
}

/// What has happened to an operation.
pub(crate) enum Progress {
    /// The operation has started asynchronously, with these links from the handler.
    Started(Vec<Link>),
    /// The handler has accepted the request to cancel, or has refused it for good with this failure.
    CancelAnswered(Option<Failure>),
    /// The operation has ended, with these links from the handler.
    Ended(End, Vec<Link>),
}

/// A call that the handler has answered, and whose effect a quorum loss has undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LostCall {
    Start,
    Cancellation,
}

/// An operation, and the run that it belongs to.
pub(crate) struct Operation<'a> {
    pub(crate) run_id: &'a str,
    pub(crate) record: &'a mut NexusOperationRecord,
}

/// Limits the schedule-to-start and start-to-close timeouts to the schedule-to-close timeout, where they are set.
pub(crate) fn cap_timeouts(record: &mut NexusOperationRecord) {
    for timeout in [
        &mut record.schedule_to_start_ns,
        &mut record.start_to_close_ns,
    ] {
        if *timeout != 0 {
            *timeout = least(*timeout, record.schedule_to_close_ns);
        }
    }
}

/// When an operation in its current state times out, and by which timeout. `None` if no timeout applies.
#[must_use]
pub fn next_timeout(record: &NexusOperationRecord) -> Option<(i64, TimeoutType)> {
    let whole = (
        deadline(record.scheduled_ns, record.schedule_to_close_ns),
        TimeoutType::ScheduleToClose,
    );
    let phase = match record.started_ns {
        0 => (
            deadline(record.scheduled_ns, record.schedule_to_start_ns),
            TimeoutType::ScheduleToStart,
        ),
        started_ns => (
            deadline(started_ns, record.start_to_close_ns),
            TimeoutType::StartToClose,
        ),
    };

    [whole, phase]
        .into_iter()
        .filter(|(due_ns, _)| *due_ns != 0)
        .min_by_key(|(due_ns, _)| *due_ns)
}

/// Whether the handler has yet to answer the start: the first one, or one that a recovery repeats.
#[must_use]
pub fn awaits_start(record: &NexusOperationRecord) -> bool {
    let is_under_way = matches!(
        or_default(&record.start).state(),
        State::Scheduled | State::BackingOff
    );
    record.started_ns == 0 || is_under_way
}

/// The failure of an operation that has timed out.
fn timed_out(kind: TimeoutType) -> Failure {
    let info = TimeoutFailureInfo {
        timeout_type: kind as i32,
        last_heartbeat_details: None,
    };
    let failure_info = Some(FailureInfo::TimeoutFailureInfo(info));
    Failure {
        message: "operation timed out".into(),
        failure_info,
        ..Failure::default()
    }
}

impl Operation<'_> {
    /// Runs `change` on the start call or the cancel call, as `kind` says. For the cancel call it does nothing unless
    /// a cancellation was requested.
    fn with_call(
        &mut self,
        kind: task_row::Kind,
        change: impl FnOnce(Call<'_>, &mut CallAttempts),
    ) {
        let NexusOperationRecord {
            scheduled_event_id,
            endpoint,
            start,
            cancellation,
            ..
        } = &mut *self.record;
        let attempts = if kind == task_row::Kind::NexusStart {
            Some(start)
        } else {
            cancellation
                .as_mut()
                .map(|cancellation| &mut cancellation.attempts)
        };
        if let Some(attempts) = attempts {
            let call = Call {
                kind,
                run_id: self.run_id,
                id: *scheduled_event_id,
                destination: endpoint,
            };
            change(call, attempts.get_or_insert_default());
        }
    }

    /// Schedules the call that is due and has no task row: of a new operation, after its start, or after a reset.
    pub(crate) fn dispatch(&mut self, tx: &mut Transaction<'_>) {
        let kind = if awaits_start(self.record) {
            task_row::Kind::NexusStart
        } else {
            task_row::Kind::NexusCancel
        };

        // As on Temporal, an operation without a service is never called, and times out.
        if !self.record.service.is_empty() {
            self.with_call(kind, |call, attempts| {
                if attempts.state() == State::Standby {
                    call.schedule(tx, attempts);
                }
            });
        }

        self.arm(tx);
    }

    /// Records a request to cancel. It is sent to the handler once the operation has started.
    pub(crate) fn request_cancel(
        &mut self,
        tx: &mut Transaction<'_>,
        cancellation: NexusCancellation,
    ) {
        sometimes!(
            self.record.started_ns == 0,
            "nexus: cancellation waits for the start"
        );
        self.record.cancellation = Some(cancellation);
        self.dispatch(tx);
    }

    /// Makes a call of a started operation again. For a start, the record must have its input.
    pub(crate) fn repeat(&mut self, tx: &mut Transaction<'_>, lost: LostCall) {
        // A cancellation that overtook the repeated start would find nothing to cancel.
        self.put_cancellation_on_standby(tx);

        if lost == LostCall::Start {
            self.with_call(task_row::Kind::NexusStart, |call, attempts| {
                call.schedule(tx, attempts);
            });
        }
        self.dispatch(tx);
    }

    /// Has [`Self::dispatch`] send the cancellation anew, unless the caller was told that it has failed.
    fn put_cancellation_on_standby(&mut self, tx: &mut Transaction<'_>) {
        let Some(cancellation) = &mut self.record.cancellation else {
            return;
        };
        match or_default(&cancellation.attempts).state() {
            State::Failed => return,
            State::Succeeded => cancellation.is_repeated = true,
            State::Standby | State::Scheduled | State::BackingOff => {}
        }

        self.with_call(task_row::Kind::NexusCancel, |call, attempts| {
            call.withdraw(tx, attempts);
            attempts.set_state(State::Standby);
            attempts.next_ns = 0;
        });
    }

    /// Records the result of the leader's attempt to start or cancel the operation, and schedules what follows.
    ///
    /// Returns what the operation's owner must record, if anything. Refuses a stale or repeated result.
    pub(crate) fn end_attempt(
        &mut self,
        tx: &mut Transaction<'_>,
        report: &EndNexusAttempt,
    ) -> ApplyResult<Option<Progress>> {
        let result = or_default(&report.result).into_owned();
        let outcome = result.result.ok_or_else(malformed)?;
        let has_token = matches!(outcome, Outcome::Started(_));

        let progress = if report.kind() == task_row::Kind::NexusStart {
            attempts::check_awaited(self.record.start.as_ref(), report)?;
            self.end_start(tx, outcome, result.links)?
        } else {
            attempts::check_awaited(
                self.record
                    .cancellation
                    .as_ref()
                    .and_then(|cancellation| cancellation.attempts.as_ref()),
                report,
            )?;
            self.end_cancel(tx, outcome)?
        };

        // The record notes which handler gave the token, so that a cancellation never sends it to another one.
        if has_token && tx.has(features::TOKEN_SOURCES) {
            self.record.token_source.clone_from(&report.token_source);
        }

        // An operation that has ended loses its task rows and its timer. Otherwise a call that is now due, such as a
        // cancellation that waited for the start, is scheduled, and the timer is set again.
        if matches!(progress, Some(Progress::Ended(..))) {
            self.stop(tx)
        } else {
            self.dispatch(tx)
        }
        Ok(progress)
    }

    /// Records the outcome of an attempt to start. `None` if the owner has nothing to record, as after a retryable failure.
    fn end_start(
        &mut self,
        tx: &mut Transaction<'_>,
        outcome: Outcome,
        links: Vec<Link>,
    ) -> ApplyResult<Option<Progress>> {
        let (state, failure) = match &outcome {
            Outcome::Completed(_) | Outcome::Started(_) => (State::Succeeded, None),
            Outcome::Failed(failure) | Outcome::Canceled(failure) => {
                (State::Failed, Some(failure.clone()))
            }
            Outcome::Retryable(failure) => (State::BackingOff, Some(failure.clone())),
            Outcome::TimedOut(kind) => (
                State::Failed,
                Some(timed_out((*kind).try_into().unwrap_or_default())),
            ),
            // `Accepted` is no answer to a start.
            Outcome::Accepted(_) => return Err(malformed().into()),
        };

        self.with_call(task_row::Kind::NexusStart, |call, attempts| {
            let before = (attempts.last_ended_ns, attempts.last_failure.take());
            call.end(tx, attempts, state, failure.as_ref());
            // As on Temporal, a standalone operation that completes at once still shows the previous attempt.
            if matches!(outcome, Outcome::Completed(_)) {
                (attempts.last_ended_ns, attempts.last_failure) = before;
            }
        });

        let end = match outcome {
            Outcome::Completed(result) => {
                return Ok(Some(Progress::Ended(End::Completed(result), links)));
            }
            // A repair has repeated the start of a lost handler. The history gets no second Started event, but only the
            // new token can cancel the operation.
            Outcome::Started(token) if self.record.started_ns != 0 => {
                self.record.token = token;
                return Ok(None);
            }
            Outcome::Started(token) => {
                self.record.token = token;
                self.record.started_ns = tx.now();
                return Ok(Some(Progress::Started(links)));
            }
            Outcome::Failed(failure) => End::Failed(failure),
            Outcome::Canceled(failure) => End::Canceled(failure),
            Outcome::TimedOut(_) => End::TimedOut(failure.unwrap_or_default()),
            Outcome::Retryable(_) | Outcome::Accepted(_) => return Ok(None),
        };
        Ok(Some(Progress::Ended(end, Vec::new())))
    }

    /// Records the outcome of an attempt to cancel. Returns the answer to record, or `None` if the attempt is
    /// retried or the cancellation was answered before.
    fn end_cancel(
        &mut self,
        tx: &mut Transaction<'_>,
        outcome: Outcome,
    ) -> ApplyResult<Option<Progress>> {
        let (state, failure) = match outcome {
            Outcome::Accepted(_) => (State::Succeeded, None),
            Outcome::Failed(failure) => (State::Failed, Some(failure)),
            Outcome::TimedOut(kind) => (
                State::Failed,
                Some(timed_out(kind.try_into().unwrap_or_default())),
            ),
            Outcome::Retryable(failure) => (State::BackingOff, Some(failure)),
            Outcome::Completed(_) | Outcome::Started(_) | Outcome::Canceled(_) => {
                return Err(malformed().into());
            }
        };
        self.with_call(task_row::Kind::NexusCancel, |call, attempts| {
            call.end(tx, attempts, state, failure.as_ref())
        });

        // The state machines of SDKs accept only one answer, and a recovery from quorum loss may repeat the call.
        let is_first_answer =
            state != State::BackingOff && !or_default(&self.record.cancellation).is_repeated;
        Ok(is_first_answer.then_some(Progress::CancelAnswered(failure)))
    }

    /// Applies the handler's completion. If that has overtaken the response to the start, the operation starts first.
    pub(crate) fn complete(
        &mut self,
        tx: &mut Transaction<'_>,
        completion: &NexusCompletion,
    ) -> ApplyResult<Vec<Progress>> {
        let outcome = or_default(&completion.outcome).into_owned();
        let end = match outcome.result {
            Some(Outcome::Completed(result)) => End::Completed(result),
            Some(Outcome::Failed(failure)) => End::Failed(failure),
            Some(Outcome::Canceled(failure)) => End::Canceled(failure),
            _ => return Err(malformed().into()),
        };

        let mut progress = Vec::new();
        if self.record.started_ns == 0 {
            sometimes!("nexus: completion overtook the start");
            self.record.token.clone_from(&completion.token);
            // The handler's start time counts, unless it is missing or in the future. `least` ignores a 0.
            self.record.started_ns = least(completion.started_ns.max(0), tx.now());
            progress.push(Progress::Started(outcome.links));
        }

        // Remove the operation's task rows and its timer.
        self.stop(tx);
        progress.push(Progress::Ended(end, Vec::new()));
        Ok(progress)
    }

    /// Handles the operation's timer: it times out, or retries the calls whose backoff is over. The caller has removed
    /// the timer's row.
    pub(crate) fn timer_fired(&mut self, tx: &mut Transaction<'_>) -> Option<Progress> {
        self.record.timer_ns = 0;
        if let Some((_, kind)) = next_timeout(self.record).filter(|(due_ns, _)| *due_ns <= tx.now())
        {
            sometimes!("nexus: operation timed out");
            self.stop(tx);
            return Some(Progress::Ended(End::TimedOut(timed_out(kind)), Vec::new()));
        }

        for kind in [task_row::Kind::NexusStart, task_row::Kind::NexusCancel] {
            self.with_call(kind, |call, attempts| call.retry_if_due(tx, attempts));
        }
        self.arm(tx);
        None
    }

    /// Removes the operation's task rows and its timer.
    pub(crate) fn stop(&mut self, tx: &mut Transaction<'_>) {
        for kind in [task_row::Kind::NexusStart, task_row::Kind::NexusCancel] {
            self.with_call(kind, |call, attempts| call.withdraw(tx, attempts));
        }
        self.set_timer(tx, 0);
    }

    /// Sets the operation's one timer: to the next timeout or the end of a backoff, whichever comes first.
    fn arm(&mut self, tx: &mut Transaction<'_>) {
        let cancel = self
            .record
            .cancellation
            .as_ref()
            .and_then(|cancellation| cancellation.attempts.as_ref());
        let retries = [self.record.start.as_ref(), cancel]
            .into_iter()
            .flatten()
            .map(|attempts| attempts.next_ns);
        let due_ns = retries.fold(
            next_timeout(self.record).map_or(0, |(due_ns, _)| due_ns),
            least,
        );
        self.set_timer(tx, due_ns);
    }

    /// Moves the timer's row to this time. 0 removes it.
    fn set_timer(&mut self, tx: &mut Transaction<'_>, due_ns: i64) {
        let before_ns = std::mem::replace(&mut self.record.timer_ns, due_ns);
        if before_ns != due_ns && before_ns != 0 {
            tx.remove_timer(self.timer(tx, before_ns));
        }
        if before_ns != due_ns && due_ns != 0 {
            tx.add_timer(self.timer(tx, due_ns));
        }
    }

    /// The row of the operation's timer. Only a standalone operation has no Scheduled event.
    fn timer(&self, tx: &Transaction<'_>, due_ns: i64) -> TimerRow {
        let id = self.record.scheduled_event_id;
        let kind = if id == 0 {
            timer_row::Kind::StandaloneOperation
        } else {
            timer_row::Kind::NexusOperation
        };
        tx.timer(self.run_id, kind, id, due_ns)
    }
}
