"""A workflow that was deleted by mistake goes on from a backup, in the server that lost it."""

import json
import re
from datetime import timedelta
from pathlib import Path

from conftest import a_worker
from support import Server, eventually
from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest, PollWorkflowTaskQueueRequest
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHistory
from test_backups import done, mainstay, refused, start
from workflows import TEN_SECONDS, Notes

CHARGED: list[str] = []


@activity.defn
def charge(order: str) -> str:
    """Must not happen twice."""
    CHARGED.append(order)
    return f"{order} is charged"


@workflow.defn(sandboxed=False)
class Order(Notes):
    """Charges once, and then waits for a signal and for a time."""

    @workflow.run
    async def run(self, order: str) -> list[str]:
        self.notes.append(await workflow.execute_activity(charge, order, start_to_close_timeout=TEN_SECONDS))
        await workflow.sleep(timedelta(seconds=4))
        self.notes.append("time has passed")
        await workflow.wait_condition(lambda: "end" in self.notes)
        return self.notes


@workflow.defn(sandboxed=False)
class Parent:
    """Has a child do all of it."""

    @workflow.run
    async def run(self, order: str) -> list[str]:
        return await workflow.execute_child_workflow(Order.run, order, id=order)


async def test_deleted_workflows_go_on_from_a_backup(tmp_path: Path, task_queue: str) -> None:
    copy, then, data = tmp_path / "copy", tmp_path / "then", tmp_path / "data"
    CHARGED.clear()
    with Server(data_dir=data, log=tmp_path / "log") as server:
        address = ("--address", server.address)
        client = await Client.connect(server.address)

        def history(workflow_id: str) -> Path:
            file = tmp_path / f"{workflow_id}.json"
            file.write_text(done(mainstay("data", "history", then, workflow_id)))
            return file
        async with a_worker(client, task_queue, [Order, Parent], [charge]):
            order = await client.start_workflow(Order.run, "order-17", id="order-17", task_queue=task_queue)
            await client.start_workflow(Parent.run, "order-18", id="parent", task_queue=task_queue)
            child = client.get_workflow_handle("order-18")
            await order.signal(Order.note, "early")

            async def are_as_wanted():
                return len(CHARGED) == 2 and len(await order.query(Order.seen) + await child.query(Order.seen)) == 3
            await eventually(are_as_wanted)
            done(mainstay("backup", "create", copy, *address))
            done(mainstay("backup", "restore", copy, "--data-dir", then))
            past = history("order-17")
            assert "is running" in refused(mainstay("workflow", "import", past, *address))

            # One goes on twice: the second time, it takes the place of the first.
            await order.terminate()
            done(mainstay("workflow", "import", past, *address, "--reason", "it was terminated"))
            only_events = tmp_path / "events.json"
            only_events.write_text(json.dumps(json.loads(past.read_text())["events"]))
            said = done(mainstay("workflow", "import", only_events, "--terminate-running", *address))
            current = client.get_workflow_handle("order-17")
            assert (await current.describe()).run_id == re.search(r"as run (\S+)", said)[1]

            # Then everything is lost. The child goes with its parent, and has to come back first.
            for workflow_id in ["order-17", "parent"]:
                for run in [run async for run in client.list_workflows(f"WorkflowId = '{workflow_id}'")]:
                    await delete(client, run.id, run.run_id)

            async def is_lost():
                return (await child.describe()).status == WorkflowExecutionStatus.TERMINATED
            await eventually(is_lost)
            lost = refused(mainstay("workflow", "import", history("parent"), *address))
            assert 'waited for its child "order-18", which is also missing: import the child first' in lost
            for workflow_id in ["order-17", "order-18", "parent"]:
                assert "goes on in namespace default" in done(mainstay("workflow", "import", history(workflow_id), *address))

            await current.signal(Order.note, "end")
            await child.signal(Order.note, "end")
            assert sorted(await current.result()) == ["early", "end", "order-17 is charged", "time has passed"]
            result = await client.get_workflow_handle("parent").result()
            assert sorted(result) == ["end", "order-18 is charged", "time has passed"]
            assert sorted(CHARGED) == ["order-17", "order-18"], "what was done stays done"
            nothing_else_goes_on(tmp_path, json.loads(past.read_text()), address)


async def delete(client: Client, workflow_id: str, run_id: str) -> None:
    execution = WorkflowExecution(workflow_id=workflow_id, run_id=run_id)
    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=execution))


def nothing_else_goes_on(folder: Path, past: dict, address: tuple[str, str]) -> None:
    """Each mistake is named."""
    events, file = past["events"], folder / "changed.json"
    ended = {"eventId": str(len(events) + 1), "eventType": "EVENT_TYPE_WORKFLOW_EXECUTION_CANCELED",
             "workflowExecutionCanceledEventAttributes": {}}
    for content, reason in [
        ({"events": events[:3] + events[4:]}, "the history is not whole: it has event 5 where 4 should be"),
        ({"events": events[1:]}, "this is no history that begins with a workflow's start"),
        ({"events": [*events, ended]}, "the workflow had ended by then"),
        ({"events": events[:1]}, "had not begun to work"),
        ({"events": [{"eventId": "one"}]}, "event 1: "),
        ({"workflow": "order-17"}, "it has no list of events"),
    ]:
        file.write_text(json.dumps(content))
        assert reason in refused(mainstay("workflow", "import", file, *address))
    file.write_text(json.dumps(past)[:-9])
    assert "invalid JSON" in refused(mainstay("workflow", "import", file, *address))
    assert "No such file" in refused(mainstay("workflow", "import", folder / "missing", *address))


async def test_what_waited_for_a_worker_comes_along(tmp_path: Path) -> None:
    copy, then, file = tmp_path / "copy", tmp_path / "then", tmp_path / "history.json"
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        address = ("--address", server.address)
        client = await Client.connect(server.address)
        start(server.address, "busy")
        busy = client.get_workflow_handle("busy")
        # More than fits into an ordinary request.
        large = "x" * 1_500_000
        for number in range(3):
            await busy.signal(f"large-{number}", large)
        poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue=TaskQueue(name="nobody"))
        assert (await client.workflow_service.poll_workflow_task_queue(poll)).task_token
        await busy.signal("held back")
        done(mainstay("backup", "create", copy, *address))
        done(mainstay("backup", "restore", copy, "--data-dir", then))
        file.write_text(done(mainstay("data", "history", then, "busy")))
        assert len(WorkflowHistory.from_json("busy", file.read_text()).events) == 6, "SDKs read what they know"

        await delete(client, "busy", (await busy.describe()).run_id)
        done(mainstay("workflow", "import", file, *address))
        events = (await busy.fetch_history()).events
        signals = [event.workflow_execution_signaled_event_attributes for event in events
                   if event.HasField("workflow_execution_signaled_event_attributes")]
        assert [signal.signal_name for signal in signals] == ["large-0", "large-1", "large-2", "held back"]
