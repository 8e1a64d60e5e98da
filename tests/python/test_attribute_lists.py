"""A search attribute of any type may hold a list, as with Elasticsearch."""

import json
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from attribute_calls import FLAGS, AttributeClient, command, continue_as_new, encoded, start_child, upsert
from support import Server, until
from test_backups import done, mainstay

LISTS = {"Color": ["gift", "express"], "Size": [70, 7], "Price": [0.5, 2.5], "Urgent": [True, False], "Name": ["leave at", "the door"],
         "Due": ["2020-01-01T00:00:00Z", "2030-01-01T00:00:00Z"]}


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(*FLAGS, log=tmp_path / "log") as server:
        yield server


@pytest.fixture
def plain(server: Server) -> AttributeClient:
    return AttributeClient(server)


def test_filters_find_each_item(plain: AttributeClient) -> None:
    plain.start_with("list", LISTS)
    plain.start_with("one", {"Color": "gift", "Size": 30, "Price": [1.5], "Urgent": False, "Name": "at the door", "Due": "2025-01-01T00:00:00Z"})
    plain.start_with("none", {})
    assert plain.values("list") == LISTS
    [listed] = plain.call("ListWorkflowExecutions", query="WorkflowId = 'list'").executions
    assert {name: json.loads(value.data) for name, value in listed.search_attributes.indexed_fields.items()} == LISTS

    expected = {
        "Color = 'express'": "list", "Color = 'gift'": "list one", "Color IN ('gift', 'express')": "list one", "Color STARTS_WITH 'ex'": "list",
        "Color = 'gift' AND Color = 'express'": "list", "Color != 'express'": "one", "Color NOT IN ('gift')": "", "Color NOT STARTS_WITH 'ex'": "one",
        "Color IS NULL": "none", "Size = 7": "list", "Size = '70'": "list", "Size > 0": "list one", "Size > 50 AND Size < 10": "list",
        "Size BETWEEN 10 AND 50": "one", "Size NOT BETWEEN 10 AND 50": "list", "Size != 7": "one", "Price < 1": "list", "Price = 2.5": "list",
        "Urgent = true": "list", "Urgent = false": "list one", "Urgent != true": "one", "Name = 'leave'": "list", "Name = 'door'": "list one",
        "Name = 'at-the'": "one", "Name != 'leave'": "none one", "Due > '2029-01-01T00:00:00Z'": "list", "Due = '2020-01-01T00:00:00Z'": "list",
    }
    for _ in ("open", "closed"):
        assert {query: plain.find(query) for query in expected} == expected
        assert all(plain.call("CountWorkflowExecutions", query=query).count == len(found.split()) for query, found in expected.items())
        assert [plain.ordered(f"ORDER BY Size {direction}", 1) for direction in ("ASC", "DESC")] == [["list", "one", "none"]] * 2

        counted = plain.call("CountWorkflowExecutions", query="GROUP BY Color")
        assert counted.count == 3
        assert {json.loads(group.group_values[0].data): group.count for group in counted.groups} == {"": 1, "express": 1, "gift": 2}
        if not plain.describe("list").HasField("close_time"):
            plain.terminate("list")


@pytest.mark.parametrize("query", ["", "ORDER BY Size"])
def test_a_page_token_survives_as_a_string(plain: AttributeClient, query: str) -> None:
    for size in range(3):
        plain.start_with(f"run-{size}", {"Size": size})

    first = plain.call("ListWorkflowExecutions", query=query, page_size=2)
    assert first.next_page_token.isalnum()
    # Earlier feature levels hand out the same token in binary.
    for token in (first.next_page_token, bytes.fromhex(first.next_page_token.decode())):
        rest = plain.call("ListWorkflowExecutions", query=query, next_page_token=token)
        assert sorted(run.execution.workflow_id for run in [*first.executions, *rest.executions]) == ["run-0", "run-1", "run-2"]


def test_a_scan_in_order_finds_a_run_whose_first_item_the_filter_excludes(plain: AttributeClient, server: Server) -> None:
    # So many index entries are not sorted, but read in their order.
    names = [f"run-{number:02}" for number in range(45)]
    for number, name in enumerate(names):
        plain.start_with(name, {"Size": [number, *range(100, 600)]})

    query = "Size >= 100 ORDER BY Size"
    assert "index in order of Size" in done(mainstay("query", "--explain", query, "--address", server.address))
    assert plain.ordered(query, 20) == names


@pytest.mark.parametrize("name,value,shown", [
    ("Color", ["a", 2], "Keyword: [a 2]"), ("Size", [1, 1.5], "Int: [1 1.5]"), ("Size", [1, None], "Int: [1 <nil>]"), ("Size", [[1, 2]], "Int: [[1 2]]"),
    ("Due", ["2020-01-01T00:00:00Z", "soon"], "Datetime: [2020-01-01T00:00:00Z soon]"), ("Tags", [["a"], ["b"]], "KeywordList: [[a] [b]]"),
    ("Size", "x", "Int: x"), ("Size", 1.5, "Int: 1.5"), ("Urgent", "yes", "Bool: yes"), ("Due", 5, "Datetime: 5"), ("Color", 5, "Keyword: 5"),
    ("Tags", "x", "KeywordList: x"), ("Price", "1", "Double: 1"), ("Name", 1, "Text: 1"),
])
def test_each_item_must_have_the_type(plain: AttributeClient, name: str, value: object, shown: str) -> None:
    with pytest.raises(grpc.RpcError) as refused:
        plain.start_with("wrong", {name: value})
    assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.INVALID_ARGUMENT, f"invalid value for search attribute {name} of type {shown}")


def test_lists_are_carried_on(plain: AttributeClient, server: Server, tmp_path: Path) -> None:
    def running() -> str:
        return plain.find("Color = 'express' AND Size = 7 AND ExecutionStatus = 'Running'")

    plain.start_with("upserted", {"Color": ["old", "gift"]})
    plain.decide("upserted", upsert(LISTS), start_child(LISTS, "child"))
    assert plain.find("Color = 'old'") == ""

    plain.start_with("continued", LISTS)
    plain.decide("continued", continue_as_new(LISTS))
    plain.start_with("retried", LISTS, retry_policy={"maximum_attempts": 2})
    plain.decide("retried", command("fail_workflow_execution", failure={"message": "again", "application_failure_info": {}}))
    plain.start_with("cron", LISTS, cron_schedule="@every 1s")
    plain.decide("cron", command("complete_workflow_execution"))

    run_id = plain.start_with("reset", {})
    plain.decide("reset", upsert(LISTS))
    plain.decide("reset", upsert({"Color": None}))
    last_task = [event.event_id for event in plain.history("reset") if event.HasField("workflow_task_completed_event_attributes")][-1]
    plain.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "reset", "run_id": run_id}, workflow_task_finish_event_id=last_task)

    done(mainstay("workflow", "import", plain.export("imported", LISTS, tmp_path / "history.json"), "--address", server.address))
    assert "imported" in running()
    plain.decide("imported", continue_as_new(LISTS))

    until(running, lambda found: found == "child continued cron imported reset retried upserted")
    assert [len(plain.runs(f"WorkflowId = '{name}' AND Color = 'gift'")) for name in ("continued", "retried", "cron", "imported")] == [2] * 4


def test_schedules_and_their_workflows_have_lists(plain: AttributeClient) -> None:
    workflow = {"workflow_id": "scheduled", "workflow_type": {"name": "Any"}, "task_queue": {"name": "nobody"}, "search_attributes": encoded(LISTS)}
    plain.call("CreateSchedule", schedule_id="nightly", schedule={"action": {"start_workflow": workflow}}, search_attributes=encoded({"Size": [1, 2]}),
               initial_patch={"trigger_immediately": {}})

    assert [len(plain.call("ListSchedules", query=f"Size = {size}").schedules) for size in (1, 2, 7)] == [1, 1, 0]
    until(lambda: plain.find("Color = 'express'"), lambda found: found.startswith("scheduled-"))
