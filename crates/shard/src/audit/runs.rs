//! Checks each run against its history, and against the tasks, timers and messages that it waits
//! for. Schedules, batch jobs and standalone runs are checked here too.

use std::collections::BTreeMap;

use mainstay_api::RawHistory;
use mainstay_api::record::{
    ActivityRecord, BatchRecord, CallbackRecord, ChildRecord, ExternalRecord, NamespaceRecord,
    NexusOperationRecord, RunRecord, ScheduleRecord, StandaloneActivityRecord,
    StandaloneOperationRecord, TaskRow, TimerRow, UserTimerRecord, task_row, timer_row,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::{RunId, Slot};
use mainstay_engine::{EntityKey, MessageId, Row, Table, activity_input_row, ends_run, outbound};
use mainstay_storage::StorageError;

use super::{About, Auditor, decoding};
use crate::{Shard, corrupt, decode};

/// The audit of one run, which is fed the run's rows in the order of their keys.
struct RunAudit {
    entity: EntityKey,
    id: RunId,
    /// The first of a workflow run's rows. `None` if it is missing, and for a standalone run.
    record: Option<RunRecord>,
    /// The event that should follow the history that was read so far.
    next_event_id: i64,
    history_bytes: i64,
    /// Whether the last event that was read closes the run.
    has_ended: bool,
    /// How many rows of each table were read.
    row_counts: BTreeMap<Table, i64>,
    problems: Vec<(About, String)>,
}

/// Checks the rows of all entities, and counts open and closed runs.
pub(super) fn check(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let mut current: Option<RunAudit> = None;

    let failures = shard.readable_rows(&mut |entity, row, value| {
        auditor.count_row();
        let Some(run_id) = row.run else {
            check_entity_row(auditor, &entity, &row, &value);
            return;
        };

        // The rows of a run are adjacent, so a row of another run ends the current one.
        let is_same_run = current
            .as_ref()
            .is_some_and(|run| run.id == run_id && run.entity == entity);
        if !is_same_run && let Some(previous) = current.replace(RunAudit::new(entity, run_id)) {
            finish_run(auditor, previous);
        }

        if let Some(run) = &mut current
            && let Err(error) = run.check_row(shard, &row, &value)
        {
            run.problems.push((About::Rows, error.to_string()));
        }
    });
    if let Some(last) = current {
        finish_run(auditor, last);
    }

    auditor.damaged_slots = failures.slots;
    for error in &failures.errors {
        auditor.add_read_error(error);
    }
}

/// Checks a row that belongs to an entity itself, and not to a run of a workflow.
fn check_entity_row(auditor: &mut Auditor<'_>, entity: &EntityKey, row: &Row, value: &[u8]) {
    if row.is_schedule() {
        match problem_of_schedule(auditor.shard, entity, value) {
            Ok(None) => {}
            Ok(Some(text)) => auditor.report.add(About::Work, text),
            Err(error) => auditor.add_read_error(&error),
        }
        return;
    }

    let result = match row.table {
        Table::StandaloneActivity => check_standalone_activity(auditor, entity, value),
        Table::StandaloneOperation => check_standalone_operation(auditor, entity, value),
        Table::Batch => check_batch_job(auditor, entity, value),
        table => decoding::check_row(table, value),
    };
    if let Err(error) = result {
        let text = format!("{:?}: {error}", entity.workflow_id);
        auditor.report.add(About::Rows, text);
    }
}

/// Checks that a standalone activity has the pointer, tasks and timers that it waits for.
fn check_standalone_activity(
    auditor: &mut Auditor<'_>,
    entity: &EntityKey,
    value: &[u8],
) -> Result<(), StorageError> {
    let shard = auditor.shard;
    let record: StandaloneActivityRecord = decode("an activity", value)?;
    let mut run = RunAudit::standalone(entity, &record.run_id)?;

    if record.close_ns == 0 {
        run.expect_pointer(shard, Table::StandaloneActivityRun)?;
    }
    run.check_activity(shard, &record.activity.unwrap_or_default())?;
    for callback in &record.callbacks {
        run.check_callback(shard, callback)?;
    }

    let retention = timer_row::Kind::Retention;
    finish_standalone_run(auditor, run, retention, record.retention_timer_ns)
}

/// Checks that a standalone Nexus operation has the pointer, tasks and timers that it waits for.
fn check_standalone_operation(
    auditor: &mut Auditor<'_>,
    entity: &EntityKey,
    value: &[u8],
) -> Result<(), StorageError> {
    let shard = auditor.shard;
    let record: StandaloneOperationRecord = decode("an operation", value)?;
    let mut run = RunAudit::standalone(entity, &record.run_id)?;

    if record.close_ns == 0 {
        run.expect_pointer(shard, Table::StandaloneOperationRun)?;
    }
    run.check_operation(shard, &record.operation.unwrap_or_default())?;

    let retention = timer_row::Kind::StandaloneRetention;
    finish_standalone_run(auditor, run, retention, record.retention_timer_ns)
}

/// Checks the retention timer of a standalone run, if it has one, and reports the run's problems.
fn finish_standalone_run(
    auditor: &mut Auditor<'_>,
    mut run: RunAudit,
    retention: timer_row::Kind,
    retention_ns: i64,
) -> Result<(), StorageError> {
    if retention_ns != 0 {
        let what = "the end of its retention";
        run.expect_timer(auditor.shard, retention, 0, retention_ns, what)?;
    }

    for (about, text) in run.problems {
        let text = format!("standalone run {}: {text}", run.id);
        auditor.report.add(about, text);
    }
    Ok(())
}

/// Checks that a batch job has its request, and counts the job if it has closed.
fn check_batch_job(
    auditor: &mut Auditor<'_>,
    entity: &EntityKey,
    value: &[u8],
) -> Result<(), StorageError> {
    let job: BatchRecord = decode("a batch job", value)?;
    if job.close_ns != 0 {
        auditor.closed_jobs += 1;
    }

    if !has_row(auditor.shard, entity, Table::BatchRequest)? {
        let text = format!(
            "the request of batch job {:?} is missing",
            entity.workflow_id
        );
        auditor.report.add(About::Work, text);
    }
    Ok(())
}

/// Whether an entity has the row of this table that belongs to no run and has no id.
fn has_row(shard: &Shard, entity: &EntityKey, table: Table) -> Result<bool, StorageError> {
    has_key(shard, &shard.keys().rows(entity, table, None))
}

fn has_key(shard: &Shard, key: &[u8]) -> Result<bool, StorageError> {
    Ok(shard.store().get(key)?.is_some())
}

/// The problem of a schedule that lacks its definition or its timer, and so would never act again.
fn problem_of_schedule(
    shard: &Shard,
    entity: &EntityKey,
    value: &[u8],
) -> Result<Option<String>, StorageError> {
    let schedule: ScheduleRecord = decode("a schedule", value)?;
    let id = &schedule.schedule_id;
    if !has_row(shard, entity, Table::ScheduleDefinition)? {
        return Ok(Some(format!("the definition of schedule {id} is missing")));
    }

    let timer = TimerRow {
        due_ns: schedule.timer_ns,
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: schedule.run_id.clone(),
        kind: timer_row::Kind::Schedule as i32,
        id: 0,
    };
    if schedule.timer_ns != 0 && !has_key(shard, &shard.keys().timer(&timer))? {
        return Ok(Some(format!(
            "schedule {id} has no timer, and would not act again"
        )));
    }
    Ok(None)
}

/// Ends the audit of a workflow's run after its last row: counts the run, and reports its problems.
fn finish_run(auditor: &mut Auditor<'_>, mut run: RunAudit) {
    // A split copies and deletes rows some at a time, so a run of a slot that the shard does not
    // serve may be there only in part.
    let slot = Slot::of(&run.entity.namespace_id, &run.entity.workflow_id).get();
    let is_in_transit = || {
        auditor
            .shard
            .serving()
            .is_ok_and(|serving| serving.is_splitting() && !serving.serves(slot))
    };
    if run.record.is_none() && is_in_transit() {
        return;
    }

    run.compare_with_record();
    match &run.record {
        Some(record) if record.close_ns == 0 => auditor.report.open += 1,
        Some(_) => auditor.report.closed += 1,
        None => {}
    }

    for (about, text) in run.problems {
        let text = format!(
            "workflow {}, run {}: {text}",
            run.entity.workflow_id, run.id
        );
        auditor.report.add(about, text);
    }
}

impl RunAudit {
    fn new(entity: EntityKey, id: RunId) -> Self {
        Self {
            entity,
            id,
            record: None,
            next_event_id: 1,
            history_bytes: 0,
            has_ended: false,
            row_counts: BTreeMap::new(),
            problems: Vec::new(),
        }
    }

    /// Begins the audit of a standalone run, whose id is in its record and not in its key.
    fn standalone(entity: &EntityKey, run_id: &str) -> Result<Self, StorageError> {
        let id = run_id
            .parse()
            .map_err(|_| corrupt("a standalone run", "its run id is invalid"))?;
        Ok(Self::new(entity.clone(), id))
    }

    /// Whether the record of a workflow's run was read, and says that the run is open.
    fn is_open(&self) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.close_ns == 0)
    }

    /// Checks the next row of the run. Inconsistencies go to `problems`, and an error means that a
    /// row cannot be read.
    fn check_row(&mut self, shard: &Shard, row: &Row, value: &[u8]) -> Result<(), StorageError> {
        *self.row_counts.entry(row.table).or_default() += 1;

        match row.table {
            Table::Run => {
                let record: RunRecord = decode("a run", value)?;
                // Store the record first, since the run's clock says when its timers are due.
                self.record = Some(record.clone());
                self.check_run(shard, &record)?;
                if self.is_open() {
                    // Its namespace must exist, and it must be the current run of its workflow id.
                    self.check_reachable(shard)?;
                }
            }
            Table::History => self.check_batch(&row.id, &decode("a batch of history", value)?)?,
            Table::Activity => {
                let activity: ActivityRecord = decode("an activity", value)?;
                if self.is_open() {
                    self.check_activity(shard, &activity)?;
                }
            }
            Table::UserTimer => {
                let timer: UserTimerRecord = decode("a timer", value)?;
                let kind = timer_row::Kind::UserTimer;
                let what = format!("timer {}", timer.timer_id);
                self.expect_timer(shard, kind, timer.started_event_id, timer.due_ns, &what)?;
            }
            Table::UserTimerEvent => {
                // The value of this row is the timer's id.
                let timer = Row {
                    table: Table::UserTimer,
                    run: Some(self.id),
                    id: value.to_vec(),
                };
                if self.is_open() && !has_key(shard, &shard.keys().row(&self.entity, &timer))? {
                    let text = "the event of a timer leads to no timer";
                    self.problems.push((About::Work, text.into()));
                }
            }
            Table::Child => {
                let child: ChildRecord = decode("a child", value)?;
                let is_start_unanswered = child.run_id.is_empty();
                if is_start_unanswered {
                    let what = format!("the start of child {}", child.workflow_id);
                    self.expect_message(shard, About::Messages, child.sequence, &what)?;
                }
            }
            Table::External => {
                let request: ExternalRecord = decode("a request to another workflow", value)?;
                let what = format!("the request of event {}", request.initiated_event_id);
                self.expect_message(shard, About::Work, request.sequence, &what)?;
            }
            Table::NexusOperation => {
                let operation: NexusOperationRecord = decode("an operation", value)?;
                if self.is_open() {
                    self.check_operation(shard, &operation)?;
                }
            }
            Table::Callback => self.check_callback(shard, &decode("a callback", value)?)?,
            table => decoding::check_row(table, value)?,
        }
        Ok(())
    }

    /// Checks that a batch of history continues the previous one: its events have consecutive ids,
    /// and none follows the run's close event. `row_id` is the id of its first event.
    fn check_batch(&mut self, row_id: &[u8], batch: &RawHistory) -> Result<(), StorageError> {
        let first_event_id = <[u8; 8]>::try_from(row_id)
            .map(i64::from_be_bytes)
            .unwrap_or_default();
        if first_event_id != self.next_event_id {
            let text = format!(
                "its history lacks the events from {} to {}",
                self.next_event_id,
                first_event_id - 1
            );
            self.problems.push((About::History, text));
            self.next_event_id = first_event_id;
        }

        for encoded in &batch.events {
            let event: HistoryEvent = decode("an event", encoded)?;
            if event.event_id != self.next_event_id {
                let text = format!(
                    "event {} of its history is where {} should be",
                    event.event_id, self.next_event_id
                );
                self.problems.push((About::History, text));
            }
            if self.has_ended {
                let text = format!("event {} follows its end", event.event_id);
                self.problems.push((About::History, text));
            }

            self.next_event_id = event.event_id + 1;
            self.history_bytes += encoded.len() as i64;
            self.has_ended = event.attributes.as_ref().is_some_and(ends_run);
        }
        Ok(())
    }

    /// Compares the history and the numbers of rows that were read with what the run's record says.
    fn compare_with_record(&mut self) {
        let Some(record) = &self.record else {
            self.problems
                .push((About::Rows, "it has rows, and its record is missing".into()));
            return;
        };
        let rows = |table| self.row_counts.get(&table).copied().unwrap_or_default();
        let mut must = |holds: bool, text: &str| {
            if !holds {
                self.problems.push((About::History, text.to_owned()));
            }
        };

        must(
            record.next_event_id == self.next_event_id,
            "its history has another length than its record says",
        );
        must(
            record.history_size_bytes == self.history_bytes,
            "its history has another size than its record says",
        );
        must(
            (record.close_ns != 0) == self.has_ended,
            "its record and its history disagree on whether it has ended",
        );

        must(
            record.activity_count == rows(Table::Activity),
            "it has not as many activities as its record says",
        );
        must(
            record.timer_count == rows(Table::UserTimer),
            "it has not as many timers as its record says",
        );
        must(
            record.buffered_count == rows(Table::Buffered),
            "it has not as many buffered events as its record says",
        );

        // A forced termination leaves out what it cannot read, so a closed run may lack other rows.
        if record.close_ns != 0 {
            return;
        }
        let needed = [
            (Table::RunDetails, 1, "its details"),
            (
                Table::ActivityId,
                record.activity_count,
                "the pointer to an activity",
            ),
            (
                Table::UserTimerEvent,
                record.timer_count,
                "the pointer to a timer",
            ),
            (Table::Child, record.child_count, "a child"),
            (
                Table::External,
                record.external_signal_count + record.external_cancel_count,
                "a request to another workflow",
            ),
            (Table::Update, record.update_count, "an update"),
            (
                Table::NexusOperation,
                record.nexus_operation_count,
                "a Nexus operation",
            ),
            (Table::Callback, record.callback_count, "a callback"),
        ];
        for (table, count, what) in needed {
            must(rows(table) >= count, &format!("it lacks the row of {what}"));
        }
    }

    /// Checks that an open run can be reached. Calls and timers need its namespace, and find it as
    /// the current run of its workflow id.
    fn check_reachable(&mut self, shard: &Shard) -> Result<(), StorageError> {
        let namespace_key = shard.keys().namespace(&self.entity.namespace_id);
        let Some(namespace) = shard.store().get(&namespace_key)? else {
            self.problems
                .push((About::Work, "its namespace is missing".into()));
            return Ok(());
        };

        // A migration copies one run at a time, and they agree only when it opens the namespace.
        let is_being_migrated = decode::<NamespaceRecord>("a namespace", &namespace)?.is_held();
        let is_current_run = shard
            .execution(&self.entity)?
            .is_some_and(|execution| execution.current_run_id == self.id.to_string());
        if !is_being_migrated && !is_current_run {
            let text = "it is open, and its workflow id does not lead to it";
            self.problems.push((About::Work, text.into()));
        }
        Ok(())
    }

    /// Checks that an open standalone run is the current one of its id, by the pointer in `table`.
    /// Otherwise a second start with the same id would succeed.
    fn expect_pointer(&mut self, shard: &Shard, table: Table) -> Result<(), StorageError> {
        let pointer = shard
            .store()
            .get(&shard.keys().rows(&self.entity, table, None))?;
        if pointer.as_deref() != Some(&self.id.to_bytes()[..]) {
            self.problems.push((
                About::Work,
                "it is open, and its id does not lead to it".into(),
            ));
        }
        Ok(())
    }

    /// Checks that the outbox has the message whose answer an open run waits for. `what` names the
    /// request in the problem's text.
    fn expect_message(
        &mut self,
        shard: &Shard,
        about: About,
        sequence: u64,
        what: &str,
    ) -> Result<(), StorageError> {
        let id = MessageId {
            source_slot: Slot::of(&self.entity.namespace_id, &self.entity.workflow_id).get(),
            sequence,
        };
        if self.is_open() && shard.message(id)?.is_none() {
            let text = format!("{what} has no message, and would wait for ever");
            self.problems.push((about, text));
        }
        Ok(())
    }

    /// Checks that the timers of the run as a whole, and the task and timer of its pending workflow task, have their
    /// rows. A time or a `task_sequence` of 0 in the record means that there is no such row.
    fn check_run(&mut self, shard: &Shard, record: &RunRecord) -> Result<(), StorageError> {
        use timer_row::Kind;

        for (kind, due_ns, what) in [
            (Kind::RunTimeout, record.run_timer_ns, "its time-out"),
            (
                Kind::FirstTaskBackoff,
                record.backoff_timer_ns,
                "its delayed start",
            ),
            (
                Kind::Retention,
                record.retention_timer_ns,
                "the end of its retention",
            ),
            (
                Kind::FastForward,
                record.clock.as_ref().map_or(0, |clock| clock.timer_ns),
                "its fast-forward",
            ),
            (
                Kind::Callback,
                mainstay_engine::give_up_ns(record),
                "the end of its notice",
            ),
        ] {
            if due_ns != 0 {
                self.expect_timer(shard, kind, 0, due_ns, what)?;
            }
        }

        // A closed run keeps its last pending task in its record, but without rows.
        if record.close_ns != 0 {
            return Ok(());
        }
        let Some(task) = &record.workflow_task else {
            return Ok(());
        };

        if task.task_sequence != 0 && task.started_event_id == 0 {
            let kind = task_row::Kind::Workflow;
            self.expect_task(
                shard,
                kind,
                &task.task_queue,
                task.task_sequence,
                "its workflow task",
            )?;
        }
        if task.timer_ns != 0 {
            let id = task.scheduled_event_id;
            self.expect_timer(
                shard,
                Kind::WorkflowTask,
                id,
                task.timer_ns,
                "its workflow task",
            )?;
        }
        Ok(())
    }

    /// Checks that an activity has the rows that its record refers to: its input, its task, the task rows
    /// by which its running attempt claims a concurrency permit and a worker, and its timer.
    fn check_activity(
        &mut self,
        shard: &Shard,
        activity: &ActivityRecord,
    ) -> Result<(), StorageError> {
        let what = format!("activity {}", activity.activity_id);

        // Only an input with `input_row_bytes` above 0 has a row of its own. Likewise, a sequence or a time of 0 below
        // means that there is no such row.
        if activity.input_row_bytes > 0 {
            let input_row = activity_input_row(self.id, activity.scheduled_event_id);
            if !has_key(shard, &shard.keys().row(&self.entity, &input_row))? {
                let text = format!("the input of {what} is missing");
                self.problems.push((About::Rows, text));
            }
        }

        if activity.task_sequence != 0 {
            let kind = task_row::Kind::Activity;
            self.expect_task(
                shard,
                kind,
                &activity.task_queue,
                activity.task_sequence,
                &what,
            )?;
        }
        if let Some(claim) = &activity.permit {
            self.expect_task(
                shard,
                task_row::Kind::Permit,
                &claim.task_queue,
                claim.sequence,
                &what,
            )?;
        }
        if activity.worker_sequence != 0 {
            self.expect_task(
                shard,
                task_row::Kind::Worker,
                &activity.worker_instance_key,
                activity.worker_sequence,
                &what,
            )?;
        }

        if activity.timer_ns != 0 {
            let kind = timer_row::Kind::Activity;
            let id = activity.scheduled_event_id;
            self.expect_timer(shard, kind, id, activity.timer_ns, &what)?;
        }
        Ok(())
    }

    /// Checks that a Nexus operation has the tasks of its start and cancel calls, and its timer. A sequence or a time
    /// of 0 in the record means that there is no such row.
    fn check_operation(
        &mut self,
        shard: &Shard,
        operation: &NexusOperationRecord,
    ) -> Result<(), StorageError> {
        let event_id = operation.scheduled_event_id;
        let is_standalone = event_id == 0;
        let what = if is_standalone {
            "its Nexus operation".into()
        } else {
            format!("the Nexus operation of event {event_id}")
        };

        let cancel_attempts = operation
            .cancellation
            .as_ref()
            .and_then(|cancellation| cancellation.attempts.as_ref());
        for (kind, attempts) in [
            (task_row::Kind::NexusStart, operation.start.as_ref()),
            (task_row::Kind::NexusCancel, cancel_attempts),
        ] {
            let sequence = attempts.map_or(0, |attempts| attempts.task_sequence);
            if sequence != 0 {
                self.expect_task(shard, kind, &operation.endpoint, sequence, &what)?;
            }
        }

        if operation.timer_ns != 0 {
            let kind = if is_standalone {
                timer_row::Kind::StandaloneOperation
            } else {
                timer_row::Kind::NexusOperation
            };
            self.expect_timer(shard, kind, event_id, operation.timer_ns, &what)?;
        }
        Ok(())
    }

    /// Checks that a callback that is being delivered has its task, or the timer of its retry.
    fn check_callback(
        &mut self,
        shard: &Shard,
        callback: &CallbackRecord,
    ) -> Result<(), StorageError> {
        let Some(attempts) = &callback.attempts else {
            return Ok(());
        };
        let what = format!("callback {}", callback.id);

        if attempts.task_sequence != 0 {
            let destination = outbound::destination(callback);
            self.expect_task(
                shard,
                task_row::Kind::Callback,
                destination,
                attempts.task_sequence,
                &what,
            )?;
        }
        if attempts.next_ns != 0 {
            self.expect_timer(
                shard,
                timer_row::Kind::Callback,
                callback.id,
                attempts.next_ns,
                &what,
            )?;
        }
        Ok(())
    }

    /// Checks that a task row exists. `what` names its owner in the problem's text.
    fn expect_task(
        &mut self,
        shard: &Shard,
        kind: task_row::Kind,
        queue: &str,
        sequence: u64,
        what: &str,
    ) -> Result<(), StorageError> {
        let row = TaskRow {
            kind: kind as i32,
            namespace_id: self.entity.namespace_id.clone(),
            task_queue: queue.to_owned(),
            sequence,
            ..TaskRow::default()
        };

        if !has_key(shard, &shard.keys().task(&row))? {
            self.problems.push((
                About::Work,
                format!("{what} waits for a worker, and no task queue has it"),
            ));
        }
        Ok(())
    }

    /// Checks that a timer row exists. `due_ns` is by the run's clock, and `what` names the timer's
    /// owner in the problem's text.
    fn expect_timer(
        &mut self,
        shard: &Shard,
        kind: timer_row::Kind,
        id: i64,
        due_ns: i64,
        what: &str,
    ) -> Result<(), StorageError> {
        let row = TimerRow {
            due_ns: self
                .record
                .as_ref()
                .map_or(due_ns, |record| mainstay_engine::shard_ns(record, due_ns)),
            namespace_id: self.entity.namespace_id.clone(),
            workflow_id: self.entity.workflow_id.clone(),
            run_id: self.id.to_string(),
            kind: kind as i32,
            id,
        };

        if !has_key(shard, &shard.keys().timer(&row))? {
            self.problems.push((
                About::Work,
                format!("{what} has no timer, and would wait for ever"),
            ));
        }
        Ok(())
    }
}
