"""What Temporal's functional tests and the tests of its SDKs expect."""

import time
from pathlib import Path

import pytest
from servers import running
from support import until
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import RetryState, TaskQueueType
from wire_calls import Deployment, Wire, wire_to
from wire_calls import commands as c


def test_worker_command_reaches_a_versioned_poller(w: Wire) -> None:
    run, control = w.start(), w.id("control")
    w.turn(w.activity(start_to_close_timeout=60))
    w.poll_activity(worker_instance_key="key", worker_control_task_queue=control)
    w.signal(run)
    w.turn(c.cancel_activity(5))
    options = {"deployment_name": w.id("d"), "build_id": "b", "worker_versioning_mode": "VERSIONED"}
    assert w.poll_nexus({"name": control, "kind": "WORKER_COMMANDS"}, deployment_options=options).request.start_operation.payload.data


def test_large_failure_keeps_what_fits(w: Wire, kind: str) -> None:
    run, failure = w.start(), c.failure("outer", cause=c.failure("inner"))
    failure.stack_trace, failure.cause.stack_trace, failure.encoded_attributes.data = "at", "x" * 5_000, b"sealed"
    w.turn(w.activity())
    w.fail_activity(w.poll_activity(), failure=failure)
    kept = w.describe(run).pending_activities[0].last_failure
    assert (kept.message, kept.cause.stack_trace, len(kept.cause.cause.stack_trace)) == ("Failure exceeds size limit.", "at", 4_006)
    assert kept.cause.encoded_attributes.data == (b"sealed" if kind == "mainstay" else b"")


def test_enhanced_description_of_a_queue_tells_versions_apart(w: Wire) -> None:
    deployment = Deployment(w, "b", types=["WORKFLOW"])
    for number in range(5):
        pinned = {"pinned": {"behavior": "PINNED", "version": deployment.version("b")}}
        w.start(f"wf{number}", versioning_override=pinned if number < 3 else None)
    versions = {"build_ids": [name := f"{deployment.name}:b"], "unversioned": True}

    def shown():
        info = w.quiet("DescribeTaskQueue", task_queue=w.tq, api_mode="ENHANCED", versions=versions, report_stats=True, report_pollers=True)
        of_workflows = {key: it.types_info[TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW] for key, it in info.versions_info.items()}
        return {key: (it.stats.approximate_backlog_count, len(it.pollers)) for key, it in of_workflows.items()}

    until(shown, lambda seen: seen == {name: (3, 1), "": (2, 0)}, within_s=20)


def test_reset_restores_the_start_delay(w: Wire) -> None:
    activity = w.start_activity(start_delay=3_600)
    w.call("UpdateActivityExecutionOptions", **activity, activity_options={"start_delay": 0}, update_mask={"paths": ["start_delay"]})
    w.call("ResetActivityExecution", **activity, restore_original_options=True)
    assert w.no_activity_task() is None


def test_start_delay_is_ignored_for_the_activity_of_a_workflow(w: Wire) -> None:
    run = w.start()
    w.turn(w.activity("a"))
    w.call("UpdateActivityOptions", execution=run, id="a", activity_options={"start_delay": 3_600}, update_mask={"paths": ["start_delay"]})
    assert w.poll_activity().activity_id == "a"


def test_waiting_nexus_tasks_ask_for_more_pollers(w: Wire) -> None:
    w.start()
    w.turn(*[w.operation() for _ in range(20)])
    time.sleep(2)
    assert 1 in [w.poll_nexus().poller_scaling_decision.poll_request_delta_suggestion for _ in range(4)]


@pytest.mark.parametrize("timeout", ["SCHEDULE_TO_START", "SCHEDULE_TO_CLOSE"])
def test_retry_state_of_a_timeout_that_a_worker_reports(w: Wire, timeout: str) -> None:
    run = w.start()
    w.turn(w.activity())
    cause = {"message": "late", "timeout_failure_info": {"timeout_type": timeout}}
    w.call("RespondActivityTaskFailedById", workflow_id=w.id("wf"), activity_id=w.poll_activity().activity_id, failure=cause)
    assert w.await_event(run, "ACTIVITY_TASK_FAILED").activity_task_failed_event_attributes.retry_state == RetryState.RETRY_STATE_TIMEOUT


def test_retry_state_of_a_timeout_after_a_cancellation(w: Wire) -> None:
    run = w.start()
    w.turn(w.activity(schedule_to_close_timeout=4))
    w.poll_activity()
    w.signal(run)
    w.turn(c.cancel_activity(5))
    ended = w.await_event(run, "ACTIVITY_TASK_TIMED_OUT").activity_task_timed_out_event_attributes
    assert (ended.retry_state, ended.failure.message) == (RetryState.RETRY_STATE_CANCEL_REQUESTED, "activity ScheduleToClose timeout")


def test_cancellation_of_an_operation_is_shown_before_its_start(w: Wire) -> None:
    run = w.start()
    w.turn(w.operation())
    w.signal(run)
    w.turn(w.cancel_operation(5))
    operation = w.describe(run).pending_nexus_operations[0]
    assert operation.HasField("cancellation_info") and not operation.cancellation_info.ListFields()


def test_running_standalone_operation_has_a_duration(w: Wire) -> None:
    w.call("StartNexusOperationExecution", operation_id=w.id("op"), endpoint=w.endpoint(), service="svc", operation="op", schedule_to_close_timeout=20)
    assert w.call("DescribeNexusOperationExecution", operation_id=w.id("op")).info.HasField("execution_duration")


def test_endpoint_url_without_a_scheme(w: Wire) -> None:
    refused = w.expect_error("CreateNexusEndpoint", spec={"name": w.id("ep"), "target": {"external": {"url": "-http://127.0.0.1"}}})
    assert refused.message.startswith("invalid target URL: parse")


def test_signal_backlinks_follow_a_buffered_signal(w: Wire) -> None:
    run, task, request_id = w.start(), w.poll_workflow(), w.request_id()
    w.signal(run, request_id=request_id)
    assert w.describe(run).workflow_extended_info.request_id_infos[request_id].buffered
    w.complete(task)
    assert w.describe(run).workflow_extended_info.request_id_infos[request_id].event_id == 5


def test_search_attribute_keeps_the_type_of_its_client(w: Wire) -> None:
    value = Payload(metadata={"encoding": b"json/plain", "type": b"Keyword"}, data=f'"about {w.token}"'.encode())
    run = w.start(search_attributes={"indexed_fields": {"Note": value}})
    w.turn(c.upsert_search_attributes(Note=value))
    started, *_, upserted = w.events(run)
    shown = [started.workflow_execution_started_event_attributes, upserted.upsert_workflow_search_attributes_event_attributes]
    shown += [w.describe(run).workflow_execution_info, *w.await_list(f"Note = '{w.token}'", 1)]
    assert [it.search_attributes.indexed_fields["Note"].metadata["type"] for it in shown] == [b"Keyword"] * 3 + [b"Text"]


def test_wait_for_an_update_lasts_until_the_deadline(w: Wire) -> None:
    w.begin_update(run := w.start())
    reference, began = {"workflow_execution": run, "update_id": "u1"}, time.monotonic()
    assert w.expect_error("PollWorkflowExecutionUpdate", timeout=1, update_ref=reference, wait_policy={"lifecycle_stage": "COMPLETED"}).code
    assert time.monotonic() - began >= 1


@pytest.mark.parametrize("kind", ["mainstay"])
def test_workflow_task_has_at_least_a_second(w: Wire) -> None:
    """Temporal's timers are up to a second late, but not always."""
    run, task = w.start(workflow_task_timeout=0.25), w.poll_workflow()
    assert w.await_event(run, "WORKFLOW_TASK_TIMED_OUT").event_time.ToMilliseconds() - task.started_time.ToMilliseconds() >= 1_000


def test_answered_query_is_not_sent_again(w: Wire) -> None:
    run = w.start()
    w.turn()
    for _ in range(3):
        w.signal(run)
        w.settle(asked := w.begin_query(run), 0.5)
        task = w.poll_workflow()
        while not task.queries:
            task = w.complete(task, force_create_new_workflow_task=True, return_new_workflow_task=True).workflow_task
        w.signal(run)
        results = {key: {"result_type": "ANSWERED", "answer": [1]} for key in task.queries}
        following = w.complete(task, query_results=results, return_new_workflow_task=True).workflow_task
        assert asked.result().query_result.payloads and not following.queries
        w.complete(following)


def test_empty_memo_of_a_child_is_left_out(w: Wire) -> None:
    run, command = w.start(), c.start_child(w.id("child"))
    command.start_child_workflow_execution_command_attributes.memo.SetInParent()
    w.turn(command)
    assert not w.events(run)[4].start_child_workflow_execution_initiated_event_attributes.HasField("memo")


def test_token_of_another_cluster_is_not_found(w: Wire, kind: str, tmp_path: Path) -> None:
    w.start()
    with running(kind, tmp_path, {}) as other, wire_to(other) as there:
        assert there.complete(w.poll_workflow(), may_fail=True).code == "NOT_FOUND"


def test_dynamic_configuration_protects_switches_off_limits_and_orders(kind: str, tmp_path: Path) -> None:
    off = ["frontend.enableSchedules", "frontend.enableBatcher", "frontend.enableUpdateWorkflowExecution", "system.enableEagerWorkflowStart"]
    settings = {
        **dict.fromkeys([*off, "system.enableActivityEagerExecution"], False),
        "worker.protectedNamespaces": ["default"],
        "system.disallowQuery": True,
        "matching.priorityLevels": 10,
        "matching.PollerHistoryTTL": "1s",
        "history.defaultWorkflowTaskTimeout": "60s",
        "frontend.searchAttributesSizeOfValueLimit": 16_384,
        "frontend.nexusRequestHeadersBlacklist": ["x-secret-*"],
        "component.nexusoperations.limit.scheduleToCloseTimeout": "1h",
    }
    with running(kind, tmp_path, settings) as server, wire_to(server) as w:
        assert "protected from deletion" in w.expect_error("DeleteNamespace", namespace="default", timeout=60).message
        run = w.start(request_eager_execution=True, search_attributes={"indexed_fields": {"Note": "x" * 10_000}})
        assert w.describe(run).execution_config.default_workflow_task_timeout.seconds == 60
        refused = [w.expect_error("ListSchedules"), w.expect_error("ListBatchOperations"), w.update(run, may_fail=True), w.begin_query(run).result()]
        assert [it.code for it in refused] == ["PERMISSION_DENIED"] * 3 + ["INVALID_ARGUMENT"]
        activities = [w.activity(str(key), priority={"priority_key": key}, request_eager_execution=True) for key in (9, 7, 0, 4)]
        w.turn(*activities, w.operation(schedule_to_close_timeout=7_200, nexus_header={"x-secret-a": "1", "x-open": "2"}))
        assert [name for name in w.poll_nexus().request.header if name.startswith("x-")] == ["x-open"]
        assert w.describe(run).pending_nexus_operations[0].schedule_to_close_timeout.seconds == 3_600
        until(lambda: not w.quiet("DescribeTaskQueue", task_queue=w.tq).pollers)
        assert [w.poll_activity().activity_id for _ in activities] == ["4", "0", "7", "9"]
