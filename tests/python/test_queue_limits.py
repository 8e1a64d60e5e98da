"""Concurrency limits and pauses of task queues, with an unmodified SDK, the command line and the HTTP API."""

import asyncio
import json
import urllib.error
import urllib.request
import uuid
from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from support import Server, eventually, free_port
from temporalio import activity, workflow
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueueConfig
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest, PollActivityTaskQueueRequest, UpdateTaskQueueConfigRequest
from temporalio.client import ActivityHandle, Client
from temporalio.common import Priority
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker
from test_backups import done, mainstay, refused

HTTP, METRICS = free_port(), free_port()
MINUTE = timedelta(minutes=1)
ACTIVITIES, WORKFLOWS = TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY, TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW


class Gate:
    """Activities run until it opens."""

    def __init__(self) -> None:
        self.running: Counter[str] = Counter()
        self.most = 0
        self.opened = asyncio.Event()

    @activity.defn(name="pass")
    async def wait(self, key: str) -> None:
        self.running[key] += 1
        self.most = max(self.most, self.running.total())
        try:
            await self.opened.wait()
            await asyncio.sleep(0.02)
        finally:
            self.running[key] -= 1

    async def until(self, **expected: int) -> None:
        async def running() -> Counter:
            return +self.running

        # Well before a poll or an attempt times out, which would hide a lost permit.
        await eventually(running, lambda seen: seen == expected, what=f"running: {expected}", within_s=10)


@workflow.defn(sandboxed=False)
class Fan:
    @workflow.run
    async def run(self, count: int) -> None:
        await asyncio.gather(*(workflow.execute_activity("pass", "a", start_to_close_timeout=MINUTE) for _ in range(count)))


@pytest.fixture(scope="module")
def limited(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    folder = tmp_path_factory.mktemp("limits")
    with Server("--http-port", str(HTTP), "--metrics-port", str(METRICS), data_dir=folder / "data", log=folder / "log") as server:
        yield server


class Queue:
    def __init__(self, server: Server, client: Client) -> None:
        self.server, self.client, self.name = server, client, f"queue-{uuid.uuid4().hex[:8]}"

    def command(self, *words: object) -> CompletedProcess:
        return mainstay("task-queue", *words, "--task-queue", self.name, "--address", self.server.address)

    def limit(self, *words: object) -> str:
        return done(self.command("limit", "--allow-unknown", *words))

    async def configure(self, tasks: int | None, kind: int = ACTIVITIES, **fields: object) -> TaskQueueConfig:
        """Sets the limit by Temporal's API. None removes it."""
        update = {"reason": "the database is small", "concurrency_limit": None if tasks is None else {"concurrent_tasks": tasks}}
        request = UpdateTaskQueueConfigRequest(
            namespace="default", identity="ops", task_queue=self.name, task_queue_type=kind, update_queue_concurrency_limit=update, **fields
        )
        return (await self.client.workflow_service.update_task_queue_config(request)).config

    async def config(self, kind: int = ACTIVITIES) -> TaskQueueConfig:
        request = DescribeTaskQueueRequest(namespace="default", task_queue={"name": self.name}, task_queue_type=kind, report_config=True)
        return (await self.client.workflow_service.describe_task_queue(request)).config

    async def until(self, **expected: object) -> None:
        await eventually(
            lambda: json.loads(done(self.command("describe", "-o", "json"))),
            lambda shown: expected.items() <= shown.items(),
            what=f"the queue shows {expected}",
            within_s=10,
        )

    async def start(self, keys: str) -> list[ActivityHandle]:
        return [
            await self.client.start_activity(
                "pass", key, id=str(uuid.uuid4()), task_queue=self.name, start_to_close_timeout=MINUTE, priority=Priority(fairness_key=key)
            )
            for key in keys
        ]

    def worker(self, gate: Gate) -> Worker:
        return Worker(self.client, task_queue=self.name, activities=[gate.wait], workflows=[Fan])


@pytest.fixture
async def queue(limited: Server) -> Queue:
    return Queue(limited, await Client.connect(limited.address))


async def test_a_full_key_does_not_block_others(queue: Queue) -> None:
    gate = Gate()
    assert "max running per key  2" in queue.limit("--max-running", 5, "--max-running-per-key", 2)
    second = Worker(await Client.connect(queue.server.address), task_queue=queue.name, activities=[gate.wait])
    async with queue.worker(gate), second:
        handles = await queue.start("aaaaaabbb")
        await gate.until(a=2, b=2)
        handles += await queue.start("cc")
        await gate.until(a=2, b=2, c=1)
        await queue.until(running=5, fullKeys=2, waiting=6)
        with await asyncio.to_thread(urllib.request.urlopen, f"http://127.0.0.1:{METRICS}/metrics") as page:
            lines = [line for line in page.read().decode().splitlines() if queue.name in line]
        assert [line[-2:] for line in lines if line.startswith("mainstay_task_queue_running{")] == [" 5"]
        gate.opened.set()
        await asyncio.gather(*(handle.result() for handle in handles))
    assert gate.most == 5
    await queue.until(running=0, waiting=0)


async def test_a_limit_is_set_shown_and_removed_by_temporals_api(queue: Queue) -> None:
    gate = Gate()
    config = await queue.configure(2, update_queue_rate_limit={"rate_limit": {"requests_per_second": 500}})
    assert (config.queue_concurrency_limit.concurrency_limit.concurrent_tasks, config.queue_rate_limit.rate_limit.requests_per_second) == (2, 500)
    metadata = config.queue_concurrency_limit.metadata
    assert (metadata.reason, metadata.update_identity) == ("the database is small", "ops")
    assert await queue.config() == config

    async with queue.worker(gate):
        handles = await queue.start("aaaaa")
        await queue.until(maxRunning=2, running=2, waiting=3)
        assert not (await queue.configure(None)).HasField("queue_concurrency_limit")
        await gate.until(a=5)
        gate.opened.set()
        await asyncio.gather(*(handle.result() for handle in handles))


async def test_temporals_api_leaves_the_other_limits_of_a_queue(queue: Queue) -> None:
    queue.limit("--max-running", 5, "--max-running-per-key", 2)
    done(queue.command("pause"))
    assert (await queue.config()).queue_concurrency_limit.concurrency_limit.concurrent_tasks == 5
    assert not (await queue.config(WORKFLOWS)).HasField("queue_concurrency_limit")

    await queue.configure(None, WORKFLOWS)
    await queue.until(maxRunning=5)
    await queue.configure(3)
    await queue.until(maxRunning=3, maxRunningPerKey=2, paused=True)
    await queue.configure(None)
    await queue.until(maxRunningPerKey=2, paused=True)
    assert not (await queue.config()).HasField("queue_concurrency_limit")


@pytest.mark.parametrize(("tasks", "kind", "text"), [
    (0, ACTIVITIES, "concurrent_tasks is 0, and must be 1 to"),
    (2**31 - 1, ACTIVITIES, "concurrent_tasks is 2147483647, and must be 1 to"),
    (1, WORKFLOWS, "update_queue_concurrency_limit is supported only for activity task queues"),
])
async def test_a_refused_limit_changes_nothing(queue: Queue, tasks: int, kind: int, text: str) -> None:
    with pytest.raises(RPCError, match=text) as refusal:
        await queue.configure(tasks, kind, set_fairness_weight_overrides={"a": 2})
    assert refusal.value.status == RPCStatusCode.INVALID_ARGUMENT
    assert await queue.config(kind) == TaskQueueConfig()


async def test_eager_activities_obey_and_a_raised_limit_counts_at_once(queue: Queue) -> None:
    gate = Gate()
    queue.limit("--max-running", 1)
    async with queue.worker(gate):
        handle = await queue.client.start_workflow(Fan.run, 6, id=queue.name, task_queue=queue.name)
        await queue.until(running=1, waiting=5)
        queue.limit("--max-running", 3)
        await gate.until(a=3)
        assert gate.most == 3
        queue.limit("--clear")
        await gate.until(a=6)
        gate.opened.set()
        await handle.result()


async def test_permits_outlive_a_crash_and_return_with_a_termination(queue: Queue) -> None:
    gate = Gate()
    queue.limit("--max-running", 2)
    async with queue.worker(gate):
        first, _ = await queue.start("ab")
        await gate.until(a=1, b=1)
        await queue.start("c")
        queue.server.kill()
        await asyncio.to_thread(queue.server.start)
        await queue.until(running=2, waiting=1)
        await first.terminate()
        await gate.until(a=1, b=1, c=1)
        gate.opened.set()


async def test_a_restored_server_has_the_activities_and_their_permits(tmp_path: Path) -> None:
    gate = Gate()
    with Server(data_dir=tmp_path / "data") as server:
        queue = Queue(server, await Client.connect(server.address))
        queue.limit("--max-running", 1)
        first, second = await queue.start("aa")
        await queue.client.workflow_service.poll_activity_task_queue(PollActivityTaskQueueRequest(namespace="default", task_queue={"name": queue.name}))
        done(mainstay("backup", "create", tmp_path / "backup", "--address", server.address))
    done(mainstay("data", "check", tmp_path / "data"))
    done(mainstay("backup", "restore", tmp_path / "backup", "--data-dir", tmp_path / "restored"))
    with Server(data_dir=tmp_path / "restored") as queue.server:
        done(mainstay("cluster", "release", "--address", queue.server.address))
        queue.client = await Client.connect(queue.server.address)
        async with queue.worker(gate):
            await queue.until(running=1, waiting=1)
            await queue.client.get_activity_handle(first.id).terminate()
            gate.opened.set()
            await queue.client.get_activity_handle(second.id).result()


async def test_a_paused_queue_hands_out_nothing(queue: Queue) -> None:
    gate = Gate()
    async with queue.worker(gate):
        await queue.start("a")
        await gate.until(a=1)
        assert "\x1b" not in done(queue.command("pause", "--reason", "the bank \x1b[31mis closed"))
        (waiting,) = await queue.start("b")
        await queue.until(paused=True, waiting=1, running=None)
        assert queue.name in done(mainstay("task-queue", "describe", "--address", queue.server.address))
        assert gate.most == 1
        assert "active" in done(queue.command("resume"))
        gate.opened.set()
        await waiting.result()


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["limit", "--max-running", "-1"], "max_running is -1, and must be 1 to 50000"),
        (["limit", "--max-running-per-key", "0"], "max_running_per_key is 0"),
        (["limit", "--max-running", "50001"], "must be 1 to 50000"),
        (["limit", "--max-running", "1"], "it has no worker and no task. Check the name, or pass --allow-unknown"),
        (["pause"], "is not known in namespace default"),
        (["pause", "--namespace", "missing"], "missing"),
    ],
)
def test_bad_input_is_refused(queue: Queue, words: list[str], said: str) -> None:
    assert said in refused(queue.command(*words))


def test_the_http_api_sets_and_shows_limits(queue: Queue) -> None:
    def call(path: str, body: dict | None = None) -> dict:
        url, data = f"http://127.0.0.1:{HTTP}/api/v1/namespaces/default/{path}", json.dumps(body).encode() if body is not None else None
        with urllib.request.urlopen(urllib.request.Request(url, data, {"content-type": "application/json"})) as answer:
            return json.load(answer)

    own = f"task-queues/{queue.name}/limits"
    assert call(own, {"maxRunning": 7, "allowUnknown": True})["maxRunning"] == 7
    assert call(own, {"paused": True}).items() >= {"maxRunning": 7, "paused": True}.items()
    assert call(own)["paused"]
    assert queue.name in [limits["taskQueue"] for limits in call("task-queue-limits")["taskQueues"]]
    with pytest.raises(urllib.error.HTTPError, match="400"):
        call(own, {})
