"""Temporal's alerts find their series: with its labels, each event counted once, and by a flag in its spelling.

The workers are scripted calls, so that each count is known exactly.
"""

import asyncio
import json
import re
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from cluster.nodes import Nodes
from cluster.partial_failures.prometheus import Prometheus
from google.protobuf.message import Message
from support import Server, free_port
from support.waiting import until
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import CommandType, WorkflowExecutionStatus, WorkflowTaskFailedCause
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_backups import done, mainstay
from test_metrics import get

SECOND, MINUTE = timedelta(seconds=1), timedelta(minutes=1)
QUEUE = "night-jobs"


class Scrape:
    """The samples of one or more servers."""

    def __init__(self, *ports: int) -> None:
        self.samples = []
        for port in ports:
            status, text = get(port, "/metrics")
            assert status == 200
            lines = re.findall(r"^(\w+)(?:{(.*)})? (\S+)$", text, re.M)
            assert max(Counter(line[:2] for line in lines).values()) == 1, "Prometheus refuses a series that is there twice"
            self.samples += [(name, dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for name, labels, value in lines]

    def series(self, name: str, **wanted: str) -> list[tuple[dict, float]]:
        return [(labels, value) for found, labels, value in self.samples if found == name and wanted.items() <= labels.items()]

    def sum(self, name: str, **wanted: str) -> float:
        return sum(value for _, value in self.series(name, **wanted))

    def by(self, label: str, name: str, **wanted: str) -> dict[str, float]:
        """The sums that are above 0."""
        sums = Counter()
        for labels, value in self.series(name, **wanted):
            sums[labels[label]] += value
        return dict(+sums)


class Script:
    """The calls of a client and of a worker."""

    def __init__(self, channel: grpc.Channel) -> None:
        self._stub = WorkflowServiceStub(channel)
        self.namespace = "default"

    def call(self, method: str, **fields: object) -> Message:
        request = getattr(api, f"{method}Request")(namespace=self.namespace, **fields)
        return getattr(self._stub, method)(request, timeout=30)

    def start(self, queue: str = QUEUE, workflow_type: str = "Nightly", **options: object) -> dict:
        execution = {"workflow_id": str(uuid.uuid4())}
        self.call("StartWorkflowExecution", **execution, request_id=str(uuid.uuid4()), workflow_type={"name": workflow_type},
                  task_queue={"name": queue}, **{"workflow_task_timeout": MINUTE, **options})
        return execution

    def workflow_task(self, queue: str = QUEUE) -> bytes:
        return self.call("PollWorkflowTaskQueue", task_queue={"name": queue}).task_token

    def decide(self, *commands: Command, queue: str = QUEUE) -> None:
        self.call("RespondWorkflowTaskCompleted", task_token=self.workflow_task(queue), commands=commands)

    def attempt(self) -> bytes:
        return self.call("PollActivityTaskQueue", task_queue={"name": QUEUE}).task_token

    def fail_attempt(self) -> None:
        self.call("RespondActivityTaskFailed", task_token=self.attempt(), failure={"application_failure_info": {"type": "Busy"}})

    def terminate(self, execution: dict) -> None:
        self.call("TerminateWorkflowExecution", workflow_execution=execution)


@contextmanager
def script_at(address: str) -> Iterator[Script]:
    with grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        yield Script(channel)


def command(kind: str, **attributes: object) -> Command:
    return Command(command_type=CommandType.Value(f"COMMAND_TYPE_{kind.upper()}"), **{f"{kind}_command_attributes": attributes})


def schedule(name: str, attempts: int = 1, **options: object) -> Command:
    retries = {"maximum_attempts": attempts, "initial_interval": timedelta(milliseconds=10)}
    options = {"start_to_close_timeout": MINUTE, "task_queue": {"name": QUEUE}, **options}
    return command("schedule_activity_task", activity_id=name, activity_type={"name": name}, retry_policy=retries, **options)


def run_activities(script: Script) -> None:
    """One workflow whose activities end in every way, one after the other, and which then fails. It has eight tasks."""
    execution = script.start()

    script.decide(schedule("flaky", attempts=3))
    script.fail_attempt()
    script.fail_attempt()
    token = script.attempt()
    script.call("RespondActivityTaskCompleted", task_token=token)
    with pytest.raises(grpc.RpcError):
        script.call("RespondActivityTaskCompleted", task_token=token)

    script.decide(schedule("broken", attempts=2))
    script.fail_attempt()
    script.fail_attempt()

    script.decide(schedule("slow", attempts=2, start_to_close_timeout=SECOND))
    script.attempt()
    script.attempt()

    script.decide(schedule("silent", heartbeat_timeout=SECOND))
    script.attempt()

    script.decide(schedule("unheard", task_queue={"name": "no.workers"}, schedule_to_start_timeout=SECOND))

    script.decide(schedule("unwanted"))
    token = script.attempt()
    [pending] = [event for event in script.call("GetWorkflowExecutionHistory", execution=execution).history.events
                 if event.activity_task_scheduled_event_attributes.activity_id == "unwanted"]
    script.call("SignalWorkflowExecution", workflow_execution=execution, signal_name="stop")
    script.decide(command("request_cancel_activity_task", scheduled_event_id=pending.event_id))
    script.call("RespondActivityTaskCanceled", task_token=token)

    script.decide(command("fail_workflow_execution", failure={"message": "gave up"}))


def fail_workflow_tasks(script: Script) -> None:
    """One workflow whose task fails three times, and which is then terminated."""
    execution = script.start()
    bad = command("start_timer", timer_id="", start_to_fire_timeout=SECOND)
    with pytest.raises(grpc.RpcError):
        script.decide(bad)

    cause = WorkflowTaskFailedCause.WORKFLOW_TASK_FAILED_CAUSE_NON_DETERMINISTIC_ERROR
    script.call("RespondWorkflowTaskFailed", task_token=script.workflow_task(), cause=cause)

    # A bad command in a later attempt writes nothing, and must be counted all the same.
    with pytest.raises(grpc.RpcError):
        script.decide(bad)
    script.terminate(execution)


def check_counts(scrape: Scrape, queue: str) -> None:
    """Checks the counts after `run_activities` and `fail_workflow_tasks`. `queue` is the spelling of their queue."""
    of_type = {"service_name": "history", "namespace": "default", "workflowType": "Nightly"}
    of_queue = {**of_type, "taskqueue": queue}

    def by_activity(name: str, operation: str, **labels: str) -> dict[str, float]:
        return scrape.by("activityType", name, operation=operation, **{**of_queue, **labels})

    assert by_activity("activity_success", "RespondActivityTaskCompleted") == {"flaky": 1}
    assert by_activity("activity_task_fail", "RespondActivityTaskFailed") == {"flaky": 2, "broken": 2}
    assert by_activity("activity_fail", "RespondActivityTaskFailed") == {"broken": 1}
    assert by_activity("activity_cancel", "RespondActivityTaskCanceled") == {"unwanted": 1}
    assert by_activity("activity_task_timeout", "TimerActiveTaskActivityTimeout") == {"slow": 2, "silent": 1}
    assert scrape.by("timeout_type", "activity_timeout", **of_type) == {"StartToClose": 1, "Heartbeat": 1, "ScheduleToStart": 1}
    assert scrape.sum("start_to_close_timeout", operation="TimerActiveTaskActivityTimeout") == 2

    for name in ("activity_start_to_close_latency", "activity_end_to_end_latency"):
        assert scrape.by("activityType", f"{name}_count", **of_queue) == {"flaky": 3, "broken": 2, "unwanted": 1}
    closed = dict.fromkeys(["flaky", "broken", "slow", "silent", "unheard", "unwanted"], 1)
    assert scrape.by("activityType", "activity_schedule_to_close_latency_count", **of_type) == closed
    assert scrape.sum("activity_schedule_to_close_latency_sum", activityType="slow") >= 2, "it has both attempts"

    started = scrape.by("task_type", "task_schedule_to_start_latency_count", namespace="default", taskqueue=queue)
    assert started == {"Workflow": 11, "Activity": 9}
    assert scrape.sum("workflow_task_attempt_sum", namespace="default") == 8 + 1 + 2 + 3
    assert scrape.sum("workflow_tasks_completed", namespace="default") == 8
    assert scrape.sum("complete_workflow_task_sticky_disabled_count", operation="RespondWorkflowTaskCompleted") == 8
    bad_commands = {"operation": "RespondWorkflowTaskCompleted", "failure": "BadStartTimerAttributes"}
    assert scrape.by("first_attempt", "failed_workflow_tasks", **bad_commands) == {"true": 1, "false": 1}
    assert scrape.by("failure", "failed_workflow_tasks", operation="RespondWorkflowTaskFailed") == {"NonDeterministicError": 1}

    # The names of these histograms end with the suffix of their count.
    assert scrape.sum("history_count_count", namespace="default") == scrape.sum("history_count") == 2
    assert scrape.sum("state_transition_count_count", namespace="default") == scrape.sum("state_transition_count") > 20

    for name, count in {"workflow_failed": 1, "workflow_terminate": 1, "workflow_schedule_to_close_latency_count": 2}.items():
        assert scrape.sum(name, operation="CompletionStats", **of_queue) == count, name


@contextmanager
def measured(*flags: str) -> Iterator[tuple[Script, int]]:
    """A server, its script and its metrics port."""
    port = free_port()
    with Server("--metrics-port", str(port), *flags) as server, script_at(server.address) as script:
        yield script, port


def test_each_end_is_counted_once_and_not_again_after_a_crash(tmp_path: Path) -> None:
    port = free_port()
    with Server("--metrics-port", str(port), data_dir=tmp_path / "data") as server:
        with script_at(server.address) as script:
            run_activities(script)
            fail_workflow_tasks(script)
        scrape = Scrape(port)
        check_counts(scrape, "night-jobs")
        assert scrape.sum("shardinfo_scheduled_queue_lag_count", task_category="timer") >= 4

        # These are as earlier releases have shown them.
        assert set(scrape.by("namespace", "service_requests", service_name="history")) == {"all"}
        assert scrape.by("service_name", "restarts") == {"server": 1}
        created = {"operation": "CreateWorkflowExecution", "service_name": "history"}
        assert scrape.series("persistence_requests", **created) == [(created, 2)]
        assert all(set(labels) == {"operation", "service_name"} for labels, _ in scrape.series("task_requests"))
        assert scrape.sum("service_latency_bucket", le="25") > 0

        server.kill()
        server.start()
        with script_at(server.address) as script:
            script.terminate(script.start())
        scrape = Scrape(port)
        assert scrape.sum("mainstay_apply_entries_total") > 30, "the log was replayed"
        assert scrape.sum("workflow_terminate") == 1
        for name in ("workflow_failed", "activity_task_fail", "activity_success", "failed_workflow_tasks"):
            assert scrape.sum(name) == 0, name


class FewShards(Nodes):
    variables = (("MAINSTAY_SHARDS", "3"), ("MAINSTAY_METRICS_LABELS", "temporal"))


def test_three_nodes_count_each_end_once(tmp_path: Path) -> None:
    nodes = FewShards(3, tmp_path)
    ports = [free_port() for _ in nodes.servers]
    for server, port in zip(nodes.servers, ports, strict=True):
        server._command += ["--metrics-port", str(port)]
    try:
        nodes.start()
        # What a leader commits as it hands its shard over may not be counted.
        until(lambda: all(Scrape(port).sum("numshards_gauge") == 1 for port in ports), within_s=60)
        with script_at(nodes.servers[0].address) as script:
            until(lambda: script.call("DescribeNamespace"), within_s=60, ignoring=grpc.RpcError)
            run_activities(script)
        with script_at(nodes.servers[1].address) as script:
            fail_workflow_tasks(script)
        scrape = Scrape(*ports)
        check_counts(scrape, "night_jobs")
        assert scrape.sum("persistence_requests", operation="CreateWorkflowExecution", namespace="default") == 2
        assert scrape.sum("task_requests", operation="TimerActiveTaskActivityTimeout", namespace="default") >= 4
    finally:
        nodes.kill()


ALERTS = {
    "WorkflowFails": 'sum by (workflowType) (increase(workflow_failed{namespace="default", taskqueue="night_jobs"}[5m])) > 0',
    "ActivityRetries": 'sum(rate(activity_task_fail{taskqueue="night_jobs"}[5m])) > sum(rate(activity_fail{taskqueue="night_jobs"}[5m]))',
    "ActivityFails": 'sum(rate(activity_fail[5m])) / sum(rate(activity_success[5m])) > 0.1',
    "HeartbeatIsMissed": 'increase(activity_task_timeout{timeout_type="Heartbeat", activityType="silent"}[5m]) > 0',
    "ActivityIsSlow": 'activity_schedule_to_close_latency_bucket{le="0.2"} < ignoring (le) activity_schedule_to_close_latency_count',
    "WorkflowIsStuck": 'sum(rate(failed_workflow_tasks{failure="NonDeterministicError"}[5m])) > 0',
    "TaskWaits": 'sum(approximate_backlog_count{service_name="matching", taskqueue="no_workers"}) > 0',
}


def test_a_real_prometheus_fires_alerts_that_were_written_for_temporal(tmp_path: Path) -> None:
    prometheus = Prometheus(tmp_path)
    rules = tmp_path / "rules.yml"
    alerts = [{"alert": name, "expr": query, "labels": {"severity": "critical"}} for name, query in ALERTS.items()]
    rules.write_text(json.dumps({"groups": [{"name": "temporal", "rules": alerts}]}))

    with measured("--metrics-labels", "temporal") as (script, port), prometheus.scraping([port], rules=rules):
        asyncio.run(prometheus.await_scrapes())
        assert prometheus.alerts() == set()

        # A rate needs a sample from before the event, so everything happens twice. The first round lasts several scrapes.
        for _ in range(2):
            fail_workflow_tasks(script)
            run_activities(script)
        script.start("no.workers")
        until(prometheus.has_fired, lambda fired: fired == set(ALERTS))


def test_names_that_temporal_spells_alike_share_their_series() -> None:
    with measured("--metrics-labels", "temporal") as (script, port):
        first, *others = [script.start(queue, "Night.ly") for queue in ("größe-1", "gr__e_1", "gr__e 1")]
        of_queue = {"taskqueue": "gr__e_1", "task_type": "Workflow"}
        until(lambda: Scrape(port).sum("approximate_backlog_count", **of_queue) == 3)
        script.terminate(first)
        assert Scrape(port).sum("approximate_backlog_count", **of_queue) == 2

        for execution in others:
            script.terminate(execution)
        scrape = Scrape(port)
        [(labels, count)] = scrape.series("workflow_terminate")
        assert (labels["taskqueue"], labels["workflowType"], count) == ("gr__e_1", "Night_ly", 3)
        assert scrape.sum("approximate_backlog_count", **of_queue) == 0
        assert scrape.by("namespace", "service_requests", service_name="history", operation="StartWorkflowExecution") == {"default": 3}
        assert scrape.sum("restarts", service_name="history") == 1


@pytest.mark.parametrize(("style", "reads", "poll", "late_match"), [
    ("mainstay", {"GetWorkflowExecutionHistory": 3}, "PollWorkflowTaskQueue", "TaskQueueMgr"),
    ("temporal", {"GetWorkflowExecutionHistory": 1, "PollWorkflowExecutionHistory": 2}, "TaskQueueMgr", "PollWorkflowTaskQueue"),
])
def test_each_style_has_its_operations(style: str, reads: dict[str, int], poll: str, late_match: str) -> None:
    with measured("--metrics-labels", style) as (script, port):
        execution = script.start()
        script.workflow_task()
        for waits in (False, True, True):
            script.call("GetWorkflowExecutionHistory", execution=execution, wait_new_event=waits)

        scrape = Scrape(port)
        calls = scrape.by("operation", "service_latency_count", service_name="frontend")
        assert {operation: count for operation, count in calls.items() if "History" in operation} == reads
        assert scrape.by("operation", "poll_success") == {poll: 1}
        assert scrape.by("operation", "asyncmatch_latency_count") == {late_match: 1}


def test_many_task_queues_do_not_take_the_labels_of_types() -> None:
    with measured() as (script, port):
        for number in range(210):
            script.terminate(script.start(f"worker-{number}"))
        script.terminate(script.start("late", "Late"))

        scrape = Scrape(port)
        assert len(scrape.series("workflow_terminate")) == 202
        assert scrape.by("workflowType", "workflow_terminate", taskqueue="__other__", namespace="default") == {"Nightly": 10, "Late": 1}
        assert len(scrape.series("workflow_schedule_to_close_latency_count")) == 52
        assert scrape.by("workflowType", "workflow_schedule_to_close_latency_count") == {"Nightly": 210, "Late": 1}


def test_the_series_of_activities_stop_growing() -> None:
    with measured() as (script, port):
        def end_activity(name: str, queue: str = QUEUE) -> None:
            script.call("StartActivityExecution", activity_id=name, activity_type={"name": name}, task_queue={"name": queue},
                        start_to_close_timeout=MINUTE, request_id=str(uuid.uuid4()))
            script.call("RequestCancelActivityExecution", activity_id=name, request_id="cancel")

        for number in range(310):
            end_activity(f"type-{number}")
        end_activity("type-0", "late")

        scrape = Scrape(port)
        assert len(scrape.series("activity_cancel")) == 302
        assert scrape.by("activityType", "activity_cancel", taskqueue="__other__") == {"__other__": 10, "type-0": 1}
        assert len(scrape.series("activity_schedule_to_close_latency_count")) == 27
        assert scrape.sum("activity_schedule_to_close_latency_count") == 311


def test_the_series_of_namespaces_stop_growing() -> None:
    with measured("--metrics-labels", "temporal") as (script, port):
        for number in range(105):
            script.namespace = f"team-{number}"
            script.call("RegisterNamespace", workflow_execution_retention_period=timedelta(days=1))
            script.start()

        scrape = Scrape(port)
        created = {"operation": "CreateWorkflowExecution"}
        assert scrape.sum("persistence_requests", **created) == 105
        assert len(scrape.series("persistence_requests", **created)) <= 101
        assert len(scrape.series("persistence_latency_count", **created)) <= 21
        assert scrape.sum("persistence_requests", **created, namespace="team_0") == 1


def test_standalone_activities_are_counted() -> None:
    with measured() as (script, port):
        def start(name: str) -> None:
            script.call("StartActivityExecution", activity_id=name, activity_type={"name": name}, task_queue={"name": QUEUE},
                        start_to_close_timeout=MINUTE, retry_policy={"initial_interval": timedelta(milliseconds=10)}, request_id=name)

        start("flaky")
        script.fail_attempt()
        script.call("RespondActivityTaskCompleted", task_token=script.attempt())
        start("canceled")
        script.call("RequestCancelActivityExecution", activity_id="canceled", request_id="cancel")
        start("terminated")
        for _ in range(2):
            script.call("TerminateActivityExecution", activity_id="terminated", request_id="terminate")

        scrape = Scrape(port)
        counted = {"activity_task_fail": "flaky", "activity_success": "flaky", "activity_cancel": "canceled", "activity_terminate": "terminated"}
        for name, activity in counted.items():
            assert scrape.by("activityType", name, workflowType="__temporal_standalone_activity__", taskqueue=QUEUE) == {activity: 1}
        assert scrape.sum("task_schedule_to_start_latency_count", task_type="Activity") == 2


def test_a_limit_of_pending_work_has_its_counter() -> None:
    with measured() as (script, port):
        script.start()
        with pytest.raises(grpc.RpcError):
            script.decide(*(schedule(f"activity-{number}") for number in range(2001)))

        scrape = Scrape(port)
        assert scrape.sum("wf_too_many_pending_activities", namespace="default") == 1
        assert scrape.by("failure", "failed_workflow_tasks") == {"PendingActivitiesLimitExceeded": 1}


def test_a_migration_does_not_count_old_failures_again() -> None:
    port = free_port()
    with Server() as source, script_at(source.address) as script, Server("--metrics-port", str(port)) as target:
        execution = script.start()
        script.decide(command("fail_workflow_execution", failure={"message": "long ago"}))
        done(mainstay("migrate", "--from", source.address, "--address", target.address, "-n", "default", "--prepare"))

        with script_at(target.address) as at_target:
            copy = at_target.call("DescribeWorkflowExecution", execution=execution).workflow_execution_info
        assert copy.status == WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_FAILED
        assert Scrape(port).sum("workflow_failed") == 0
