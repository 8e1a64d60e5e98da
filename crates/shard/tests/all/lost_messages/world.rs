//! Two shards, with a worker and a network that do what a test says.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::log::{self, Command, Entry, Reply, TaskToken, command::Op, reply};
use mainstay_api::record::{
    Done, EntityMessage, MessageOutcome, NamespaceRecord, NexusEndpointRecord, RunRecord,
    ScheduleRecord, SplitsRecord, entity_message::Body, message_outcome::Outcome,
};
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{
    Callback, Payload, Payloads, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::enums::v1::{
    CommandType, EventType, NamespaceState, ParentClosePolicy, ScheduleOverlapPolicy,
    WorkflowExecutionStatus,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::schedule::v1 as schedules;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{RunId, Slot, features};
use mainstay_engine::{EntityKey, Error, Row, Table};
use mainstay_shard::{
    About, LocalReplicas, Loss, LostMessage, METADATA_GROUP, Placement, Shard, Undecided,
    find_lost_messages,
};
use mainstay_storage::MemoryState;
use prost::Message;

pub const SECOND: i64 = 1_000_000_000;
pub const HOUR: i64 = 3_600 * SECOND;
pub const RETENTION: i64 = 24 * HOUR;
pub const SCHEDULE: &str = "temporal-sys-scheduler:nightly";

/// Both its id and its name.
pub const NAMESPACE: &str = "n";
const ENDPOINT: &str = "e";
const SHARDS: u32 = 2;
/// The level of the release that lost messages.
const DAMAGED_LEVEL: u32 = 4;

pub struct World {
    pub shards: BTreeMap<u32, Shard>,
    pub logs: BTreeMap<u32, Vec<(u64, Bytes)>>,
    pub level: u32,
    placement: Placement,
    now_ns: i64,
}

/// An id with this prefix whose workflow lives in the given shard.
pub fn id_in(group: u32, prefix: &str) -> String {
    let placement = Placement::of(SHARDS, &SplitsRecord::default());
    (0..)
        .map(|number| format!("{prefix}-{number}"))
        .find(|id| placement.group_of(Slot::of(NAMESPACE, id).get()) == group)
        .expect("each shard has half of all ids")
}

fn entity(workflow_id: &str) -> EntityKey {
    EntityKey {
        namespace_id: NAMESPACE.into(),
        workflow_id: workflow_id.into(),
    }
}

fn execution(workflow_id: &str, run_id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: run_id.into(),
    })
}

fn queue() -> Option<TaskQueue> {
    Some(TaskQueue {
        name: "q".into(),
        ..TaskQueue::default()
    })
}

fn workflow_type() -> Option<WorkflowType> {
    Some(WorkflowType { name: "t".into() })
}

pub fn payloads(text: &str) -> Option<Payloads> {
    let payload = Payload {
        data: text.to_owned().into(),
        ..Payload::default()
    };
    Some(Payloads {
        payloads: vec![payload],
    })
}

fn command(kind: CommandType, attributes: Attributes) -> commands::Command {
    commands::Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Default::default()
    }
}

pub fn start_child(workflow_id: &str, policy: ParentClosePolicy) -> commands::Command {
    let child = commands::StartChildWorkflowExecutionCommandAttributes {
        workflow_id: workflow_id.into(),
        workflow_type: workflow_type(),
        task_queue: queue(),
        parent_close_policy: policy as i32,
        ..Default::default()
    };
    command(
        CommandType::StartChildWorkflowExecution,
        Attributes::StartChildWorkflowExecutionCommandAttributes(child),
    )
}

pub fn signal(workflow_id: &str, input: &str) -> commands::Command {
    signal_run(workflow_id, "", input)
}

pub fn signal_run(workflow_id: &str, run_id: &str, input: &str) -> commands::Command {
    let signal = commands::SignalExternalWorkflowExecutionCommandAttributes {
        execution: execution(workflow_id, run_id),
        signal_name: "s".into(),
        input: payloads(input),
        ..Default::default()
    };
    command(
        CommandType::SignalExternalWorkflowExecution,
        Attributes::SignalExternalWorkflowExecutionCommandAttributes(signal),
    )
}

pub fn cancel(workflow_id: &str) -> commands::Command {
    let cancel = commands::RequestCancelExternalWorkflowExecutionCommandAttributes {
        workflow_id: workflow_id.into(),
        ..Default::default()
    };
    command(
        CommandType::RequestCancelExternalWorkflowExecution,
        Attributes::RequestCancelExternalWorkflowExecutionCommandAttributes(cancel),
    )
}

pub fn complete() -> commands::Command {
    let complete = commands::CompleteWorkflowExecutionCommandAttributes {
        result: payloads("result"),
    };
    command(
        CommandType::CompleteWorkflowExecution,
        Attributes::CompleteWorkflowExecutionCommandAttributes(complete),
    )
}

pub fn continue_as_new() -> commands::Command {
    command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default()),
    )
}

impl World {
    pub fn new() -> Self {
        let groups = 1..=SHARDS;
        let mut world = Self {
            shards: groups
                .clone()
                .map(|group| (group, replica(group, &[])))
                .collect(),
            logs: BTreeMap::new(),
            level: DAMAGED_LEVEL,
            placement: Placement::of(SHARDS, &SplitsRecord::default()),
            now_ns: 1_700_000_000 * SECOND,
        };

        let namespace = NamespaceRecord {
            id: NAMESPACE.into(),
            name: NAMESPACE.into(),
            revision: 1,
            retention_ns: RETENTION,
            ..Default::default()
        };
        for group in groups {
            let namespace = Some(namespace.clone());
            world.at_shard(group, Op::PutNamespace(log::PutNamespace { namespace }));
        }
        world
    }

    /// Gives the namespace one retention rule in all shards, and the feature level that obeys it.
    pub fn set_rule(&mut self, key: &str, period: &str) {
        self.level = mainstay_base::features::CLOSE_RULES;
        let namespace = NamespaceRecord {
            id: NAMESPACE.into(),
            name: NAMESPACE.into(),
            revision: 2,
            retention_ns: RETENTION,
            data: [(key.to_owned(), period.to_owned())].into(),
            ..Default::default()
        };
        for group in 1..=SHARDS {
            let namespace = Some(namespace.clone());
            self.at_shard(group, Op::PutNamespace(log::PutNamespace { namespace }));
        }
    }

    /// A metadata group that has the namespace, and a Nexus endpoint that leads into it.
    pub fn metadata_with_endpoint(&mut self) -> Shard {
        let namespace = Some(NamespaceRecord {
            id: NAMESPACE.into(),
            name: NAMESPACE.into(),
            revision: 1,
            ..Default::default()
        });
        let endpoint = NexusEndpointRecord {
            name: ENDPOINT.into(),
            namespace_id: NAMESPACE.into(),
            task_queue: "q".into(),
            ..Default::default()
        };
        let creation = log::ChangeNexusEndpoint {
            id: ENDPOINT.into(),
            change: Some(Change::Create(endpoint)),
            ..Default::default()
        };

        let group = METADATA_GROUP;
        self.shards.insert(group, replica(group, &[]));
        self.at_shard(group, Op::PutNamespace(log::PutNamespace { namespace }));
        self.at_shard(group, Op::ChangeNexusEndpoint(creation));

        self.logs.remove(&group);
        self.shards.remove(&group).expect("was inserted")
    }

    /// Tells all shards that the namespace is deleted.
    pub fn delete_namespace(&mut self) {
        let namespace = NamespaceRecord {
            id: NAMESPACE.into(),
            revision: 2,
            state: NamespaceState::Deleted as i32,
            ..Default::default()
        };
        for group in 1..=SHARDS {
            let namespace = Some(namespace.clone());
            self.at_shard(group, Op::PutNamespace(log::PutNamespace { namespace }));
        }
    }

    /// Removes the namespace's record from all shards, which is the last step of a deletion.
    pub fn remove_namespace(&mut self) {
        for group in 1..=SHARDS {
            let namespace_id = NAMESPACE.into();
            self.at_shard(
                group,
                Op::RemoveNamespace(log::RemoveNamespace { namespace_id }),
            );
        }
    }

    /// The next entries are stamped by a clock that differs by so much.
    pub fn step_clock(&mut self, by_ns: i64) {
        self.now_ns += by_ns;
    }

    fn group_of(&self, workflow_id: &str) -> u32 {
        self.placement
            .group_of(Slot::of(NAMESPACE, workflow_id).get())
    }

    fn shard_of(&self, workflow_id: &str) -> &Shard {
        &self.shards[&self.group_of(workflow_id)]
    }

    fn append(&mut self, group: u32, command: Command) -> Result<Reply, Error> {
        self.now_ns += SECOND;
        let log = self.logs.entry(group).or_default();
        let index = log.len() as u64 + 1;
        let entry = Entry {
            now_ns: self.now_ns,
            seed_low: index,
            seed_high: u64::from(group),
            version: self.level,
            command: Some(command),
            ..Entry::default()
        };

        let entry = (index, Bytes::from(entry.encode_to_vec()));
        log.push(entry.clone());
        let mut outcomes = self.shards[&group]
            .apply(&[entry], Bytes::from_static(b"mark"))
            .expect("applies");
        outcomes.remove(0).reply
    }

    fn at_shard(&mut self, group: u32, op: Op) -> Reply {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        self.append(group, command).expect("is accepted")
    }

    pub fn try_at(&mut self, workflow_id: &str, op: Op) -> Result<Reply, Error> {
        let command = Command {
            namespace_id: NAMESPACE.into(),
            workflow_id: workflow_id.into(),
            op: Some(op),
            ..Command::default()
        };
        self.append(self.group_of(workflow_id), command)
    }

    fn at(&mut self, workflow_id: &str, op: Op) -> Reply {
        self.try_at(workflow_id, op).expect("is accepted")
    }

    fn request_id(&self) -> String {
        format!("request-{}", self.now_ns)
    }

    pub fn start(&mut self, workflow_id: &str) {
        self.start_with_callbacks(workflow_id, Vec::new());
    }

    pub fn start_with_callbacks(&mut self, workflow_id: &str, callbacks: Vec<Callback>) {
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: workflow_id.into(),
            completion_callbacks: callbacks,
            workflow_type: workflow_type(),
            task_queue: queue(),
            request_id: self.request_id(),
            ..Default::default()
        };
        self.at(
            workflow_id,
            Op::StartWorkflow(log::StartWorkflow {
                request: Some(request),
            }),
        );
    }

    /// Gives a workflow a task, with a signal of a client.
    pub fn wake(&mut self, workflow_id: &str) {
        let request = api::SignalWorkflowExecutionRequest {
            workflow_execution: execution(workflow_id, ""),
            signal_name: "wake".into(),
            request_id: self.request_id(),
            ..Default::default()
        };
        self.at(workflow_id, Op::SignalWorkflow(request));
    }

    pub fn delete(&mut self, workflow_id: &str, run_id: &str) {
        let request = api::DeleteWorkflowExecutionRequest {
            workflow_execution: execution(workflow_id, run_id),
            ..Default::default()
        };
        self.at(workflow_id, Op::Delete(request));
    }

    /// Resets the current run to the completion of its last workflow task, or of its first.
    pub fn reset(&mut self, workflow_id: &str, to: ResetPoint) {
        let events = self.history(workflow_id);
        let mut completions = events
            .iter()
            .filter(|event| event.event_type() == EventType::WorkflowTaskCompleted);
        let completion = match to {
            ResetPoint::FirstTask => completions.next(),
            ResetPoint::LastTask => completions.next_back(),
        };

        let request = api::ResetWorkflowExecutionRequest {
            workflow_execution: execution(workflow_id, ""),
            workflow_task_finish_event_id: completion.expect("a task has completed").event_id,
            request_id: self.request_id(),
            ..Default::default()
        };
        self.at(workflow_id, Op::Reset(request));
    }

    /// Has a workflow go on from these events, in the place of its open run.
    pub fn import(&mut self, workflow_id: &str, events: &[HistoryEvent]) {
        let import = log::ImportWorkflow {
            events: events
                .iter()
                .map(|event| event.encode_to_vec().into())
                .collect(),
            identity: "operator".into(),
            request_id: self.request_id(),
            terminate_running: true,
            ..Default::default()
        };
        self.at(workflow_id, Op::ImportWorkflow(import));
    }

    /// Creates a schedule that acts only when it is triggered.
    pub fn create_schedule(&mut self, overlap: ScheduleOverlapPolicy) {
        let workflow = NewWorkflowExecutionInfo {
            workflow_id: "action".into(),
            workflow_type: workflow_type(),
            task_queue: queue(),
            ..Default::default()
        };
        let schedule = schedules::Schedule {
            spec: Some(Default::default()),
            action: Some(schedules::ScheduleAction {
                action: Some(schedules::schedule_action::Action::StartWorkflow(workflow)),
            }),
            policies: Some(schedules::SchedulePolicies {
                overlap_policy: overlap as i32,
                ..Default::default()
            }),
            state: None,
        };

        let request = api::CreateScheduleRequest {
            schedule_id: "nightly".into(),
            schedule: Some(schedule),
            request_id: self.request_id(),
            ..Default::default()
        };
        self.at(SCHEDULE, Op::CreateSchedule(request));
    }

    pub fn trigger(&mut self) {
        let patch = schedules::SchedulePatch {
            trigger_immediately: Some(Default::default()),
            ..Default::default()
        };
        let request = api::PatchScheduleRequest {
            patch: Some(patch),
            request_id: self.request_id(),
            ..Default::default()
        };
        self.at(SCHEDULE, Op::PatchSchedule(request));
    }

    pub fn schedule(&self) -> ScheduleRecord {
        let row = Row {
            table: Table::Schedule,
            run: None,
            id: Vec::new(),
        };
        let record = self.shard_of(SCHEDULE).record(&entity(SCHEDULE), &row);
        record.expect("reads").expect("the schedule exists")
    }

    /// Starts the pending workflow task.
    pub fn poll(&mut self, workflow_id: &str) -> TaskToken {
        let run = self.run(workflow_id).expect("the workflow exists");
        let task = run.workflow_task.expect("the workflow has a task");
        let start = log::StartWorkflowTask {
            run_id: run.run_id,
            scheduled_event_id: task.scheduled_event_id,
            attempt: task.attempt,
            task_sequence: task.task_sequence,
            poll_request_id: self.request_id(),
            ..Default::default()
        };

        match self.at(workflow_id, Op::StartWorkflowTask(start)).reply {
            Some(reply::Reply::WorkflowTaskStarted(started)) => started.token.expect("has a token"),
            other => panic!("the task has not started: {other:?}"),
        }
    }

    /// Completes the pending workflow task with these commands.
    pub fn work(&mut self, workflow_id: &str, commands: impl Into<Vec<commands::Command>>) {
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands: commands.into(),
            ..Default::default()
        };
        let complete = log::CompleteWorkflowTask {
            token: Some(self.poll(workflow_id)),
            request: Some(request),
            ..Default::default()
        };
        self.at(workflow_id, Op::CompleteWorkflowTask(complete));
    }

    /// Completes the pending workflow task with the command that schedules a Nexus operation.
    pub fn schedule_operation(&mut self, workflow_id: &str) {
        let operation = commands::ScheduleNexusOperationCommandAttributes {
            endpoint: ENDPOINT.into(),
            service: "s".into(),
            operation: "o".into(),
            ..Default::default()
        };
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands: vec![command(
                CommandType::ScheduleNexusOperation,
                Attributes::ScheduleNexusOperationCommandAttributes(operation),
            )],
            ..Default::default()
        };
        let facts = log::NexusFacts {
            endpoints: vec![log::CalledEndpoint {
                name: ENDPOINT.into(),
                id: ENDPOINT.into(),
                is_allowed: true,
            }],
            invalid_inputs: Vec::new(),
            operations_max: 1,
        };

        let complete = log::CompleteWorkflowTask {
            token: Some(self.poll(workflow_id)),
            request: Some(request),
            nexus: Some(facts),
            ..Default::default()
        };
        self.at(workflow_id, Op::CompleteWorkflowTask(complete));
    }

    /// Lets time pass, and fires the timers that are due then.
    pub fn wait(&mut self, duration_ns: i64) {
        self.now_ns += duration_ns;

        for group in 1..=SHARDS {
            let mut rows = Vec::new();
            let mut add_due = |row: mainstay_api::record::TimerRow| {
                let is_due = row.due_ns <= self.now_ns;
                if is_due {
                    rows.push(row);
                }
                is_due
            };
            self.shards[&group]
                .timers_from(i64::MIN, &mut add_due)
                .expect("scans");
            self.at_shard(
                group,
                Op::FireTimers(log::FireTimers {
                    rows,
                    ..Default::default()
                }),
            );
        }
    }

    /// The oldest message of the first slot that has one.
    pub fn next_message(&self) -> Option<EntityMessage> {
        let mut first = None;
        for shard in self.shards.values() {
            let mut take = |message| {
                first.get_or_insert(message);
                false
            };
            shard.messages(&mut take).expect("scans");
        }
        first
    }

    /// Has the receiver execute the oldest message of its slot.
    pub fn execute(&mut self, message: &EntityMessage) -> MessageOutcome {
        let floor = log::MessageFloor {
            source_slot: message.source_slot,
            sequence: message.sequence,
        };
        let delivery = log::DeliverMessages {
            floors: vec![floor],
            messages: vec![message.clone()],
            ..Default::default()
        };

        let reply = self.at_shard(
            self.group_of(&message.workflow_id),
            Op::DeliverMessages(delivery),
        );
        match reply.reply {
            Some(reply::Reply::MessageOutcomes(mut answered)) => answered.outcomes.remove(0),
            other => panic!("there is no outcome: {other:?}"),
        }
    }

    fn acknowledge(&mut self, message: &EntityMessage, outcome: MessageOutcome) {
        let messages = vec![log::AcknowledgedMessage {
            source_slot: message.source_slot,
            sequence: message.sequence,
            outcome: Some(outcome),
        }];
        let group = self.group_of(&message.source_workflow_id);
        self.at_shard(
            group,
            Op::AcknowledgeMessages(log::AcknowledgeMessages { messages }),
        );
    }

    /// Delivers messages until the outboxes are empty. Nothing may look lost at any step.
    pub fn deliver(&mut self) {
        let known = self.check();

        while let Some(message) = self.next_message() {
            let outcome = self.execute(&message);
            assert!(
                self.check().iter().all(|lost| known.contains(lost)),
                "after {message:?}"
            );
            self.acknowledge(&message, outcome);
            assert!(
                self.check().iter().all(|lost| known.contains(lost)),
                "after {message:?}"
            );
        }
    }

    /// Delivers all messages but the first that matches, which is acknowledged as done without a
    /// delivery.
    pub fn deliver_but_lose(&mut self, matches: impl Fn(&Body) -> bool) {
        let mut has_lost = false;

        while let Some(message) = self.next_message() {
            let outcome = if !has_lost && message.body.as_ref().is_some_and(&matches) {
                has_lost = true;
                MessageOutcome {
                    outcome: Some(Outcome::Done(Done {})),
                }
            } else {
                self.execute(&message)
            };
            self.acknowledge(&message, outcome);
        }
        assert!(has_lost, "there was no such message");
    }

    /// The findings for the shards as a single node has them.
    pub fn check(&self) -> Vec<LostMessage> {
        let (found, undecided) = self.search(&self.shards, true);
        assert_eq!(undecided, Undecided::default());
        found
    }

    pub fn search(
        &self,
        shards: &BTreeMap<u32, Shard>,
        are_consistent: bool,
    ) -> (Vec<LostMessage>, Undecided) {
        let replicas = LocalReplicas {
            shards,
            placement: &self.placement,
            are_consistent,
        };
        let mut found = Vec::new();
        let undecided = find_lost_messages(&replicas, &mut |_| {}, &mut |lost| found.push(lost))
            .expect("reads");
        (found, undecided)
    }

    /// Asserts that there is exactly one finding, of this kind and with these ids in its text.
    pub fn expect(&self, loss: Loss, ids: [&str; 2]) -> LostMessage {
        let mut found = self.check();
        assert_eq!(
            found.iter().map(|lost| lost.loss).collect::<Vec<_>>(),
            [loss],
            "{found:?}"
        );

        let lost = found.remove(0);
        for id in ids {
            assert!(lost.text.contains(&format!("{id:?}")), "{}", lost.text);
        }
        lost
    }

    /// Upgrades, and carries out the remedy. It is repeated before and after its messages are
    /// delivered, as an operator might do.
    pub fn repair(&mut self, lost: &LostMessage) {
        self.level = features::OPERATION_REPAIR_RELATION;
        let remedy = lost.remedy.as_ref().expect("there is a remedy");

        for times in [2, 1] {
            for _ in 0..times {
                self.at(
                    &remedy.workflow_id,
                    Op::RepairRelation(remedy.repair.clone()),
                );
            }
            self.deliver();
        }
        self.assert_sound();
    }

    /// Asserts that nothing is lost, and that other replicas would have the same rows.
    pub fn assert_sound(&self) {
        assert_eq!(self.check(), []);

        for (group, shard) in &self.shards {
            let no_problems: [(About, String); 0] = [];
            assert_eq!(shard.audit(&mut |_| {}).problems, no_problems);
            assert_eq!(replica(*group, &self.logs[group]).digest(), shard.digest());
        }
    }

    /// The current run.
    pub fn run(&self, workflow_id: &str) -> Option<RunRecord> {
        let shard = self.shard_of(workflow_id);
        let execution = shard.execution(&entity(workflow_id)).expect("reads")?;
        let run = execution.current_run_id.parse().expect("is a run id");
        shard.run(&entity(workflow_id), run).expect("reads")
    }

    pub fn run_id(&self, workflow_id: &str) -> String {
        self.run(workflow_id).expect("the workflow exists").run_id
    }

    pub fn status(&self, workflow_id: &str) -> WorkflowExecutionStatus {
        self.run(workflow_id).expect("the workflow exists").status()
    }

    /// The history of the current run.
    pub fn history(&self, workflow_id: &str) -> Vec<HistoryEvent> {
        let run = self.run(workflow_id).expect("the workflow exists");
        let id: RunId = run.run_id.parse().expect("is a run id");
        let event = |event_id| {
            self.shard_of(workflow_id)
                .event(&entity(workflow_id), id, event_id)
        };
        (1..run.next_event_id)
            .map(|event_id| event(event_id).expect("reads").expect("exists"))
            .collect()
    }

    /// How many events of a type the current run has.
    pub fn count(&self, workflow_id: &str, kind: EventType) -> usize {
        self.history(workflow_id)
            .iter()
            .filter(|event| event.event_type() == kind)
            .count()
    }
}

#[derive(Clone, Copy)]
pub enum ResetPoint {
    FirstTask,
    LastTask,
}

/// A replica that has applied these entries.
pub fn replica(group: u32, entries: &[(u64, Bytes)]) -> Shard {
    let shard = Shard::new(group, Arc::new(MemoryState::default()));
    if !entries.is_empty() {
        shard
            .apply(entries, Bytes::from_static(b"mark"))
            .expect("applies");
    }
    shard
}
