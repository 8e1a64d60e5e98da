//! What a namespace's rules do to a run that closes: its notice and its retention. And keeping a run beyond that.

use mainstay_api::close_rules::{
    GIVE_UP_AFTER, KEPT_ATTRIBUTE, NOTICE_ATTRIBUTE, Notice, STATUSES, URL,
};
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{self, KeepRun, NexusResult, command::Op};
use mainstay_api::temporal::common::v1::{
    Callback, RetryPolicy, WorkflowExecution, WorkflowType, callback,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::duration;
use mainstay_base::features;
use mainstay_base::time::{NANOS_PER_DAY as DAY, NANOS_PER_SECOND as SECOND};
use mainstay_engine::outbound::{self, Call};

use crate::support::machine::{Machine, NAMESPACE};
use crate::support::{nexus, rebuild};

const TARGET: (&str, &str) = (URL, "https://hooks.example");
const SHORT: (&str, &str) = ("mainstay.retention.Terminated", "10s");

/// One workflow in a namespace with rules. After each step its rows are checked against the indexes.
struct World(Machine);

impl World {
    fn new(rules: &[(&str, &str)]) -> Self {
        let mut world = Self(Machine::new());
        world.set(rules);
        world
    }

    fn set(&mut self, rules: &[(&str, &str)]) {
        let namespace = self.0.store.namespaces.get_mut(NAMESPACE).unwrap();
        for (key, value) in rules {
            namespace.data.insert((*key).into(), (*value).into());
        }
    }

    fn check(&self) {
        assert_eq!(rebuild::check_all(&self.0.store), Vec::<String>::new());
    }

    fn apply(&mut self, op: Op) {
        self.0.apply("wf", op).0.unwrap();
        self.check();
    }

    /// Starts the workflow with what `request` has besides its names. Returns the id of the run.
    fn start_with(&mut self, request: api::StartWorkflowExecutionRequest) -> String {
        let request = api::StartWorkflowExecutionRequest {
            workflow_id: "wf".into(),
            workflow_type: Some(WorkflowType { name: "T".into() }),
            task_queue: Some(TaskQueue {
                name: "tq".into(),
                ..Default::default()
            }),
            ..request
        };
        self.apply(Op::StartWorkflow(log::StartWorkflow {
            request: Some(request),
        }));
        self.0.current("wf").unwrap().run_id
    }

    fn start(&mut self) -> String {
        self.start_with(api::StartWorkflowExecutionRequest::default())
    }

    fn terminate(&mut self) {
        self.apply(Op::Terminate(api::TerminateWorkflowExecutionRequest {
            reason: "enough".into(),
            ..Default::default()
        }));
    }

    fn delete(&mut self) {
        self.apply(Op::Delete(api::DeleteWorkflowExecutionRequest::default()));
    }

    /// Keeps the current run for this long from now on. 0 releases it.
    fn keep(&mut self, period_ns: i64) {
        let until_ns = if period_ns == 0 {
            0
        } else {
            self.0.now_ns + period_ns
        };
        self.apply(Op::KeepRun(KeepRun {
            run_id: self.0.current("wf").unwrap().run_id,
            until_ns,
        }));
    }

    fn advance(&mut self, nanos: i64) {
        let until_ns = self.0.now_ns + nanos;
        while let Some((due_ns, rows)) = self.0.next_due(until_ns) {
            self.0.fire(due_ns, rows).0.unwrap();
            self.check();
        }
        self.0.now_ns = until_ns;
    }

    /// Checks that the one run is erased after exactly this long.
    fn assert_erased_after(&mut self, nanos: i64) {
        self.advance(nanos - 1);
        assert!(self.has_run(), "it was erased early");
        self.advance(1);
        assert!(!self.has_run(), "it was not erased");
    }

    fn has_run(&self) -> bool {
        !self.0.store.runs(&Machine::entity("wf")).is_empty()
    }

    fn calls(&self) -> Vec<Call> {
        let read = |row| outbound::read(&self.0.store, &row).unwrap();
        nexus::calls(&self.0.store)
            .into_iter()
            .filter_map(read)
            .collect()
    }

    fn notices(&self) -> Vec<Notice> {
        let notice_of = |call| match call {
            Call::Notice(notice, _) => Some(*notice),
            _ => None,
        };
        self.calls().into_iter().filter_map(notice_of).collect()
    }

    /// The run of each notice that is due, with the run that has followed it.
    fn told_runs(&self) -> Vec<(String, String)> {
        let ids = |notice: Notice| (notice.run_id, notice.next_run_id);
        self.notices().into_iter().map(ids).collect()
    }

    /// Ends the attempt of the oldest call that is due.
    fn respond(&mut self, outcome: Outcome) {
        let row = nexus::calls(&self.0.store).remove(0);
        let result = NexusResult {
            result: Some(outcome),
            links: Vec::new(),
        };
        self.apply(nexus::end_attempt(&row, result));
    }

    /// The JSON of an attribute in the list row of the one run.
    fn listed(&self, name: &str) -> Option<String> {
        let row = self.0.store.visibility.values().next()?;
        let payload = row.search_attributes.as_ref()?.indexed_fields.get(name)?;
        Some(String::from_utf8_lossy(&payload.data).into_owned())
    }
}

fn with_callback(variant: callback::Variant) -> api::StartWorkflowExecutionRequest {
    api::StartWorkflowExecutionRequest {
        completion_callbacks: vec![Callback {
            variant: Some(variant),
            ..Callback::default()
        }],
        ..Default::default()
    }
}

#[test]
fn a_namespace_without_rules_stores_nothing_of_them() {
    let mut world = World::new(&[]);
    world.start();
    world.terminate();

    let record = world.0.current("wf").unwrap();
    assert_eq!((record.retention, record.notice), (None, None));
    assert!(world.calls().is_empty());
    world.assert_erased_after(DAY);
}

#[test]
fn rules_do_nothing_below_their_feature_level() {
    let mut world = World(Machine::at(features::CLOSE_RULES - 1));
    world.set(&[TARGET, SHORT]);
    world.start();
    world.terminate();

    assert!(world.calls().is_empty());
    world.assert_erased_after(DAY);
}

#[test]
fn a_closed_run_keeps_the_retention_that_it_got_at_its_close() {
    let mut world = World::new(&[("mainstay.retention.type.T", "1h")]);
    world.start();
    world.set(&[("mainstay.retention.type.T", "90d")]);
    world.terminate();
    world.set(&[("mainstay.retention.type.T", "10s")]);

    world.assert_erased_after(90 * DAY);
}

#[test]
fn a_run_outlasts_its_retention_until_its_notice_is_accepted() {
    let mut world = World::new(&[TARGET, SHORT]);
    let run_id = world.start();
    world.terminate();
    world.respond(Outcome::Retryable(Failure::default()));
    world.advance(3_600 * SECOND);

    let [notice]: [Notice; 1] = world.notices().try_into().unwrap();
    assert_eq!(notice.id(), format!("{run_id}-Terminated"));
    assert_eq!(notice.failure.unwrap().message, "enough");
    assert_eq!(world.listed(NOTICE_ATTRIBUTE).unwrap(), "\"Pending\"");

    world.respond(Outcome::Accepted(true));
    assert_eq!(world.listed(NOTICE_ATTRIBUTE), None);
    world.advance(0);
    assert!(!world.has_run());
}

#[test]
fn an_accepted_notice_does_not_shorten_the_retention() {
    let mut world = World::new(&[TARGET, SHORT]);
    world.start();
    world.terminate();
    world.respond(Outcome::Accepted(true));

    world.assert_erased_after(10 * SECOND);
}

#[test]
fn a_notice_that_makes_no_attempt_is_given_up_and_its_run_stays_to_be_found() {
    let mut world = World::new(&[TARGET, SHORT, (GIVE_UP_AFTER, "1m")]);
    world.start();
    world.terminate();

    world.advance(59 * SECOND);
    assert_eq!(world.notices().len(), 1);
    world.advance(SECOND);
    assert!(world.calls().is_empty());
    assert_eq!(world.listed(NOTICE_ATTRIBUTE).unwrap(), "\"GivenUp\"");

    world.assert_erased_after(60 * SECOND);
}

#[test]
fn a_cluster_that_has_stood_still_does_not_give_its_notices_up_at_once() {
    let mut world = World::new(&[TARGET, (GIVE_UP_AFTER, "1m")]);
    world.start();
    world.terminate();

    world.0.now_ns += 7 * DAY;
    world.advance(599 * SECOND);
    assert_eq!(world.notices().len(), 1);

    world.advance(SECOND);
    assert!(world.calls().is_empty());
}

#[test]
fn each_attempt_of_a_workflow_has_a_notice_of_its_own() {
    let mut world = World::new(&[TARGET, (STATUSES, "TimedOut")]);
    let first = world.start_with(api::StartWorkflowExecutionRequest {
        workflow_run_timeout: duration(5 * SECOND),
        retry_policy: Some(RetryPolicy {
            initial_interval: duration(SECOND),
            maximum_interval: duration(SECOND),
            backoff_coefficient: 1.0,
            maximum_attempts: 2,
            ..RetryPolicy::default()
        }),
        ..Default::default()
    });
    world.advance(60 * SECOND);
    let second = world.0.current("wf").unwrap().run_id;

    assert_eq!(
        world.told_runs(),
        [(first, second.clone()), (second, String::new())]
    );
    assert_eq!(world.calls().len(), 2, "no run inherits a notice");
}

#[test]
fn a_status_that_is_not_named_gets_no_notice() {
    let mut world = World::new(&[TARGET, (STATUSES, "Failed,TimedOut")]);
    world.start();
    world.terminate();

    assert!(world.calls().is_empty());
}

#[test]
fn the_deletion_of_an_open_run_waits_for_its_notice() {
    let mut world = World::new(&[TARGET]);
    world.start();
    world.delete();

    let [notice]: [Notice; 1] = world.notices().try_into().unwrap();
    assert_eq!(notice.status, "Terminated");
    world.respond(Outcome::Accepted(true));
    assert!(!world.has_run());
    assert!(world.0.store.timers.is_empty());
}

#[test]
fn a_deleted_run_waits_only_ten_minutes_for_its_notice() {
    let mut world = World::new(&[TARGET]);
    world.start();
    world.terminate();
    world.delete();

    world.assert_erased_after(outbound::AFTER_DELETION_NS);
    assert!(world.0.store.timers.is_empty() && world.0.store.tasks.is_empty());
}

#[test]
fn a_reset_tells_the_run_that_it_ends_and_the_new_run_inherits_no_notice() {
    let mut world = World::new(&[TARGET]);
    let base = world.start();
    // A reset must name an event after that of the first task.
    world.apply(Op::SignalWorkflow(api::SignalWorkflowExecutionRequest {
        signal_name: "s".into(),
        ..Default::default()
    }));
    let reset = |request_id: &str| {
        Op::Reset(api::ResetWorkflowExecutionRequest {
            workflow_execution: Some(WorkflowExecution {
                workflow_id: "wf".into(),
                run_id: base.clone(),
            }),
            workflow_task_finish_event_id: 3,
            request_id: request_id.into(),
            ..Default::default()
        })
    };

    world.apply(reset("first"));
    let second = world.0.current("wf").unwrap().run_id;
    // Now the base run has a notice among its callbacks.
    world.apply(reset("again"));
    let third = world.0.current("wf").unwrap();

    assert_eq!(third.callback_count, 0);
    assert_eq!(
        world.told_runs(),
        [(base, second.clone()), (second, third.run_id)]
    );
}

#[test]
fn a_short_rule_does_not_end_the_retries_of_a_callback() {
    let mut world = World::new(&[SHORT]);
    world.start_with(with_callback(callback::Variant::Nexus(callback::Nexus {
        url: "https://caller.example".into(),
        ..Default::default()
    })));
    world.terminate();

    world.assert_erased_after(DAY);
}

/// A Nexus caller sends its start again until it has an answer or the result, and its callback may come later than that.
#[test]
fn a_start_whose_callback_was_handed_on_is_known_despite_a_short_rule() {
    let mut world = World::new(&[("mainstay.retention.type.T", "10s")]);
    let start = api::StartWorkflowExecutionRequest {
        request_id: "operation".into(),
        workflow_run_timeout: duration(5 * SECOND),
        retry_policy: Some(RetryPolicy {
            initial_interval: duration(SECOND),
            maximum_interval: duration(SECOND),
            backoff_coefficient: 1.0,
            maximum_attempts: 3,
            ..RetryPolicy::default()
        }),
        ..with_callback(callback::Variant::Nexus(callback::Nexus {
            url: "https://caller.example".into(),
            ..Default::default()
        }))
    };
    world.start_with(start.clone());
    world.advance(3_600 * SECOND);
    let last = world.0.current("wf").unwrap().run_id;

    assert_eq!(world.start_with(start), last, "the handler runs again");

    // The second attempt took no request, so the rule has deleted it.
    assert_eq!(world.0.store.runs(&Machine::entity("wf")).len(), 2);
}

#[test]
fn a_run_still_knows_its_start_when_the_run_of_its_reset_has_expired() {
    let mut world = World::new(&[]);
    let start = api::StartWorkflowExecutionRequest {
        workflow_id: "wf".into(),
        request_id: "start".into(),
        ..Default::default()
    };
    world.start_with(start.clone());

    // A reset must name an event after that of the first task.
    world.apply(Op::SignalWorkflow(api::SignalWorkflowExecutionRequest {
        signal_name: "s".into(),
        ..Default::default()
    }));
    world.apply(Op::Reset(api::ResetWorkflowExecutionRequest {
        workflow_task_finish_event_id: 3,
        request_id: "reset".into(),
        ..Default::default()
    }));
    world.set(&[SHORT]);
    world.terminate();
    world.advance(10 * SECOND);

    world.apply(Op::StartWorkflow(log::StartWorkflow {
        request: Some(start),
    }));
    assert_eq!(world.0.current("wf"), None, "the workflow runs again");
}

#[test]
fn a_callback_can_go_to_a_handler() {
    let handler = callback::NexusHandler {
        task_queue_name: "handlers".into(),
        service: "S".into(),
        operation: "O".into(),
        source_context: None,
    };
    let mut world = World::new(&[]);
    let run_id = world.start_with(with_callback(callback::Variant::NexusHandler(
        handler.clone(),
    )));
    world.terminate();

    assert_eq!(
        nexus::calls(&world.0.store)[0].task_queue,
        "worker://handlers"
    );
    let calls = world.calls();
    let [Call::Handler(called, _, request_id)] = &calls[..] else {
        panic!("no handler is called");
    };
    assert_eq!((called, request_id), (&handler, &format!("{run_id}-1")));
}

#[test]
fn a_run_can_be_kept_before_its_close_and_after_it() {
    for rules in [&[SHORT][..], &[]] {
        let mut open = World::new(rules);
        open.start();
        open.keep(90 * DAY);
        open.terminate();
        assert!(open.listed(KEPT_ATTRIBUTE).is_some());
        open.assert_erased_after(90 * DAY);

        let mut closed = World::new(rules);
        closed.start();
        closed.terminate();
        closed.keep(90 * DAY);
        closed.assert_erased_after(90 * DAY);
    }
}

#[test]
fn neither_a_short_keep_nor_a_release_deletes_a_run_before_its_retention_ends() {
    let mut world = World::new(&[]);
    world.start();
    world.terminate();
    world.keep(90 * DAY);
    world.keep(10 * SECOND);
    world.keep(0);

    assert_eq!(world.listed(KEPT_ATTRIBUTE), None);
    world.assert_erased_after(DAY);
}

#[test]
fn a_release_or_a_deletion_ends_the_keeping() {
    let ends: [fn(&mut World); 2] = [|world| world.keep(0), World::delete];
    for end in ends {
        let mut world = World::new(&[SHORT]);
        world.start();
        world.terminate();
        world.keep(90 * DAY);
        world.advance(DAY);

        end(&mut world);
        world.advance(0);
        assert!(!world.has_run());
        assert!(world.0.store.timers.is_empty());
    }
}
