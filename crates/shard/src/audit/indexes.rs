//! Tasks, timers and lists against the runs that they lead to.

use std::collections::BTreeMap;

use mainstay_api::record::{
    ActivityRecord, BatchRecord, CallbackRecord, ListSpace as Space, NexusOperationRecord,
    RunRecord, ScheduleRecord, StandaloneActivityRecord, TaskRow, TimerRow, VisibilityRecord,
    task_row, timer_row,
};
use mainstay_base::{EntityKind, Slot};
use mainstay_engine::{EntityKey, Row, Table, is_claim, outbound, standalone, standalone_activity};
use mainstay_storage::StorageError;
use mainstay_visibility::index::is_counted;

use super::{About, Auditor, DAMAGED_MAX};
use crate::keys::after;
use crate::{Shard, decode, listed};

pub(super) fn check(auditor: &mut Auditor<'_>) {
    tasks(auditor);
    timers(auditor);
    lists(auditor);
}

/// Notes what came of looking at one row.
fn note(auditor: &mut Auditor<'_>, looked: Result<Option<(About, String)>, StorageError>) {
    match looked {
        Ok(None) => {}
        Ok(Some((about, text))) => auditor.found.add(about, text),
        Err(error) => auditor.read(Err(error)),
    }
}

fn tasks(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let read = shard.tasks(&mut |row| {
        auditor.count();
        let stranger = || {
            let TaskRow { task_queue, workflow_id, .. } = &row;
            (
                About::Work,
                format!("task queue {task_queue} has a task of workflow {workflow_id} that does not wait for it"),
            )
        };
        note(auditor, is_awaited(shard, &row).map(|is_awaited| (!is_awaited).then(stranger)));
        true
    });
    auditor.read(read);
}

/// Whether a run waits for this task.
fn is_awaited(shard: &Shard, row: &TaskRow) -> Result<bool, StorageError> {
    if outbound::is_call(row) {
        let call = shard.read(|store| outbound::read(store, row));
        return call
            .map(|call| call.is_some())
            .map_err(|fault| crate::corrupt("an outbound call", fault));
    }
    let run = (
        row.namespace_id.as_str(),
        row.workflow_id.as_str(),
        row.run_id.as_str(),
    );
    if row.kind() == task_row::Kind::Activity || is_claim(row) {
        let activity: Option<ActivityRecord> = match row.scheduled_event_id {
            0 => standalone_run(shard, run)?.and_then(|record| record.activity),
            id => shard.row_of_run(run, Table::Activity, &id.to_be_bytes())?,
        };
        let sequences = |it: ActivityRecord| {
            [
                it.task_sequence,
                it.worker_sequence,
                it.permit.map_or(0, |it| it.sequence),
            ]
        };
        return Ok(activity.is_some_and(|activity| sequences(activity).contains(&row.sequence)));
    }
    let record: Option<RunRecord> = shard.row_of_run(run, Table::Run, &[])?;
    let task = record.and_then(|record| record.workflow_task);
    Ok(task.is_some_and(|task| task.task_sequence == row.sequence))
}

/// The standalone activity that a namespace id, an entity id and a run id name, if they name one.
fn standalone_run(
    shard: &Shard,
    (namespace_id, entity_id, run_id): (&str, &str, &str),
) -> Result<Option<StandaloneActivityRecord>, StorageError> {
    let Some(run) = run_id
        .parse()
        .ok()
        .filter(|_| EntityKind::Activity.id_of(entity_id) != entity_id)
    else {
        return Ok(None);
    };
    let entity = EntityKey {
        namespace_id: namespace_id.into(),
        workflow_id: entity_id.into(),
    };
    shard.record(&entity, &standalone_activity::row(run))
}

fn timers(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let mut of_jobs = 0;
    let read = shard.timers_from(i64::MIN, &mut |row| {
        of_jobs += u64::from(row.kind() == timer_row::Kind::Batch);
        auditor.count();
        // A deleted schedule is in no list.
        find_damage(auditor, || {
            Some(EntityKey {
                namespace_id: row.namespace_id.clone(),
                workflow_id: row.workflow_id.clone(),
            })
        });
        let stranger = || {
            (
                About::Work,
                format!("workflow {} has a timer that it never set", row.workflow_id),
            )
        };
        note(
            auditor,
            is_set(shard, &row).map(|is_set| (!is_set).then(stranger)),
        );
        true
    });
    if read.is_ok() && of_jobs < auditor.closed_jobs {
        auditor.found.add(
            About::Work,
            "a closed batch job has no timer for the end of its retention".into(),
        );
    }
    auditor.read(read);
}

/// Whether somebody set this timer.
fn is_set(shard: &Shard, row: &TimerRow) -> Result<bool, StorageError> {
    use timer_row::Kind;
    let run = (
        row.namespace_id.as_str(),
        row.workflow_id.as_str(),
        row.run_id.as_str(),
    );
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let own = |table| Row {
        table,
        run: None,
        id: Vec::new(),
    };
    if let Some(record) = standalone_run(shard, run)? {
        let mut backoffs = record
            .callbacks
            .iter()
            .filter_map(|callback| callback.attempts.as_ref());
        let is_own = [
            record.retention_timer_ns,
            record.activity.unwrap_or_default().timer_ns,
        ]
        .contains(&row.due_ns);
        return Ok(is_own || backoffs.any(|attempts| attempts.next_ns == row.due_ns));
    }
    let record = shard.row_of_run::<RunRecord>(run, Table::Run, &[])?;
    let skipped_ns = record.as_ref().map_or(0, mainstay_engine::skipped_ns);
    let row = &TimerRow {
        due_ns: row.due_ns.saturating_add(skipped_ns),
        ..row.clone()
    };
    match row.kind() {
        Kind::Schedule => {
            let schedule: Option<ScheduleRecord> = shard.record(&entity, &own(Table::Schedule))?;
            return Ok(schedule.is_some_and(|schedule| schedule.timer_ns == row.due_ns));
        }
        Kind::Batch => {
            return Ok(shard
                .record::<BatchRecord>(&entity, &own(Table::Batch))?
                .is_some());
        }
        Kind::NexusOperation => {
            let operation: Option<NexusOperationRecord> =
                shard.row_of_run(run, Table::NexusOperation, &row.id.to_be_bytes())?;
            return Ok(operation.is_some_and(|operation| operation.timer_ns == row.due_ns));
        }
        Kind::Callback => {
            let callback: Option<CallbackRecord> =
                shard.row_of_run(run, Table::Callback, &row.id.to_be_bytes())?;
            return Ok(callback
                .and_then(|callback| callback.attempts)
                .is_some_and(|it| it.next_ns == row.due_ns));
        }
        Kind::StandaloneOperation | Kind::StandaloneRetention => {
            let read = shard.read(|store| standalone::read(store, &entity, &row.run_id));
            let Ok(record) = read.map_err(|fault| crate::corrupt("an operation", fault))? else {
                return Ok(false);
            };
            return Ok([
                record.retention_timer_ns,
                record.operation.unwrap_or_default().timer_ns,
            ]
            .contains(&row.due_ns));
        }
        Kind::Activity => {
            let activity: Option<ActivityRecord> =
                shard.row_of_run(run, Table::Activity, &row.id.to_be_bytes())?;
            return Ok(activity.is_some_and(|activity| activity.timer_ns == row.due_ns));
        }
        _ => {}
    }
    let Some(record) = record else {
        return Ok(false);
    };
    let due_ns = match row.kind() {
        Kind::FastForward => record.clock.map_or(0, |clock| clock.timer_ns),
        Kind::RunTimeout => record.run_timer_ns,
        Kind::FirstTaskBackoff => record.backoff_timer_ns,
        Kind::Retention => record.retention_timer_ns,
        Kind::WorkflowTask => record.workflow_task.map_or(0, |task| task.timer_ns),
        // Runs are compared with their timers where their rows are read.
        _ => row.due_ns,
    };
    Ok(due_ns == row.due_ns)
}

/// What lists should have.
#[derive(Default)]
struct ExpectedLists {
    rows: u64,
    runs: u64,
    postings: u64,
    counters: BTreeMap<Vec<u8>, i64>,
}

fn lists(auditor: &mut Auditor<'_>) {
    let (shard, mut listed) = (auditor.shard, ExpectedLists::default());
    let from = shard.keys().lists();
    let read = shard.store().scan(&from, &after(&from), &mut |key, value| {
        auditor.count();
        find_damage(auditor, || {
            Some(listed::entity_of(&decode("a list row", value).ok()?))
        });
        let looked = list_row(shard, key, value, &mut listed);
        note(
            auditor,
            looked.map(|text| text.map(|text| (About::Lists, text))),
        );
        true
    });
    auditor.read(read);
    let runs = auditor.found.open + auditor.found.closed;
    if listed.runs != runs {
        auditor.found.add(
            About::Lists,
            format!("lists have {} runs, and there are {runs}", listed.runs),
        );
    }
    let spaces = shard.keys().of_lists();
    for ((prefix, what), expected) in spaces
        .iter()
        .zip([listed.rows, listed.runs, listed.postings])
    {
        let mut count = 0;
        let read = shard.store().scan(prefix, &after(prefix), &mut |_, _| {
            auditor.count();
            count += 1;
            true
        });
        auditor.read(read);
        if count != expected {
            auditor.found.add(
                About::Lists,
                format!("lists have {count} {what}, and should have {expected}"),
            );
        }
    }
    let prefix = shard.keys().all_counters();
    let mut counters = BTreeMap::new();
    let read = shard
        .store()
        .scan(&prefix, &after(&prefix), &mut |key, value| {
            let count = <[u8; 8]>::try_from(value).map_or(-1, i64::from_be_bytes);
            counters.insert(key.to_vec(), count);
            true
        });
    auditor.read(read);
    if counters != listed.counters {
        auditor.found.add(
            About::Lists,
            "the number of runs with each status is wrong".into(),
        );
    }
}

/// Notes the entity that a row names if something of it cannot be read.
fn find_damage(auditor: &mut Auditor<'_>, named: impl FnOnce() -> Option<EntityKey>) {
    if auditor.damaged_slots.is_empty() || auditor.found.damaged.len() >= DAMAGED_MAX {
        return;
    }
    let is_suspect = |it: &EntityKey| {
        auditor
            .damaged_slots
            .contains(&Slot::of(&it.namespace_id, &it.workflow_id).get())
    };
    let Some(entity) = named().filter(is_suspect) else {
        return;
    };
    if auditor.shard.rows_of(&entity, &mut |_| {}).is_err() {
        auditor
            .found
            .damaged
            .insert((entity.namespace_id, entity.workflow_id));
    }
}

/// Looks at a row of a list: what is wrong with it.
fn list_row(
    shard: &Shard,
    key: &[u8],
    value: &[u8],
    listed: &mut ExpectedLists,
) -> Result<Option<String>, StorageError> {
    let row: VisibilityRecord = decode("a list row", value)?;
    let keys = shard.keys();
    listed.rows += 1;
    let wrong = |text: &str| {
        Ok(Some(format!(
            "workflow {}, run {}: {text}",
            row.workflow_id, row.run_id
        )))
    };
    if shard
        .store()
        .get(&keys.listed(&row.namespace_id, &row.run_id))?
        .as_deref()
        != Some(key)
    {
        return wrong("it is listed where nothing leads");
    }
    let postings = listed::posting_keys(keys, &row);
    listed.postings += postings.len() as u64;
    if is_counted(&row) {
        *listed
            .counters
            .entry(listed::counter(keys, &row)?)
            .or_default() += 1;
    }
    for posting in postings {
        if shard.store().get(&posting)?.is_none() {
            return wrong("a filter would not find it");
        }
    }
    if row.space() != Space::Unspecified {
        return Ok(None);
    }
    listed.runs += 1;
    let run = (
        row.namespace_id.as_str(),
        row.workflow_id.as_str(),
        row.run_id.as_str(),
    );
    match shard.row_of_run::<RunRecord>(run, Table::Run, &[])? {
        None => wrong("it is listed, and does not exist"),
        Some(record) if record.status != row.status || record.close_ns != row.close_ns => {
            wrong("lists show another status than it has")
        }
        Some(_) => Ok(None),
    }
}
