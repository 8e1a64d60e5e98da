//! Reads for the comparison of related entities in different shards, which both the reconciliation
//! after a quorum loss and the search for lost messages need.

use std::collections::BTreeSet;

use mainstay_api::close_rules::{self, RETENTION_PREFIX};
use mainstay_api::record::{ExecutionRecord, NamespaceRecord, RunDetails, RunRecord};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_base::{RunId, Slot, Timestamp};
use mainstay_engine::close_rules::shortest_retention_ns;
use mainstay_engine::{self as engine, EntityKey, MessageId, details_row, shard_ns};
use mainstay_storage::StorageError;

use crate::{Shard, decode};

/// How far the clocks of two leaders may be apart.
pub(crate) const CLOCKS_DIFFER_NS: i64 = 300_000_000_000;

/// An entity, together with the shard that has its rows.
pub(crate) struct Home<'a> {
    /// The shard's number.
    pub(crate) group: usize,
    pub(crate) shard: &'a Shard,
    pub(crate) entity: EntityKey,
}

impl Home<'_> {
    pub(crate) fn slot(&self) -> u16 {
        Slot::of(&self.entity.namespace_id, &self.entity.workflow_id).get()
    }

    /// The details of a run. They are empty if there is no such run.
    pub(crate) fn details(&self, run: RunId) -> Result<RunDetails, StorageError> {
        let details = self.shard.record(&self.entity, &details_row(run))?;
        Ok(details.unwrap_or_default())
    }
}

/// Whether a run was terminated by a reset. That need not be the run that was reset.
pub(crate) fn is_superseded(
    home: &Home<'_>,
    run: RunId,
    record: &RunRecord,
) -> Result<bool, StorageError> {
    let last_event = event(home, run, record.next_event_id - 1)?;

    Ok(match last_event.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionTerminatedEventAttributes(terminated)) => {
            terminated.identity == engine::RESETTER
        }
        _ => false,
    })
}

/// Whether the entity's message with this sequence is still in the outbox, and so unanswered.
pub(crate) fn is_in_outbox(home: &Home<'_>, sequence: u64) -> Result<bool, StorageError> {
    let source_slot = home.slot();
    Ok(home
        .shard
        .message(MessageId {
            source_slot,
            sequence,
        })?
        .is_some())
}

/// The last run of the chain that begins with the run `first`. None if nothing is left of the chain.
pub(crate) fn last_of_chain(
    home: &Home<'_>,
    first: RunId,
) -> Result<Option<(RunId, RunRecord)>, StorageError> {
    let read = |id: RunId| {
        Ok::<_, StorageError>(home.shard.run(&home.entity, id)?.map(|record| (id, record)))
    };

    let current = home.shard.execution(&home.entity)?;
    let is_same =
        |execution: &ExecutionRecord| execution.first_execution_run_id == first.to_string();
    if let Some(id) = current
        .filter(is_same)
        .and_then(|execution| execution.current_run_id.parse().ok())
    {
        return read(id);
    }

    // Another workflow has the id now. A reset of an earlier run makes a chain branch, so all branches are followed.
    let mut pending = Vec::from_iter(read(first)?);
    let mut runs = Vec::new();
    let mut visited = BTreeSet::new();

    while let Some((id, record)) = pending.pop() {
        // The runs of a migration could name each other.
        if !visited.insert(id) {
            continue;
        }

        let details = home.details(id)?;
        for next in [details.successor_run_id, details.reset_run_id] {
            pending.extend(next.parse().map_or(Ok(None), read)?);
        }
        runs.push((id, record));
    }

    // Of two runs that have closed at the same time, this takes the one visited later, which is the successor.
    Ok(runs
        .into_iter()
        .max_by_key(|(_, record)| open_until_ns(record)))
}

/// When a run began that a retention rule has deleted since. `None` if the run exists, if its namespace has never had such
/// a rule, or if its shard, whose surviving log ends at `end_ns`, may have lost the run.
///
/// A rule can delete a run in far less time than [`CLOCKS_DIFFER_NS`], so the clock of a relative cannot tell that from a
/// loss. The run's id can, since it is dated by the run's own shard.
pub(crate) fn start_of_expired(
    home: &Home<'_>,
    run: RunId,
    end_ns: i64,
) -> Result<Option<i64>, StorageError> {
    let key = home.shard.keys().namespace(&home.entity.namespace_id);
    let Some(value) = home.shard.store().get(&key)? else {
        return Ok(None);
    };
    let namespace: NamespaceRecord = decode("a namespace", &value)?;

    let has_had_rule = close_rules::entries(&namespace.data, RETENTION_PREFIX)
        .next()
        .is_some();
    if !has_had_rule || home.shard.run(&home.entity, run)?.is_some() {
        return Ok(None);
    }

    let latest_start_ns = end_ns.saturating_sub(shortest_retention_ns(&namespace));
    let start_ns = run.time().map(Timestamp::as_nanos);
    Ok(start_ns.filter(|start_ns| *start_ns <= latest_start_ns))
}

/// When a run has closed, by its shard's clock. For an open run that is later than any other time.
pub(crate) fn open_until_ns(record: &RunRecord) -> i64 {
    match record.close_ns {
        0 => i64::MAX,
        close_ns => shard_ns(record, close_ns),
    }
}

/// How a workflow was told to stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopOrder {
    Cancel,
    Terminate,
}

/// Whether the runs of an open chain prove that an order to stop (a cancel request or a termination), which was sent at
/// `sent_ns` or later, has not reached it. It walks back from the open run `last`. False also means that the retained
/// runs cannot tell.
pub(crate) fn has_missed_stop(
    home: &Home<'_>,
    last: RunId,
    order: StopOrder,
    sent_ns: i64,
) -> Result<bool, StorageError> {
    // The runs of a migration could name each other.
    let mut visited = BTreeSet::new();
    let mut run = last;

    while visited.insert(run) {
        let Some(record) = home.shard.run(&home.entity, run)? else {
            return Ok(false);
        };

        // A workflow may ignore a cancel request, and its next run does not inherit it.
        if order == StopOrder::Cancel && record.cancel_requested {
            return Ok(false);
        }
        // This run was there before the order, whichever clock was ahead, and would have got it.
        if record.start_ns.saturating_add(CLOCKS_DIFFER_NS) <= sent_ns {
            return Ok(true);
        }

        // A reset or an import may have revived a chain that did stop.
        let details = home.details(run)?;
        if details.original_execution_run_id != record.run_id {
            return Ok(false);
        }
        match details.continued_from_run_id.parse() {
            Ok(previous) => run = previous,
            Err(_) => return Ok(true),
        }
    }
    Ok(false)
}

/// One event of a run.
pub(crate) fn event(
    home: &Home<'_>,
    run: RunId,
    event_id: i64,
) -> Result<Option<HistoryEvent>, StorageError> {
    home.shard.event(&home.entity, run, event_id)
}

/// The time of an event by its run's clock, in nanoseconds.
pub(crate) fn time_of(event: &HistoryEvent) -> i64 {
    event.event_time.map_or(0, |time| {
        time.seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(i64::from(time.nanos))
    })
}
