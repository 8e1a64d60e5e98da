"""Records a data directory in which release 0.2.0 has lost messages between workflows:

    MAINSTAY_BIN=/path/to/0.2.0/mainstay tests/venv python tests/released/record_lost_messages.py

No fault is injected. Parents start children and send signals while a shard is split, and other workflows fill the outboxes so that they take
long to reload. The loss is a race, so this is repeated in new directories until a start, a release and a signal were lost in one of them.
"""

import itertools
import json
import subprocess
import sys
import tarfile
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

if __name__ == "__main__":
    tests = Path(__file__).parents[1]
    sys.path[:0] = [str(tests), str(tests / "python")]

import grpc
from fan_out import CALL_TIMEOUT_S, NAMESPACE, FanOut, complete, send_item, signals, start_child
from recording import servers, without_notes
from support import Server, binary, until
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import EventType
from temporalio.api.workflowservice import v1 as api

FOLDER = Path(__file__).parent / "lost-messages"
ATTEMPTS_MAX = 30
PARENT_COUNT = 3
RECEIVERS = [f"receiver-{number}" for number in range(12)]
BALLAST_COUNT = 2
BALLAST_SIGNALS = 1_900
BALLAST_PAYLOADS = 100
FAN_OUT = 3
ROUNDS_MAX = 100
ROUNDS_AFTER_SPLIT = 5
HUNDRED_YEARS_S = 36_500 * 86_400


def rounds(log: Path) -> Iterator[int]:
    """Counts until shortly after the new shard serves its slots."""
    rounds_left = ROUNDS_AFTER_SPLIT
    for number in range(ROUNDS_MAX):
        if "the new shard serves its slots" in log.read_text():
            rounds_left -= 1
        if rounds_left < 0:
            return
        yield number


def applied_entries(server: Server, shard: int) -> int:
    status = json.loads(subprocess.check_output([binary(), "cluster", "status", "-o", "json", "--address", server.address]))
    return next(group["applied"] for group in status["nodes"][0]["groups"] if group["group"] == shard)


def start_in_shard(client: FanOut, server: Server, shard: int, prefix: str, count: int) -> dict[str, bytes]:
    """Tries ids until so many workflows live in a shard. Returns the tokens of their first tasks."""
    tokens: dict[str, bytes] = {}
    for number in itertools.count():
        workflow_id = f"{prefix}-{number}"
        before = applied_entries(server, shard)
        token = client.start("Parent", workflow_id, is_eager=True)
        if applied_entries(server, shard) > before:
            tokens[workflow_id] = token
        else:
            client.respond(token, [complete()])
        if len(tokens) == count:
            break
    return tokens


def fill_outbox(client: FanOut, workflow_id: str, token: bytes) -> None:
    """Sends signals that take long to decode, and little room in the recording. They go to their sender, and fail."""
    signal = send_item(workflow_id, "")
    signal.signal_external_workflow_execution_command_attributes.input.payloads.extend([Payload()] * BALLAST_PAYLOADS)
    client.respond(token, [*[signal] * BALLAST_SIGNALS, complete()])

    deletion = api.DeleteWorkflowExecutionRequest(namespace=NAMESPACE, workflow_execution={"workflow_id": workflow_id})
    client.service.DeleteWorkflowExecution(deletion, timeout=CALL_TIMEOUT_S)


def fan_out(client: FanOut, parent: str, token: bytes, log: Path) -> list[tuple[str, str]]:
    """Starts children and sends signals in each workflow task. Returns the signals with their receivers."""
    sent: list[tuple[str, str]] = []
    for number in rounds(log):
        places = range(FAN_OUT * number, FAN_OUT * (number + 1))
        items = [(RECEIVERS[place % len(RECEIVERS)], f"{parent}/{place}") for place in places]
        commands = [start_child(f"{parent}-child-{place}") for place in places] + [send_item(*item) for item in items]
        token = client.respond(token, commands, wants_next=True)
        sent += items

    client.respond(token, [])
    return sent


def split_under_load(client: FanOut, server: Server, parents: dict[str, bytes], ballast: dict[str, bytes]) -> list[tuple[str, str]]:
    command = [binary(), "cluster", "split-shard", "1", "--address", server.address]

    with ThreadPoolExecutor(PARENT_COUNT) as pool:
        list(pool.map(lambda workflow_id: fill_outbox(client, workflow_id, ballast[workflow_id]), ballast))
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as split:
            until(server.log.read_text, lambda text: "shard-id=3" in text, pause_max_s=0.02)
            sent = list(pool.map(lambda parent: fan_out(client, parent, parents[parent], server.log), parents))
            # The command would wait until the moved rows are deleted, which the server does without it.
            split.terminate()
    return [item for items in sent for item in items]


def acknowledged_signals(client: FanOut, parents: Iterable[str]) -> int:
    events = [event for parent in parents for event in client.history(parent)]
    return sum(event.event_type == EventType.EVENT_TYPE_EXTERNAL_WORKFLOW_EXECUTION_SIGNALED for event in events)


def losses(client: FanOut, parents: Iterable[str], sent: list[tuple[str, str]]) -> dict[str, list]:
    """What a client can see of the damage."""
    still_open = client.open_workflows()
    received = {item for receiver in RECEIVERS for item in signals(client.history(receiver), "item")}

    unstarted = []
    for parent in parents:
        events = client.history(parent)
        started = {event.child_workflow_execution_started_event_attributes.initiated_event_id for event in events}
        for event in events:
            if event.event_type == EventType.EVENT_TYPE_START_CHILD_WORKFLOW_EXECUTION_INITIATED and event.event_id not in started:
                unstarted.append(event.start_child_workflow_execution_initiated_event_attributes.workflow_id)

    return {
        "open": still_open,
        "lost_starts": unstarted,
        "lost_releases": [workflow_id for workflow_id in still_open if "-child-" in workflow_id and workflow_id not in unstarted],
        "lost_signals": [item for item in sent if item[1] not in received],
        "sent_signals": sent,
    }


def attempt(data: Path) -> dict[str, list]:
    [server] = servers(data, False, "--shards", "2", "--no-auto-split")
    server.start()
    try:
        with grpc.insecure_channel(server.address) as channel:
            client = FanOut(channel)
            namespace = api.RegisterNamespaceRequest(namespace=NAMESPACE, workflow_execution_retention_period={"seconds": HUNDRED_YEARS_S})
            client.service.RegisterNamespace(namespace, timeout=CALL_TIMEOUT_S)
            until(lambda: client.open_workflows() == [], ignoring=grpc.RpcError)

            # Outboxes are reloaded in the order of the shards, so the ballast delays that of the parents.
            ballast = start_in_shard(client, server, 1, "ballast", BALLAST_COUNT)
            parents = start_in_shard(client, server, 2, "parent", PARENT_COUNT)
            for receiver in RECEIVERS:
                client.start("Receiver", receiver)
            sent = split_under_load(client, server, parents, ballast)

            until(lambda: acknowledged_signals(client, parents), lambda count: count == len(sent))
            if not all((found := losses(client, parents, sent)).values()):
                return found

            # Whatever is open after this waits for a message that will never come.
            expected = Counter(receiver for receiver, _ in sent)
            for receiver in RECEIVERS:
                client.signal(receiver, "expect", str(expected[receiver]))
            for parent in parents:
                client.signal(parent, "finish")
            while client.work_once() or client.work_once():
                pass
            return losses(client, parents, sent)
    finally:
        server.stop()


def record() -> None:
    for _ in range(ATTEMPTS_MAX):
        with tempfile.TemporaryDirectory(prefix="mainstay-recording-") as scratch:
            found = attempt(Path(scratch))
            print({name: len(items) for name, items in found.items()}, flush=True)
            if not all(found.values()):
                continue

            FOLDER.mkdir(exist_ok=True)
            with tarfile.open(FOLDER / "data.tar.xz", "w:xz", preset=9) as archive:
                archive.add(Path(scratch) / "node-1", arcname="node-1", filter=without_notes)
            (FOLDER / "losses.json").write_text(json.dumps(found) + "\n")
            return
    raise SystemExit(f"no directory was damaged in {ATTEMPTS_MAX} attempts: is this the server of release 0.2.0?")


if __name__ == "__main__":
    record()
