//! A shard that is split while commands go on: every row is at one of the two, none is lost or there twice, a message is executed once,
//! and replicas that apply the same logs in other batches have the same rows.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{self, Command, Entry, Reply, TaskToken, command::Op, reply};
use mainstay_api::operations::OpSpec;
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{
    NamespaceRecord, SlotsLeft, SplitAbort, SplitRecord, SplitVoter, SplitsRecord, TaskRow,
    TimerRow, VisibilityRecord,
};
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Prng, Slot};
use mainstay_engine::{EntityKey, Error};
use mainstay_shard::{
    DigestGeneration, ListSpace, Placement, RecoveredShard, Shard, SplitError, reconcile_splits,
    slot_of_row, slot_of_task, slot_of_timer,
};
use mainstay_storage::{MemoryState, StateView};
use prost::Message;

const SOURCE: u32 = 1;
const TARGET: u32 = 2;
const SECOND: i64 = 1_000_000_000;
const WORKFLOWS: u64 = 24;
/// Spaces of rows that are at one shard.
const SPLIT_SPACES: [u8; 9] = [1, 2, 3, 4, 5, 6, 8, 33, 34];

fn id(number: u64) -> String {
    format!("w{number}")
}

struct Host {
    number: u32,
    store: Arc<MemoryState>,
    shard: Shard,
    log: Vec<(u64, Bytes)>,
}

impl Host {
    fn new(number: u32) -> Self {
        let store = Arc::new(MemoryState::default());
        Self {
            number,
            shard: Shard::new(number, store.clone()),
            store,
            log: Vec::new(),
        }
    }

    fn apply(&mut self, now_ns: i64, op: Command) -> Result<Reply, Error> {
        let index = self.log.len() as u64 + 1;
        let entry = Entry {
            now_ns,
            seed_low: index,
            seed_high: u64::from(self.number),
            version: OpSpec::of(op.op.as_ref()).level,
            command: Some(op),
            ..Entry::default()
        };
        let batch = (index, Bytes::from(entry.encode_to_vec()));
        self.log.push(batch.clone());
        self.shard
            .apply(&[batch], Bytes::from_static(b"mark"))
            .expect("applies")
            .remove(0)
            .reply
    }

    /// A replica whose log ends after so many entries.
    fn recovered_at(&self, count: usize) -> (Self, RecoveredShard) {
        let mut host = Self::new(self.number);
        host.log = self.log[..count].to_vec();
        let mark = Bytes::from_static(b"mark");
        host.shard.apply(&host.log, mark).expect("applies");

        let recovered = RecoveredShard {
            shard: Shard::new(self.number, host.store.clone()),
            applied: count as u64,
            end_ns: host.shard.now().expect("reads"),
        };
        (host, recovered)
    }

    /// Rows by keys without the shard's number, of the spaces that are split.
    fn rows(&self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let (number, prefix) = (self.number, self.number.to_be_bytes());
        let mut rows = BTreeMap::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            if SPLIT_SPACES.contains(&key[4]) {
                let value = value
                    .strip_prefix(&prefix)
                    .filter(|_| key[4] == 5)
                    .unwrap_or(value);
                rows.insert(key[4..].to_vec(), value.to_vec());
            }
            true
        };
        self.store
            .scan(&prefix, &(number + 1).to_be_bytes(), visit)
            .expect("scans");
        rows
    }
}

/// Two shards and whoever routes between them, without a network.
struct World {
    hosts: BTreeMap<u32, Host>,
    placement: Placement,
    prng: Prng,
    now_ns: i64,
    waiting: VecDeque<Command>,
    started: BTreeMap<String, i64>,
    tokens: VecDeque<(TaskToken, bool)>,
    number: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            hosts: [SOURCE, TARGET]
                .map(|number| (number, Host::new(number)))
                .into(),
            placement: Placement::of(1, &SplitsRecord::default()),
            prng: Prng::new(u128::from(seed)),
            now_ns: SECOND,
            waiting: VecDeque::new(),
            started: BTreeMap::new(),
            tokens: VecDeque::new(),
            number: 0,
        };
        let namespace = NamespaceRecord {
            id: "n".into(),
            name: "n".into(),
            revision: 1,
            ..Default::default()
        };
        let put = Op::PutNamespace(log::PutNamespace {
            namespace: Some(namespace),
        });
        world.at(SOURCE, put).expect("is kept");
        world
    }

    fn at(&mut self, group: u32, op: Op) -> Result<Reply, Error> {
        self.send(
            group,
            Command {
                op: Some(op),
                ..Command::default()
            },
        )
    }

    fn send(&mut self, group: u32, command: Command) -> Result<Reply, Error> {
        self.now_ns += 1_000_000;
        let now_ns = self.now_ns;
        self.hosts
            .get_mut(&group)
            .expect("is there")
            .apply(now_ns, command)
    }

    fn group_of(&self, slot: u16) -> u32 {
        self.placement.group_of(slot)
    }

    /// Proposes a command of a workflow where the table says; what is refused there waits.
    fn run(&mut self, command: Command) {
        let group = self.group_of(Slot::of(&command.namespace_id, &command.workflow_id).get());
        match self.send(group, command.clone()) {
            Err(Error::Moved) => self.waiting.push_back(command),
            reply => self.learn(&command, reply.ok()),
        }
    }

    fn learn(&mut self, command: &Command, reply: Option<Reply>) {
        match (&command.op, reply.and_then(|reply| reply.reply)) {
            (Some(Op::SignalWithStart(_)), Some(_)) => {
                *self.started.entry(command.workflow_id.clone()).or_default() += 1;
            }
            (_, Some(reply::Reply::WorkflowTaskStarted(started))) => {
                self.tokens.extend(started.token.map(|token| (token, true)));
            }
            (_, Some(reply::Reply::ActivityTaskStarted(started))) => {
                self.tokens
                    .extend(started.token.map(|token| (token, false)));
            }
            _ => {}
        }
    }

    fn of_workflow(workflow_id: &str, op: Op) -> Command {
        Command {
            namespace_id: "n".into(),
            workflow_id: workflow_id.into(),
            op: Some(op),
            ..Command::default()
        }
    }

    fn signal(&mut self) {
        let workflow_id = id(self.prng.next_u64() % WORKFLOWS);
        self.number += 1;
        let request = api::SignalWithStartWorkflowExecutionRequest {
            workflow_id: workflow_id.clone(),
            workflow_type: Some(WorkflowType { name: "t".into() }),
            task_queue: Some(TaskQueue {
                name: "q".into(),
                ..TaskQueue::default()
            }),
            signal_name: "s".into(),
            request_id: format!("r{}", self.number),
            ..Default::default()
        };
        self.run(Self::of_workflow(
            &workflow_id,
            Op::SignalWithStart(request),
        ));
    }

    /// Starts a task of any served row.
    fn start_task(&mut self) {
        let mut rows: Vec<TaskRow> = Vec::new();
        for host in self.hosts.values() {
            let serving = host.shard.serving().expect("reads");
            let visit = &mut |row: TaskRow| {
                rows.extend(Some(row).filter(|row| serving.serves(slot_of_task(row))));
                true
            };
            host.shard.tasks(visit).expect("scans");
        }
        if rows.is_empty() {
            return;
        }
        let row = rows.swap_remove(self.prng.next_u64() as usize % rows.len());
        self.number += 1;
        let poll_request_id = format!("p{}", self.number);
        let op = if row.kind() == mainstay_api::record::task_row::Kind::Workflow {
            Op::StartWorkflowTask(log::StartWorkflowTask {
                run_id: row.run_id,
                scheduled_event_id: row.scheduled_event_id,
                attempt: row.attempt,
                task_sequence: row.sequence,
                poll_request_id,
                ..Default::default()
            })
        } else {
            Op::StartActivityTask(log::StartActivityTask {
                run_id: row.run_id,
                scheduled_event_id: row.scheduled_event_id,
                attempt: row.attempt,
                task_sequence: row.sequence,
                poll_request_id,
                ..Default::default()
            })
        };
        self.run(Self::of_workflow(&row.workflow_id, op));
    }

    fn complete_task(&mut self) {
        let Some((token, is_workflow)) = self.tokens.pop_front() else {
            return;
        };
        let workflow_id = token.workflow_id.clone();
        let op = if is_workflow {
            let request = api::RespondWorkflowTaskCompletedRequest {
                commands: self.decide(),
                ..Default::default()
            };
            let (token, request) = (Some(token), Some(request));
            Op::CompleteWorkflowTask(log::CompleteWorkflowTask {
                token,
                request,
                ..Default::default()
            })
        } else {
            let target = log::ActivityTarget {
                target: Some(log::activity_target::Target::Token(token)),
            };
            Op::CompleteActivity(log::CompleteActivity {
                target: Some(target),
                ..Default::default()
            })
        };
        self.run(Self::of_workflow(&workflow_id, op));
    }

    /// What a worker wants: a timer, an activity, a signal to another, rarely the end.
    fn decide(&mut self) -> Vec<commands::Command> {
        self.number += 1;
        let number = self.number;
        let second = prost_types::Duration {
            seconds: 1,
            nanos: 0,
        };
        let (kind, attributes) = match self.prng.next_u64() % 5 {
            0 => {
                let timer = commands::StartTimerCommandAttributes {
                    timer_id: format!("t{number}"),
                    start_to_fire_timeout: Some(second),
                };
                (
                    CommandType::StartTimer,
                    Attributes::StartTimerCommandAttributes(timer),
                )
            }
            1 => {
                let activity = commands::ScheduleActivityTaskCommandAttributes {
                    activity_id: format!("a{number}"),
                    activity_type: Some(Default::default()),
                    task_queue: Some(TaskQueue {
                        name: "q".into(),
                        ..TaskQueue::default()
                    }),
                    start_to_close_timeout: Some(second),
                    schedule_to_close_timeout: Some(second),
                    ..Default::default()
                };
                (
                    CommandType::ScheduleActivityTask,
                    Attributes::ScheduleActivityTaskCommandAttributes(activity),
                )
            }
            2 | 3 => {
                let execution = WorkflowExecution {
                    workflow_id: id(self.prng.next_u64() % WORKFLOWS),
                    run_id: String::new(),
                };
                let signal = commands::SignalExternalWorkflowExecutionCommandAttributes {
                    execution: Some(execution),
                    signal_name: "external".into(),
                    ..Default::default()
                };
                let attributes =
                    Attributes::SignalExternalWorkflowExecutionCommandAttributes(signal);
                (CommandType::SignalExternalWorkflowExecution, attributes)
            }
            _ => return Vec::new(),
        };
        vec![commands::Command {
            command_type: kind as i32,
            attributes: Some(attributes),
            ..Default::default()
        }]
    }

    fn fire(&mut self) {
        for group in [SOURCE, TARGET] {
            let mut rows: Vec<TimerRow> = Vec::new();
            let (now_ns, host) = (self.now_ns, &self.hosts[&group]);
            let visit = &mut |row: TimerRow| {
                let is_due = row.due_ns <= now_ns;
                if is_due {
                    rows.push(row);
                }
                is_due
            };
            host.shard.timers_from(i64::MIN, visit).expect("scans");
            // Also those that are not served: they must not fire.
            if !rows.is_empty() {
                self.at(
                    group,
                    Op::FireTimers(log::FireTimers {
                        rows,
                        ..log::FireTimers::default()
                    }),
                )
                .expect("fires");
            }
        }
    }

    /// Delivers what the outboxes hold; as in life, some deliveries go to where the destination was, and some outcomes are lost.
    fn deliver(&mut self, all: bool) {
        for group in [SOURCE, TARGET] {
            let serving = self.hosts[&group].shard.serving().expect("reads");
            let mut messages = Vec::new();
            let visit = &mut |message: mainstay_api::record::EntityMessage| {
                messages.extend(
                    Some(message).filter(|message| serving.serves(message.source_slot as u16)),
                );
                true
            };
            self.hosts[&group].shard.messages(visit).expect("scans");
            for message in messages {
                let right =
                    self.group_of(Slot::of(&message.namespace_id, &message.workflow_id).get());
                let late = !all && self.prng.next_u64().is_multiple_of(4);
                let to = if late { SOURCE } else { right };
                let (source_slot, sequence) = (message.source_slot, message.sequence);
                let deliver = log::DeliverMessages {
                    messages: vec![message],
                    ..Default::default()
                };
                let reply = self.at(to, Op::DeliverMessages(deliver)).expect("answers");
                let Some(reply::Reply::MessageOutcomes(mut answered)) = reply.reply else {
                    panic!("no outcomes")
                };
                let outcome = answered.outcomes.remove(0);
                let lost = !all && self.prng.next_u64().is_multiple_of(4);
                if outcome.outcome.is_none() || lost {
                    continue;
                }
                let messages = vec![log::AcknowledgedMessage {
                    source_slot,
                    sequence,
                    outcome: Some(outcome),
                }];
                self.at(
                    group,
                    Op::AcknowledgeMessages(log::AcknowledgeMessages { messages }),
                )
                .expect("is kept");
            }
        }
    }

    fn step(&mut self) {
        match self.prng.next_u64() % 8 {
            0..=2 => self.signal(),
            3 | 4 => self.start_task(),
            5 | 6 => self.complete_task(),
            _ => {
                self.fire();
                self.deliver(false);
            }
        }
        if let Some(command) = self.waiting.pop_front() {
            self.run(command);
        }
    }

    /// One step of copying; answers how much differed, and whether it was the last.
    fn copy(
        &mut self,
        split: &SplitRecord,
        session: u64,
        number: &mut u64,
        position: &mut Vec<u8>,
    ) -> (usize, bool) {
        let (source, target) = (&self.hosts[&SOURCE].shard, &self.hosts[&TARGET].shard);
        let found = source
            .differences(target, (split.from, split.to), position)
            .expect("compares");
        if !found.rows.is_empty() {
            *number += 1;
            let import = log::ImportRows {
                session,
                number: *number,
                rows: found.rows,
            };
            self.at(TARGET, Op::ImportRows(import)).expect("is kept");
        }
        let is_last = found.next.is_none();
        *position = found.next.unwrap_or_default();
        (found.exact, is_last)
    }

    fn copy_all(&mut self, split: &SplitRecord, session: u64, number: &mut u64) -> usize {
        let (mut position, mut exact) = (Vec::new(), 0);
        loop {
            let (found, is_last) = self.copy(split, session, number, &mut position);
            exact += found;
            if is_last {
                return exact;
            }
        }
    }

    fn begin(&mut self) -> SplitRecord {
        let (from, to) = self.placement.half_of(SOURCE).expect("can be split");
        SplitRecord {
            source: SOURCE,
            target: TARGET,
            from,
            to,
            phase: 1,
            voters: vec![SplitVoter::default()],
            ..SplitRecord::default()
        }
    }

    fn hold(&mut self, split: &SplitRecord) {
        let slots = SlotsLeft {
            target: split.target,
            from: split.from,
            to: split.to,
            ..SlotsLeft::default()
        };
        self.at(SOURCE, Op::HoldSlots(log::HoldSlots { slots: Some(slots) }))
            .expect("holds");
    }

    fn end(&mut self, session: u64) {
        let now_ns = self.hosts[&SOURCE].shard.now().expect("reads");
        let sequence_base = self.hosts[&SOURCE].log.len() as u64;
        self.at(
            TARGET,
            Op::EndArrival(log::EndArrival {
                session,
                now_ns,
                sequence_base,
            }),
        )
        .expect("arrives");
    }

    fn serve(&mut self, mut split: SplitRecord) {
        split.phase = 2;
        self.placement = Placement::of(
            1,
            &SplitsRecord {
                shards: 1,
                splits: vec![split],
            },
        );
    }

    fn drop_all(&mut self) {
        self.drop_in_steps(|_| ());
    }

    fn drop_in_steps(&mut self, mut after_each: impl FnMut(&Shard)) {
        while !self.hosts[&SOURCE]
            .shard
            .serving()
            .expect("reads")
            .has_dropped(TARGET)
        {
            let op = Op::DropSlots(log::DropSlots {
                target: TARGET,
                rows_max: 7,
            });
            self.at(SOURCE, op).expect("drops");
            after_each(&self.hosts[&SOURCE].shard);
        }
    }

    fn signals(&self, workflow_id: &str) -> i64 {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: workflow_id.into(),
        };
        let group = self.group_of(Slot::of("n", workflow_id).get());
        let mut counted = 0;
        self.hosts[&group]
            .shard
            .rows(&mut |key, row, value| {
                if key == entity && row.table == mainstay_engine::Table::History {
                    let batch = mainstay_api::RawHistory::decode(value).expect("decodes");
                    let events = batch.events.into_iter().map(|event| {
                        mainstay_api::temporal::history::v1::HistoryEvent::decode(event)
                            .expect("decodes")
                    });
                    counted += events
                        .filter(|event| event.event_type == 26)
                        .filter(is_direct)
                        .count() as i64;
                }
            })
            .expect("scans");
        counted
    }

    fn check(&mut self) {
        while let Some(command) = self.waiting.pop_front() {
            self.run(command);
        }
        for _ in 0..4 {
            self.deliver(true);
        }
        for (workflow_id, signals) in &self.started {
            let known = self.signals(workflow_id) + self.buffered(workflow_id);
            assert_eq!(known, *signals, "signals of {workflow_id}");
        }
        self.check_lists();
        for (number, host) in &self.hosts {
            let replica = Host::new(*number);
            for batch in host.log.chunks(5) {
                replica
                    .shard
                    .apply(batch, Bytes::from_static(b"mark"))
                    .expect("applies");
            }
            let digests = [&replica, host].map(|host| host.shard.digest().expect("reads"));
            assert_eq!(digests[0], digests[1], "replicas of shard {number} differ");
        }
    }

    /// Signals that wait for the end of a workflow task.
    fn buffered(&self, workflow_id: &str) -> i64 {
        let group = self.group_of(Slot::of("n", workflow_id).get());
        let mut counted = 0;
        let visit = &mut |key: EntityKey, row: mainstay_engine::Row, value: Bytes| {
            if key.workflow_id == workflow_id && row.table == mainstay_engine::Table::Buffered {
                let event = mainstay_api::temporal::history::v1::HistoryEvent::decode(value)
                    .expect("decodes");
                counted += i64::from(event.event_type == 26 && is_direct(&event));
            }
        };
        self.hosts[&group].shard.rows(visit).expect("scans");
        counted
    }

    /// Each row of a list is at the shard of its slot, once, and counted.
    fn check_lists(&self) {
        let (mut listed, mut counted) = (0, 0);
        for (number, host) in &self.hosts {
            for space in [ListSpace::Open, ListSpace::Closed] {
                let visit = &mut |row: VisibilityRecord| {
                    assert_eq!(
                        self.group_of(slot_of_row(&row)),
                        *number,
                        "{}",
                        row.workflow_id
                    );
                    listed += 1;
                    true
                };
                host.shard.list("n", space, None, visit).expect("lists");
            }
            let counts = host.shard.lists().counts("n", 0..0).expect("counts");
            counted += counts.values().sum::<i64>();
            let visit = &mut |row: TimerRow| {
                assert_eq!(self.group_of(slot_of_timer(&row)), *number);
                true
            };
            host.shard.timers_from(i64::MIN, visit).expect("scans");
        }
        assert_eq!(listed, self.started.len() as i64);
        assert_eq!(counted, listed);
    }
}

/// Whether a signal came from outside, and not from another workflow.
fn is_direct(event: &mainstay_api::temporal::history::v1::HistoryEvent) -> bool {
    use mainstay_api::temporal::history::v1::history_event::Attributes as A;
    matches!(&event.attributes, Some(A::WorkflowExecutionSignaledEventAttributes(a)) if a.signal_name == "s")
}

#[test]
fn rows_are_at_one_of_the_two_and_together_as_before() {
    let mut world = World::new(1);
    (0..400).for_each(|_| world.step());
    let split = world.begin();
    let mut number = 0;
    world
        .at(TARGET, Op::BeginArrival(log::BeginArrival { session: 5 }))
        .expect("begins");
    world.copy_all(&split, 5, &mut number);
    world.hold(&split);
    world.copy_all(&split, 5, &mut number);
    assert_eq!(world.copy_all(&split, 5, &mut number), 0, "nothing differs");
    let before = world.hosts[&SOURCE].rows();
    world.end(5);
    world.serve(split);
    world.drop_all();
    let (left, moved) = (world.hosts[&SOURCE].rows(), world.hosts[&TARGET].rows());
    assert!(
        left.len() > 100 && moved.len() > 100,
        "{} and {} rows",
        left.len(),
        moved.len()
    );
    let twice: Vec<_> = left.keys().filter(|key| moved.contains_key(*key)).collect();
    assert!(twice.is_empty(), "{twice:?}");
    let together: BTreeMap<_, _> = left.into_iter().chain(moved).collect();
    assert!(
        before == together,
        "{} rows before, {} after",
        before.len(),
        together.len()
    );
    world.check();
}

#[test]
fn audit_finds_no_damage_in_runs_that_a_split_has_deleted_in_part() {
    let mut world = World::new(1);
    (0..100).for_each(|_| world.step());
    let split = world.begin();
    world
        .at(TARGET, Op::BeginArrival(log::BeginArrival { session: 5 }))
        .expect("begins");
    world.hold(&split);
    world.copy_all(&split, 5, &mut 0);
    world.end(5);
    world.serve(split);

    world.drop_in_steps(|source| assert_eq!(source.audit(&mut |_| ()).problems, []));
}

#[test]
fn nothing_is_lost_or_done_twice_while_commands_go_on() {
    for seed in 0..24 {
        let mut world = World::new(100 + seed);
        (0..200).for_each(|_| world.step());
        let split = world.begin();
        world
            .at(TARGET, Op::BeginArrival(log::BeginArrival { session: 1 }))
            .expect("begins");
        let mut number = 0;
        for _ in 0..3 {
            world.copy_all(&split, 1, &mut number);
            (0..30).for_each(|_| world.step());
        }
        // Another takes over, before or after the slots are held; what the first still sends is refused.
        let held = seed % 2 == 0;
        if held {
            world.hold(&split);
            (0..10).for_each(|_| world.step());
        }
        world
            .at(TARGET, Op::BeginArrival(log::BeginArrival { session: 2 }))
            .expect("begins");
        let garbage = log::ImportedRow {
            key: Bytes::from_static(&[1, 0x3f, 0xff, 0]),
            value: Some(Bytes::new()),
        };
        let late = log::ImportRows {
            session: 1,
            number: number + 1,
            rows: vec![garbage],
        };
        world.at(TARGET, Op::ImportRows(late)).expect("is refused");
        number = 0;
        if !held {
            world.hold(&split);
        }
        (0..10).for_each(|_| world.step());
        while world.copy_all(&split, 2, &mut number) > 0 {
            (0..5).for_each(|_| world.step());
        }
        world.end(1);
        assert!(
            !world.hosts[&TARGET]
                .shard
                .serving()
                .expect("reads")
                .has_arrived(),
            "the first does not decide"
        );
        world.end(2);
        (0..10).for_each(|_| world.step());
        world.serve(split);
        (0..100).for_each(|_| world.step());
        world.drop_all();
        world.end(2);
        (0..200).for_each(|_| world.step());
        world.check();
    }
}

/// Begins a digest of a split's slots, and scans for it.
fn digest_after_scan(shard: &Shard, split: &SplitRecord, session: u64) -> DigestGeneration {
    let generation = DigestGeneration {
        session,
        installs: 0,
    };
    let ticket = shard.begin_slot_digest((split.from, split.to), generation);
    let ticket = ticket.expect("they are slots").expect("it is new");

    assert_eq!(shard.slot_digest(generation), None, "nothing is read yet");
    shard.scan_for_slot_digest(ticket).expect("scans");
    generation
}

#[test]
fn a_leader_can_tell_that_its_session_was_interrupted() {
    let mut world = World::new(2);
    (0..200).for_each(|_| world.step());
    let split = world.begin();
    let begin = |session| Op::BeginArrival(log::BeginArrival { session });
    let has_taken = |world: &World, session, number| {
        let serving = world.hosts[&TARGET].shard.serving().expect("reads");
        serving.has_taken(session, number)
    };

    world.at(TARGET, begin(1)).expect("begins");
    let mut number = 0;
    world.copy_all(&split, 1, &mut number);
    assert!(has_taken(&world, 1, number));

    world.at(TARGET, begin(2)).expect("takes over");
    assert!(!has_taken(&world, 1, 0), "another leader copies");

    // A late repetition of its beginning brings the first session back, which then skips the imports that follow.
    world.at(TARGET, begin(1)).expect("takes over");
    assert!(!has_taken(&world, 1, number));
}

#[test]
fn digest_that_follows_writes_is_that_of_a_scan_and_of_the_complete_copy() {
    let mut world = World::new(2);
    (0..200).for_each(|_| world.step());
    let split = world.begin();
    let begin = Op::BeginArrival(log::BeginArrival { session: 1 });
    world.at(TARGET, begin).expect("begins");
    let mut number = 0;
    world.copy_all(&split, 1, &mut number);

    let generation = digest_after_scan(&world.hosts[&SOURCE].shard, &split, 1);
    digest_after_scan(&world.hosts[&TARGET].shard, &split, 1);
    let digest = |world: &World, group| world.hosts[&group].shard.slot_digest(generation);
    (0..200).for_each(|_| world.step());
    world.hold(&split);
    let frozen = digest(&world, SOURCE).expect("is scanned");
    assert_ne!(digest(&world, TARGET), Some(frozen), "changes are missing");

    // The other slots go on.
    (0..50).for_each(|_| world.step());
    world.copy_all(&split, 1, &mut number);
    assert_eq!(digest(&world, SOURCE), Some(frozen));
    assert_eq!(digest(&world, TARGET), Some(frozen));

    let source = &world.hosts[&SOURCE].shard;
    let next_generation = digest_after_scan(source, &split, 2);
    assert_eq!(source.slot_digest(next_generation), Some(frozen));
    assert_eq!(source.slot_digest(generation), None, "it has ended");
}

fn undo() -> Op {
    Op::UndoSplit(log::UndoSplit { target: TARGET })
}

fn drop_copy(world: &mut World) {
    let has_dropped = |world: &World| {
        let serving = world.hosts[&TARGET].shard.serving().expect("reads");
        serving.has_dropped(TARGET)
    };
    while !has_dropped(world) {
        let some_rows = log::DropSlots {
            target: TARGET,
            rows_max: 50,
        };
        world.at(TARGET, Op::DropSlots(some_rows)).expect("drops");
    }
}

#[test]
fn after_an_abort_the_source_serves_all_slots_whatever_comes_late() {
    let mut world = World::new(3);
    (0..200).for_each(|_| world.step());
    let split = world.begin();
    let begin = |session| Op::BeginArrival(log::BeginArrival { session });
    world.at(TARGET, begin(1)).expect("begins");
    world.hold(&split);
    world.copy_all(&split, 1, &mut 0);
    (0..50).for_each(|_| world.step());

    world.at(SOURCE, undo()).expect("is kept");
    world.at(TARGET, undo()).expect("is kept");

    // A leader that has not heard of the abort goes through all steps.
    world.at(TARGET, begin(2)).expect("is refused");
    world.hold(&split);
    world.copy_all(&split, 2, &mut 0);
    world.end(2);
    drop_copy(&mut world);

    let serving = |group| world.hosts[&group].shard.serving().expect("reads");
    assert!(serving(SOURCE).serves_all());
    assert!(!serving(TARGET).has_arrived() && !serving(TARGET).serves(split.from as u16));
    assert_eq!(world.hosts[&TARGET].rows(), BTreeMap::new());
    (0..200).for_each(|_| world.step());
    world.check();
}

/// The entries of the metadata group about the split of a single shard.
struct Decisions {
    host: Host,
    split: SplitRecord,
}

impl Decisions {
    fn begin(split: &SplitRecord) -> Self {
        let mut decisions = Self {
            host: Host::new(0),
            split: SplitRecord {
                is_abortable: true,
                ..split.clone()
            },
        };
        decisions.put(Phase::Copying);
        decisions
    }

    fn propose(&mut self, op: Op) -> Result<Reply, Error> {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        self.host.apply(SECOND, command)
    }

    /// Returns the phase that the split has afterwards.
    fn put(&mut self, phase: Phase) -> Phase {
        let split = SplitRecord {
            phase: phase as i32,
            ..self.split.clone()
        };
        let put = log::PutSplit {
            split: Some(split),
            shards: 1,
        };
        self.propose(Op::PutSplit(put)).expect("is kept");
        self.host.shard.splits().expect("reads").splits[0].phase()
    }

    fn commit(&mut self) -> Result<Reply, Error> {
        self.commit_digest(7)
    }

    fn commit_digest(&mut self, verified_digest: u64) -> Result<Reply, Error> {
        self.propose(Op::CommitSplit(log::CommitSplit {
            target: TARGET,
            verified_digest,
        }))
    }

    fn abort(&mut self) -> Result<Reply, Error> {
        self.propose(Op::AbortSplit(log::AbortSplit {
            target: TARGET,
            abort: None,
        }))
    }
}

#[test]
fn of_commit_and_abort_only_the_first_succeeds() {
    let split = World::new(1).begin();

    let mut committed = Decisions::begin(&split);
    assert_eq!(committed.put(Phase::Served), Phase::Copying, "too early");
    committed.commit().expect("is first");
    committed.commit().expect("can be repeated");
    committed.commit_digest(8).expect_err("is of other rows");
    assert_eq!(committed.put(Phase::Copying), Phase::Copying);
    committed.abort().expect_err("is too late");
    assert_eq!(committed.put(Phase::Aborted), Phase::Copying);
    assert_eq!(committed.put(Phase::Served), Phase::Served);

    let mut aborted = Decisions::begin(&split);
    aborted.abort().expect("is first");
    aborted.abort().expect("can be repeated");
    aborted.commit().expect_err("is too late");
    assert_eq!(aborted.put(Phase::Served), Phase::Aborting);
    assert_eq!(aborted.put(Phase::Aborted), Phase::Aborted);
    assert_eq!(aborted.put(Phase::Done), Phase::Aborted);
}

/// Lets the logs of metadata group, source and target end at every combination of their entries since the split began. Each
/// workflow must then be whole in the one shard that serves it. Returns the phases that the split was brought to.
fn recover_everywhere(world: &World, decisions: &Decisions, split_from: usize) -> Vec<Phase> {
    let (source, target) = (&world.hosts[&SOURCE], &world.hosts[&TARGET]);
    let entity_rows = |host: &Host| host.rows().into_iter().filter(|(key, _)| key[0] == 1);
    let expected = BTreeMap::from_iter(entity_rows(&source.recovered_at(split_from).0));

    let mut ends = Vec::new();
    for metadata_end in 0..=decisions.host.log.len() {
        for source_end in split_from..=source.log.len() {
            ends.extend((0..=target.log.len()).map(|end| (metadata_end, source_end, end)));
        }
    }

    let mut phases = Vec::new();
    for ends @ (metadata_end, source_end, target_end) in ends {
        let (source, recovered_source) = source.recovered_at(source_end);
        let mut groups = vec![
            decisions.host.recovered_at(metadata_end).1,
            recovered_source,
        ];
        let mut has_arrived = false;
        if metadata_end > 0 {
            let (target, recovered_target) = target.recovered_at(target_end);
            has_arrived = target.shard.serving().expect("reads").has_arrived();
            groups.push(recovered_target);
        }
        let source_slots = source.shard.serving().expect("reads");

        let reconciled = reconcile_splits(&mut groups, 1);

        if source_slots.has_begun_to_drop(TARGET) && !has_arrived {
            let lost = SplitError::RowsLost {
                source: SOURCE,
                target: TARGET,
            };
            assert_eq!(reconciled.expect_err("rows are lost"), lost, "{ends:?}");
            continue;
        }
        let placement = reconciled.expect("reconciles").placement;
        phases.extend(placement.splits().first().map(SplitRecord::phase));

        let mut found = BTreeMap::new();
        for group in placement.serving() {
            let shard = &groups[group as usize].shard;
            let serving = shard.serving().expect("reads");
            let (store, from, to, _) = shard.range();
            let visit = &mut |key: &[u8], value: &[u8]| {
                if key[4] == 1 {
                    let slot = u16::from_be_bytes([key[5], key[6]]);
                    let is_own = placement.group_of(slot) == group;
                    assert_eq!(serving.serves(slot), is_own, "{ends:?}");
                    found.extend(is_own.then(|| (key[4..].to_vec(), value.to_vec())));
                }
                true
            };
            store.scan(&from, &to, visit).expect("scans");
        }
        assert!(found == expected, "{ends:?}");
    }

    phases.sort();
    phases.dedup();
    phases
}

/// A world whose slots are frozen and copied, and the length of the source's log before that.
fn copied_world() -> (World, SplitRecord, usize) {
    let mut world = World::new(4);
    (0..40).for_each(|_| world.step());
    let split_from = world.hosts[&SOURCE].log.len();

    let split = world.begin();
    let begin = Op::BeginArrival(log::BeginArrival { session: 1 });
    world.at(TARGET, begin).expect("begins");
    world.hold(&split);
    world.copy_all(&split, 1, &mut 0);
    (world, split, split_from)
}

#[test]
fn recovery_works_wherever_the_logs_of_a_split_end() {
    let (mut world, split, split_from) = copied_world();
    let mut decisions = Decisions::begin(&split);
    decisions.commit().expect("is first");
    world.end(1);
    decisions.put(Phase::Served);
    for rows_max in [5, 10_000] {
        let some_rows = log::DropSlots {
            target: TARGET,
            rows_max,
        };
        world.at(SOURCE, Op::DropSlots(some_rows)).expect("drops");
    }
    decisions.put(Phase::Done);

    let phases = recover_everywhere(&world, &decisions, split_from);

    assert_eq!(phases, [Phase::Copying, Phase::Served, Phase::Done]);
}

#[test]
fn recovery_works_wherever_the_logs_of_an_aborted_split_end() {
    let (mut world, split, split_from) = copied_world();
    let mut decisions = Decisions::begin(&split);
    decisions.abort().expect("is first");
    world.at(SOURCE, undo()).expect("is kept");
    world.at(TARGET, undo()).expect("is kept");
    drop_copy(&mut world);
    decisions.put(Phase::Aborted);

    let phases = recover_everywhere(&world, &decisions, split_from);

    // Where nothing is left of the abort, a freeze is completed.
    let expected = [
        Phase::Copying,
        Phase::Served,
        Phase::Aborting,
        Phase::Aborted,
    ];
    assert_eq!(phases, expected);
}

#[test]
fn recovery_ignores_an_uncommitted_abort_of_a_split_that_went_on() {
    let (mut world, split, split_from) = copied_world();
    world.end(1);
    let before_drop = world.hosts[&SOURCE].log.len();
    let some_rows = log::DropSlots {
        target: TARGET,
        rows_max: 5,
    };
    world.at(SOURCE, Op::DropSlots(some_rows)).expect("drops");

    // The log of a deposed leader. That of the group had the commit in this place.
    let mut decisions = Decisions::begin(&split);
    let abort = log::AbortSplit {
        target: TARGET,
        abort: Some(SplitAbort::default()),
    };
    decisions.propose(Op::AbortSplit(abort)).expect("is first");

    recover_everywhere(&world, &decisions, split_from);

    // The target may have served the slots, whether or not the source has begun to delete them.
    let (source, target) = (&world.hosts[&SOURCE], &world.hosts[&TARGET]);
    for source_end in [before_drop, source.log.len()] {
        let mut groups = vec![
            decisions.host.recovered_at(decisions.host.log.len()).1,
            source.recovered_at(source_end).1,
            target.recovered_at(target.log.len()).1,
        ];
        let reconciled = reconcile_splits(&mut groups, 1).expect("reconciles");

        let split = &reconciled.placement.splits()[0];
        assert_eq!((split.phase(), &split.abort), (Phase::Served, &None));
    }
}

#[test]
fn recovery_takes_back_a_commit_whose_freeze_is_lost() {
    let (world, split, split_from) = copied_world();
    let mut decisions = Decisions::begin(&split);
    decisions.commit().expect("is first");
    let stored = decisions.host.shard.splits().expect("reads");
    assert_eq!(stored.splits[0].verified_digest, Some(7));

    let mut groups = vec![
        decisions.host.recovered_at(2).1,
        world.hosts[&SOURCE].recovered_at(split_from).1,
        world.hosts[&TARGET].recovered_at(1).1,
    ];
    let reconciled = reconcile_splits(&mut groups, 1).expect("reconciles");

    // The source's rows change again, so no copy would ever have that digest.
    assert_eq!(reconciled.placement.splits(), [decisions.split]);
}
