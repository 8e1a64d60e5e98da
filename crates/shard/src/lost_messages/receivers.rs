//! A summary of all retained runs of a workflow id: when one of them was open, and which signals of
//! other workflows they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_api::RawHistory;
use mainstay_api::record::{RunDetails, RunRecord};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_engine::{EntityKey, Table, skipped_ns};
use mainstay_storage::StorageError;
use prost::Message;

use super::fingerprint;
use crate::decode;
use crate::keys::after;
use crate::relatives::Home;

/// The most runs and distinct signals in one summary, and in the whole cache. Each takes some tens
/// of bytes.
const ITEMS_MAX: usize = 1_000_000;
/// The memory of a cached summary without items, counted in items.
const SUMMARY_ITEMS: usize = 20;

/// A period in which some retained run was open at every moment.
#[derive(Clone, Copy)]
pub(super) struct OpenPeriod {
    pub(super) from_ns: i64,
    /// `i64::MAX` if its last run is open.
    pub(super) until_ns: i64,
    /// Its first run continues another one, or was made by a reset or an import.
    pub(super) has_predecessor: bool,
    /// Its last run was continued or reset.
    pub(super) has_successor: bool,
}

/// What the retained runs of a workflow id have received.
#[derive(Default)]
pub(super) struct Receiver {
    /// In the order of time.
    periods: Vec<OpenPeriod>,
    /// How often each signal has arrived, by [`signal_fingerprint`].
    signals: BTreeMap<u64, usize>,
    /// Fingerprints of the request ids of signals that a repair has sent.
    resent: BTreeSet<u64>,
    /// The latest time at which a run with a cancel request was open.
    pub(super) cancelled_until_ns: Option<i64>,
    /// Some run has accepted more signals than its history and its buffer have.
    pub(super) has_dropped_signals: bool,
}

impl Receiver {
    /// The last period that began before this time.
    pub(super) fn period_before(&self, time_ns: i64) -> Option<OpenPeriod> {
        let earlier = self
            .periods
            .partition_point(|period| period.from_ns < time_ns);
        self.periods[..earlier].last().copied()
    }

    /// How often the signal with this fingerprint has arrived.
    pub(super) fn count_of(&self, signal: u64) -> usize {
        self.signals.get(&signal).copied().unwrap_or_default()
    }

    /// Whether a repair has already delivered the signal with this request id.
    pub(super) fn has_resent(&self, request_id: &str) -> bool {
        self.resent.contains(&fingerprint(&[request_id.as_bytes()]))
    }

    /// The summary's size, for [`ITEMS_MAX`].
    fn items(&self) -> usize {
        SUMMARY_ITEMS + self.periods.len() + self.signals.len() + self.resent.len()
    }
}

/// Identifies a signal by all that both histories have of it. The sender's lacks its request id.
pub(super) fn signal_fingerprint(
    sender: &WorkflowExecution,
    name: &str,
    input: Option<&Payloads>,
) -> u64 {
    let input = input.map(Message::encode_to_vec).unwrap_or_default();
    fingerprint(&[
        sender.workflow_id.as_bytes(),
        sender.run_id.as_bytes(),
        name.as_bytes(),
        &input,
    ])
}

/// Whether this event marks a reset or an import. The events before it are copies of another run's.
pub(super) fn ends_copied_events(attributes: &Attributes) -> bool {
    matches!(
        attributes,
        Attributes::WorkflowTaskFailedEventAttributes(failed)
            if failed.cause() == WorkflowTaskFailedCause::ResetWorkflow
    )
}

/// Summaries by workflow, so that a workflow with many senders is not read for each of them.
#[derive(Default)]
pub(super) struct ReceiverCache {
    summaries: BTreeMap<EntityKey, Option<Arc<Receiver>>>,
    items: usize,
}

impl ReceiverCache {
    /// Returns a workflow's summary, which is built on first use. Returns `None` if it would be too large.
    pub(super) fn get(&mut self, home: &Home<'_>) -> Result<Option<Arc<Receiver>>, StorageError> {
        if let Some(summary) = self.summaries.get(&home.entity) {
            return Ok(summary.clone());
        }

        let summary = summarize(home)?.map(Arc::new);
        let items = summary.as_deref().map_or(SUMMARY_ITEMS, Receiver::items);
        if self.items + items > ITEMS_MAX {
            self.summaries.clear();
            self.items = 0;
        }
        self.items += items;
        self.summaries.insert(home.entity.clone(), summary.clone());
        Ok(summary)
    }
}

/// Reads all rows of a workflow into a summary. Gives up and returns `None` beyond [`ITEMS_MAX`].
fn summarize(home: &Home<'_>) -> Result<Option<Receiver>, StorageError> {
    let keys = home.shard.keys();
    let prefix = keys.entity(&home.entity);
    let mut builder = SummaryBuilder::default();
    let mut outcome = Ok(());

    home.shard
        .store()
        .scan(&prefix, &after(&prefix), &mut |key, value| {
            if let Some((_, row)) = keys.read_row(key) {
                outcome = builder.add_row(row.table, value);
            }
            outcome.is_ok() && builder.receiver.items() <= ITEMS_MAX
        })?;
    outcome?;

    if builder.receiver.items() > ITEMS_MAX {
        return Ok(None);
    }
    Ok(Some(builder.finish()))
}

/// Builds a [`Receiver`] from a workflow's rows, which must come in key order.
#[derive(Default)]
struct SummaryBuilder {
    receiver: Receiver,
    /// The run whose rows are being read.
    run: Option<ReceivingRun>,
}

/// What has been read of one run so far.
#[derive(Default)]
struct ReceivingRun {
    record: RunRecord,
    details: RunDetails,
    /// All signals in its history and its buffer, also those of clients.
    signal_count: i64,
    /// The fingerprints of the signals that other workflows have sent to this very run.
    signals: Vec<u64>,
}

impl SummaryBuilder {
    /// Adds the next row. A run's record is the first of its rows, so it ends the run before it.
    fn add_row(&mut self, table: Table, value: &[u8]) -> Result<(), StorageError> {
        match table {
            Table::Run => {
                self.finish_run();
                self.run = Some(ReceivingRun {
                    record: decode("a run", value)?,
                    ..ReceivingRun::default()
                });
            }
            Table::RunDetails => {
                if let Some(run) = &mut self.run {
                    run.details = decode("the details of a run", value)?;
                }
            }
            Table::History => {
                let batch: RawHistory = decode("a batch of history", value)?;
                for encoded in &batch.events {
                    self.add_event(decode("an event", encoded)?);
                }
            }
            Table::Buffered => self.add_event(decode("an event", value)?),
            _ => {}
        }
        Ok(())
    }

    /// Records an event of the current run, if it is a signal.
    fn add_event(&mut self, event: HistoryEvent) {
        let (Some(run), Some(attributes)) = (&mut self.run, event.attributes) else {
            return;
        };

        // A reset or an import has copied the events before this one. A copied signal would count twice, and hide the
        // loss of an equal one.
        if ends_copied_events(&attributes) {
            run.signals.clear();
        }

        let Attributes::WorkflowExecutionSignaledEventAttributes(signal) = attributes else {
            return;
        };
        run.signal_count += 1;
        let Some(sender) = &signal.external_workflow_execution else {
            return;
        };
        run.signals.push(signal_fingerprint(
            sender,
            &signal.signal_name,
            signal.input.as_ref(),
        ));

        // Only a repair derives the request id from the sender's run. All others are random.
        if signal.request_id.starts_with(&sender.run_id) {
            self.receiver
                .resent
                .insert(fingerprint(&[signal.request_id.as_bytes()]));
        }
    }

    /// Adds the run that has been read, if there is one, to the summary.
    fn finish_run(&mut self) {
        let Some(ReceivingRun {
            record,
            details,
            signal_count,
            signals,
        }) = self.run.take()
        else {
            return;
        };
        let receiver = &mut self.receiver;

        // The record has counted more signals than the run's events show, so a missing signal proves no loss.
        receiver.has_dropped_signals |= signal_count < record.signal_count;
        for signal in signals {
            *receiver.signals.entry(signal).or_default() += 1;
        }

        let until_ns = match record.close_ns {
            0 => i64::MAX,
            close_ns => close_ns,
        };
        if record.cancel_requested {
            receiver.cancelled_until_ns = receiver.cancelled_until_ns.max(Some(until_ns));
        }

        // The times of a run that has skipped time cannot be compared with those of a sender.
        if skipped_ns(&record) == 0 {
            let is_copy = details.original_execution_run_id != record.run_id;
            receiver.periods.push(OpenPeriod {
                from_ns: record.start_ns,
                until_ns,
                has_predecessor: is_copy || !details.continued_from_run_id.is_empty(),
                has_successor: !details.successor_run_id.is_empty()
                    || !details.reset_run_id.is_empty(),
            });
        }
    }

    /// Joins the periods of runs that follow each other. One entry closes a run and starts its
    /// successor, so there is no time between them.
    fn finish(mut self) -> Receiver {
        self.finish_run();
        let mut runs = std::mem::take(&mut self.receiver.periods);
        runs.sort_by_key(|run| (run.from_ns, run.until_ns));

        for run in runs {
            match self.receiver.periods.last_mut() {
                Some(period) if period.until_ns == run.from_ns => {
                    period.until_ns = run.until_ns;
                    period.has_successor = run.has_successor;
                }
                _ => self.receiver.periods.push(run),
            }
        }
        self.receiver
    }
}
