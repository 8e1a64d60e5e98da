"""A namespace chooses the rules of its filters, and they hold wherever a filter is evaluated."""

import signal
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from attribute_calls import FLAGS, AttributeClient, encoded
from cluster.nodes import Nodes
from support import Server, free_port, until
from temporalio.api.enums.v1 import BatchOperationState
from temporalio.api.workflowservice.v1 import CountWorkflowExecutionsRequest
from test_backups import done, mainstay

KEY = "mainstay.filterRules"
NAMES = {"exact": "orders", "joined": "orders_eu", "capital": "Orders west", "dashed": "my-orders, 2026"}
ALL = "capital dashed exact joined"


@pytest.fixture
def ui_port() -> int:
    return free_port()


@pytest.fixture
def server(tmp_path: Path, ui_port: int) -> Iterator[Server]:
    with Server(*FLAGS, "--ui-port", str(ui_port), log=tmp_path / "log", headless=False) as server:
        yield server


@pytest.fixture
def plain(server: Server) -> AttributeClient:
    plain = AttributeClient(server)
    for workflow_id, name in NAMES.items():
        plain.start_with(workflow_id, {"Name": name, "Tags": [workflow_id], "Size": 7, "Urgent": True})
    plain.start_with("bare", {})
    return plain


def choose(plain: AttributeClient, rules: str) -> None:
    plain.call("UpdateNamespace", update_info={"data": {KEY: rules}})


def test_the_choice_applies_to_existing_runs_and_can_be_taken_back(plain: AttributeClient) -> None:
    def answers() -> list[str]:
        return [plain.find(query) for query in ("Name = 'orders'", "Tags NOT IN ('exact', 'joined')", "Size = '7' AND Urgent = 'true'")]

    by_default = [ALL, "bare capital dashed", ALL]
    assert answers() == by_default
    for way_back in ("elasticsearch", "default", ""):
        choose(plain, "postgres")
        assert answers() == ["exact", "capital dashed", ALL]
        choose(plain, way_back)
        assert answers() == by_default


def test_only_by_elasticsearchs_rules_does_a_whole_second_equal_all_of_its_times(server: Server) -> None:
    plain = AttributeClient(server)
    for name, seconds in {"before": "06.999999", "first": "07", "within": "07.5", "last": "07.999999999", "after": "08"}.items():
        plain.start_with(name, {"Due": f"2026-01-31T09:30:{seconds}Z"})
    second = "'2026-01-31T09:30:07+00:00'"
    queries = [f"Due = {second}", f"Due != {second}", "Due = '2026-01-31T09:30:07.5Z'", f"Due BETWEEN {second} AND {second}"]

    exact = ["first", "after before last within", "within", "first"]
    assert [plain.find(query) for query in queries] == exact
    assert "index on Due" in done(mainstay("query", "--explain", f"Due = {second} OR Size = 7", "--address", server.address))

    choose(plain, "elasticsearch")
    assert [plain.find(query) for query in queries] == ["first last within", "after before", "within", "first"]
    assert plain.find(f"Due IN ({second})") == "first"

    for rules in ("postgres", "default", ""):
        choose(plain, rules)
        assert [plain.find(query) for query in queries] == exact


def test_another_value_is_refused_with_the_right_ones(plain: AttributeClient, server: Server) -> None:
    other = AttributeClient(server, "other")
    for call in (lambda: choose(plain, "postgres12"),
                 lambda: other.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400}, data={KEY: "mysql"})):
        with pytest.raises(grpc.RpcError) as refused:
            call()
        assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.INVALID_ARGUMENT, f"{KEY} must be default, elasticsearch or postgres")


def test_a_batch_job_terminates_only_what_postgres_finds(plain: AttributeClient) -> None:
    choose(plain, "postgres")
    plain.call("StartBatchOperation", job_id="job", reason="dropped", visibility_query="Name = 'orders' AND Urgent = 'true'", termination_operation={})
    until(lambda: plain.call("DescribeBatchOperation", job_id="job").HasField("close_time"))
    assert plain.find("ExecutionStatus = 'Terminated'") == "exact"

    # A filter that only the default rules accept fails the job.
    invalid = "Name = 'orders & west'"
    with pytest.raises(grpc.RpcError, match="an operator lacks its word"):
        plain.find(invalid)
    plain.call("StartBatchOperation", job_id="wrong", reason="dropped", visibility_query=invalid, termination_operation={})
    until(lambda: plain.call("DescribeBatchOperation", job_id="wrong").state == BatchOperationState.BATCH_OPERATION_STATE_FAILED)
    assert plain.find("ExecutionStatus = 'Terminated'") == "exact"


def test_other_lists_and_the_ui_follow(plain: AttributeClient, server: Server, ui_port: int) -> None:
    for name, text in NAMES.items():
        attributes = encoded({"Name": text})
        workflow = {"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": "nobody"}}
        plain.call("CreateSchedule", schedule_id=name, schedule={"action": {"start_workflow": workflow}}, search_attributes=attributes)
        plain.call("StartActivityExecution", activity_id=name, activity_type={"name": "Any"}, task_queue={"name": "nobody"},
                   start_to_close_timeout={"seconds": 600}, search_attributes=attributes)
    query = "Name = 'orders'"

    def counts() -> list[int]:
        address = f"http://127.0.0.1:{ui_port}/namespaces/default/workflows?{urllib.parse.urlencode({'query': query})}"
        with urllib.request.urlopen(address, timeout=30) as response:
            page = response.read().decode()
        return [
            sum(f"/workflows/{name}" in page for name in NAMES),
            len(plain.call("ListSchedules", query=query).schedules),
            len(plain.call("ListActivityExecutions", query=query).executions),
            *(plain.call(f"Count{kind}", query=query).count for kind in ("WorkflowExecutions", "Schedules", "ActivityExecutions")),
        ]

    assert counts() == [4] * 6
    choose(plain, "postgres")
    assert counts() == [1] * 6

    plans = [done(mainstay("query", "--explain", text, "--address", server.address)) for text in (query, "Name = 'ord:*'")]
    assert ["index on Name" in plan for plan in plans] == [True, False]


def test_a_node_that_has_missed_the_choice_answers_by_it(tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)
    for server in nodes.servers:
        server.variables = (("MAINSTAY_SHARDS", "1"),)
        server._command += FLAGS
    count = CountWorkflowExecutionsRequest(namespace="default", query="Name = 'orders'")

    try:
        nodes.start()
        clients = [AttributeClient(server) for server in nodes.servers]
        for client in clients:
            until(lambda client=client: client.find(count.query) == "", ignoring=grpc.RpcError)
        for workflow_id, name in NAMES.items():
            clients[0].start_with(workflow_id, {"Name": name})

        for paused, (rules, expected) in enumerate([("postgres", 1), ("elasticsearch", 4), ("postgres", 1)]):
            process = nodes.servers[paused].process
            process.send_signal(signal.SIGSTOP)
            until(lambda other=clients[paused - 1], rules=rules: other.call("UpdateNamespace", 3, update_info={"data": {KEY: rules}}), ignoring=grpc.RpcError)

            # The call waits in the node's socket, beside the news of the choice.
            answer = clients[paused].stub.CountWorkflowExecutions.future(count, timeout=60)
            time.sleep(0.2)
            process.send_signal(signal.SIGCONT)
            if error := answer.exception():
                assert error.code() == grpc.StatusCode.UNAVAILABLE
            else:
                assert answer.result().count == expected
            assert until(lambda client=clients[paused]: client.stub.CountWorkflowExecutions(count, timeout=60), ignoring=grpc.RpcError).count == expected
    finally:
        nodes.kill()
