"""What a run at the ceiling of each of its limits costs the server, and the other workflows of its shard.

    tests/venv python benches/run_limits.py --server path/to/mainstay [--only KEY …] [--share 0.1]

Each limit gets a new server with one shard. One run is filled up to the ceiling, in the largest steps that requests allow. Then it
is described, listed, reset, terminated and deleted. Meanwhile a neighbour starts a workflow every 20 ms. The exit status is 1 if the
server's memory or the neighbour's longest start exceeds its bound. The last line has two ceilings that multiply, and has no bound.

Use a release build: others check all rows of a run at each change.
"""

import argparse
import os
import re
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import grpc
from google.protobuf import any_pb2
from load import machine
from servers import say
from support import Server, binary, until
from temporalio.api.update.v1 import Acceptance, Request, Response
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

MEMORY_MAX_MIB = 512
"""The most resident memory of the whole server."""
NEIGHBOUR_WAIT_MAX_S = 1.0
NEIGHBOUR_PAUSE_S = 0.02
CALL_TIMEOUT_S = 400
MARKERS_PER_TASK = 40_000
"""Their events stay below the transaction size."""
DEFAULT_PENDING = 2_000
COMBINED = "longest-ids-and-most-activities"
HOUR = {"seconds": 3_600}
NOBODY = {"name": "nobody"}

Fields = dict[str, object]
Task = api.PollWorkflowTaskQueueResponse


class OneShard(Server):
    """A server for production, whose workflows all wait for each other."""

    def __init__(self, limits: dict[str, int], directory: Path) -> None:
        super().__init__(log=f"{directory}.log")
        self._command = [binary(), "server", "start", "--data-dir", str(directory), "--listen", self.address, "--shards", "1", "--log-level", "warn"]
        for key, value in limits.items():
            self._command += ["--dynamic-config-value", f"{key}={value}"]


class Client:
    """Calls in the default namespace, without an SDK."""

    def __init__(self, address: str) -> None:
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
        self._stub = WorkflowServiceStub(grpc.insecure_channel(address, options))

    def begin(self, method: str, **fields: object) -> grpc.Future:
        request = getattr(api, f"{method}Request")(namespace="default", **fields)
        if hasattr(request, "request_id"):
            request.request_id = str(uuid.uuid4())
        call: grpc.Future = getattr(self._stub, method).future(request, timeout=CALL_TIMEOUT_S)
        return call

    def call(self, method: str, **fields: object) -> None:
        self.begin(method, **fields).result()


class Run:
    """A workflow whose worker is this program."""

    def __init__(self, client: Client, workflow_id: str = "", **start: object) -> None:
        self.client = client
        self.execution = {"workflow_id": workflow_id or uuid.uuid4().hex}
        self.queue = {"name": uuid.uuid4().hex}
        client.call("StartWorkflowExecution", workflow_type={"name": "Any"}, task_queue=self.queue, workflow_task_timeout={"seconds": 120},
                    **self.execution, **start)

    def take(self) -> Task:
        task: Task = self.client.begin("PollWorkflowTaskQueue", task_queue=self.queue).result()
        return task

    def answer(self, task: Task, **answer: object) -> None:
        self.client.call("RespondWorkflowTaskCompleted", task_token=task.task_token, force_create_new_workflow_task=True, **answer)

    def decide(self, commands: list[Fields]) -> None:
        self.answer(self.take(), commands=commands)

    def length(self) -> int:
        described = self.client.begin("DescribeWorkflowExecution", execution=self.execution).result()
        return int(described.workflow_execution_info.history_length)

    def await_length(self, length: int) -> None:
        until(lambda: self.length() >= length, within_s=CALL_TIMEOUT_S, pause_max_s=2)


def command(kind: str, **attributes: object) -> Fields:
    return {"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": attributes}


def activity(name: str) -> Fields:
    return command("schedule_activity_task", activity_id=name, activity_type={"name": "Any"}, task_queue=NOBODY, start_to_close_timeout=HOUR)


def child(name: str) -> Fields:
    return command("start_child_workflow_execution", workflow_id=name, workflow_type={"name": "Any"}, task_queue=NOBODY)


def signal(workflow_id: str) -> Fields:
    return command("signal_external_workflow_execution", execution={"workflow_id": workflow_id}, signal_name="s")


def cancel(workflow_id: str) -> Fields:
    return command("request_cancel_external_workflow_execution", workflow_id=workflow_id)


def fill_memo(client: Client, size: int) -> Run:
    run = Run(client, memo={"fields": {"large": {"data": os.urandom(size - 100)}}})
    for number in range(10):
        run.decide([command("modify_workflow_properties", upserted_memo={"fields": {"small": {"data": bytes([number])}}})])
    return run


def fill_ids(client: Client, length: int, activity_count: int = DEFAULT_PENDING) -> Run:
    """The workflow's id and those of its pending activities have this length."""
    run = Run(client, "w" * length)
    for first in range(0, activity_count, 1_000):
        numbers = range(first, min(first + 1_000, activity_count))
        run.decide([activity(str(number).ljust(length, "a")) for number in numbers])
    return run


def fill_history(client: Client, count: int) -> Run:
    run = Run(client)
    # The reset and the termination add a few events.
    while (room := count - run.length() - 10) > 0:
        run.decide([command("record_marker", marker_name="m")] * min(room, MARKERS_PER_TASK))
    return run


def fill_activities(client: Client, count: int) -> Run:
    run = Run(client)
    run.decide([activity(str(number)) for number in range(count)])
    return run


def fill_messages(item: Callable[[str], Fields]) -> Callable[[Client, int], Run]:
    """For commands that go to other workflows. Each gets a second event when it has arrived."""

    def fill(client: Client, count: int) -> Run:
        run = Run(client)
        run.decide([item(f"other-{number}") for number in range(count)])
        run.await_length(2 * count + 5)
        return run

    return fill


def fill_signals(client: Client, count: int) -> Run:
    run = Run(client)
    run.decide([])
    # Workflows send signals faster than this program could.
    for sent in range(0, count, 500):
        batch = min(500, count - sent)
        Run(client).decide([signal(run.execution["workflow_id"])] * batch)
        run.await_length(sent + batch + 5)
    return run


def message(update_id: str, body: Acceptance | Response) -> Fields:
    packed = any_pb2.Any()
    packed.Pack(body)
    return {"id": f"{update_id}/{type(body).__name__}", "protocol_instance_id": update_id, "body": packed}


def answers(request: Request) -> list[Fields]:
    """Accepts and completes an update."""
    update_id = request.meta.update_id
    return [message(update_id, Acceptance(accepted_request=request)), message(update_id, Response(meta=request.meta))]


def update(number: int, size: int = 0) -> Request:
    request = Request()
    request.meta.update_id = f"update-{number}"
    request.input.name = "u"
    request.input.args.payloads.add(data=bytes(size))
    return request


def fill_updates_in_flight(client: Client, count: int) -> Run:
    """All callers wait at once, with 1 KiB each, and one workflow task answers them."""
    run = Run(client)
    task = run.take()
    requests = {f"update-{number}": update(number, 1_024) for number in range(count)}
    calls = [client.begin("UpdateWorkflowExecution", workflow_execution=run.execution, request=request) for request in requests.values()]

    # The worker holds a task and answers nothing, until one carries all updates.
    while len(task.messages) < count:
        for call in calls:
            if call.done():
                raise SystemExit(f"an update did not wait: {call.exception()}")
        time.sleep(1)
        run.answer(task, messages=[message(sent.protocol_instance_id, Acceptance()) for sent in task.messages])
        count -= len(task.messages)
        task = run.take()

    last = [message(sent.protocol_instance_id, Acceptance()) for sent in task.messages]
    run.answer(task, messages=last + [message(name, Response(meta=request.meta)) for name, request in requests.items()])
    for call in calls:
        call.result()
    return run


def fill_updates(client: Client, count: int) -> Run:
    """The worker quotes the requests, so that no callers are needed."""
    run = Run(client)
    for first in range(0, count, 1_000):
        numbers = range(first, min(first + 1_000, count))
        run.answer(run.take(), messages=[answer for number in numbers for answer in answers(update(number))])
    return run


FILLS: dict[str, Callable[[Client, int], Run]] = {
    "limit.memoSize.error": fill_memo,
    "limit.maxIDLength": fill_ids,
    "limit.historyCount.error": fill_history,
    "limit.numPendingActivities.error": fill_activities,
    "limit.numPendingChildExecutions.error": fill_messages(child),
    "limit.numPendingSignals.error": fill_messages(signal),
    "limit.numPendingCancelRequests.error": fill_messages(cancel),
    "history.maximumSignalsPerExecution": fill_signals,
    "history.maxInFlightUpdates": fill_updates_in_flight,
    "history.maxTotalUpdates": fill_updates,
}


def use(run: Run) -> None:
    """The calls whose work grows with a run. Each change is one log entry, behind which the shard's other workflows wait."""
    client = run.client
    task = run.take()
    run.answer(task)
    client.call("ListWorkflowExecutions", query=f"TaskQueue = '{run.queue['name']}'")
    run.length()

    client.call("ResetWorkflowExecution", workflow_execution=run.execution, workflow_task_finish_event_id=task.started_event_id + 1)
    client.call("TerminateWorkflowExecution", workflow_execution=run.execution)
    client.call("DeleteWorkflowExecution", workflow_execution=run.execution)


@contextmanager
def neighbour(address: str) -> Iterator[list[float]]:
    """Starts one workflow after the other, and lists the seconds that each start takes."""
    client = Client(address)
    waits: list[float] = []
    stop = threading.Event()

    def work() -> None:
        while not stop.wait(NEIGHBOUR_PAUSE_S):
            began = time.monotonic()
            # A start that is shed is tried again, as by an SDK.
            until(lambda: Run(client), ignoring=grpc.RpcError, within_s=CALL_TIMEOUT_S)
            waits.append(time.monotonic() - began)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield waits
    finally:
        stop.set()
        thread.join()


def ceilings(server: Path, scratch: Path) -> dict[str, int]:
    """Asks the server, which names the ceiling of a value that is too high."""
    file = scratch / "too-high.yaml"
    file.write_text("".join(f"{key}: [{{value: {1 << 40}}}]\n" for key in FILLS))
    named = re.findall(r": (\S+) = \d+: this limit can be at most (\d+)", say(server, "config", "check", file))
    return {key: int(ceiling) for key, ceiling in named}


def measure(key: str, fill: Callable[[Client, int], Run], amount: int, limits: dict[str, int], scratch: Path) -> bool:
    """Prints the line of one limit, and returns whether it stays within the bounds."""
    with OneShard(limits, scratch / key) as server:
        with neighbour(server.address) as waits:
            run = fill(Client(server.address), amount)
            filled_cpu_s = server.cpu_s()
            use(run)
            used_cpu_s = server.cpu_s() - filled_cpu_s
            # What the calls have left to the background, such as the ends of children, counts too.
            time.sleep(2)
        memory_mib = server.peak_memory_mib()

    median_s = sorted(waits)[len(waits) // 2]
    print(f"{key:<40}{amount:>9}{filled_cpu_s:>12.1f}{used_cpu_s:>11.1f}{memory_mib:>6}{median_s * 1e3:>11.0f}{max(waits) * 1e3:>12.0f}", flush=True)
    return bool(memory_mib <= MEMORY_MAX_MIB and max(waits) <= NEIGHBOUR_WAIT_MAX_S)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True, help="the binary of Mainstay")
    parser.add_argument("--only", nargs="+", choices=[*FILLS, COMBINED], default=[*FILLS, COMBINED], metavar="KEY", help="the limits to measure")
    parser.add_argument("--share", type=float, default=1, help="how much of each ceiling is filled")
    given = parser.parse_args()
    os.environ["MAINSTAY_BIN"] = str(given.server)

    print(machine(), flush=True)
    print(f"{'limit':<40}{'filled':>9}{'fill CPU s':>12}{'use CPU s':>11}{'MiB':>6}{'median ms':>11}{'longest ms':>12}", flush=True)
    with tempfile.TemporaryDirectory(prefix="mainstay-run-limits-") as scratch:
        limits = ceilings(given.server, Path(scratch))
        amounts = {key: int(ceiling * given.share) for key, ceiling in limits.items()}
        beyond = [key for key in FILLS if key in given.only and not measure(key, FILLS[key], amounts[key], limits, Path(scratch))]

        if COMBINED in given.only:
            fill = partial(fill_ids, activity_count=amounts["limit.numPendingActivities.error"])
            measure(COMBINED, fill, amounts["limit.maxIDLength"], limits, Path(scratch))

    if beyond:
        sys.exit(f"above {MEMORY_MAX_MIB} MiB or {NEIGHBOUR_WAIT_MAX_S:g} s: {', '.join(beyond)}")


if __name__ == "__main__":
    main()
