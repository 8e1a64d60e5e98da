"""What keys of Temporal's dynamic configuration do on a running server, where no other test shows it.

`evidence.txt` beside `decisions.txt` names a test for each key that `config check` calls obeyed. The tests here change the file of one
server while it runs, since that verdict also promises that a change needs no restart. A key that can differ between namespaces is set
for one namespace.
"""

import json
import signal
import socket
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from google.protobuf.message import Message
from support import Server, free_port, until
from support.server import KEEPS_CONNECTIONS
from temporalio.api.enums.v1 import EventType, WorkerDeploymentVersionStatus
from temporalio.api.workflowservice.v1 import WorkflowServiceStub
from wire_calls import Deployment, Run, Wire, WireError, states, wire_to
from wire_calls import commands as c

HOUR = 3_600
DEFAULT = {"namespace": "default"}
ATTRIBUTES = ("A", "B", "C")


@dataclass
class Configurable:
    server: Server
    file: Path
    metrics_port: int
    reloads: int = 0

    def set(self, settings: dict[str, object], constraints: dict[str, str] | None = None) -> None:
        """Replaces all values, and waits until they apply."""
        self.reloads += 1
        values = {key: [{"value": value, "constraints": constraints or {}}] for key, value in settings.items()}
        # The server publishes this value last, and shows it in the description of a namespace.
        marker = self.reloads % 2 == 1
        values.setdefault("frontend.WorkflowPauseEnabled", []).append({"value": marker, "constraints": {"namespace": "other"}})
        self.file.with_suffix(".new").write_text(json.dumps(values))
        self.file.with_suffix(".new").replace(self.file)

        self.server.process.send_signal(signal.SIGHUP)
        with wire_to(self.server) as w:
            until(lambda: w.quiet("DescribeNamespace", namespace="other").namespace_info.capabilities.workflow_pause == marker)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Configurable]:
    folder, metrics_port = tmp_path_factory.mktemp("obeyed"), free_port()
    (file := folder / "dynamic.yaml").touch()
    flags = [*KEEPS_CONNECTIONS, "--dynamic-config-file", str(file), "--namespace", "other", "--metrics-port", str(metrics_port),
             "--http-port", str(free_port()), *(f"--search-attribute={name}=Keyword" for name in ATTRIBUTES)]
    with Server(*flags, log=folder / "log") as server:
        yield Configurable(server, file, metrics_port)


@pytest.fixture
def config(running: Configurable) -> Configurable:
    running.set({})
    return running


@pytest.fixture
def w(config: Configurable) -> Iterator[Wire]:
    with wire_to(config.server) as wire:
        yield wire


def move_to_new_namespace(w: Wire) -> dict[str, str]:
    """Returns the constraint for that namespace."""
    w.namespace = w.id("ns")
    w.quiet("RegisterNamespace", namespace=w.namespace, workflow_execution_retention_period=24 * HOUR)
    return {"namespace": w.namespace}


def refusal(answer: Message | WireError) -> str:
    """The text of an error, or nothing if the call succeeded."""
    return answer.message if isinstance(answer, WireError) else ""


def fresh() -> str:
    return uuid.uuid4().hex


def capabilities(w: Wire) -> Message:
    return w.quiet("DescribeNamespace", namespace=w.namespace).namespace_info.capabilities


def start_operation(w: Wire) -> Message | WireError:
    """Starts a standalone Nexus operation that no worker handles."""
    id = fresh()
    w.at_end("TerminateNexusOperationExecution", operation_id=id)
    return w.call("StartNexusOperationExecution", operation_id=id, endpoint=w.endpoint(f"e{id}"), service="s", operation="o", may_fail=True)


# -- keys that can be set ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("key", "value", "attributes", "said"), [
    ("frontend.searchAttributesNumberOfKeysLimit", 2, dict.fromkeys(ATTRIBUTES, "x"), "exceeds limit 2"),
    ("frontend.searchAttributesTotalSizeLimit", 200, dict.fromkeys(ATTRIBUTES, "x" * 80), "limit 200"),
    ("frontend.searchAttributesSizeOfValueLimit", 50, {"A": "x" * 80}, "limit 50"),
])
def test_limits_of_search_attributes(config: Configurable, w: Wire, key: str, value: int, attributes: dict[str, str], said: str) -> None:
    w.start(fresh(), search_attributes={"indexed_fields": attributes})
    config.set({key: value}, DEFAULT)
    assert said in refusal(w.start(fresh(), search_attributes={"indexed_fields": attributes}, may_fail=True))
    w.start(fresh(), search_attributes={"indexed_fields": {"A": "x"}})


@pytest.mark.parametrize(("key", "field"), [("limit.userMetadataSummarySize", "summary"), ("limit.userMetadataDetailsSize", "details")])
def test_limits_of_user_metadata(config: Configurable, w: Wire, key: str, field: str) -> None:
    def is_accepted(size: int) -> bool:
        return not refusal(w.start_activity(fresh(), user_metadata={field: "x" * size}, may_fail=True))

    assert not is_accepted(30_000)
    config.set({key: 40_000}, DEFAULT)
    assert [is_accepted(30_000), is_accepted(41_000)] == [True, False]


def test_size_at_which_continue_as_new_is_suggested(config: Configurable, w: Wire) -> None:
    def is_suggested(size: int) -> bool:
        run = w.start(fresh(), input=["x" * size], workflow_task_timeout=120)
        task = w.poll_workflow()
        assert task.workflow_execution.run_id == run.run_id

        # An open task would time out on a slow machine, and the next poll would get it again.
        w.terminate(run)
        return task.history.events[-1].workflow_task_started_event_attributes.suggest_continue_as_new

    assert not is_suggested(6_000)
    config.set({"limit.historySize.suggestContinueAsNew": 5_000}, DEFAULT)
    assert [is_suggested(1_000), is_suggested(6_000)] == [False, True]


def test_shortest_retention(config: Configurable, w: Wire) -> None:
    def is_accepted(seconds: int) -> bool:
        return not refusal(w.call("RegisterNamespace", namespace=fresh(), workflow_execution_retention_period=seconds, may_fail=True))

    assert not is_accepted(600)
    config.set({"system.namespaceMinRetentionLocal": "5m"})
    assert [is_accepted(600), is_accepted(200)] == [True, False]


def test_batch_jobs_at_once(config: Configurable, w: Wire) -> None:
    def start_slow_job() -> str:
        job = fresh()
        w.at_end("StopBatchOperation", job_id=job, reason="done")
        return refusal(w.call("StartBatchOperation", job_id=job, reason="why", executions=[{"workflow_id": f"w{n}"} for n in range(300)],
                              max_operations_per_second=1, termination_operation={}, may_fail=True))

    namespace = move_to_new_namespace(w)
    assert [bool(start_slow_job()) for _ in range(2)] == [False, True]
    config.set({"frontend.MaxConcurrentBatchOperationPerNamespace": 3}, namespace)
    assert [bool(start_slow_job()) for _ in range(3)] == [False, False, True]


def test_standalone_activities_can_be_switched_off(config: Configurable, w: Wire) -> None:
    w.start_activity()
    config.set({"activity.enableStandalone": False}, DEFAULT)
    assert w.start_activity("b", may_fail=True).code == "UNIMPLEMENTED"
    assert not capabilities(w).standalone_activities


def test_eager_tasks_can_be_switched_off(config: Configurable, w: Wire) -> None:
    def eager_tasks() -> tuple[bool, bool, bool]:
        started = w.call("StartWorkflowExecution", **w.start_request(fresh(), request_eager_execution=True))
        is_eager = started.HasField("eager_workflow_task")
        task = started.eager_workflow_task if is_eager else w.poll_workflow()
        completed = w.complete(task, w.activity(request_eager_execution=True))
        return is_eager, capabilities(w).eager_workflow_start, bool(completed.activity_tasks)

    assert eager_tasks() == (True, True, True)
    config.set({"system.enableEagerWorkflowStart": False}, DEFAULT)
    assert eager_tasks() == (False, False, True)
    config.set({"system.enableActivityEagerExecution": False}, DEFAULT)
    assert eager_tasks() == (True, True, False)


def test_updates_can_be_switched_off(config: Configurable, w: Wire) -> None:
    assert capabilities(w).sync_update
    config.set({"frontend.enableUpdateWorkflowExecution": False}, DEFAULT)
    assert w.update(w.start(), may_fail=True).code == "PERMISSION_DENIED"
    assert not capabilities(w).sync_update


def test_schedules_can_be_switched_off(config: Configurable, w: Wire) -> None:
    def are_supported() -> bool:
        return w.quiet("DescribeNamespace", namespace="default").namespace_info.supports_schedules

    assert are_supported() and not refusal(w.expect_error("ListSchedules"))
    config.set({"frontend.enableSchedules": False}, DEFAULT)
    assert not are_supported() and w.expect_error("ListSchedules").code == "PERMISSION_DENIED"


@pytest.mark.parametrize("key", ["system.workflowTimeSkippingEnabled", "frontend.WorkflowTimeSkippingEnabled"])
def test_time_skipping(config: Configurable, w: Wire, key: str) -> None:
    # A development server has it on by default, under one of these names.
    config.set({key: False})
    assert "not enabled" in refusal(w.start(time_skipping_config={"enabled": True}, may_fail=True))
    config.set({key: True}, DEFAULT)
    run = w.start(time_skipping_config={"enabled": True})
    w.turn(c.start_timer(seconds=HOUR))
    assert w.await_event(run, "TIMER_FIRED", timeout=30)


@pytest.mark.parametrize("key", ["system.timeSkippingMaxSkipPerSession", "frontend.WorkflowTimeSkippingMaxSkipPerSession"])
def test_skips_of_a_session(config: Configurable, w: Wire, key: str) -> None:
    config.set({key: 2}, DEFAULT)
    run = w.start(time_skipping_config={"enabled": True})
    w.turn(*(c.start_timer(f"t{n}", n * HOUR) for n in (1, 2, 3)))
    w.turn()
    w.turn()
    assert w.no_workflow_task() is None
    assert sum(event.event_type == EventType.EVENT_TYPE_TIMER_FIRED for event in w.events(run)) == 2


@pytest.mark.parametrize("key", ["callback.allowedAddresses", "component.callbacks.allowedAddresses", "chasm.callback.allowedAddresses"])
def test_allowed_addresses_of_callbacks(config: Configurable, w: Wire, key: str) -> None:
    outside = w.outside()
    callbacks = [{"nexus": {"url": outside.url}}]
    assert refusal(w.start(completion_callbacks=callbacks, may_fail=True))
    config.set({key: [{"Pattern": outside.address, "AllowInsecure": False}]})
    assert refusal(w.start(completion_callbacks=callbacks, may_fail=True))

    config.set({key: [{"Pattern": outside.address, "AllowInsecure": True}]})
    w.start(completion_callbacks=callbacks)
    w.turn(c.complete("done"))
    (call := outside.take()).answer()
    assert call.body == b'"done"'


@pytest.mark.parametrize(("template_key", "switch"), [
    ("component.nexusoperations.callback.endpoint.template", "component.nexusoperations.useSystemCallbackURL"),
    ("nexusoperation.callback.endpoint.template", "nexusoperation.useSystemCallbackURL"),
])
def test_url_for_the_result_of_an_operation(config: Configurable, w: Wire, template_key: str, switch: str) -> None:
    def callback_url() -> str:
        w.start(fresh())
        w.turn(w.operation())
        task = w.poll_nexus()
        w.start_nexus(task)
        w.turn()
        return task.request.start_operation.callback

    origin = w.outside().url
    template = {template_key: origin + "/{{.NamespaceName}}/results"}
    config.set(template)
    assert callback_url() == "temporal://system"
    config.set(template | {switch: False})
    assert callback_url() == f"{origin}/default/results"


@pytest.mark.parametrize("key", ["component.nexusoperations.limit.operation.concurrency", "nexusoperation.limit.operation.concurrency",
                                 "nexusoperation.limit.operation.concurrencyPerWorkflow.max"])
def test_pending_operations_of_a_run(config: Configurable, w: Wire, key: str) -> None:
    config.set({key: 35})
    run = w.start()
    w.turn(*(w.operation() for _ in range(35)))
    w.signal(run)
    assert "limit of 35" in refusal(w.complete(w.poll_workflow(), w.operation(), may_fail=True))


@pytest.mark.parametrize("key", ["component.nexusoperations.limit.scheduleToCloseTimeout", "nexusoperation.limit.scheduleToCloseTimeout"])
def test_longest_timeout_of_an_operation(config: Configurable, w: Wire, key: str) -> None:
    config.set({key: "1h"}, DEFAULT)
    run = w.start()
    w.turn(w.operation(schedule_to_close_timeout=60), w.operation(schedule_to_close_timeout=2 * HOUR))
    assert sorted(operation.schedule_to_close_timeout.seconds for operation in w.describe(run).pending_nexus_operations) == [60, HOUR]


def test_standalone_operations_can_be_switched_on(config: Configurable, w: Wire) -> None:
    config.set({"nexusoperation.enableStandalone": False})
    assert start_operation(w).code == "UNIMPLEMENTED"
    config.set({"nexusoperation.enableStandalone": True})
    assert start_operation(w).run_id


@pytest.mark.parametrize("key", ["frontend.WorkerCommandsEnabled", "system.enableCancelActivityWorkerCommand"])
def test_cancellations_are_pushed_to_workers(config: Configurable, w: Wire, key: str) -> None:
    assert not capabilities(w).worker_commands
    config.set({key: True}, DEFAULT)
    assert capabilities(w).worker_commands

    run, control = w.start(), w.id("control")
    w.turn(w.activity(start_to_close_timeout=60))
    activity = w.poll_activity(worker_instance_key=w.id("worker"), worker_control_task_queue=control)
    w.terminate(run)
    assert activity.task_token in w.poll_nexus({"name": control, "kind": "WORKER_COMMANDS"}).request.start_operation.payload.data


def test_workflows_can_be_paused(config: Configurable, w: Wire) -> None:
    run = w.start()
    assert states.pause(w, run, may_fail=True).code == "UNIMPLEMENTED"
    config.set({"frontend.WorkflowPauseEnabled": True}, DEFAULT)
    states.pause(w, run)
    assert w.no_workflow_task() is None


def test_signals_can_be_listed_by_their_request_ids(config: Configurable, w: Wire) -> None:
    def is_listed() -> bool:
        run, request_id = w.start(fresh()), w.request_id()
        w.signal(run, request_id=request_id)
        return request_id in w.describe(run).workflow_extended_info.request_id_infos

    assert not is_listed()
    config.set({"history.enableCHASMSignalBacklinks": True}, DEFAULT)
    assert is_listed()


def test_callbacks_of_updates(config: Configurable, w: Wire) -> None:
    outside, run = w.outside(), w.start()
    w.turn()
    update = w.update_request(run, wait="ACCEPTED")
    update["request"].update(request_id=fresh(), completion_callbacks=[{"nexus": {"url": outside.url}}])
    allowed = {"callback.allowedAddresses": [{"Pattern": outside.address, "AllowInsecure": True}]}
    config.set(allowed)
    assert "history.enableUpdateCallbacks" in refusal(w.expect_error("UpdateWorkflowExecution", **update))

    config.set(allowed | {"history.enableUpdateCallbacks": True})
    sent = w.begin("UpdateWorkflowExecution", timeout=60, **update)
    task = w.poll_workflow()
    w.complete(task, messages=[c.accept(task.messages[0])])
    sent.result()
    assert len(w.describe(run).callbacks) == 1


def test_callbacks_of_standalone_activities(config: Configurable, w: Wire) -> None:
    outside = w.outside()
    allowed = {"callback.allowedAddresses": [{"Pattern": outside.address, "AllowInsecure": True}]}
    callbacks = [{"nexus": {"url": outside.url}}]
    config.set(allowed)
    assert refusal(w.start_activity(completion_callbacks=callbacks, may_fail=True))

    config.set(allowed | {"activity.enableCallbacks": True})
    w.start_activity(completion_callbacks=callbacks)
    w.complete_activity(w.poll_activity(), "done")
    (call := outside.take()).answer()
    assert call.body == b'"done"'


def test_workflows_can_signal_with_start(config: Configurable, w: Wire) -> None:
    service = "temporal.api.workflowservice.v1"
    request = c.message(f"{service}.SignalWithStartWorkflowExecutionRequest",
                        {"workflow_id": w.id("other"), "workflow_type": "T", "task_queue": w.id("other"), "signal_name": "s"})
    payload = c.message("temporal.api.common.v1.Payload", {"data": request.SerializeToString()})
    payload.metadata.update(encoding=b"binary/protobuf", messageType=request.DESCRIPTOR.full_name.encode())
    command = w.operation(payload, operation="SignalWithStartWorkflowExecution", endpoint="__temporal_system", service=f"{service}.WorkflowService")

    w.start("refused", task_queue=w.id("refused"))
    assert refusal(w.complete(w.poll_workflow(w.id("refused")), command, may_fail=True))

    config.set({"history.enableSignalWithStartFromWorkflow": True})
    run = w.start()
    w.turn(command)
    assert w.await_event(run, "NEXUS_OPERATION_COMPLETED")


def test_workflow_rules_can_be_switched_on(config: Configurable, w: Wire) -> None:
    assert w.expect_error("ListWorkflowRules").code == "UNIMPLEMENTED"
    config.set({"frontend.workflowRulesAPIsEnabled": True}, DEFAULT)
    assert not refusal(w.expect_error("ListWorkflowRules"))


def test_namespaces_can_be_protected(config: Configurable, w: Wire) -> None:
    move_to_new_namespace(w)
    config.set({"worker.protectedNamespaces": [w.namespace]})
    assert "protected from deletion" in refusal(w.expect_error("DeleteNamespace", namespace=w.namespace))
    config.set({})
    assert w.call("DeleteNamespace", namespace=w.namespace).deleted_namespace


def test_batch_jobs_can_be_switched_off(config: Configurable, w: Wire) -> None:
    assert not refusal(w.expect_error("ListBatchOperations"))
    config.set({"frontend.enableBatcher": False}, DEFAULT)
    assert w.expect_error("ListBatchOperations").code == "PERMISSION_DENIED"


def test_queries_can_be_switched_off(config: Configurable, w: Wire) -> None:
    run = w.start()
    w.turn()
    query = w.begin_query(run)
    w.answer_query(w.poll_workflow(), "answer")
    assert not refusal(query.result())

    config.set({"system.disallowQuery": True}, DEFAULT)
    assert w.begin_query(run).result().code == "INVALID_ARGUMENT"


def test_number_of_priorities(config: Configurable, w: Wire) -> None:
    # With the default of five levels, 9 and 7 would be equal, and a task without a priority would come before 4.
    config.set({"matching.priorityLevels": 10})
    w.start()
    w.turn(*(w.activity(str(key), priority={"priority_key": key}) for key in (9, 7, 0, 4)))
    assert [w.poll_activity().activity_id for _ in range(4)] == ["4", "0", "7", "9"]


def test_how_long_pollers_are_described(config: Configurable, w: Wire) -> None:
    def pollers() -> int:
        return len(w.quiet("DescribeTaskQueue", task_queue=w.tq).pollers)

    w.start()
    w.turn()
    assert pollers()
    config.set({"matching.PollerHistoryTTL": "1s"})
    until(lambda: not pollers())


def test_default_timeout_of_workflow_tasks(config: Configurable, w: Wire) -> None:
    def timeout() -> int:
        return w.describe(w.start(fresh())).execution_config.default_workflow_task_timeout.seconds

    assert timeout() == 10
    config.set({"history.defaultWorkflowTaskTimeout": "60s"}, DEFAULT)
    assert timeout() == 60


def test_headers_can_be_hidden_from_handlers(config: Configurable, w: Wire) -> None:
    def shown_headers() -> list[str]:
        w.start(fresh())
        w.turn(w.operation(nexus_header={"x-secret-a": "1", "x-open": "2"}))
        task = w.poll_nexus()
        w.start_nexus(task)
        w.turn()
        return sorted(name for name in task.request.header if name.startswith("x-"))

    assert shown_headers() == ["x-open", "x-secret-a"]
    config.set({"frontend.nexusRequestHeadersBlacklist": ["x-secret-*"]})
    assert shown_headers() == ["x-open"]


@pytest.mark.parametrize("key", ["frontend.namespaceRPS", "frontend.globalNamespaceRPS"])
def test_rate_of_calls(config: Configurable, w: Wire, key: str) -> None:
    def codes() -> set[str]:
        return {getattr(w.expect_error("DescribeTaskQueue", task_queue=w.tq), "code", "OK") for _ in range(50)}

    namespace = move_to_new_namespace(w)
    assert codes() == {"OK"}
    config.set({key: 1}, namespace)
    assert codes() == {"OK", "RESOURCE_EXHAUSTED"}


def test_worker_deployments_can_be_switched_off(config: Configurable, w: Wire) -> None:
    deployment = Deployment(w, "1", types=("WORKFLOW",))
    config.set({"system.enableDeploymentVersions": False})
    assert deployment.describe(may_fail=True).code == "PERMISSION_DENIED"
    assert w.expect_error("ListWorkerDeployments").code == "PERMISSION_DENIED"


def test_rate_of_describing_deployments(config: Configurable, w: Wire) -> None:
    deployment = Deployment(w, "1", types=("WORKFLOW",))

    def codes() -> set[str]:
        return {getattr(deployment.describe(may_fail=True), "code", "OK") for _ in range(100)}

    assert codes() == {"OK"}
    config.set({"frontend.globalNamespaceWorkerDeploymentReadRPS": 1}, DEFAULT)
    assert "RESOURCE_EXHAUSTED" in codes()


@pytest.mark.parametrize(("key", "varying"), [
    ("matching.maxDeployments", ["deployment", "queue"]),
    ("matching.maxVersionsInDeployment", ["build", "queue"]),
    ("matching.maxTaskQueuesInDeploymentVersion", ["queue"]),
    ("matching.maxVersionsInTaskQueue", ["deployment"]),
])
def test_limits_of_worker_deployments(config: Configurable, w: Wire, key: str, varying: list[str]) -> None:
    def is_registered(number: int) -> bool:
        names = {part: f"{part}{number if part in varying else ''}" for part in ("deployment", "build", "queue")}
        version = {"deployment_name": names["deployment"], "build_id": names["build"]}
        poll = w.begin("PollWorkflowTaskQueue", task_queue=names["queue"], timeout=60,
                       deployment_options={**version, "worker_versioning_mode": "VERSIONED"})

        def has_queue() -> bool:
            described = w.quiet("DescribeWorkerDeploymentVersion", deployment_version=version)
            return names["queue"] in [queue.name for queue in described.worker_deployment_version_info.task_queue_infos]

        until(lambda: poll.done() or has_queue(), ignoring=WireError)
        assert not poll.done() or poll.result().code == "RESOURCE_EXHAUSTED"
        return not poll.done()

    move_to_new_namespace(w)
    config.set({key: 2})
    assert [is_registered(number) for number in (1, 2, 3)] == [True, True, False]
    config.set({key: 3})
    assert is_registered(3)


def test_when_the_drainage_of_a_version_is_checked(config: Configurable, w: Wire) -> None:
    grace, interval = "matching.wv.VersionDrainageStatusVisibilityGracePeriod", "matching.wv.VersionDrainageStatusRefreshInterval"

    def replaced_version(name: str, with_a_run: bool) -> tuple[Callable[[], Message], Run | None]:
        deployment = Deployment(w, "1", "2", name=name, types=("WORKFLOW",), queues=[w.id(name)])
        deployment.current("1")
        run = w.start(name, task_queue=w.id(name)) if with_a_run else None
        if run:
            deployment["1"].turn(queue=w.id(name))
        deployment.current("2")
        return lambda: deployment.describe_version("1").worker_deployment_version_info, run

    def is_drained(info: Message) -> bool:
        return info.status == WorkerDeploymentVersionStatus.WORKER_DEPLOYMENT_VERSION_STATUS_DRAINED

    # Both default to three minutes, which no wait here reaches.
    config.set({grace: "1s"})
    until(replaced_version("idle", with_a_run=False)[0], is_drained)

    config.set({grace: "1s", interval: "1s"})
    describe, run = replaced_version("busy", with_a_run=True)
    until(describe, lambda info: info.drainage_info.last_checked_time.seconds > info.drainage_info.last_changed_time.seconds)
    assert not is_drained(describe())
    w.terminate(run)
    until(describe, is_drained)


# -- keys with one fixed value ---------------------------------------------------------------------------------------------------


def test_default_retry_policy(w: Wire) -> None:
    run = w.start(retry_policy={"non_retryable_error_types": ["Fatal"]})
    w.turn(w.activity())
    events = w.events(run)
    for policy in (events[0].workflow_execution_started_event_attributes.retry_policy, w.poll_activity().retry_policy):
        assert (policy.initial_interval.seconds, policy.backoff_coefficient, policy.maximum_interval.seconds, policy.maximum_attempts) == (1, 2, 100, 0)


def test_commands_across_namespaces_are_refused(w: Wire) -> None:
    for command in (c.start_child(w.id("child"), namespace="other"), c.signal_external("w", namespace="other"), c.cancel_external("w", namespace="other")):
        queue = fresh()
        w.start(fresh(), task_queue=queue)
        assert w.complete(w.poll_workflow(queue), command, may_fail=True).code == "NOT_FOUND"


def test_system_attributes_cannot_be_set(w: Wire) -> None:
    assert "WorkflowId" in refusal(w.start(search_attributes={"indexed_fields": {"WorkflowId": "x"}}, may_fail=True))


def test_lists_can_be_ordered(w: Wire) -> None:
    for name in ("b", "c", "a"):
        w.start(name, search_attributes={"indexed_fields": {"A": name}})
    listed = w.quiet("ListWorkflowExecutions", query=f"TaskQueue = '{w.tq}' ORDER BY A").executions
    assert [run.execution.workflow_id for run in listed] == [w.id(name) for name in "abc"]


def test_an_id_can_be_used_again_at_once(w: Wire) -> None:
    runs = set()
    for _ in range(3):
        runs.add((run := w.start()).run_id)
        w.terminate(run)
    assert len(runs) == 3


def test_a_repeated_failure_of_a_task_is_not_dropped(w: Wire) -> None:
    # A failure that was dropped would leave the task to its timeout, which outlasts the poll.
    w.start(workflow_task_timeout=120)
    for attempt in (1, 2, 3):
        task = w.poll_workflow(timeout=30)
        assert task.attempt == attempt
        w.fail_task(task)


def test_a_poll_over_the_rate_limit_is_refused_and_does_not_wait(config: Configurable, w: Wire) -> None:
    namespace = move_to_new_namespace(w)
    config.set({"frontend.namespaceRPS": 1}, namespace)
    polls = [w.begin_poll_workflow(timeout=60) for _ in range(20)]
    assert until(lambda: next(filter(lambda poll: poll.done(), polls), None)).result().code == "RESOURCE_EXHAUSTED"


def test_workers_are_not_enrolled_in_poller_autoscaling(w: Wire) -> None:
    assert capabilities(w).poller_autoscaling and not capabilities(w).poller_autoscaling_auto_enroll


def test_histories_are_not_sent_raw(w: Wire) -> None:
    answer = w.quiet("GetWorkflowExecutionHistory", execution=w.start())
    assert answer.history.events and not answer.raw_history


def test_responses_have_no_trailers_about_their_context(w: Wire) -> None:
    request, _ = w._build("StartWorkflowExecution", w.start_request())
    _, call = WorkflowServiceStub(w.channel).StartWorkflowExecution.with_call(request, timeout=30)
    assert not call.trailing_metadata()


def test_pings_are_answered_on_a_connection_without_calls(config: Configurable) -> None:
    ping, goaway, ack = 6, 7, 1
    with socket.create_connection(("127.0.0.1", config.server.port), timeout=30) as connection, connection.makefile("rb") as received:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0")
        # A server that forbids such pings ends the connection at the third.
        for number in range(6):
            connection.sendall(b"\0\0\x08\x06\0\0\0\0\0" + number.to_bytes(8, "big"))
            while (header := received.read(9))[3:5] != bytes([ping, ack]):
                assert header and header[3] != goaway
                received.read(int.from_bytes(header[:3], "big"))
            assert received.read(8) == number.to_bytes(8, "big")


def test_metrics_name_the_task_queue(config: Configurable, w: Wire) -> None:
    def backlogs() -> list[str]:
        with urllib.request.urlopen(f"http://127.0.0.1:{config.metrics_port}/metrics", timeout=30) as answer:
            return [line for line in answer.read().decode().splitlines() if "approximate_backlog_count{" in line]

    w.start(task_queue="backlogged")
    until(backlogs, lambda lines: any('taskqueue="backlogged"' in line for line in lines))


def test_update_with_start_goes_to_a_new_run_if_the_old_one_closes(w: Wire) -> None:
    old = w.start()
    w.turn()
    start = w.start_request(namespace="default", request_id=w.request_id(), workflow_id_conflict_policy="USE_EXISTING")
    update = {"namespace": "default", **w.update_request(old.any)}
    pending = w.begin("ExecuteMultiOperation", operations=[{"start_workflow": start}, {"update_workflow": update}], timeout=60)
    assert w.poll_workflow().messages
    w.terminate(old)

    task = w.poll_workflow()
    assert task.workflow_execution.run_id != old.run_id
    w.complete(task, messages=[c.accept(task.messages[0]), c.respond(task.messages[0], "done")])
    assert pending.result().responses[1].update_workflow.outcome.success.payloads[0].data == b'"done"'


def test_tasks_are_ordered_by_priority_and_then_fairly(w: Wire) -> None:
    priorities = [*[{"fairness_key": "many"}] * 10, {"fairness_key": "few"}, {"priority_key": 1}]
    w.start()
    w.turn(*(w.activity(str(number), priority=priority) for number, priority in enumerate(priorities)))
    order = [w.poll_activity().activity_id for _ in priorities]
    assert order[0] == "11" and "10" in order[:4], order


def test_activities_can_be_paused(w: Wire) -> None:
    run = w.start()
    w.turn(w.activity())
    w.call("PauseActivity", execution=run, id="a1")
    assert w.no_activity_task() is None
    w.call("UnpauseActivity", execution=run, id="a1")
    assert w.poll_activity().activity_id == "a1"


def test_a_repeated_reset_or_signal_with_start_makes_no_second_run(w: Wire) -> None:
    start = w.start_request(signal_name="s", request_id=w.request_id())
    first = w.call("SignalWithStartWorkflowExecution", **start)
    w.turn(c.complete())
    assert w.call("SignalWithStartWorkflowExecution", **start).run_id == first.run_id

    reset = {"workflow_execution": Run(w.id("wf"), first.run_id), "workflow_task_finish_event_id": 5, "request_id": w.request_id()}
    assert w.call("ResetWorkflowExecution", **reset).run_id == w.call("ResetWorkflowExecution", **reset).run_id


def test_a_repeated_start_answers_its_run_after_another_has_begun(w: Wire) -> None:
    request_id = w.request_id()
    first = w.start(request_id=request_id)
    w.terminate(first)
    assert w.start() != first
    assert w.start(request_id=request_id) == first
