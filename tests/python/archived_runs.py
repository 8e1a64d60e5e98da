"""Closed runs of many kinds for tests of archival, and what the server says about them."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from google.protobuf.message import Message
from plain_client import HOUR, payloads
from support import until
from test_archival import FLAGS as ARCHIVAL_FLAGS
from test_archival import Shop
from test_backups import done

FLAGS = (*ARCHIVAL_FLAGS, "--dynamic-config-value", 'component.callbacks.allowedAddresses=[{"Pattern": "127.0.0.1:*", "AllowInsecure": true}]')
"""For a server on which `close_runs` is called."""
TEXT = {"metadata": {"encoding": b"json/plain"}, "data": b'"tea"'}


@contextmanager
def archived_afterwards(shop: Shop, place: Path | str) -> Iterator[None]:
    """The runs that close inside stay in the cluster until its end, and have then moved to archival."""
    shop.enable(place)
    done(shop.command("archival", "stop"))
    yield
    shop.enable(place)
    until(lambda: shop.call("CountWorkflowExecutions", query="CloseTime IS NOT NULL").count == 0)


def start(shop: Shop, name: str, kind: str = "Any", **fields: object) -> dict:
    """The workflow's task queue has its name."""
    started = shop.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": kind}, task_queue={"name": name}, **fields)
    return {"workflow_id": name, "run_id": started.run_id}


def work(shop: Shop, name: str, **commands: dict) -> dict:
    """Completes the next workflow task of the queue `name`, and returns its run."""
    task = shop.call("PollWorkflowTaskQueue", task_queue={"name": name})
    sent = [{"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": fields} for kind, fields in commands.items()]
    shop.call("RespondWorkflowTaskCompleted", task_token=task.task_token, commands=sent, binary_checksum="build-1")
    return {"workflow_id": task.workflow_execution.workflow_id, "run_id": task.workflow_execution.run_id}


def close_runs(shop: Shop) -> dict[str, dict]:
    """Returns the runs by what is special about them."""
    runs = {}

    runs["completed"] = start(shop, "order", input={"payloads": [TEXT]}, memo={"fields": {"note": TEXT}}, user_metadata={"summary": TEXT},
                              workflow_run_timeout=HOUR, workflow_execution_timeout={"seconds": 7_200}, priority={"priority_key": 2})
    work(shop, "order", upsert_workflow_search_attributes={"search_attributes": {"indexed_fields": {"Customer": TEXT}}},
         complete_workflow_execution={"result": {"payloads": [TEXT]}})

    runs["with work left"] = start(shop, "parent")
    activity = {"activity_id": "1", "activity_type": {"name": "pack"}, "task_queue": {"name": "packing"}, "start_to_close_timeout": HOUR}
    child = {"workflow_id": "child", "workflow_type": {"name": "Any"}, "task_queue": {"name": "child"}, "parent_close_policy": "PARENT_CLOSE_POLICY_ABANDON"}
    work(shop, "parent", schedule_activity_task=activity, start_child_workflow_execution=child)
    shop.call("RecordActivityTaskHeartbeat", task_token=shop.poll_activity("packing").task_token, details=payloads(10))
    work(shop, "parent")
    shop.call("RequestCancelWorkflowExecution", workflow_execution=runs["with work left"])
    shop.call("TerminateWorkflowExecution", workflow_execution=runs["with work left"])
    runs["failed child"] = work(shop, "child", fail_workflow_execution={"failure": {"message": "no tea"}})

    runs["continued"] = start(shop, "chain", workflow_run_timeout=HOUR)
    work(shop, "chain", continue_as_new_workflow_execution={})
    runs["replaced by a reset"] = work(shop, "chain")
    shop.call("ResetWorkflowExecution", workflow_execution=runs["replaced by a reset"], workflow_task_finish_event_id=4, reason="again")
    runs["reset"] = work(shop, "chain", complete_workflow_execution={})

    # The next attempt waits for an hour and takes the callback over, so that is never called.
    callback = {"nexus": {"url": f"http://{shop.server.address}/never", "header": {"tenant": "tea"}}}
    start(shop, "retried", retry_policy={"initial_interval": HOUR}, completion_callbacks=[callback])
    runs["retried"] = work(shop, "retried", fail_workflow_execution={"failure": {"message": "later", "application_failure_info": {}}})

    runs["cancelled"] = start(shop, "unwanted")
    shop.call("RequestCancelWorkflowExecution", workflow_execution=runs["cancelled"])
    work(shop, "unwanted", cancel_workflow_execution={})

    runs["timed out"] = start(shop, "slow", workflow_run_timeout={"nanos": 100_000_000})
    until(lambda: describe(shop, runs["timed out"]).workflow_execution_info.HasField("close_time"))

    runs["delayed"] = start(shop, "later", workflow_start_delay=HOUR, workflow_run_timeout=HOUR)
    shop.call("TerminateWorkflowExecution", workflow_execution=runs["delayed"])
    return runs


def describe(shop: Shop, run: dict, timeout_s: float = 60) -> Message:
    return shop.call("DescribeWorkflowExecution", timeout_s, execution=run)


def pages_backwards(shop: Shop, run: dict, size: int = 0, token: bytes = b"") -> Iterator[Message]:
    while True:
        page = shop.call("GetWorkflowExecutionHistoryReverse", execution=run, maximum_page_size=size, next_page_token=token)
        yield page
        if not (token := page.next_page_token):
            return


def backwards(shop: Shop, run: dict, size: int = 0, token: bytes = b"") -> list[Message]:
    return [event for page in pages_backwards(shop, run, size, token) for event in page.history.events]
