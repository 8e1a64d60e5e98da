//! Lost signals and cancel requests: the sender's history calls them delivered, and the receiver
//! lacks them.
//!
//! A request that names no run went to whichever run was current between its Initiated event and
//! the event of its outcome. Its absence proves a loss only if every run of that period is still
//! retained.
//!
//! Signals are matched by sender, name and input. Equal signals cannot be told apart, so they are
//! counted, and the first ones are named as lost. Checks at different times then name the same ones,
//! which a receiver takes only once.

use std::collections::BTreeMap;

use mainstay_api::RawHistory;
use mainstay_api::log::repair_relation::Kind;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_base::RunId;
use mainstay_engine::{last_sequence_of_entry, request_id_of_resent, shard_ns};
use mainstay_storage::StorageError;

use super::receivers::{Receiver, ends_copied_events, signal_fingerprint};
use super::{Loss, Remedy, ScannedRun, Search};
use crate::decode;
use crate::relatives::{CLOCKS_DIFFER_NS, Home, time_of};

/// What the history of one run says that it has sent. The limit on a history bounds its size.
pub(super) struct SentRequests {
    sender: WorkflowExecution,
    /// By the id of the Initiated event.
    requests: BTreeMap<i64, Request>,
    /// The `task_id` of the event that marks the reset or import which made this run.
    copied_task_id: Option<i64>,
    /// The children that such a run has recorded as terminated.
    terminated_children: Vec<WorkflowExecution>,
}

/// A signal or a cancel request, with the id and the `task_id` of its Initiated event.
struct Request {
    event_id: i64,
    task_id: i64,
    receiver: WorkflowExecution,
    /// None for a cancel request.
    signal: Option<SentSignal>,
    initiated_ns: i64,
    /// None unless the sender has recorded a success.
    acknowledged_ns: Option<i64>,
}

struct SentSignal {
    name: String,
    fingerprint: u64,
}

/// A request of which the receiver's retained runs would show a trace if it had arrived.
#[derive(Clone, Copy)]
struct Traceable<'a> {
    request: &'a Request,
    /// The workflow that it was meant for still runs.
    can_be_resent: bool,
}

impl SentRequests {
    pub(super) fn of(run: &ScannedRun<'_>) -> Self {
        Self {
            sender: WorkflowExecution {
                workflow_id: run.home.entity.workflow_id.clone(),
                run_id: run.record.run_id.clone(),
            },
            requests: BTreeMap::new(),
            copied_task_id: None,
            terminated_children: Vec::new(),
        }
    }

    /// Adds the events of an encoded batch of the run's history.
    pub(super) fn add_batch(&mut self, value: &[u8]) -> Result<(), StorageError> {
        let batch: RawHistory = decode("a batch of history", value)?;
        for encoded in &batch.events {
            self.add_event(encoded)?;
        }
        Ok(())
    }

    /// Adds an encoded event of the run's history or buffer. Events must come in order.
    pub(super) fn add_event(&mut self, encoded: &[u8]) -> Result<(), StorageError> {
        let event: HistoryEvent = decode("an event", encoded)?;
        let Some(attributes) = &event.attributes else {
            return Ok(());
        };

        match attributes {
            Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(fields) => {
                let signal = SentSignal {
                    name: fields.signal_name.clone(),
                    fingerprint: signal_fingerprint(
                        &self.sender,
                        &fields.signal_name,
                        fields.input.as_ref(),
                    ),
                };
                self.add(&event, fields.workflow_execution.as_ref(), Some(signal));
            }
            Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(fields) => {
                self.add(&event, fields.workflow_execution.as_ref(), None);
            }
            Attributes::ExternalWorkflowExecutionSignaledEventAttributes(fields) => {
                self.acknowledge(fields.initiated_event_id, &event);
            }
            Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(fields) => {
                self.acknowledge(fields.initiated_event_id, &event);
            }
            Attributes::ChildWorkflowExecutionTerminatedEventAttributes(fields) => {
                // Only terminations after a reset or an import are checked. Those in the same log entry are left out:
                // there a fork records the children that it leaves behind as terminated.
                let entry = last_sequence_of_entry(event.task_id);
                let is_later = |task_id| last_sequence_of_entry(task_id) != entry;
                if self.copied_task_id.is_some_and(is_later) {
                    self.terminated_children
                        .extend(fields.workflow_execution.clone());
                }
            }
            // What came before was sent by another run, perhaps in another cluster.
            _ if ends_copied_events(attributes) => {
                self.requests.clear();
                self.terminated_children.clear();
                self.copied_task_id = Some(event.task_id);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records the request that an Initiated event sends.
    fn add(
        &mut self,
        event: &HistoryEvent,
        receiver: Option<&WorkflowExecution>,
        signal: Option<SentSignal>,
    ) {
        let request = Request {
            event_id: event.event_id,
            task_id: event.task_id,
            receiver: receiver.cloned().unwrap_or_default(),
            signal,
            initiated_ns: time_of(event),
            acknowledged_ns: None,
        };
        self.requests.insert(event.event_id, request);
    }

    /// Records that `event` reports the success of a request.
    fn acknowledge(&mut self, initiated_event_id: i64, event: &HistoryEvent) {
        if let Some(request) = self.requests.get_mut(&initiated_event_id) {
            request.acknowledged_ns = Some(time_of(event));
        }
    }
}

impl Search<'_> {
    /// Checks that the signals and cancel requests which a run's history calls delivered have reached their receivers.
    /// Also checks the children that an imported run has recorded as terminated.
    pub(super) fn compare_requests(
        &mut self,
        sender: &ScannedRun<'_>,
        sent: SentRequests,
    ) -> Result<(), StorageError> {
        for child in &sent.terminated_children {
            if let Ok(run) = child.run_id.parse() {
                self.compare_terminated_child(sender, &child.workflow_id, run)?;
            }
        }

        let mut by_receiver: BTreeMap<&str, Vec<&Request>> = BTreeMap::new();
        for request in sent.requests.values() {
            // Up to `migrated_until_ns`, a request may have been sent on the server that the namespace was migrated
            // from.
            let was_sent_here = earliest_ns(sender, request) > sender.namespace.migrated_until_ns;
            if was_sent_here && request.acknowledged_ns.is_some() {
                by_receiver
                    .entry(&request.receiver.workflow_id)
                    .or_default()
                    .push(request);
            }
        }

        for (workflow_id, requests) in by_receiver {
            if let Some(home) = self.home_of(&sender.home, workflow_id) {
                self.compare_receiver(sender, &home, &requests)?;
            }
        }
        Ok(())
    }

    /// Reports those of a run's acknowledged `requests` to one workflow that certainly did not arrive.
    fn compare_receiver(
        &mut self,
        sender: &ScannedRun<'_>,
        home: &Home<'_>,
        requests: &[&Request],
    ) -> Result<(), StorageError> {
        // There is no summary of a workflow that has too many runs and signals to keep in memory.
        let Some(receiver) = self.receivers.get(home)? else {
            self.undecided.oversized += requests.len() as u64;
            return Ok(());
        };

        let mut lost = Vec::new();
        let mut equal_signals: BTreeMap<u64, Vec<Traceable<'_>>> = BTreeMap::new();
        // A request is traceable if the receiver's retained runs would show it, had it arrived. Equal signals cannot be
        // told apart, so they are grouped and counted.
        for request in requests {
            let traceable = match request.receiver.run_id.parse() {
                Ok(run) => trace_in_run(home, run, request)?,
                Err(_) => trace_in_workflow(sender, home, &receiver, request)?,
            };
            let Some(traceable) = traceable else {
                continue;
            };

            // A request that is no signal is a cancel request. It is lost only if the receiver's replica does not just
            // lag.
            if let Some(signal) = &request.signal {
                equal_signals
                    .entry(signal.fingerprint)
                    .or_default()
                    .push(traceable);
            } else if self.has_caught_up(&sender.home, home, Some(request.task_id))? {
                lost.push(traceable);
            } else {
                self.undecided.lagging += 1;
            }
        }

        for (fingerprint, signals) in equal_signals {
            let arrived = receiver.count_of(fingerprint);
            if arrived < signals.len() && !receiver.has_dropped_signals {
                lost.extend(self.lost_signals(sender, home, &receiver, &signals, arrived)?);
            }
        }

        // Repairs are carried out in the order of the findings, and signals should keep theirs.
        lost.sort_by_key(|traceable| traceable.request.event_id);
        let execution = home.shard.execution(&home.entity)?;
        let current_run_id = execution.unwrap_or_default().current_run_id;
        for traceable in &lost {
            self.report_request(sender, traceable, &current_run_id);
        }
        Ok(())
    }

    /// Picks as many of several equal signals as have certainly not arrived. `arrived` is how many of them the receiver
    /// has, and is less than their number.
    fn lost_signals<'r>(
        &mut self,
        sender: &ScannedRun<'_>,
        home: &Home<'_>,
        receiver: &Receiver,
        signals: &[Traceable<'r>],
        arrived: usize,
    ) -> Result<Vec<Traceable<'r>>, StorageError> {
        // Only the signals that the receiver's replica has caught up with must show there.
        let mut caught_up = Vec::new();
        for signal in signals {
            if self.has_caught_up(&sender.home, home, Some(signal.request.task_id))? {
                caught_up.push(*signal);
            }
        }
        let lost = caught_up.len().saturating_sub(arrived);
        self.undecided.lagging += (signals.len() - arrived - lost) as u64;

        // The receiver would ignore a signal that an earlier repair has sent already.
        caught_up.retain(|signal| {
            let request_id = request_id_of_resent(&sender.record.run_id, signal.request.event_id);
            !receiver.has_resent(&request_id)
        });
        caught_up.truncate(lost);

        // If some were meant for a workflow that has closed, the lost one may be among those.
        if signals.iter().any(|signal| !signal.can_be_resent) {
            for signal in &mut caught_up {
                signal.can_be_resent = false;
            }
        }
        Ok(caught_up)
    }

    /// Reports a lost request. If it can be sent again, its remedy addresses the receiver's current run.
    fn report_request(
        &mut self,
        sender: &ScannedRun<'_>,
        lost: &Traceable<'_>,
        current_run_id: &str,
    ) {
        let request = lost.request;
        let (loss, what) = match &request.signal {
            Some(signal) => (Loss::Signal, format!("the signal {:?}", signal.name)),
            None => (Loss::CancelRequest, "the cancel request".to_owned()),
        };
        let text = format!(
            "workflow {:?} did not get {what} of workflow {:?} (run {}, event {})",
            request.receiver.workflow_id,
            sender.home.entity.workflow_id,
            sender.id,
            request.event_id
        );

        let remedy = lost.can_be_resent.then(|| {
            let mut remedy = Remedy::new(
                &sender.home,
                Kind::ResendRequest,
                sender.id,
                request.event_id,
            );
            current_run_id.clone_into(&mut remedy.repair.receiver_run_id);
            remedy
        });
        self.report(&sender.home, loss, text, remedy);
    }
}

/// The earliest time by the shard's clock at which a request can have been sent.
fn earliest_ns(sender: &ScannedRun<'_>, request: &Request) -> i64 {
    shard_ns(&sender.record, request.initiated_ns)
}

/// Decides whether the absence of a request that names `run` would prove its loss.
///
/// Returns `None` if that run is erased, or if the request is a cancel request that may have arrived.
fn trace_in_run<'a>(
    home: &Home<'_>,
    run: RunId,
    request: &'a Request,
) -> Result<Option<Traceable<'a>>, StorageError> {
    let Some(record) = home.shard.run(&home.entity, run)? else {
        return Ok(None);
    };
    let is_open = record.close_ns == 0;

    // Cancelling a closed run is a success that leaves no trace.
    if request.signal.is_none() {
        let acknowledged_ns = request.acknowledged_ns.unwrap_or(i64::MAX);
        let closed_ns = shard_ns(&record, record.close_ns);
        let was_open = is_open || closed_ns > acknowledged_ns.saturating_add(CLOCKS_DIFFER_NS);
        if !was_open || record.cancel_requested {
            return Ok(None);
        }
    }

    Ok(Some(Traceable {
        request,
        can_be_resent: is_open,
    }))
}

/// Decides whether the absence of a request that names no run would prove its loss, and returns `None` if not. A
/// retained run must have been open all the time in which the request may have arrived.
fn trace_in_workflow<'a>(
    sender: &ScannedRun<'_>,
    home: &Home<'_>,
    receiver: &Receiver,
    request: &'a Request,
) -> Result<Option<Traceable<'a>>, StorageError> {
    let sent_ns = earliest_ns(sender, request);
    let acknowledged_ns = request.acknowledged_ns.unwrap_or(i64::MAX);
    // A period is a stretch of time in which some retained run of the receiver was open at every moment. This is the
    // last one that began before the request was sent.
    let Some(period) = receiver.period_before(sent_ns) else {
        return Ok(None);
    };

    // The two shards have different clocks. That matters where an erased run may have been open
    // just before the period.
    let window_from_ns = sent_ns.saturating_sub(CLOCKS_DIFFER_NS);
    let retention_ns = sender.namespace.retention_ns;
    let may_have_expired =
        retention_ns > 0 && home.shard.now()? >= window_from_ns.saturating_add(retention_ns);
    if (period.has_predecessor || may_have_expired) && period.from_ns > window_from_ns {
        return Ok(None);
    }

    // Likewise a cancel request may have met an earlier run that was closed, which is a success that leaves no trace.
    let is_cancel = request.signal.is_none();
    let has_earlier_run = receiver.period_before(period.from_ns).is_some();
    if is_cancel && has_earlier_run && period.from_ns > window_from_ns {
        return Ok(None);
    }

    // It also matters where the request may have succeeded just after the period: in an erased
    // successor, or as the cancellation of a closed run.
    let margin_ns = if period.has_successor || is_cancel {
        CLOCKS_DIFFER_NS
    } else {
        0
    };
    if period.until_ns <= acknowledged_ns.saturating_add(margin_ns) {
        return Ok(None);
    }

    // A second cancel request leaves no trace of its own, so any of that time counts.
    if is_cancel && receiver.cancelled_until_ns >= Some(window_from_ns) {
        return Ok(None);
    }

    Ok(Some(Traceable {
        request,
        can_be_resent: period.until_ns == i64::MAX,
    }))
}
