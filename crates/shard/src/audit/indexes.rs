//! Checks each task, timer and list row against the run that it leads to. `runs` checks the other
//! direction.

use std::collections::BTreeMap;

use mainstay_api::record::{
    ActivityRecord, BatchRecord, CallbackRecord, ListSpace as Space, NexusOperationRecord,
    RunRecord, ScheduleRecord, StandaloneActivityRecord, TaskRow, TimerRow, VisibilityRecord,
    task_row, timer_row,
};
use mainstay_api::wire::NamedMessage;
use mainstay_base::{EntityKind, RunId, Slot};
use mainstay_engine::{EntityKey, Row, Table, is_claim, outbound, standalone, standalone_activity};
use mainstay_storage::StorageError;
use mainstay_visibility::index::is_counted;

use super::{About, Auditor, DAMAGED_MAX};
use crate::keys::after;
use crate::{Shard, corrupt, decode, listed};

/// Checks all three indexes. It must run after `runs::check`, whose counts it uses.
pub(super) fn check(auditor: &mut Auditor<'_>) {
    check_tasks(auditor);
    check_timers(auditor);
    check_lists(auditor);
}

/// The run that an index row names. It need not exist.
struct NamedRun {
    entity: EntityKey,
    /// `None` if the row has no valid run id.
    id: Option<RunId>,
}

impl NamedRun {
    fn new(namespace_id: &str, workflow_id: &str, run_id: &str) -> Self {
        Self {
            entity: EntityKey {
                namespace_id: namespace_id.to_owned(),
                workflow_id: workflow_id.to_owned(),
            },
            id: run_id.parse().ok(),
        }
    }

    /// Reads a row of the run, if the run and the row exist.
    fn read<M: NamedMessage>(
        &self,
        shard: &Shard,
        table: Table,
        id: &[u8],
    ) -> Result<Option<M>, StorageError> {
        let Some(run) = self.id else {
            return Ok(None);
        };
        let row = Row {
            table,
            run: Some(run),
            id: id.to_vec(),
        };
        shard.record(&self.entity, &row)
    }

    /// Reads the run's record as that of a standalone activity. `None` for other kinds of entity.
    fn standalone_activity(
        &self,
        shard: &Shard,
    ) -> Result<Option<StandaloneActivityRecord>, StorageError> {
        // `id_of` strips the prefix of the kind, so it changes only the id of such an entity.
        let entity_id = &self.entity.workflow_id;
        let is_activity = EntityKind::Activity.id_of(entity_id) != entity_id;
        match self.id {
            Some(run) if is_activity => shard.record(&self.entity, &standalone_activity::row(run)),
            _ => Ok(None),
        }
    }
}

/// Reports each task row that nothing waits for.
fn check_tasks(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let result = shard.tasks(&mut |row| {
        auditor.count_row();

        match is_task_awaited(shard, &row) {
            Ok(true) => {}
            Ok(false) => {
                let text = format!(
                    "task queue {} has a task of workflow {} that does not wait for it",
                    row.task_queue, row.workflow_id
                );
                auditor.report.add(About::Work, text);
            }
            Err(error) => auditor.add_read_error(&error),
        }
        true
    });
    auditor.check_read(result);
}

/// Whether the record that a task row belongs to refers back to the row, by the row's sequence number.
fn is_task_awaited(shard: &Shard, row: &TaskRow) -> Result<bool, StorageError> {
    // Task rows are also used for outbound calls, which the leader makes, and for the claims of a running activity
    // attempt on its permit and its worker.
    if outbound::is_call(row) {
        let call = shard
            .read(|store| outbound::read(store, row))
            .map_err(|fault| corrupt("an outbound call", fault))?;
        return Ok(call.is_some());
    }
    let run = NamedRun::new(&row.namespace_id, &row.workflow_id, &row.run_id);

    if row.kind() == task_row::Kind::Activity || is_claim(row) {
        // A standalone activity has no Scheduled event.
        let activity: Option<ActivityRecord> = match row.scheduled_event_id {
            0 => run
                .standalone_activity(shard)?
                .and_then(|record| record.activity),
            event_id => run.read(shard, Table::Activity, &event_id.to_be_bytes())?,
        };
        let Some(activity) = activity else {
            return Ok(false);
        };

        let sequences = [
            activity.task_sequence,
            activity.worker_sequence,
            activity.permit.map_or(0, |claim| claim.sequence),
        ];
        return Ok(sequences.contains(&row.sequence));
    }

    let record: Option<RunRecord> = run.read(shard, Table::Run, &[])?;
    let task = record.and_then(|record| record.workflow_task);
    Ok(task.is_some_and(|task| task.task_sequence == row.sequence))
}

/// Reports each timer that nothing waits for, and closed batch jobs without a timer.
fn check_timers(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let mut batch_timer_count = 0;

    let result = shard.timers_from(i64::MIN, &mut |row| {
        auditor.count_row();
        if row.kind() == timer_row::Kind::Batch {
            batch_timer_count += 1;
        }

        // If this entity's rows cannot be read, it is reported by name. A deleted schedule is in no list, so only its
        // timer names it.
        let run = NamedRun::new(&row.namespace_id, &row.workflow_id, &row.run_id);
        record_if_damaged(auditor, || Some(run.entity.clone()));

        match is_timer_awaited(shard, &run, &row) {
            Ok(true) => {}
            Ok(false) => {
                let text = format!("workflow {} has a timer that it never set", row.workflow_id);
                auditor.report.add(About::Work, text);
            }
            Err(error) => auditor.add_read_error(&error),
        }
        true
    });

    // A job's record does not say when its retention timer is due, so only the numbers are compared.
    if result.is_ok() && batch_timer_count < auditor.closed_jobs {
        auditor.report.add(
            About::Work,
            "a closed batch job has no timer for the end of its retention".into(),
        );
    }
    auditor.check_read(result);
}

/// Whether the record that a timer row belongs to has a timer at the row's time.
fn is_timer_awaited(shard: &Shard, run: &NamedRun, row: &TimerRow) -> Result<bool, StorageError> {
    use timer_row::Kind;

    if let Some(activity) = run.standalone_activity(shard)? {
        return Ok(has_timer_at(activity, row.due_ns));
    }

    // The row has the shard's time, while a workflow's records have that of its run's clock.
    let record = run.read::<RunRecord>(shard, Table::Run, &[])?;
    let skipped_ns = record.as_ref().map_or(0, mainstay_engine::skipped_ns);
    let due_ns = row.due_ns.saturating_add(skipped_ns);

    let item_id = row.id.to_be_bytes();
    let entity_row = |table| Row {
        table,
        run: None,
        id: Vec::new(),
    };
    Ok(match row.kind() {
        Kind::Schedule => shard
            .record::<ScheduleRecord>(&run.entity, &entity_row(Table::Schedule))?
            .is_some_and(|schedule| schedule.timer_ns == due_ns),
        // A job's record does not say when its timer is due.
        Kind::Batch => shard
            .record::<BatchRecord>(&run.entity, &entity_row(Table::Batch))?
            .is_some(),
        Kind::StandaloneOperation | Kind::StandaloneRetention => {
            let lookup = shard
                .read(|store| standalone::read(store, &run.entity, &row.run_id))
                .map_err(|fault| corrupt("an operation", fault))?;
            lookup.is_ok_and(|record| {
                record.retention_timer_ns == due_ns
                    || record.operation.unwrap_or_default().timer_ns == due_ns
            })
        }

        Kind::Activity => run
            .read::<ActivityRecord>(shard, Table::Activity, &item_id)?
            .is_some_and(|activity| activity.timer_ns == due_ns),
        Kind::NexusOperation => run
            .read::<NexusOperationRecord>(shard, Table::NexusOperation, &item_id)?
            .is_some_and(|operation| operation.timer_ns == due_ns),
        Kind::Callback if row.id == mainstay_engine::GIVE_UP_TIMER_ID => {
            record.is_some_and(|record| mainstay_engine::give_up_ns(&record) == due_ns)
        }
        Kind::Callback => run
            .read::<CallbackRecord>(shard, Table::Callback, &item_id)?
            .and_then(|callback| callback.attempts)
            .is_some_and(|attempts| attempts.next_ns == due_ns),

        kind => record.is_some_and(|record| is_run_timer_awaited(record, kind, due_ns)),
    })
}

/// Whether a standalone activity has a timer at `due_ns`: for its retention, for its attempt, or
/// for the backoff of a callback.
fn has_timer_at(record: StandaloneActivityRecord, due_ns: i64) -> bool {
    let mut callback_attempts = record
        .callbacks
        .iter()
        .filter_map(|callback| callback.attempts.as_ref());

    record.retention_timer_ns == due_ns
        || record.activity.unwrap_or_default().timer_ns == due_ns
        || callback_attempts.any(|attempts| attempts.next_ns == due_ns)
}

/// Whether a run's own record has its timer of `kind` at `due_ns`.
fn is_run_timer_awaited(record: RunRecord, kind: timer_row::Kind, due_ns: i64) -> bool {
    use timer_row::Kind;

    let expected_ns = match kind {
        Kind::FastForward => record.clock.map_or(0, |clock| clock.timer_ns),
        Kind::RunTimeout => record.run_timer_ns,
        Kind::FirstTaskBackoff => record.backoff_timer_ns,
        Kind::Retention => record.retention_timer_ns,
        Kind::WorkflowTask => record.workflow_task.map_or(0, |task| task.timer_ns),
        // `runs` compares the timers of workflow code with their index rows.
        _ => return true,
    };
    expected_ns == due_ns
}

/// What the indexes of lists should contain, according to the list rows.
#[derive(Default)]
struct ExpectedLists {
    /// The rows of all lists. Each has a pointer.
    rows: u64,
    /// The rows of workflows. Each is also indexed by its workflow id.
    runs: u64,
    postings: u64,
    counters: BTreeMap<Vec<u8>, i64>,
}

/// Checks each list row, and then that the indexes and counters have nothing beyond those rows.
fn check_lists(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let mut expected = ExpectedLists::default();

    let prefix = shard.keys().lists();
    let result = shard
        .store()
        .scan(&prefix, &after(&prefix), &mut |key, value| {
            auditor.count_row();
            // A failed scan of entities tells only the slot, so a damaged workflow is named from its list row.
            record_if_damaged(auditor, || {
                Some(listed::entity_of(&decode("a list row", value).ok()?))
            });

            match problem_of_list_row(shard, key, value, &mut expected) {
                Ok(None) => {}
                Ok(Some(text)) => auditor.report.add(About::Lists, text),
                Err(error) => auditor.add_read_error(&error),
            }
            true
        });
    auditor.check_read(result);

    let runs = auditor.report.open + auditor.report.closed;
    if expected.runs != runs {
        auditor.report.add(
            About::Lists,
            format!("lists have {} runs, and there are {runs}", expected.runs),
        );
    }

    check_index_sizes(auditor, &expected);
    check_counters(auditor, &expected);
}

/// Compares the number of rows in each index of the lists with the expected one.
fn check_index_sizes(auditor: &mut Auditor<'_>, expected: &ExpectedLists) {
    let shard = auditor.shard;
    let indexes = shard.keys().of_lists();
    // The indexes are, in this order: the pointers by run id, the runs by workflow id, and the postings of values.
    let expected_counts = [expected.rows, expected.runs, expected.postings];

    for ((prefix, what), expected_count) in indexes.iter().zip(expected_counts) {
        let mut count = 0;
        let result = shard.store().scan(prefix, &after(prefix), &mut |_, _| {
            auditor.count_row();
            count += 1;
            true
        });
        auditor.check_read(result);

        if count != expected_count {
            auditor.report.add(
                About::Lists,
                format!("lists have {count} {what}, and should have {expected_count}"),
            );
        }
    }
}

/// Compares the stored counters of runs by status with the expected ones.
fn check_counters(auditor: &mut Auditor<'_>, expected: &ExpectedLists) {
    let shard = auditor.shard;
    let prefix = shard.keys().all_counters();

    let mut counters = BTreeMap::new();
    let result = shard
        .store()
        .scan(&prefix, &after(&prefix), &mut |key, value| {
            // A malformed counter counts as -1, which is never expected.
            let count = <[u8; 8]>::try_from(value).map_or(-1, i64::from_be_bytes);
            counters.insert(key.to_vec(), count);
            true
        });
    auditor.check_read(result);

    if counters != expected.counters {
        auditor.report.add(
            About::Lists,
            "the number of runs with each status is wrong".into(),
        );
    }
}

/// Adds the entity that an index row names to the damaged ones, if its rows cannot be read.
///
/// A failed scan tells only the slot, so the indexes are how damaged workflows get their names.
fn record_if_damaged(auditor: &mut Auditor<'_>, entity_of_row: impl FnOnce() -> Option<EntityKey>) {
    if auditor.damaged_slots.is_empty() || auditor.report.damaged.len() >= DAMAGED_MAX {
        return;
    }
    let Some(entity) = entity_of_row() else {
        return;
    };

    let slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
    if auditor.damaged_slots.contains(&slot) && auditor.shard.rows_of(&entity, &mut |_| {}).is_err()
    {
        auditor
            .report
            .damaged
            .insert((entity.namespace_id, entity.workflow_id));
    }
}

/// Checks one list row against its pointer, its postings and its run, and adds it to `expected`.
/// Returns the text of the first problem.
///
/// The pointer leads from the run id to the row. A posting is an index entry for one of the row's values.
fn problem_of_list_row(
    shard: &Shard,
    key: &[u8],
    value: &[u8],
    expected: &mut ExpectedLists,
) -> Result<Option<String>, StorageError> {
    let row: VisibilityRecord = decode("a list row", value)?;
    let keys = shard.keys();
    let problem = |text: &str| {
        Ok(Some(format!(
            "workflow {}, run {}: {text}",
            row.workflow_id, row.run_id
        )))
    };

    expected.rows += 1;
    let pointer = shard
        .store()
        .get(&keys.listed(&row.namespace_id, &row.run_id))?;
    if pointer.as_deref() != Some(key) {
        return problem("it is listed where nothing leads");
    }

    let postings = listed::posting_keys(keys, &row);
    expected.postings += postings.len() as u64;
    // The status counters cover only the workflows of the namespace's users.
    if is_counted(&row) {
        let counter_key = listed::counter(keys, &row)?;
        *expected.counters.entry(counter_key).or_default() += 1;
    }
    for posting in postings {
        if shard.store().get(&posting)?.is_none() {
            return problem("a filter would not find it");
        }
    }

    let is_workflow = row.space() == Space::Unspecified;
    if !is_workflow {
        return Ok(None);
    }
    expected.runs += 1;

    let run = NamedRun::new(&row.namespace_id, &row.workflow_id, &row.run_id);
    match run.read::<RunRecord>(shard, Table::Run, &[])? {
        None => problem("it is listed, and does not exist"),
        Some(record) if record.status != row.status || record.close_ns != row.close_ns => {
            problem("lists show another status than it has")
        }
        Some(_) => Ok(None),
    }
}
