//! An entry that fails costs its own workflow and nothing else, and replicas that disagree on it find out.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::reply::Reply;
use mainstay_api::log::{
    BeginArrival, Command, ConfirmDiscards, Empty, EndArrival, Entry, FireTimers, HoldSlots,
    PutNamespace, RemoveNamespace, StartStandaloneActivity, StartWorkflow, UndoSplit, command::Op,
};
use mainstay_api::record::{NamespaceRecord, SetAsideRecord, SlotsLeft, TimerRow};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowExecution};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Failpoint, SLOT_COUNT, features};
use mainstay_engine::{EntityKey, Error};
use mainstay_shard::{Effect, EntryOutcome, Shard, confirmed_by};
use mainstay_storage::{MemoryState, StateBatch, StateStore, StateView, StorageError};
use prost::Message;

const HOUR: i64 = 3_600_000_000_000;

struct Replica {
    store: Arc<MemoryState>,
    shard: Shard,
    failpoint: Failpoint,
    level: u32,
    now_ns: i64,
    log: Vec<(u64, Bytes)>,
}

impl Replica {
    /// With the workflows "good" and "bad", which time out after a minute.
    fn at(level: u32) -> Self {
        let (store, failpoint) = (Arc::new(MemoryState::default()), Failpoint::default());
        let shard = Shard::new(1, store.clone()).with_failpoint(failpoint.clone());
        let mut replica = Self {
            store,
            shard,
            failpoint,
            level,
            now_ns: 1,
            log: Vec::new(),
        };
        let namespace = NamespaceRecord {
            id: "n".into(),
            revision: 1,
            retention_ns: 24 * HOUR,
            ..Default::default()
        };
        replica.done(
            "",
            Op::PutNamespace(PutNamespace {
                namespace: Some(namespace),
            }),
        );
        for id in ["good", "bad"] {
            let request = api::StartWorkflowExecutionRequest {
                workflow_id: id.into(),
                task_queue: Some(TaskQueue {
                    name: "q".into(),
                    ..TaskQueue::default()
                }),
                workflow_run_timeout: Some(prost_types::Duration {
                    seconds: 60,
                    nanos: 0,
                }),
                ..Default::default()
            };
            replica.done(
                id,
                Op::StartWorkflow(StartWorkflow {
                    request: Some(request),
                }),
            );
        }
        replica
    }

    fn with_bug() -> Self {
        let replica = Self::at(features::FAULT_ISOLATION);
        replica.failpoint.set(Some("bad".into()));
        replica
    }

    fn apply_all(&mut self, commands: Vec<Command>) -> Result<Vec<EntryOutcome>, StorageError> {
        let first = self.log.len();
        for command in commands {
            let index = self.log.len() as u64 + 1;
            let entry = Entry {
                now_ns: self.now_ns,
                seed_low: index,
                version: self.level,
                command: Some(command),
                ..Entry::default()
            };
            self.log.push((index, entry.encode_to_vec().into()));
        }
        self.shard.apply(&self.log[first..], Bytes::new())
    }

    fn apply(&mut self, command: Command) -> EntryOutcome {
        self.apply_all(vec![command])
            .expect("the replica goes on")
            .remove(0)
    }

    fn done(&mut self, id: &str, op: Op) {
        self.apply(command(id, op)).reply.expect("is accepted");
    }

    fn refusal(&mut self, id: &str, op: Op) -> Error {
        self.apply(command(id, op)).reply.expect_err("is refused")
    }

    fn confirm(&mut self, set_aside: &[&str]) {
        let indexes = self
            .shard
            .discards()
            .expect("reads")
            .unconfirmed
            .iter()
            .map(|entry| entry.index)
            .collect();
        let record = |id: &&str| SetAsideRecord {
            namespace_id: "n".into(),
            workflow_id: (*id).into(),
            ..Default::default()
        };
        self.done(
            "",
            Op::ConfirmDiscards(ConfirmDiscards {
                indexes,
                set_aside: set_aside.iter().map(record).collect(),
            }),
        );
    }

    /// Fires the timers that are due after an hour.
    fn fire(&mut self) -> EntryOutcome {
        let mut rows: Vec<TimerRow> = Vec::new();
        let visit = &mut |row: TimerRow| {
            rows.extend((row.due_ns < HOUR).then_some(row));
            true
        };
        self.shard.timers_from(i64::MIN, visit).expect("reads");
        self.now_ns = HOUR;
        self.apply(command(
            "",
            Op::FireTimers(FireTimers {
                rows,
                ..FireTimers::default()
            }),
        ))
    }

    fn status(&self, id: &str) -> Option<Status> {
        let entity = EntityKey {
            namespace_id: "n".into(),
            workflow_id: id.into(),
        };
        let run = self
            .shard
            .execution(&entity)
            .expect("reads")?
            .current_run_id
            .parse()
            .expect("is a run id");
        Status::try_from(self.shard.run(&entity, run).expect("reads")?.status).ok()
    }

    fn assert_whole(&self) {
        assert_eq!(self.shard.audit(&mut |_| {}).problems, []);
    }
}

fn command(id: &str, op: Op) -> Command {
    Command {
        namespace_id: "n".into(),
        workflow_id: id.into(),
        op: Some(op),
        ..Command::default()
    }
}

fn execution(id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution {
        workflow_id: id.into(),
        run_id: String::new(),
    })
}

fn terminate(id: &str) -> Op {
    Op::Terminate(api::TerminateWorkflowExecutionRequest {
        workflow_execution: execution(id),
        ..Default::default()
    })
}

fn delete(id: &str) -> Op {
    Op::Delete(api::DeleteWorkflowExecutionRequest {
        workflow_execution: execution(id),
        ..Default::default()
    })
}

#[test]
fn a_panic_discards_its_entry_and_the_rest_of_the_batch_is_applied() {
    let mut replica = Replica::with_bug();
    let batch = ["bad", "good", "bad"].map(|id| command(id, terminate(id)));
    let replies: Vec<_> = replica
        .apply_all(batch.into())
        .expect("goes on")
        .into_iter()
        .map(|done| done.reply)
        .collect();
    assert!(
        replies[0] == Err(Error::Discarded) && replies[1].is_ok(),
        "{replies:?}"
    );
    assert!(
        replies[2] == Err(Error::DiscardPending),
        "until the replicas agree"
    );
    assert_eq!(
        (replica.status("bad"), replica.status("good")),
        (Some(Status::Running), Some(Status::Terminated))
    );
    replica.confirm(&[]);
    assert_eq!(
        replica.refusal("bad", terminate("bad")),
        Error::Discarded,
        "it is tried again"
    );
    replica.assert_whole();
}

#[test]
fn timers_of_other_workflows_fire_once_the_culprit_is_set_aside() {
    let mut replica = Replica::with_bug();
    let [Effect::Discarded(discard)] = &replica.fire().effects[..] else {
        panic!("the entry fails")
    };
    assert!(
        discard.is_background
            && discard
                .culprits
                .iter()
                .map(|entity| &entity.workflow_id)
                .eq(["bad"])
    );
    replica.confirm(&["bad"]);
    replica.fire().reply.expect("the rest is applied");
    assert_eq!(
        (replica.status("bad"), replica.status("good")),
        (Some(Status::Running), Some(Status::TimedOut))
    );

    replica.failpoint.set(None);
    assert!(matches!(
        replica.refusal("good", Op::ResumeWorkflow(Empty {})),
        Error::FailedPrecondition(_)
    ));
    replica.done("bad", Op::ResumeWorkflow(Empty {}));
    replica.fire().reply.expect("is applied");
    assert_eq!(
        replica.status("bad"),
        Some(Status::TimedOut),
        "its timer has waited"
    );
    replica.assert_whole();
}

#[test]
fn force_terminates_and_deletes_what_the_engine_fails_on() {
    let mut replica = Replica::with_bug();
    replica
        .apply(Command {
            force: true,
            ..command("bad", terminate("bad"))
        })
        .reply
        .expect("is terminated");
    assert_eq!(replica.status("bad"), Some(Status::Terminated));
    replica.assert_whole();
    replica
        .apply(Command {
            force: true,
            ..command("bad", delete("bad"))
        })
        .reply
        .expect("is deleted");
    assert_eq!(
        (replica.status("bad"), replica.status("good")),
        (None, Some(Status::Running))
    );
    replica.assert_whole();
}

#[test]
fn rows_that_do_not_decode_fail_their_workflow_alone_and_can_be_deleted() {
    let mut replica = Replica::at(features::FAULT_ISOLATION);
    let entity = EntityKey {
        namespace_id: "n".into(),
        workflow_id: "bad".into(),
    };
    let current = replica
        .shard
        .execution(&entity)
        .expect("reads")
        .expect("exists")
        .encode_to_vec();
    let mut garbage = StateBatch::new();
    let spoil = &mut |key: &[u8], value: &[u8]| {
        if key.windows(3).any(|part| part == b"bad") && value != current {
            garbage.put(key.to_vec(), Bytes::from_static(b"\xff\xff"));
        }
        true
    };
    replica
        .store
        .scan(&[0, 0, 0, 1, 1], &[0, 0, 0, 1, 2], spoil)
        .expect("scans");
    replica.store.write(garbage).expect("writes");
    assert_eq!(replica.refusal("bad", delete("bad")), Error::Discarded);
    replica.confirm(&[]);
    replica.done("good", terminate("good"));
    replica
        .apply(Command {
            force: true,
            ..command("bad", delete("bad"))
        })
        .reply
        .expect("is deleted");
    assert_eq!(replica.status("bad"), None);
    replica.assert_whole();
}

#[test]
fn a_replica_that_applied_a_discarded_entry_stops_unless_it_has_looked_ahead() {
    let mut replica = Replica::with_bug();
    replica.refusal("bad", terminate("bad"));
    replica.confirm(&[]);
    let fixed = || Shard::new(1, Arc::new(MemoryState::default()));
    assert!(matches!(
        fixed().apply(&replica.log, Bytes::new()),
        Err(StorageError::Corrupt(_))
    ));
    let told = fixed().discarding(
        replica
            .log
            .iter()
            .flat_map(|(_, entry)| confirmed_by(entry))
            .collect(),
    );
    told.apply(&replica.log, Bytes::new()).expect("applies");
    assert_eq!(told.digest(), replica.shard.digest());
}

#[test]
fn a_replica_that_discarded_more_than_its_group_stops() {
    let mut replica = Replica::with_bug();
    replica.refusal("bad", terminate("bad"));
    let verdict = Op::ConfirmDiscards(ConfirmDiscards {
        indexes: vec![5],
        set_aside: Vec::new(),
    });
    let applied = replica.apply_all(vec![
        command("good", terminate("good")),
        command("", verdict),
    ]);
    assert!(matches!(applied, Err(StorageError::Corrupt(_))));
}

#[test]
fn below_its_level_a_failure_stops_the_replica_as_older_releases_expect() {
    let mut replica = Replica::at(features::FAULT_ISOLATION - 1);
    replica.failpoint.set(Some("bad".into()));
    assert!(matches!(
        replica.apply_all(vec![command("bad", terminate("bad"))]),
        Err(StorageError::Corrupt(_))
    ));
}

#[test]
fn an_entry_that_another_release_may_have_acknowledged_is_not_discarded() {
    let mut before = Replica::at(features::FAULT_ISOLATION);
    before.done("bad", terminate("bad"));
    let store = Arc::new(MemoryState::default());
    let upgraded = Shard::new(1, store)
        .inheriting(4)
        .with_failpoint(Replica::with_bug().failpoint);
    assert!(matches!(
        upgraded.apply(&before.log, Bytes::new()),
        Err(StorageError::TooNew(_))
    ));
    assert_eq!(upgraded.applied(), Ok(None));
}

#[test]
fn force_spares_other_runs_and_other_kinds_with_the_same_entity_id() {
    const ID: &str = "temporal-sys-activity:x";
    let task_queue = || {
        Some(TaskQueue {
            name: "shared".into(),
            ..TaskQueue::default()
        })
    };
    let start_activity = |replica: &mut Replica, request_id: &str| {
        let request = Some(api::StartActivityExecutionRequest {
            activity_id: "x".into(),
            request_id: request_id.into(),
            activity_type: Some(ActivityType { name: "t".into() }),
            task_queue: task_queue(),
            start_to_close_timeout: Some(prost_types::Duration {
                seconds: 60,
                nanos: 0,
            }),
            ..Default::default()
        });
        let start = Op::StartStandaloneActivity(StartStandaloneActivity {
            request,
            ..Default::default()
        });
        match replica
            .apply(command(ID, start))
            .reply
            .expect("starts")
            .reply
        {
            Some(Reply::StartStandaloneActivity(started)) => started.run_id,
            other => panic!("{other:?}"),
        }
    };
    let tasks_after_force = |replica: &mut Replica, op| {
        replica
            .apply(Command {
                force: true,
                ..command(ID, op)
            })
            .reply
            .expect("is accepted");
        let mut count = 0;
        let visit = &mut |task: mainstay_api::record::TaskRow| {
            count += usize::from(task.workflow_id == ID);
            true
        };
        replica.shard.tasks(visit).expect("scans");
        count
    };
    let delete_run = |run_id| {
        Op::DeleteStandaloneActivity(api::DeleteActivityExecutionRequest {
            run_id,
            ..Default::default()
        })
    };
    for level in [features::NARROW_FORCE - 1, features::NARROW_FORCE] {
        let mut replica = Replica::at(level);
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: ID.into(),
            task_queue: task_queue(),
            ..Default::default()
        };
        replica.done(
            ID,
            Op::StartWorkflow(StartWorkflow {
                request: Some(request),
            }),
        );
        let closed = start_activity(&mut replica, "r1");
        replica.done(ID, Op::TerminateStandaloneActivity(Default::default()));
        let open = start_activity(&mut replica, "r2");
        let left = (
            tasks_after_force(&mut replica, delete_run(closed)),
            replica.status(ID),
        );
        if level < features::NARROW_FORCE {
            assert_eq!(left, (0, None), "released logs are applied as they were");
            continue;
        }
        assert_eq!(left, (2, Some(Status::Running)));
        assert_eq!(start_activity(&mut replica, "r2"), open);
        replica.assert_whole();
        assert_eq!(tasks_after_force(&mut replica, terminate(ID)), 1);
        assert_eq!(
            tasks_after_force(&mut replica, delete_run(String::new())),
            0
        );
        assert_eq!(replica.status(ID), Some(Status::Terminated));
        replica.assert_whole();
    }
}

#[test]
fn namespace_is_not_removed_while_a_split_holds_its_marks() {
    let slots = SlotsLeft {
        target: 2,
        to: SLOT_COUNT.into(),
        ..SlotsLeft::default()
    };
    let as_source = (
        Op::HoldSlots(HoldSlots { slots: Some(slots) }),
        Op::UndoSplit(UndoSplit { target: 2 }),
    );
    let as_target = (
        Op::BeginArrival(BeginArrival { session: 1 }),
        Op::EndArrival(EndArrival {
            session: 1,
            ..EndArrival::default()
        }),
    );
    let remove = |namespace_id: &str| {
        Op::RemoveNamespace(RemoveNamespace {
            namespace_id: namespace_id.into(),
        })
    };
    let has_mark = |replica: &Replica| {
        let suspended = replica.shard.suspended_entities().expect("reads");
        suspended.has("n", "bad").expect("reads")
    };

    for (stop_serving, serve) in [as_source, as_target] {
        let with_held_mark = |level| {
            let mut replica = Replica::at(level);
            replica.failpoint.set(Some("bad".into()));
            replica.refusal("bad", terminate("bad"));
            replica.confirm(&["bad"]);
            replica.done("", stop_serving.clone());
            replica
        };

        let mut replica = with_held_mark(features::VERIFIED_SPLITS);
        replica.done("", remove("without marks"));
        replica.refusal("", remove("n"));
        assert!(has_mark(&replica), "the digest of the slots has changed");
        replica.done("", serve.clone());
        replica.done("", remove("n"));
        assert!(!has_mark(&replica));

        let mut released = with_held_mark(features::VERIFIED_SPLITS - 1);
        released.done("", remove("n"));
        assert!(!has_mark(&released), "old logs are applied as they were");
    }
}
