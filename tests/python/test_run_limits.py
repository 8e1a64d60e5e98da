"""The ten limits of a run are settings of each namespace, up to their ceilings. A run that is above one keeps working."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from limited_runs import (
    LimitedServer,
    Run,
    acceptance,
    activity,
    cancel,
    child,
    command,
    continue_as_new,
    fields,
    limited_server,
    marker,
    refusal,
    signal_to,
    timer,
)
from plain_client import PlainClient, payloads
from support import Server, until
from temporalio.api.enums.v1 import SignalExternalWorkflowExecutionFailedCause, SuggestContinueAsNewReason
from test_backups import done, mainstay

PENDING = {
    "limit.numPendingActivities.error": activity,
    "limit.numPendingChildExecutions.error": child,
    "limit.numPendingSignals.error": signal_to,
    "limit.numPendingCancelRequests.error": cancel,
}
CEILINGS = {
    "limit.memoSize.error": 3 << 20,
    "limit.maxIDLength": 2_048,
    "limit.historyCount.error": 200_000,
    **dict.fromkeys(PENDING, 10_000),
    "history.maximumSignalsPerExecution": 50_000,
    "history.maxInFlightUpdates": 1_000,
    "history.maxTotalUpdates": 20_000,
}


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LimitedServer]:
    with limited_server(tmp_path_factory.mktemp("limits")) as server:
        yield server


def check(file: Path, values: dict[str, object]) -> str:
    file.write_text("".join(f"{key}: [{{value: {value}, constraints: {{namespace: n}}}}]\n" for key, value in values.items()))
    return done(mainstay("config", "check", file))


def test_config_check_obeys_a_ceiling_and_names_it_for_more(tmp_path: Path) -> None:
    file = tmp_path / "dynamic.yaml"
    assert "not obeyed" not in check(file, CEILINGS)

    said = check(file, {key: ceiling + 1 for key, ceiling in CEILINGS.items()})
    assert "obeyed; a change" not in said
    named = re.findall(r": (\S+) = \d+ for namespace n: this limit can be at most (\d+)", said)
    assert {key: int(ceiling) for key, ceiling in named} == CEILINGS

    # Temporal has no limit for 0.
    assert "can be at most 20000" in check(file, {"history.maxTotalUpdates": 0})
    assert "must be at least 1" in check(file, {"limit.maxIDLength": 0})


def test_a_server_starts_with_any_value_and_applies_the_ceiling(tmp_path: Path) -> None:
    values = ["limit.memoSize.error=1GiB", "limit.maxIDLength=long", "history.maxTotalUpdates=-1", "limit.historyCount.error=[]"]
    with Server(*(word for value in values for word in ("--dynamic-config-value", value)), log=tmp_path / "log") as server:
        client = PlainClient(server)
        assert client.call("DescribeNamespace").namespace_info.limits.memo_size_limit_error == 3 << 20
        assert "(1001/1000)" in refusal(lambda: Run(client, "x" * 1_001))
    assert "limit.memoSize.error: this limit can be at most 3145728" in (tmp_path / "log").read_text()


@pytest.mark.parametrize("key", PENDING)
def test_a_limit_of_pending_items_is_lowered_and_raised(limited: LimitedServer, key: str) -> None:
    item = PENDING[key]
    run = Run(limited.namespace({key: 3}))
    assert "per-workflow limit of 3" in refusal(lambda: run.decide(*(item(f"item-{number}") for number in range(4))))
    run.decide(*(item(f"item-{number}") for number in range(3)))

    # The completion is refused as a whole, so the server need not carry out thousands of commands.
    run = Run(limited.namespace({key: 2_100}))
    assert ", 2100, has reached" in refusal(lambda: run.decide(*(item(f"item-{number}") for number in range(2_101))))


@pytest.mark.parametrize("limit", [100, 2_048])
def test_the_length_of_ids_is_a_setting(limited: LimitedServer, limit: int) -> None:
    client = limited.namespace({"limit.maxIDLength": limit})
    longest = "x" * limit
    assert f"({limit + 1}/{limit})" in refusal(lambda: Run(client, longest + "x"))
    assert "WorkflowType length" in refusal(lambda: Run(client, workflow_type={"name": longest + "x"}))
    assert "taskQueue length" in refusal(lambda: Run(client, queue="q" * (min(limit, 1_000) + 1)))

    run = Run(client, longest, workflow_type={"name": longest})
    assert "SignalName length" in refusal(lambda: run.signal(longest + "x"))
    run.signal(longest)
    assert f"Length={limit + 1} Limit={limit}" in refusal(lambda: run.decide(activity(longest + "x")))
    run.decide(activity(longest), timer(longest), marker(longest), child("c" * limit), signal_to(signal_name=longest))
    until(lambda: run.events("child_workflow_execution_started"))


def test_a_lower_length_holds_for_all_that_has_an_id(limited: LimitedServer) -> None:
    client = limited.namespace({"limit.maxIDLength": 100})
    name = "x" * 101
    standalone = {"activity_type": {"name": "Any"}, "task_queue": {"name": "q"}, "start_to_close_timeout": {"seconds": 10}}
    assert "Limit=100" in refusal(lambda: client.call("StartActivityExecution", activity_id=name, **standalone))
    assert "/100)" in refusal(lambda: client.call("CreateSchedule", schedule_id=name))
    job = {"reason": "r", "visibility_query": "WorkflowId = 'none'", "termination_operation": {}}
    assert "exceeds length limit" in refusal(lambda: client.call("StartBatchOperation", job_id=name, **job))


@pytest.mark.parametrize("limit", [1_000, 3 << 20])
def test_the_size_of_memos_is_a_setting(limited: LimitedServer, limit: int) -> None:
    client = limited.namespace({"limit.memoSize.error": limit})
    assert client.call("DescribeNamespace").namespace_info.limits.memo_size_limit_error == limit
    assert refusal(lambda: Run(client, memo=fields(limit))) == "Memo size exceeds limit."

    run = Run(client, memo=fields(limit - 50))
    run.decide(continue_as_new(memo=fields(limit - 50)))
    assert run.info().memo.ByteSize() > limit - 50
    assert "Memo exceeds size limit" in refusal(lambda: run.decide(command("modify_workflow_properties", upserted_memo=fields(50, "b"))))
    assert run.status() == "TERMINATED"


@pytest.mark.parametrize("limit", [20, 52_000])
def test_the_length_of_a_history_is_a_setting(limited: LimitedServer, limit: int) -> None:
    run = Run(limited.namespace({"limit.historyCount.error": limit}))
    # The start, three events of the first task, and the Scheduled event of the next.
    markers = [marker()] * (limit - 5)
    if limit > 51_200:
        run.decide(*markers[:30_000])
        markers = markers[30_003:]
    run.decide(*markers)
    assert (run.status(), run.info().history_length) == ("RUNNING", limit)

    assert "history is full" in refusal(run.signal, grpc.StatusCode.RESOURCE_EXHAUSTED)
    run.decide()
    assert run.status() == "TERMINATED"


def signal_from_workflow(run: Run, count: int) -> list[int]:
    """Sends signals to a run from another one. Returns the causes of those that fail."""
    sender = Run(run.client)
    sender.decide(*[signal_to(run.id)] * count)
    until(lambda: len(sender.events("external_workflow_execution_signaled") + sender.events("signal_external_workflow_execution_failed")) == count)
    return [failed.cause for failed in sender.events("signal_external_workflow_execution_failed")]


def test_signals_of_clients_and_workflows_meet_the_limits_of_their_namespace(limited: LimitedServer) -> None:
    too_many = SignalExternalWorkflowExecutionFailedCause.SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_FAILED_CAUSE_SIGNAL_COUNT_LIMIT_EXCEEDED
    run = Run(limited.namespace({"history.maximumSignalsPerExecution": 3}))
    run.signal()
    assert signal_from_workflow(run, 3) == [too_many]
    assert refusal(run.signal) == "exceeded workflow execution limit for signal events"

    assert signal_from_workflow(Run(limited.namespace()), 4) == []


def test_a_full_history_refuses_the_signal_of_a_workflow(limited: LimitedServer) -> None:
    run = Run(limited.namespace({"limit.historySize.error": 10_000}), input=payloads(10_000))
    assert len(signal_from_workflow(run, 1)) == 1


def test_continue_as_new_is_suggested_at_nine_tenths_of_the_updates(limited: LimitedServer) -> None:
    run = Run(limited.namespace({"history.maxTotalUpdates": 10}))
    run.decide(messages=[acceptance(f"u{number}") for number in range(8)])
    run.decide(messages=[acceptance("ninth")])
    run.decide(messages=[acceptance("tenth")])
    reasons = [list(started.suggest_continue_as_new_reasons) for started in run.events("workflow_task_started")]
    assert reasons == [[], [], [SuggestContinueAsNewReason.SUGGEST_CONTINUE_AS_NEW_REASON_TOO_MANY_UPDATES]]

    assert "total updates has been reached (10)" in refusal(lambda: run.decide(messages=[acceptance("eleventh")]))
    run.decide(continue_as_new())


@pytest.mark.parametrize("lowered", [{"limit.historyCount.error": 8}, {"limit.historySize.error": 5_000}])
def test_a_lowered_history_limit_spares_a_run_that_waits_for_its_first_task(limited: LimitedServer, lowered: dict[str, int]) -> None:
    run = Run(limited.namespace(), input=payloads(10_000))
    for _ in range(10):
        run.signal()

    limited.set(run.client.namespace, lowered)
    run.decide()
    assert run.status() == "RUNNING"


def complete(run: Run) -> None:
    run.decide(command("complete_workflow_execution"))
    assert run.status() == "COMPLETED"


def terminate(run: Run) -> None:
    run.client.call("TerminateWorkflowExecution", workflow_execution=run.execution)
    assert run.status() == "TERMINATED"


@pytest.mark.parametrize("end", [complete, terminate])
def test_a_run_above_lowered_limits_keeps_working(limited: LimitedServer, end: Callable[[Run], None]) -> None:
    client = limited.namespace(CEILINGS)
    name = "x" * 2_000
    own = {"workflow_type": {"name": name}, "memo": fields(5_000), "header": fields(5_000)}
    run = Run(client, name, queue="q" * 1_000, **own)
    run.decide(timer(name), activity(name), activity("b"), activity("c"), *[marker()] * 50)

    lowered = {"limit.maxIDLength": 50, "limit.memoSize.error": 100, "limit.blobSize.error": 100, "limit.historyCount.error": 20,
               "limit.historySize.error": 15_000, "limit.numPendingActivities.error": 2}
    limited.set(client.namespace, lowered)
    run.signal()
    assert signal_from_workflow(run, 1) == []
    client.call("PauseWorkflowExecution", workflow_id=name)
    client.call("UnpauseWorkflowExecution", workflow_id=name)
    client.call("PauseActivityExecution", workflow_id=name, activity_id=name)
    change = {"activity_options": {"heartbeat_timeout": {"seconds": 5}}, "update_mask": {"paths": ["heartbeat_timeout"]}}
    client.call("UpdateActivityOptions", execution=run.execution, id=name, **change)

    # It cannot grow, and trying does not end it.
    assert "Memo exceeds" in refusal(lambda: run.decide(command("modify_workflow_properties", upserted_memo=fields(1, "b"))))
    run.decide(command("cancel_timer", timer_id=name), command("modify_workflow_properties", upserted_memo=fields(5_000)))
    assert "per-workflow limit of 2" in refusal(lambda: run.decide(activity("d")))
    run.decide(child("child", **own))
    until(lambda: run.events("child_workflow_execution_started"))

    run.decide(continue_as_new(task_queue=run.queue, **own))
    assert run.info().execution.run_id != run.run_id
    end(run)
