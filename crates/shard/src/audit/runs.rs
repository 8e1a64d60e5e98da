//! Each run against its history, and against the tasks, timers and messages that it waits for.

use std::collections::BTreeMap;

use mainstay_api::RawHistory;
use mainstay_api::record::{
    ActivityRecord, BatchRecord, CallbackRecord, ChildRecord, ExternalRecord, NamespaceRecord,
    NexusOperationRecord, RunRecord, ScheduleRecord, StandaloneActivityRecord,
    StandaloneOperationRecord, TaskRow, TimerRow, UserTimerRecord, task_row, timer_row,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::wire::NamedMessage;
use mainstay_base::{RunId, Slot};
use mainstay_engine::{EntityKey, MessageId, Row, Table, activity_input_row, ends_run, outbound};
use mainstay_storage::StorageError;

use super::{About, Auditor, decoding};
use crate::{Shard, corrupt, decode};

/// The run whose rows are being read.
struct Run {
    entity: EntityKey,
    id: RunId,
    /// None if its record is missing. It is the first of a run's rows.
    record: Option<RunRecord>,
    next_event_id: i64,
    history_bytes: i64,
    /// Whether the last event ends the run.
    has_ended: bool,
    /// How many rows of each table it has.
    rows: BTreeMap<Table, i64>,
    problems: Vec<(About, String)>,
}

pub(super) fn check(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let mut current: Option<Run> = None;
    let (failures, slots) = shard.readable_rows(&mut |entity, row, value| {
        auditor.count();
        let Some(id) = row.run else {
            if row.is_schedule() {
                check_schedule(auditor, &entity, &value);
            } else {
                let checked = decoding::check_row(row.table, &value)
                    .and_then(|()| check_other_entity(auditor, entity.clone(), row.table, &value));
                if let Err(error) = checked {
                    auditor
                        .found
                        .add(About::Rows, format!("{:?}: {error}", entity.workflow_id));
                }
            }
            return;
        };
        if current
            .as_ref()
            .is_none_or(|run| run.id != id || run.entity != entity)
        {
            finish(auditor, current.replace(Run::new(entity, id)));
        }
        if let Some(run) = &mut current
            && let Err(error) = run.take(shard, &row, &value)
        {
            run.problems.push((About::Rows, error.to_string()));
        }
    });
    finish(auditor, current);
    auditor.damaged_slots = slots;
    failures
        .into_iter()
        .for_each(|error| auditor.read(Err(error)));
}

/// A standalone activity or operation, or a batch job.
fn check_other_entity(
    auditor: &mut Auditor<'_>,
    entity: EntityKey,
    table: Table,
    value: &[u8],
) -> Result<(), StorageError> {
    let shard = auditor.shard;
    let run_of = |id: &str| {
        id.parse()
            .map(|id| Run::new(entity.clone(), id))
            .map_err(|_| corrupt("a standalone run", "its run id is invalid"))
    };
    let (mut run, retention, due_ns) = match table {
        Table::StandaloneActivity => {
            let record: StandaloneActivityRecord = decode("an activity", value)?;
            let mut run = run_of(&record.run_id)?;
            if record.close_ns == 0 {
                run.expect_pointer(shard, Table::StandaloneActivityRun)?;
            }
            run.check_activity(shard, &record.activity.unwrap_or_default())?;
            record
                .callbacks
                .iter()
                .try_for_each(|callback| run.check_callback(shard, callback))?;
            (run, timer_row::Kind::Retention, record.retention_timer_ns)
        }
        Table::StandaloneOperation => {
            let record: StandaloneOperationRecord = decode("an operation", value)?;
            let mut run = run_of(&record.run_id)?;
            if record.close_ns == 0 {
                run.expect_pointer(shard, Table::StandaloneOperationRun)?;
            }
            run.check_operation(shard, &record.operation.unwrap_or_default())?;
            (
                run,
                timer_row::Kind::StandaloneRetention,
                record.retention_timer_ns,
            )
        }
        Table::Batch => {
            auditor.closed_jobs +=
                u64::from(decode::<BatchRecord>("a batch job", value)?.close_ns != 0);
            if !has_row(shard, &entity, Table::BatchRequest)? {
                auditor.found.add(
                    About::Work,
                    format!(
                        "the request of batch job {:?} is missing",
                        entity.workflow_id
                    ),
                );
            }
            return Ok(());
        }
        _ => return Ok(()),
    };
    if due_ns != 0 {
        run.expect_timer(shard, retention, 0, due_ns, "the end of its retention")?;
    }
    for (about, text) in run.problems {
        auditor
            .found
            .add(about, format!("standalone run {}: {text}", run.id));
    }
    Ok(())
}

/// Whether an entity has the row of this table that belongs to no run and has no id.
fn has_row(shard: &Shard, entity: &EntityKey, table: Table) -> Result<bool, StorageError> {
    Ok(shard
        .store()
        .get(&shard.keys().rows(entity, table, None))?
        .is_some())
}

/// A schedule without its definition or its timer would never act again.
fn check_schedule(auditor: &mut Auditor<'_>, entity: &EntityKey, value: &[u8]) {
    let shard = auditor.shard;
    let found = decode::<ScheduleRecord>("a schedule", value).and_then(|schedule| {
        if !has_row(shard, entity, Table::ScheduleDefinition)? {
            return Ok(Some(format!(
                "the definition of schedule {} is missing",
                schedule.schedule_id
            )));
        }
        let row = TimerRow {
            due_ns: schedule.timer_ns,
            namespace_id: entity.namespace_id.clone(),
            workflow_id: entity.workflow_id.clone(),
            run_id: schedule.run_id.clone(),
            kind: timer_row::Kind::Schedule as i32,
            id: 0,
        };
        let has_timer =
            schedule.timer_ns == 0 || shard.store().get(&shard.keys().timer(&row))?.is_some();
        Ok((!has_timer).then(|| {
            format!(
                "schedule {} has no timer, and would not act again",
                schedule.schedule_id
            )
        }))
    });
    match found {
        Ok(None) => {}
        Ok(Some(text)) => auditor.found.add(About::Work, text),
        Err(error) => auditor.read(Err(error)),
    }
}

fn finish(auditor: &mut Auditor<'_>, run: Option<Run>) {
    let Some(mut run) = run else { return };

    // A split copies and deletes rows some at a time, so a run of a slot that the shard does not serve may be there in part.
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

    run.compare();
    match &run.record {
        Some(record) if record.close_ns == 0 => auditor.found.open += 1,
        Some(_) => auditor.found.closed += 1,
        None => {}
    }
    for (about, text) in run.problems {
        auditor.found.add(
            about,
            format!(
                "workflow {}, run {}: {text}",
                run.entity.workflow_id, run.id
            ),
        );
    }
}

impl Run {
    fn new(entity: EntityKey, id: RunId) -> Self {
        Self {
            entity,
            id,
            record: None,
            next_event_id: 1,
            history_bytes: 0,
            has_ended: false,
            rows: BTreeMap::new(),
            problems: Vec::new(),
        }
    }

    fn is_open(&self) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.close_ns == 0)
    }

    fn take(&mut self, shard: &Shard, row: &Row, value: &[u8]) -> Result<(), StorageError> {
        *self.rows.entry(row.table).or_default() += 1;
        match row.table {
            Table::Run => {
                let record: RunRecord = decode("a run", value)?;
                // First, since the run's clock says when its timers are due.
                self.record = Some(record.clone());
                self.check_run(shard, &record)?;
                if self.is_open() {
                    self.check_reachable(shard)?;
                }
            }
            Table::History => self.take_batch(&row.id, &decode("a batch of history", value)?)?,
            Table::Activity => {
                let activity: ActivityRecord = decode("an activity", value)?;
                if self.is_open() {
                    self.check_activity(shard, &activity)?;
                }
            }
            Table::UserTimer => {
                let timer: UserTimerRecord = decode("a timer", value)?;
                let (kind, id) = (timer_row::Kind::UserTimer, timer.started_event_id);
                self.expect_timer(
                    shard,
                    kind,
                    id,
                    timer.due_ns,
                    &format!("timer {}", timer.timer_id),
                )?;
            }
            Table::UserTimerEvent => {
                let timer = Row {
                    table: Table::UserTimer,
                    run: Some(self.id),
                    id: value.to_vec(),
                };
                if self.is_open()
                    && shard
                        .store()
                        .get(&shard.keys().row(&self.entity, &timer))?
                        .is_none()
                {
                    self.problems
                        .push((About::Work, "the event of a timer leads to no timer".into()));
                }
            }
            Table::Child => {
                let child: ChildRecord = decode("a child", value)?;
                if child.run_id.is_empty() {
                    self.expect_message(
                        shard,
                        About::Messages,
                        child.sequence,
                        &format!("the start of child {}", child.workflow_id),
                    )?;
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

    fn take_batch(&mut self, id: &[u8], batch: &RawHistory) -> Result<(), StorageError> {
        let first = <[u8; 8]>::try_from(id)
            .map(i64::from_be_bytes)
            .unwrap_or_default();
        if first != self.next_event_id {
            let missing = format!(
                "its history lacks the events from {} to {}",
                self.next_event_id,
                first - 1
            );
            self.problems.push((About::History, missing));
            self.next_event_id = first;
        }
        for encoded in &batch.events {
            let event: HistoryEvent = decode("an event", encoded)?;
            if event.event_id != self.next_event_id {
                let wrong = format!(
                    "event {} of its history is where {} should be",
                    event.event_id, self.next_event_id
                );
                self.problems.push((About::History, wrong));
            }
            if self.has_ended {
                self.problems.push((
                    About::History,
                    format!("event {} follows its end", event.event_id),
                ));
            }
            self.next_event_id = event.event_id + 1;
            self.history_bytes += encoded.len() as i64;
            self.has_ended = event.attributes.as_ref().is_some_and(ends_run);
        }
        Ok(())
    }

    fn compare(&mut self) {
        let Some(record) = &self.record else {
            self.problems
                .push((About::Rows, "it has rows, and its record is missing".into()));
            return;
        };
        let rows = |table| self.rows.get(&table).copied().unwrap_or_default();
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
        // A forced termination leaves out what it cannot read, so a closed run may lack these.
        for (table, count, what) in needed.into_iter().filter(|_| record.close_ns == 0) {
            must(rows(table) >= count, &format!("it lacks the row of {what}"));
        }
    }

    /// Calls and timers find an open run through its namespace and its workflow id.
    fn check_reachable(&mut self, shard: &Shard) -> Result<(), StorageError> {
        let Some(namespace) = shard
            .store()
            .get(&shard.keys().namespace(&self.entity.namespace_id))?
        else {
            self.problems
                .push((About::Work, "its namespace is missing".into()));
            return Ok(());
        };
        // A migration copies one run at a time, and they agree only when it opens the namespace.
        let is_held = decode::<NamespaceRecord>("a namespace", &namespace)?.is_held();
        let current = shard
            .execution(&self.entity)?
            .map(|execution| execution.current_run_id);
        if !is_held && current != Some(self.id.to_string()) {
            self.problems.push((
                About::Work,
                "it is open, and its workflow id does not lead to it".into(),
            ));
        }
        Ok(())
    }

    /// Without it a second start of the same id would succeed.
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

    fn expect_message(
        &mut self,
        shard: &Shard,
        about: About,
        sequence: u64,
        what: &str,
    ) -> Result<(), StorageError> {
        let source_slot = Slot::of(&self.entity.namespace_id, &self.entity.workflow_id).get();
        if self.is_open()
            && shard
                .message(MessageId {
                    source_slot,
                    sequence,
                })?
                .is_none()
        {
            self.problems.push((
                about,
                format!("{what} has no message, and would wait for ever"),
            ));
        }
        Ok(())
    }

    /// The tasks and timers of the run itself.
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
        ] {
            if due_ns != 0 {
                self.expect_timer(shard, kind, 0, due_ns, what)?;
            }
        }
        let Some(task) = record
            .workflow_task
            .as_ref()
            .filter(|_| record.close_ns == 0)
        else {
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

    fn check_activity(
        &mut self,
        shard: &Shard,
        activity: &ActivityRecord,
    ) -> Result<(), StorageError> {
        let what = format!("activity {}", activity.activity_id);
        let input = || {
            shard.keys().row(
                &self.entity,
                &activity_input_row(self.id, activity.scheduled_event_id),
            )
        };
        if activity.input_row_bytes > 0 && shard.store().get(&input())?.is_none() {
            self.problems
                .push((About::Rows, format!("the input of {what} is missing")));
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
            let (kind, id) = (timer_row::Kind::Activity, activity.scheduled_event_id);
            self.expect_timer(shard, kind, id, activity.timer_ns, &what)?;
        }
        Ok(())
    }

    fn check_operation(
        &mut self,
        shard: &Shard,
        operation: &NexusOperationRecord,
    ) -> Result<(), StorageError> {
        let id = operation.scheduled_event_id;
        let (timer, what) = match id {
            0 => (
                timer_row::Kind::StandaloneOperation,
                "its Nexus operation".into(),
            ),
            _ => (
                timer_row::Kind::NexusOperation,
                format!("the Nexus operation of event {id}"),
            ),
        };
        let cancel = operation
            .cancellation
            .as_ref()
            .and_then(|cancellation| cancellation.attempts.as_ref());
        for (kind, attempts) in [
            (task_row::Kind::NexusStart, operation.start.as_ref()),
            (task_row::Kind::NexusCancel, cancel),
        ] {
            if let Some(attempts) = attempts.filter(|attempts| attempts.task_sequence != 0) {
                self.expect_task(
                    shard,
                    kind,
                    &operation.endpoint,
                    attempts.task_sequence,
                    &what,
                )?;
            }
        }
        if operation.timer_ns != 0 {
            self.expect_timer(shard, timer, id, operation.timer_ns, &what)?;
        }
        Ok(())
    }

    fn check_callback(
        &mut self,
        shard: &Shard,
        callback: &CallbackRecord,
    ) -> Result<(), StorageError> {
        let (Some(attempts), what) = (&callback.attempts, format!("callback {}", callback.id))
        else {
            return Ok(());
        };
        if attempts.task_sequence != 0 {
            let destination = outbound::destination(callback.callback.as_ref());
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
        if shard.store().get(&shard.keys().task(&row))?.is_none() {
            self.problems.push((
                About::Work,
                format!("{what} waits for a worker, and no task queue has it"),
            ));
        }
        Ok(())
    }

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
        if shard.store().get(&shard.keys().timer(&row))?.is_none() {
            self.problems.push((
                About::Work,
                format!("{what} has no timer, and would wait for ever"),
            ));
        }
        Ok(())
    }
}

impl Shard {
    /// A row of a run, if the run and the row are there.
    pub(super) fn row_of_run<M: NamedMessage>(
        &self,
        (namespace_id, workflow_id, run_id): (&str, &str, &str),
        table: Table,
        id: &[u8],
    ) -> Result<Option<M>, StorageError> {
        let Ok(run) = run_id.parse::<RunId>() else {
            return Ok(None);
        };
        let entity = EntityKey {
            namespace_id: namespace_id.to_owned(),
            workflow_id: workflow_id.to_owned(),
        };
        self.record(
            &entity,
            &Row {
                table,
                run: Some(run),
                id: id.to_vec(),
            },
        )
    }
}
