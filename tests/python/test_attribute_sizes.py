"""The limits of search attributes hold for workflow code, imports, schedules and what the server adds."""

import json
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from attribute_calls import FLAGS, AttributeClient, Values, command, continue_as_new, encoded, start_child, upsert
from support import Server, until
from temporalio.api.enums.v1 import WorkflowExecutionStatus as Status
from temporalio.api.enums.v1 import WorkflowTaskFailedCause as Cause
from test_backups import done, mainstay, refused

MANY = {f"Note{number}": "x" * 1_990 for number in range(21)}
MORE_FLAGS = [*FLAGS, *(f"--search-attribute={name}=Keyword" for name in MANY)]
LOWERED = [f"--dynamic-config-value=frontend.searchAttributes{key}Limit={value}" for key, value in [("NumberOfKeys", 2), ("SizeOfValue", 100), ("TotalSize", 300)]]
COMMANDS = [
    (upsert, Cause.WORKFLOW_TASK_FAILED_CAUSE_BAD_SEARCH_ATTRIBUTES),
    (start_child, Cause.WORKFLOW_TASK_FAILED_CAUSE_BAD_START_CHILD_EXECUTION_ATTRIBUTES),
    (continue_as_new, Cause.WORKFLOW_TASK_FAILED_CAUSE_BAD_CONTINUE_AS_NEW_ATTRIBUTES),
]
TOO_LARGE = {
    "one byte": ({"Color": "x" * 2_047}, "search attribute Color value size 2049 exceeds size limit 2048"),
    "98 kB": ({"Tags": [f"tag-{number:07}" for number in range(7_000)]}, "search attribute Tags value size 98001 exceeds size limit 2048"),
    "3 MB": ({"Tags": [f"{number:07}" for number in range(300_000)]}, "search attribute Tags value size 3000001 exceeds size limit 2048"),
    "total": (MANY, "exceeds size limit 40960"),
}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(*MORE_FLAGS, log=tmp_path_factory.mktemp("server") / "log") as server:
        yield server


@pytest.fixture(scope="module")
def plain(server: Server) -> AttributeClient:
    return AttributeClient(server)


def rejection(plain: AttributeClient, workflow_id: str, decision: dict, text: str) -> tuple[int, int]:
    """Sends a command that must be refused with `text`. Returns the cause of the failed task, and the run's status."""
    with pytest.raises(grpc.RpcError) as error:
        plain.decide(workflow_id, decision)
    assert error.value.code() == grpc.StatusCode.INVALID_ARGUMENT and text in error.value.details()

    failed = [event.workflow_task_failed_event_attributes for event in plain.history(workflow_id) if event.HasField("workflow_task_failed_event_attributes")]
    return failed[-1].cause, plain.describe(workflow_id).status


@pytest.mark.parametrize("case", TOO_LARGE)
@pytest.mark.parametrize("decision,cause", COMMANDS)
def test_too_large_attributes_terminate_the_run(plain: AttributeClient, decision: Callable[[Values], dict], cause: int, case: str) -> None:
    values, text = TOO_LARGE[case]
    name = str(uuid.uuid4())
    plain.start_with(name, {})
    assert rejection(plain, name, decision(values), text) == (cause, Status.WORKFLOW_EXECUTION_STATUS_TERMINATED)
    assert not plain.values(name).keys() & values.keys()


def test_a_value_may_be_as_large_as_the_limit(plain: AttributeClient) -> None:
    values: Values = {"Color": "x" * 2_046}
    plain.start_with("full", {})
    plain.decide("full", upsert(values), start_child(values), continue_as_new(values))
    assert plain.values("full") == values


def test_the_total_is_that_after_an_upsert(plain: AttributeClient) -> None:
    plain.start_with("growing", dict(list(MANY.items())[:19]))
    plain.decide("growing", upsert({"Color": "x" * 1_000}))
    plain.decide("growing", upsert({"Note0": None, "Note19": MANY["Note19"]}))
    assert rejection(plain, "growing", upsert({"Note20": MANY["Note20"]}), "total size")[1] == Status.WORKFLOW_EXECUTION_STATUS_TERMINATED


@pytest.mark.parametrize("case", ["98 kB", "total"])
def test_imports_and_schedules_are_refused(plain: AttributeClient, server: Server, tmp_path: Path, case: str) -> None:
    values, text = TOO_LARGE[case]
    history = plain.export(str(uuid.uuid4()), values, tmp_path / "history.json")
    assert text in refused(mainstay("workflow", "import", history, "--address", server.address))

    workflow = {"workflow_id": "w", "workflow_type": {"name": "Any"}, "task_queue": {"name": "nobody"}, "search_attributes": encoded(values)}
    with pytest.raises(grpc.RpcError, match=text):
        plain.call("CreateSchedule", schedule_id=case, schedule={"action": {"start_workflow": workflow}})


def test_lists_that_the_server_keeps_lose_their_oldest_items(plain: AttributeClient) -> None:
    plain.start_with("builds", {})
    builds = [f"{number:02}{'b' * 200}" for number in range(15)]
    for build in builds:
        plain.decide("builds", worker_version_stamp={"build_id": build}, binary_checksum=build)

    values = plain.values("builds")
    assert values["BuildIds"] == ["unversioned", *(f"unversioned:{build}" for build in builds[-9:])]
    assert values["BinaryChecksums"] == builds[-9:]


def test_paused_activities_are_shown_within_the_limit(tmp_path: Path) -> None:
    with Server("--dynamic-config-value=frontend.activityAPIsEnabled=true", log=tmp_path / "log") as server:
        plain = AttributeClient(server)
        plain.start_with("paused", {})
        types = [letter * 900 for letter in "abc"]
        plain.decide("paused", *(command("schedule_activity_task", activity_id=name[0], activity_type={"name": name}, task_queue={"name": "nobody"},
                                         start_to_close_timeout={"seconds": 600}) for name in types))
        for name in types:
            plain.call("PauseActivity", execution={"workflow_id": "paused"}, id=name[0])
        assert plain.values("paused")["TemporalPauseInfo"] == [f"property:activityType={name}" for name in types[1:]]


def test_a_run_above_a_limit_keeps_working(tmp_path: Path) -> None:
    held = {"Color": "x" * 500, "Name": "y" * 500, "Size": 1}
    with Server(*FLAGS, data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        plain = AttributeClient(server)
        plain.start_with("above", held)
        # Its values lack the types that a command's values get.
        done(mainstay("workflow", "import", plain.export("imported", held, tmp_path / "history.json", names_types=False), "--address", server.address))

    with Server(*FLAGS, *LOWERED, data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        plain = AttributeClient(server)
        for name in ("above", "imported"):
            plain.decide(name, upsert({"Size": 2}), start_child(held, f"child-of-{name}"))
            until(lambda name=name: any(event.HasField("child_workflow_execution_started_event_attributes") for event in plain.history(name)))
            plain.decide(name, continue_as_new(held))
            plain.decide(name, upsert({"Color": "z" * 400}))
            assert plain.values(name).items() >= (held | {"Color": "z" * 400}).items()
            assert plain.values(f"child-of-{name}") == held

            # Above the total, a run can still count on and take a patch.
            plain.decide(name, upsert({"Size": 10**15, "TemporalChangeVersion": ["patch" * 19]}), upsert({"Tags": ["gift" * 23]}))

        # A value that grows beyond its limit fails the task, and the run goes on with other commands.
        still_running = (Cause.WORKFLOW_TASK_FAILED_CAUSE_BAD_SEARCH_ATTRIBUTES, Status.WORKFLOW_EXECUTION_STATUS_RUNNING)
        text = "value size 403 exceeds size limit 100 (frontend.searchAttributesSizeOfValueLimit)"
        assert rejection(plain, "above", upsert({"Color": "z" * 401}), text) == still_running
        padded = upsert({"Size": 3})
        padded["upsert_workflow_search_attributes_command_attributes"]["search_attributes"]["indexed_fields"]["Size"]["metadata"]["padding"] = b"x" * 300
        assert rejection(plain, "imported", padded, "exceeds size limit 300") == still_running
        plain.decide("above", upsert({"Color": None}))

        # Too many attributes fail the task of any run.
        for number, (decision, _) in enumerate(COMMANDS):
            plain.start_with(f"many-{number}", {})
            too_many = decision({"Size": 1, "Price": 1, "Urgent": True})
            assert rejection(plain, f"many-{number}", too_many, "number of search attributes 3 exceeds limit 2") == still_running

        history = plain.export("many", {"Size": 1, "Price": 1, "Urgent": True}, tmp_path / "history.json")
        assert "event 1 has 3 search attributes, and the limit is 2" in refused(mainstay("workflow", "import", history, "--address", server.address))

        # The server's lists follow the lowered limit too.
        plain.start_with("builds", {})
        for build in ("a" * 50, "b" * 50):
            plain.decide("builds", worker_version_stamp={"build_id": build})
        assert json.dumps(plain.values("builds")["BuildIds"]) == f'["unversioned", "unversioned:{"b" * 50}"]'
