"""History files as other releases and tools write them, and as people cut them."""

import asyncio
import copy
import json
import subprocess
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import a_worker
from plain_client import PlainClient
from support import Server
from temporalio import activity, workflow
from temporalio.api.enums.v1 import EventType, TaskQueueKind
from temporalio.client import Client
from test_backups import done, mainstay, refused
from test_namespace_import import back_up, register
from workflows import TEN_SECONDS

Import = Callable[..., subprocess.CompletedProcess]
ENDS_WITHIN_S = 90
PAYLOAD = {"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "IkFkYSI="}


def old_history() -> dict:
    """As the first releases of Temporal wrote it: short enum names, no workflow id, and Go's zero time."""
    queue, time = {"name": "nobody", "kind": "Normal"}, "2020-07-30T00:30:02.971Z"
    started = {"workflowType": {"name": "Greet"}, "taskQueue": queue, "input": {"payloads": [copy.deepcopy(PAYLOAD)]}, "attempt": 1,
               "workflowTaskTimeout": "10s", "initiator": "Unspecified", "workflowExecutionExpirationTime": "0001-01-01T00:00:00Z"}
    return {"events": [
        {"eventId": "1", "eventTime": time, "eventType": "WorkflowExecutionStarted", "workflowExecutionStartedEventAttributes": started},
        {"eventId": 2, "eventTime": time, "eventType": "WorkflowTaskScheduled",
         "workflowTaskScheduledEventAttributes": {"taskQueue": queue, "startToCloseTimeout": "10s", "attempt": 1}}]}


def start_of(history: dict) -> dict:
    return history["events"][0]["workflowExecutionStartedEventAttributes"]


@pytest.fixture
def bring(server: Server, tmp_path: Path) -> Import:
    def run(history: object, *flags: str, encoding: str = "utf-8") -> subprocess.CompletedProcess:
        file = tmp_path / "history.json"
        file.write_text(json.dumps(history, ensure_ascii=False), encoding=encoding)
        return mainstay("workflow", "import", file, "--address", server.address, *flags)
    return run


async def test_an_old_history_is_taken_with_an_id(bring: Import, client: Client, workflow_id: str) -> None:
    history = old_history()
    assert "does not name its workflow: add --workflow-id" in refused(bring(history))
    answer = bring(history, "--workflow-id", workflow_id)
    assert f"workflow {workflow_id} goes on" in done(answer) and not answer.stderr
    first = (await client.get_workflow_handle(workflow_id).fetch_history()).events[0]
    started = first.workflow_execution_started_event_attributes
    assert first.event_type == EventType.EVENT_TYPE_WORKFLOW_EXECUTION_STARTED
    assert (started.workflow_id, started.task_queue.kind) == (workflow_id, TaskQueueKind.TASK_QUEUE_KIND_NORMAL)

    start_of(history)["workflowId"] = f"{workflow_id}-ü"
    assert 'and not of "another"' in refused(bring(history, "-w", "another"))
    assert f"workflow {workflow_id}-ü goes on" in done(bring([history], encoding="utf-16"))
    assert "it has several histories" in refused(bring([history, history]))


async def test_what_is_unknown_is_left_out_with_a_warning(bring: Import, client: Client, workflow_id: str) -> None:
    history = old_history()
    start_of(history).update(workflowId=workflow_id, novelty={"a": [1]}, initiator="CONTINUE_AS_NEW_INITIATOR_MOON")
    start_of(history)["input"]["payloads"][0]["checksum"] = "1"
    start_of(history)["completionCallbacks"] = [{"nexus": {"url": "temporal://system"}}]
    answer = bring(history)
    done(answer)
    for words in ["Attributes.novelty", "initiator = CONTINUE_AS_NEW_INITIATOR_MOON", "Payload.checksum", "a Nexus operation waits"]:
        assert words in answer.stderr
    first = (await client.get_workflow_handle(workflow_id).fetch_history()).events[0]
    assert first.workflow_execution_started_event_attributes.input.payloads[0].data == b'"Ada"'


async def test_unknown_event_that_workers_may_ignore_is_imported(bring: Import, client: Client, workflow_id: str) -> None:
    history = old_history()
    time = history["events"][-1]["eventTime"]
    history["events"].append({"eventId": "3", "eventTime": time, "eventType": "MoonRose", "workerMayIgnore": True, "moonRoseEventAttributes": {}})
    done(bring(history, "-w", workflow_id))
    assert (await client.get_workflow_handle(workflow_id).fetch_history()).events[2].worker_may_ignore


def test_what_would_be_misread_is_refused(bring: Import) -> None:
    history = old_history()
    history["events"].append({"eventId": "3", "eventType": "MoonRose", "moonRoseEventAttributes": {}})
    assert "event 3: its type MoonRose is not known" in refused(bring(history, "-w", "never"))
    history = old_history()
    start_of(history)["input"]["payloads"] = [{"metadata": {"encoding": "json/plain"}, "data": "Anna"}]
    assert "event 1: its payloads are decoded" in refused(bring(history, "-w", "never"))


def test_ids_do_nothing_to_the_terminal(bring: Import, workflow_id: str) -> None:
    history = old_history()
    start_of(history)["workflowId"] = f"{workflow_id}\x1b[31m\n"
    for said in (done(bring(history)), refused(bring(history)), refused(bring(history, "-w", "another"))):
        assert "\x1b" not in said and workflow_id + r"\u{1b}[31m\n" in said


async def test_a_file_names_its_namespace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        billing, default = await register(server, "billing"), await Client.connect(server.address)
        for client, name in [(billing, "both"), (default, "both"), (default, "one")]:
            await client.start_workflow("T", id=name, task_queue="nobody")
        then, file = back_up(server, tmp_path), tmp_path / "history.json"
        export = ("data", "history", then)
        bring = ("workflow", "import", file, "--terminate-running", "--address", server.address)

        file.write_text(done(mainstay(*export, "both", "-n", "billing")))
        assert "goes on in namespace billing" in done(mainstay(*bring))
        answer = mainstay(*bring, "-n", "default")
        assert "goes on in namespace default" in done(answer) and not answer.stderr

        monkeypatch.setenv("TEMPORAL_NAMESPACE", "billing")
        assert done(mainstay(*export, "both")) == file.read_text()
        assert json.loads(done(mainstay(*export, "both", "-n", "default")))["namespace"] == "default"
        assert "namespace billing has no workflow none" in refused(mainstay(*export, "none"))
        # What scripts did before files named their namespace.
        answer = mainstay(*export, "one")
        file.write_text(done(answer))
        assert "this history is from namespace default" in answer.stderr
        answer = mainstay(*bring)
        assert "goes on in namespace billing" in done(answer) and "the history is from namespace default" in answer.stderr


@activity.defn
def double(number: int) -> int:
    return 2 * number


@workflow.defn(sandboxed=False)
class Steps:
    """Has tasks with one command and with several: activities, a marker, timers and cancellations."""

    @workflow.run
    async def run(self) -> int:
        pair = await asyncio.gather(*(workflow.execute_activity(double, n, start_to_close_timeout=TEN_SECONDS) for n in (1, 2)))
        total = await workflow.execute_local_activity(double, sum(pair), start_to_close_timeout=TEN_SECONDS)
        unwanted = workflow.start_activity(double, 0, task_queue="nobody", start_to_close_timeout=TEN_SECONDS)
        late = asyncio.create_task(workflow.sleep(timedelta(days=1)))
        await workflow.sleep(timedelta(milliseconds=10))
        unwanted.cancel()
        late.cancel()
        return await workflow.execute_activity(double, total, start_to_close_timeout=TEN_SECONDS)


async def test_a_history_cut_at_any_event_is_refused_or_runs_to_its_end(bring: Import, client: Client, task_queue: str) -> None:
    async with a_worker(client, task_queue, [Steps], [double]):
        whole = await client.start_workflow(Steps.run, id=task_queue, task_queue=task_queue)
        assert await whole.result() == 24
        events = (await whole.fetch_history()).to_json_dict()["events"]
        del start_of({"events": events})["workflowId"]
        taken, running = [], 0
        for length, last in enumerate(events[1:-1], 2):
            running += {"EVENT_TYPE_ACTIVITY_TASK_STARTED": 1, "EVENT_TYPE_ACTIVITY_TASK_COMPLETED": -1}.get(last["eventType"], 0)
            answer = await asyncio.to_thread(bring, events[:length], "-w", f"{task_queue}-{length}")
            if running:
                assert "the history is cut off" in refused(answer)
            else:
                done(answer)
                taken.append(length)
        results = {length: asyncio.create_task(client.get_workflow_handle(f"{task_queue}-{length}").result()) for length in taken}
        await asyncio.wait(results.values(), timeout=ENDS_WITHIN_S)
        stuck = [(length, events[length - 1]["eventType"]) for length, result in results.items() if result.cancel()]
        assert not stuck
        assert {result.result() for result in results.values()} == {24}


async def test_a_cut_among_the_commands_of_a_task_is_repaired(bring: Import, client: Client, task_queue: str) -> None:
    async with a_worker(client, task_queue, [Steps], [double]):
        whole = await client.start_workflow(Steps.run, id=task_queue, task_queue=task_queue)
        assert await whole.result() == 24
    events = (await whole.fetch_history()).to_json_dict()["events"]
    del start_of({"events": events})["workflowId"]
    assert [event["eventType"][11:] for event in events[3:6]] == ["WORKFLOW_TASK_COMPLETED", *2 * ["ACTIVITY_TASK_SCHEDULED"]]
    confirmed = next(at for at, event in enumerate(events, 1) if at > 6 and event["eventType"].endswith("WORKFLOW_TASK_SCHEDULED"))
    answer = bring(events[:confirmed], "-w", f"{task_queue}-whole")
    assert done(answer) and not answer.stderr
    assert "no event is left out" in done(bring(events[:3], "-w", f"{task_queue}-3", "--redo-last-task"))

    for length in (4, 5):
        name = f"{task_queue}-{length}"
        answer = bring(events[:length], "-w", name)
        assert done(answer) and not answer.stderr, "a whole history may end the same way"
        answer = bring(events[:length], "-w", name, "--redo-last-task", "--terminate-running")
        assert f"events 4 to {length} are left out" in done(answer) and not answer.stderr
        imported = (await client.get_workflow_handle(name).fetch_history()).events
        assert imported[3].event_type == EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED
    async with a_worker(client, task_queue, [Steps], [double]):
        assert [await client.get_workflow_handle(f"{task_queue}-{length}").result() for length in (4, 5)] == [24, 24]


def with_first_task(command: str, **fields: str) -> dict:
    history = old_history()
    for kind, attributes in [
        ("WorkflowTaskStarted", {"scheduledEventId": 2}),
        ("WorkflowTaskCompleted", {"scheduledEventId": 2, "startedEventId": 3}),
        (command, {**fields, "workflowTaskCompletedEventId": 4}),
    ]:
        event = {"eventId": len(history["events"]) + 1, "eventTime": history["events"][0]["eventTime"], "eventType": kind}
        history["events"].append({**event, f"{kind[0].lower()}{kind[1:]}EventAttributes": attributes})
    return history


def test_a_cut_behind_a_nexus_command_is_repaired(bring: Import, workflow_id: str) -> None:
    history = with_first_task("NexusOperationScheduled", endpoint="billing", service="Billing", operation="charge")
    assert "events 4 to 5 are left out" in done(bring(history, "-w", workflow_id, "--redo-last-task"))


def test_redoing_the_last_task_does_not_reopen_a_closed_history(bring: Import, workflow_id: str) -> None:
    history = with_first_task("WorkflowExecutionCompleted")
    assert "had ended by then" in refused(bring(history, "-w", workflow_id, "--redo-last-task"))


def test_imported_workflow_upgrades_whatever_revision_its_old_routing_had(bring: Import, server: Server, workflow_id: str) -> None:
    history, client = old_history(), PlainClient(server)
    inherited = {"sourceDeploymentVersion": {"deploymentName": "imported", "buildId": "old"}, "sourceDeploymentRevisionNumber": 40}
    start_of(history).update(taskQueue={"name": workflow_id}, inheritedAutoUpgradeInfo=inherited)
    client.call("SetWorkerDeploymentCurrentVersion", deployment_name="imported", build_id="new", allow_no_pollers=True, identity="test")
    done(bring(history, "--workflow-id", workflow_id))
    worker = {"deployment_name": "imported", "build_id": "new", "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"}
    assert client.call("PollWorkflowTaskQueue", 20, task_queue={"name": workflow_id}, deployment_options=worker).task_token
