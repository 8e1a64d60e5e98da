//! The two files that a round of the stress test leaves. `tests/go/stress/export.go` writes them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_base::Timestamp;
use prost::Message;
use serde::Deserialize;

use crate::conventions::BUILDS;
use crate::journal::{Call, Entry, Outcome};
use crate::ledger::{Ledger, MadeSchedule, Promotion, Told, ToldUpdate};
use crate::oracle::Run;

/// For each run a `WorkflowExecution` and then its `History`, both as length-delimited protobuf.
const HISTORIES: &str = "histories.bin";
/// A [`ClientRecord`].
const LEDGER: &str = "ledger.json";

/// A file of the export is missing or malformed.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be read: {cause}", path.display())]
pub struct ReadError {
    path: PathBuf,
    cause: Cause,
}

type Cause = Box<dyn std::error::Error>;

/// A round, in the types that the oracles take.
pub(super) struct Export {
    pub runs: Vec<Run>,
    pub ledger: Ledger,
    /// One entry for each signal of a client. Its retries have one request id, so it may arrive only once.
    pub signals: Vec<Entry>,
}

/// What the servers told the clients.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClientRecord {
    closed_runs: BTreeSet<String>,
    signals: Vec<SignalRecord>,
    updates: Vec<UpdateRecord>,
    schedules: Vec<ScheduleRecord>,
    promotions: Vec<PromotionRecord>,
}

#[derive(Deserialize)]
struct SignalRecord {
    workflow_id: String,
    name: String,
    acknowledged: bool,
}

/// An update that completed.
#[derive(Deserialize)]
struct UpdateRecord {
    workflow_id: String,
    run_id: String,
    id: String,
    result: String,
}

#[derive(Deserialize)]
struct ScheduleRecord {
    id: String,
    interval_s: u64,
    actions: u64,
}

#[derive(Deserialize)]
struct PromotionRecord {
    build: String,
    ramp_percentage: u64,
    /// The build was not current before this time.
    requested_ns: i64,
}

pub(super) fn read(directory: &Path) -> Result<Export, ReadError> {
    let runs = read_file(directory.join(HISTORIES), decode_runs)?;
    let (ledger, signals) = read_file(directory.join(LEDGER), decode_ledger)?;

    Ok(Export {
        runs,
        ledger,
        signals,
    })
}

fn read_file<T>(path: PathBuf, decode: fn(Bytes) -> Result<T, Cause>) -> Result<T, ReadError> {
    let content = std::fs::read(&path).map_err(Cause::from);
    content
        .and_then(|content| decode(content.into()))
        .map_err(|cause| ReadError { path, cause })
}

fn decode_runs(mut content: Bytes) -> Result<Vec<Run>, Cause> {
    let mut runs = Vec::new();
    while !content.is_empty() {
        let execution = WorkflowExecution::decode_length_delimited(&mut content)?;
        let history = RawHistory::decode_length_delimited(&mut content)?;
        runs.push(Run::of(execution, history.events));
    }

    // An export without runs would pass every oracle.
    if runs.is_empty() {
        return Err("it has no history".into());
    }
    Ok(runs)
}

fn decode_ledger(content: Bytes) -> Result<(Ledger, Vec<Entry>), Cause> {
    let record: ClientRecord = serde_json::from_slice(&content)?;
    let ledger = Ledger::default();

    let mut signals = Vec::new();
    for signal in record.signals {
        let outcome = if signal.acknowledged {
            ledger.signaled(&signal.workflow_id, &signal.name);
            Outcome::Done
        } else {
            Outcome::Unknown
        };
        signals.push(Entry {
            label: signal.name.clone(),
            workflow_id: signal.workflow_id,
            call: Call::Signal { name: signal.name },
            invoked: Duration::ZERO,
            returned: None,
            outcome,
        });
    }

    let mut promises = ledger.promises();
    promises.closed = record.closed_runs;

    for update in record.updates {
        promises.updates.push(ToldUpdate {
            execution: WorkflowExecution {
                workflow_id: update.workflow_id,
                run_id: update.run_id,
            },
            id: update.id,
            told: Told::Completed(update.result),
        });
    }

    for schedule in record.schedules {
        let made = MadeSchedule {
            interval: schedule.interval_s,
            count: schedule.actions,
            acknowledged: true,
            paused: false,
        };
        promises.schedules.insert(schedule.id, made);
    }

    for promotion in record.promotions {
        let build = BUILDS
            .into_iter()
            .find(|build| *build == promotion.build)
            .ok_or_else(|| format!("the build {:?} is not one of {BUILDS:?}", promotion.build))?;
        promises.promotions.push(Promotion {
            build,
            percentage: promotion.ramp_percentage,
            at: Timestamp::from_nanos(promotion.requested_ns),
        });
    }

    drop(promises);
    Ok((ledger, signals))
}
