//! Metrics agree with each other, with the rows, and with what clients and histories say.
//!
//! The evidence is a scrape of each process, with the selectors of [`Scrape::sum`]. A mismatch within a node counts
//! only if it lasts, since gauges lag. Against clients and histories a metric is only a lower bound: it also counts
//! what they have not seen.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::task_row::Kind;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_base::sometimes;
use mainstay_consensus::offline;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::metrics::Scrape;
use mainstay_storage::StorageError;

use super::{Run, memory, replicas_agree};
use crate::client::{NAMESPACE, tally};
use crate::violation::{Invariant, ensure};

/// Equations that hold in each process.
const EQUATIONS: &[&str] = &[
    "service_requests,service_name=frontend + service_requests,service_name=history == #service_latency + service_pending_requests",
    "persistence_requests == #persistence_latency",
    "visibility_persistence_requests == #visibility_persistence_latency",
    "workflow_success + workflow_failed + workflow_timeout + workflow_terminate + workflow_cancel + workflow_continued_as_new \
     == #workflow_schedule_to_close_latency == #history_count == #history_size",
    "poll_success == #task_dispatch_latency == #syncmatch_latency + #asyncmatch_latency",
    "poll_success_sync == #syncmatch_latency",
    "task_requests == task_errors + #task_latency == task_errors + #task_latency_processing == task_errors + task_attempt",
    "nexus_outbound_requests == #nexus_outbound_latency",
    "callback_outbound_requests == #callback_outbound_latency",
    "schedule_action_success == #schedule_action_delay",
    "sharditem_created_count == sharditem_removed_count + mainstay_raft_leader",
    "sharditem_removed_count == shard_closed_count",
    "nexus_requests == #nexus_latency",
    "persistence_errors == persistence_error_with_type",
    "#activity_start_to_close_latency == #activity_end_to_end_latency",
    "workflow_tasks_completed == complete_workflow_task_sticky_enabled_count + complete_workflow_task_sticky_disabled_count",
    "activity_task_timeout,timeout_type=StartToClose == start_to_close_timeout,operation=TimerActiveTaskActivityTimeout",
    "activity_task_timeout,timeout_type=Heartbeat == heartbeat_timeout,operation=TimerActiveTaskActivityTimeout",
    "wf_too_many_pending_activities == failed_workflow_tasks,operation=RespondWorkflowTaskCompleted,failure=PendingActivitiesLimitExceeded",
    "wf_too_many_pending_child_workflows \
     == failed_workflow_tasks,operation=RespondWorkflowTaskCompleted,failure=PendingChildWorkflowsLimitExceeded",
    "mainstay_raft_leader == numshards_gauge + mainstay_raft_leader,group=0",
    "mainstay_raft_proposals_total == #mainstay_raft_proposal_latency_seconds + mainstay_raft_proposal_errors_total",
    "mainstay_log_fsyncs_total == #mainstay_log_batch_operations == #mainstay_log_batch_bytes == #mainstay_log_sync_latency_seconds",
    "mainstay_log_operations_total == mainstay_log_batch_operations",
    "mainstay_log_written_bytes_total == mainstay_log_batch_bytes",
    "mainstay_apply_entries_total == mainstay_apply_batch_entries",
    "#mainstay_apply_batch_entries == #mainstay_apply_latency_seconds",
];

/// Inequalities that hold in each process.
const INEQUALITIES: &[&str] = &[
    "client_errors <= #client_latency <= client_requests",
    "poll_success <= service_requests,service_name=matching",
    "#history_count <= state_transition_count",
    "#service_latency,service_name=history <= persistence_requests",
    "mainstay_raft_proposals_total <= mainstay_raft_proposed_bytes_total",
    "mainstay_peer_writes_total <= mainstay_peer_sent_frames_total <= mainstay_peer_sent_bytes_total",
    // A leader counts only the entries that it has proposed itself. A follower that counted, or a replay, would break these.
    "activity_success <= service_requests,service_name=history,operation=RespondActivityTaskCompleted",
    "activity_fail <= activity_task_fail <= service_requests,service_name=history,operation=RespondActivityTaskFailed",
    "failed_workflow_tasks,operation=RespondWorkflowTaskFailed \
     <= service_requests,service_name=history,operation=RespondWorkflowTaskFailed",
    "workflow_tasks_completed + failed_workflow_tasks,operation=RespondWorkflowTaskCompleted \
     <= service_requests,service_name=history,operation=RespondWorkflowTaskCompleted",
    "activity_cancel <= service_requests,service_name=history,operation=RespondActivityTaskCanceled \
     + service_requests,service_name=history,operation=RequestCancelActivityExecution",
    "activity_terminate <= service_requests,service_name=history,operation=TerminateActivityExecution \
     + service_requests,service_name=history,operation=DeleteActivityExecution",
    "activity_timeout <= activity_task_timeout",
    "#task_schedule_to_start_latency,task_type=Workflow <= #workflow_task_attempt <= workflow_task_attempt",
    "#activity_start_to_close_latency <= activity_success + activity_task_fail + activity_cancel",
    "#activity_schedule_to_close_latency <= activity_success + activity_fail + activity_timeout + activity_cancel",
];

/// The selectors, separated by spaces, that must be 0 in a cluster without clients and workers.
const ZERO_AT_REST: &str = "mainstay_admission_waiting mainstay_matching_pollers mainstay_raft_pending_proposals \
    mainstay_outbound_connections mainstay_raft_divergences_total mainstay_memory_used_bytes,part=requests \
    mainstay_memory_used_bytes,part=apply_batches";

/// The selectors, separated by spaces, that must be above 0.
const ALWAYS_POSITIVE: &str = "mainstay_admission_window mainstay_disk_used_bytes mainstay_disk_room_bytes mainstay_memory_share_bytes";

/// Events of the main namespace, and the metric that counts each.
const EVENTS: [(EventType, &str); 11] = [
    (EventType::WorkflowExecutionCompleted, "workflow_success"),
    (EventType::WorkflowExecutionFailed, "workflow_failed"),
    (EventType::WorkflowExecutionTimedOut, "workflow_timeout"),
    (EventType::WorkflowExecutionTerminated, "workflow_terminate"),
    (EventType::WorkflowExecutionCanceled, "workflow_cancel"),
    (
        EventType::WorkflowExecutionContinuedAsNew,
        "workflow_continued_as_new",
    ),
    (EventType::WorkflowTaskTimedOut, TIMEOUTS),
    (EventType::ActivityTaskTimedOut, TIMEOUTS),
    (
        EventType::TimerFired,
        "task_requests,operation=TimerActiveTaskUserTimer",
    ),
    (
        EventType::ChildWorkflowExecutionStarted,
        "task_requests,operation=TransferActiveTaskStartChildExecution",
    ),
    (
        EventType::ActivityTaskScheduled,
        "command,commandType=ScheduleActivityTask",
    ),
];
/// Events that are counted one by one, and the metric that counts each.
const TASK_EVENTS: [(EventType, &str); 4] = [
    (EventType::ActivityTaskCompleted, "activity_success"),
    (EventType::ActivityTaskFailed, "activity_fail"),
    (EventType::ActivityTaskTimedOut, "activity_timeout"),
    (EventType::WorkflowTaskCompleted, "workflow_tasks_completed"),
];
const TIMEOUTS: &str = "schedule_to_start_timeout + start_to_close_timeout + schedule_to_close_timeout + heartbeat_timeout";

/// A latency of decades is the difference of a time and an unset one, or the sum of two.
const SAMPLE_MAX: f64 = 1e9;
/// Beyond this number, task queues share their labels.
const LABELLED_QUEUES: usize = 200;

/// Checks the metrics of each node, and those of the whole run. Call it when all clients and workers have gone.
pub async fn check(nodes: &[SimNode], groups: u32, has_chaos: bool) {
    let up: Vec<&SimNode> = nodes.iter().filter(|node| node.is_up()).collect();
    memory::check(nodes, Invariant::MetricsAreTrue, &|audits| {
        let mut findings = BTreeSet::new();
        for (name, audit) in audits {
            let node = up
                .iter()
                .find(|node| node.name == *name)
                .expect("it was audited");
            // A group counts only at the nodes to which a replica of it is assigned.
            let is_held = |group: &u32| {
                replicas_agree::holders(*group, &up)
                    .iter()
                    .any(|holder| holder.name == *name)
            };

            let scrape = Scrape::of(&[node.handle.id()]);
            let gauges = gauges(node, (0..groups).filter(is_held)).unwrap_or_default();
            let backlogs = backlogs(&up, groups, &audit.queued).unwrap_or_default();
            findings.extend(
                mistakes(&scrape, &gauges, &backlogs)
                    .into_iter()
                    .map(|mistake| format!("{name}: {mistake}")),
            );
        }
        findings
    })
    .await;

    let of_run = Scrape::of_run();
    check_ranges(&of_run);
    // Injected faults answer calls that no handler has seen.
    if !has_chaos {
        check_answers(&of_run);
    }
}

/// Returns what is wrong in one node's scrape, given the expected gauges and the backlogs of its queues.
fn mistakes(
    scrape: &Scrape,
    gauges: &[(String, u64)],
    backlogs: &BTreeMap<String, u64>,
) -> Vec<String> {
    // The laws are equations and inequalities that must hold between metrics.
    let mut findings = broken_laws(scrape);
    let mut expect = |selector: &str, expected: &str, holds: &dyn Fn(f64) -> bool| {
        let got = scrape.get(selector);
        if !got.is_some_and(holds) {
            findings.push(format!("{selector}: expected {expected}, got {got:?}"));
        }
    };

    for selector in ZERO_AT_REST.split(' ') {
        expect(selector, "0", &|got| got == 0.0);
    }
    for selector in ALWAYS_POSITIVE.split(' ') {
        expect(selector, "more than 0", &|got| got > 0.0);
    }
    for (selector, value) in gauges {
        expect(selector, &value.to_string(), &|got| got as u64 == *value);
    }

    let labelled_queues = scrape
        .0
        .iter()
        .filter(|(key, _)| key.name() == "approximate_backlog_count")
        .count();
    // With too many queues, they share their labels, so a single queue's backlog cannot be selected.
    if labelled_queues < LABELLED_QUEUES {
        for (labels, count) in backlogs {
            let of_queue = format!("approximate_backlog_count,{labels}");
            for selector in [of_queue.as_str(), "mainstay_matching_tasks"] {
                expect(selector, &format!("{count} or more"), &|got| {
                    got as u64 >= *count
                });
            }
        }
    }

    for (key, reading) in &scrape.0 {
        if key.name() == "service_pending_requests" && reading.value > 0.0 {
            findings.push(format!("{key} stays above 0"));
        }
    }
    findings
}

/// Returns the [`EQUATIONS`] and [`INEQUALITIES`] that a scrape breaks.
fn broken_laws(scrape: &Scrape) -> Vec<String> {
    let sides =
        |law: &str, sign: &str| Vec::from_iter(law.split(sign).map(|side| scrape.sum(side) as u64));
    let unequal = EQUATIONS
        .iter()
        .filter(|law| sides(law, " == ").windows(2).any(|pair| pair[0] != pair[1]));
    let unordered = INEQUALITIES
        .iter()
        .filter(|law| !sides(law, " <= ").is_sorted());

    unequal
        .chain(unordered)
        .map(|law| format!("expected {law}"))
        .collect()
}

/// Returns the value that each gauge must have at rest, according to the node's disk.
fn gauges(
    node: &SimNode,
    groups: impl Iterator<Item = u32>,
) -> Result<Vec<(String, u64)>, StorageError> {
    let mut gauges = Vec::new();

    let metadata = Shard::new(METADATA_GROUP, node.disk.state());
    let cluster = metadata.members()?;

    let members = cluster.members.iter().filter(|member| !member.removed);
    let of_cluster = [
        ("cluster_members", members.clone().count().max(1) as u64),
        (
            "cluster_members_alive",
            members.filter(|member| member.alive).count().max(1) as u64,
        ),
        ("cluster_epoch", cluster.epoch),
        ("namespaces", namespace_names(node)?.len() as u64),
    ];
    gauges.extend(of_cluster.map(|(name, value)| (format!("mainstay_{name}"), value)));

    for group in groups {
        let log = offline::stand(&*node.disk.log(), group)?;
        let applied = offline::applied(Shard::new(group, node.disk.state()).applied()?)?.index;
        let of_group = [
            ("term", log.vote.map(|(term, _)| term)),
            ("has_leader", Some(1)),
            ("last_log_index", log.last.max(log.purged)),
            ("purged_index", log.purged),
            ("commit_index", applied),
            ("applied_index", applied),
            ("lag_entries", Some(0)),
        ];
        gauges.extend(of_group.map(|(name, value)| {
            (
                format!("mainstay_raft_{name},group={group}"),
                value.unwrap_or(0),
            )
        }));
    }
    Ok(gauges)
}

/// Counts the workflow tasks in a node's queues by their labels, except sticky ones. `queued` has the group and
/// sequence number of each task.
fn backlogs(
    up: &[&SimNode],
    groups: u32,
    queued: &BTreeSet<(u32, u64)>,
) -> Result<BTreeMap<String, u64>, StorageError> {
    let mut backlogs = BTreeMap::new();
    for group in 1..groups {
        let Some(holder) = replicas_agree::holders(group, up).pop() else {
            continue;
        };
        let names = namespace_names(holder)?;
        Shard::new(group, holder.disk.state()).tasks(&mut |row| {
            // A queue with a comma in its name cannot be written as a selector.
            let is_counted = row.kind() == Kind::Workflow
                && !row.sticky
                && queued.contains(&(group, row.sequence));
            if let Some(name) = names
                .get(&row.namespace_id)
                .filter(|_| is_counted && !row.task_queue.contains(','))
            {
                *backlogs
                    .entry(format!(
                        "task_type=Workflow,namespace={name},taskqueue={}",
                        row.task_queue
                    ))
                    .or_default() += 1;
            }
            true
        })?;
    }
    Ok(backlogs)
}

/// Returns the name of each namespace by its id.
fn namespace_names(node: &SimNode) -> Result<BTreeMap<String, String>, StorageError> {
    let mut names = BTreeMap::new();
    Shard::new(METADATA_GROUP, node.disk.state())
        .namespaces(&mut |namespace| names.insert(namespace.id, namespace.name).is_none())?;
    Ok(names)
}

/// Checks that no series has had an impossible value.
fn check_ranges(scrape: &Scrape) {
    for (key, reading) in &scrape.0 {
        // A workflow that skips time may take centuries.
        let is_bounded = reading.count > 0.0 && key.name() != "workflow_schedule_to_close_latency";
        let is_signed = key.name() == "mainstay_disk_room_bytes";
        let is_possible = !reading.value.is_nan()
            && (reading.min >= 0.0 || is_signed)
            && (reading.max < SAMPLE_MAX || !is_bounded);
        ensure(is_possible, Invariant::MetricsAreTrue, || {
            format!("{key} has {reading:?}")
        });
    }
}

/// Checks that the frontends have counted at least the successes and NOT_FOUND errors that clients have received.
fn check_answers(scrape: &Scrape) {
    for (method, answers) in tally::all() {
        let of_operation = |name: &str, operation: &str| {
            scrape.sum(&format!(
                "{name},service_name=frontend,operation={operation}"
            )) as u64
        };
        let of = |name: &str| {
            // A read of a history that waits is an operation of its own.
            let waiting = if method == "GetWorkflowExecutionHistory" {
                of_operation(name, "PollWorkflowExecutionHistory")
            } else {
                0
            };
            of_operation(name, &method) + waiting
        };
        // The error of update-with-start has the code of one of its parts.
        let not_found = if method == "ExecuteMultiOperation" {
            "service_error_with_type"
        } else {
            "service_errors_entity_not_found"
        };

        // With `#`, a histogram gives its count. So the first number is that of the calls without an error.
        let counted = [
            of("#service_latency") - of("service_error_with_type"),
            of(not_found),
        ];
        ensure(
            counted[0] >= answers.ok && counted[1] >= answers.not_found,
            Invariant::MetricsAreTrue,
            || format!("callers of {method} have got {answers:?}, and the nodes count {counted:?}"),
        );
    }
}

/// Checks that each end of an activity or workflow task in the histories is counted. [`INEQUALITIES`] has the upper
/// bounds, so in a calm run whose calls all succeed, the counts are exact.
fn check_task_events(runs: &[Run], scrape: &Scrape) {
    // A reset copies events.
    let events = runs
        .iter()
        .filter(|run| run.reset.is_none())
        .flat_map(|run| &run.events);

    for (kind, selector) in TASK_EVENTS {
        let of_kind = events.clone().filter(|event| event.event_type() == kind);
        let expected = of_kind.count();
        let got = scrape.sum(selector) as usize;
        ensure(got >= expected, Invariant::MetricsAreTrue, || {
            format!(
                "histories of {NAMESPACE} have {kind:?} {expected} times, and {selector} is {got}"
            )
        });
    }
}

/// Checks that the metrics count the events in the histories. Only a leader counts, so the check is skipped if any
/// group has changed its leader.
pub fn check_events(runs: &[Run], groups: u32) {
    let scrape = Scrape::of_run();
    if scrape.sum("sharditem_created_count") > f64::from(groups) {
        return;
    }

    sometimes!("metrics: compared with histories");
    check_task_events(runs, &scrape);

    // The call counts the commands of a workflow task, and they may be applied after it has ended.
    let ended_by = |name| {
        scrape.sum(&format!(
            "{name},service_name=frontend,operation=RespondWorkflowTaskCompleted"
        ))
    };
    let abandoned =
        ended_by("service_errors_context_timeout") + ended_by("service_errors_context_canceled");

    for (kind, selector) in EVENTS {
        // Runs are counted and not events, since one timer task fires all timers that are due. A reset copies events.
        let has_event = |run: &&Run| {
            run.reset.is_none() && run.events.iter().any(|event| event.event_type() == kind)
        };
        let expected = runs.iter().filter(has_event).count();
        let got = scrape.sum(selector);

        let uncounted = if selector.starts_with("command,") {
            abandoned
        } else {
            0.0
        };
        let is_enough = got + uncounted >= expected as f64;
        sometimes!(
            is_enough && got < expected as f64,
            "rare excuse: a metric lacks the commands of an abandoned call"
        );
        ensure(is_enough, Invariant::MetricsAreTrue, || {
            format!("{expected} runs of {NAMESPACE} have {kind:?}, and {selector} is {got}")
        });
    }
}
