"""A backup of a running server becomes a new cluster, while the workers of the old one keep running."""

import os
import re
import subprocess
import threading
import time
import urllib.request
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest
from conftest import a_worker
from support import Server, binary, eventually, free_port, until
from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload, Payloads, WorkflowType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    WorkflowExecutionStatus,
    WorkflowHandle,
)
from temporalio.service import RPCError, RPCStatusCode
from workflows import ONE_ATTEMPT, TEN_SECONDS, Greeting, Notes, greet

PAID = threading.Event()
PAYMENTS: list[str] = []


@activity.defn
def pay(order: str) -> str:
    """Takes until somebody says so, whatever becomes of the server."""
    PAYMENTS.append(order)
    PAID.wait(60)
    return f"{order} is paid"


@workflow.defn(sandboxed=False)
class Order(Notes):
    """Takes notes until one of them ends it."""

    @workflow.run
    async def run(self) -> list[str]:
        self.notes.append(await workflow.execute_activity(greet, "Ada", start_to_close_timeout=TEN_SECONDS))
        await workflow.wait_condition(lambda: "end" in self.notes)
        return self.notes


@workflow.defn(sandboxed=False)
class Payment:
    """One activity, which is tried once."""

    @workflow.run
    async def run(self, order: str) -> str:
        return await workflow.execute_activity(pay, order, start_to_close_timeout=timedelta(seconds=60),
                                               retry_policy=ONE_ATTEMPT)


@workflow.defn(sandboxed=False)
class Nap:
    """Sleeps."""

    @workflow.run
    async def run(self, seconds: float) -> str:
        await workflow.sleep(seconds)
        return "awake"


def mainstay(*words: object, within_s: float = 60) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=within_s)


def done(answer: subprocess.CompletedProcess) -> str:
    assert answer.returncode == 0, answer.stdout + answer.stderr
    return answer.stdout


def refused(answer: subprocess.CompletedProcess) -> str:
    assert answer.returncode == 1 and answer.stderr.count("\n") == 1, answer.stdout + answer.stderr
    return answer.stderr


def start(address: str, workflow_id: str, data: bytes = b"") -> None:
    request = StartWorkflowExecutionRequest(namespace="default", workflow_id=workflow_id, request_id=str(uuid.uuid4()),
                                            workflow_type=WorkflowType(name="t"), task_queue=TaskQueue(name="nobody"),
                                            input=Payloads(payloads=[Payload(data=data)]))
    with grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        WorkflowServiceStub(channel).StartWorkflowExecution(request, timeout=10)


async def seen(handle: WorkflowHandle, *notes: str) -> None:
    async def all_seen():
        return set(notes) <= set(await handle.query(Order.seen))
    await eventually(all_seen)


async def test_a_restored_cluster_goes_on_where_the_backup_was_made(tmp_path: Path, task_queue: str) -> None:
    port, copy = free_port(), tmp_path / "copy"
    old, new = (Server(data_dir=tmp_path / name, port=port, log=tmp_path / f"{name}.log") for name in ("old", "new"))
    address = ("--address", old.address)
    PAID.clear()
    PAYMENTS.clear()
    try:
        old.start()
        client = await Client.connect(old.address)
        async with a_worker(client, task_queue, [Greeting, Order, Payment, Nap], [greet, pay]):
            assert await client.execute_workflow(Greeting.run, "Bo", id="closed", task_queue=task_queue) == "Hello, Bo!"
            order = await client.start_workflow(Order.run, id="order", task_queue=task_queue)
            payment = await client.start_workflow(Payment.run, "order", id="payment", task_queue=task_queue)
            nap = await client.start_workflow(Nap.run, 3.0, id="nap", task_queue=task_queue)
            every_second = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))])
            action = ScheduleActionStartWorkflow(Greeting.run, "Cy", id="scheduled", task_queue=task_queue)
            schedule = await client.create_schedule("schedule", Schedule(action=action, spec=every_second))
            await seen(order, "Hello, Ada!")
            await order.signal(Order.note, "early")
            await seen(order, "Hello, Ada!", "early")
            await eventually(lambda: PAYMENTS)

            assert "new work waited" in done(mainstay("backup", "create", copy, *address))
            backed_up = datetime.now(UTC)
            # The worker remembers this, and the new cluster has never heard of it.
            await order.signal(Order.note, "lost")
            await seen(order, "lost")
            start(old.address, "lost")
            old.stop()

            done(mainstay("backup", "verify", copy))
            done(mainstay("backup", "restore", copy, "--data-dir", tmp_path / "new"))
            new.start()
            assert await client.get_workflow_handle("closed").result() == "Hello, Bo!"
            with pytest.raises(RPCError) as unknown:
                await client.get_workflow_handle("lost").describe()
            assert unknown.value.status == RPCStatusCode.NOT_FOUND
            with pytest.raises(grpc.RpcError) as held:
                start(new.address, "another")
            assert held.value.code() == grpc.StatusCode.UNAVAILABLE and "cluster release" in held.value.details()
            assert "is held" in mainstay("cluster", "check", *address).stdout

            async def is_due():
                return "  0 timers" not in done(mainstay("cluster", "release", "--dry-run", *address))
            await eventually(is_due)
            assert (await nap.describe()).status == WorkflowExecutionStatus.RUNNING
            assert "--missed skip" in refused(mainstay("cluster", "release", *address))
            releasing = datetime.now(UTC)
            assert "works now" in done(mainstay("cluster", "release", "--missed", "skip", *address))
            assert "works since" in done(mainstay("cluster", "release", *address)), "it can be repeated"

            assert await nap.result() == "awake"
            await order.signal(Order.note, "new")
            await order.signal(Order.note, "end")
            assert await order.result() == ["Hello, Ada!", "early", "new", "end"]
            PAID.set()
            assert await payment.result() == "order is paid" and PAYMENTS == ["order"], "the worker's token still counts"

            async def acts_again():
                recent = (await schedule.describe()).info.recent_actions
                return recent if recent and recent[-1].scheduled_at > releasing else None
            times = [action.scheduled_at for action in await eventually(acts_again)]
            assert not [time for time in times if backed_up < time < releasing - timedelta(seconds=1)], "they were skipped"
            start(new.address, "another")
    finally:
        PAID.set()
        old.kill()
        new.kill()


def with_byte_changed(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


async def test_what_is_no_backup_or_no_place_for_one_is_refused_and_left_alone(tmp_path: Path) -> None:
    copy, new, data = tmp_path / "copy", tmp_path / "new", tmp_path / "data"
    with Server(data_dir=data, log=tmp_path / "log") as server:
        start(server.address, "a")
        done(mainstay("backup", "create", copy, "--data-dir", data))
        assert "is not empty" in refused(mainstay("backup", "create", copy, "--address", server.address))
        assert "not restored" in refused(mainstay("cluster", "release", "--address", server.address))
        assert "holds the data of a server" in refused(mainstay("backup", "restore", copy, "--data-dir", data))
        start(server.address, "b")
    assert "is not a backup" in refused(mainstay("backup", "verify", data))
    assert "does not exist" in refused(mainstay("backup", "restore", tmp_path / "none", "--data-dir", new))
    assert "other files" in refused(mainstay("backup", "restore", copy, "--data-dir", tmp_path))

    manifest, rows = copy / "manifest.toml", copy / "group-1"
    for path, change, sentence in [
        (manifest, lambda: with_byte_changed(manifest), "manifest.toml is damaged"),
        (manifest, manifest.unlink, "is incomplete"),
        (rows, lambda: with_byte_changed(rows), "group-1 is damaged"),
        (rows, lambda: rows.write_bytes(rows.read_bytes()[:-1]), "group-1 is damaged: it has"),
        (rows, rows.unlink, "group-1 is damaged: it is missing"),
    ]:
        content = path.read_bytes()
        change()
        assert sentence in refused(mainstay("backup", "verify", copy))
        assert sentence in refused(mainstay("backup", "restore", copy, "--data-dir", new)) and not new.exists()
        path.write_bytes(content)
    done(mainstay("backup", "restore", copy, "--data-dir", new))
    assert "holds the data of a server" in refused(mainstay("backup", "restore", copy, "--data-dir", new))


def test_backups_of_every_night_are_encrypted_verified_and_counted(tmp_path: Path) -> None:
    folder, key, new, port = tmp_path / "nights", tmp_path / "key", tmp_path / "new", free_port()
    key.write_text("0123456789abcdef0123456789abcdef\n")
    with Server("--metrics-port", str(port), data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        address = ("--address", server.address)

        def last_backup() -> float:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as page:
                return float(re.search(r"^mainstay_last_backup_timestamp_seconds (\S+)$", page.read().decode(), re.M)[1])

        create = ("backup", "create", "--into", folder, "--keep", 2, "--key-file", key, *address)
        assert "does not exist" in refused(mainstay(*create)) and not folder.exists()
        assert last_backup() == 0 and "none was made yet" in mainstay("doctor", *address).stdout
        folder.mkdir()
        (folder / "notes").write_text("not a backup")
        made = []
        for number in range(4):
            start(server.address, f"secret-{number}")
            told = done(mainstay(*create))
            made.append(Path(told.split(" has cluster")[0]))
            assert ("removed" in told) == (number >= 2) and "MiB/s" in told and "the new backup was verified" in told
            time.sleep(1.1)  # They are named by the second.
        assert sorted(folder.iterdir()) == [*made[2:], folder / "notes"]
        assert abs(last_backup() - time.time()) < 60 and "the last one is 0 hours old" in mainstay("doctor", *address).stdout
        assert not [path for path in made[3].iterdir() if b"secret-" in path.read_bytes()]

    restore = ("backup", "restore", made[3], "--data-dir", new)
    assert "pass the file with the key" in refused(mainstay(*restore)) and not new.exists()
    other = tmp_path / "other"
    other.write_text("f" * 32)
    assert "is encrypted with the key" in refused(mainstay(*restore, "--key-file", other)) and not new.exists()
    assert "only its checksums" in done(mainstay("backup", "verify", made[3]))
    assert "MiB/s" in done(mainstay(*restore, "--key-file", key))
    with Server(data_dir=new, log=tmp_path / "log") as server:
        assert "none was made yet" in mainstay("doctor", "--address", server.address).stdout, "of the new cluster"


def test_two_restores_into_one_directory_do_not_mix(tmp_path: Path) -> None:
    copy, new = tmp_path / "copy", tmp_path / "new"
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        start(server.address, "a")
        done(mainstay("backup", "create", copy, "--address", server.address))
    command = [binary(), "backup", "restore", str(copy), "--data-dir", str(new)]
    both = [subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for _ in range(2)]
    told = [(*process.communicate(timeout=60), process.returncode) for process in both]
    assert sorted(code for *_, code in told) == [0, 1], told
    sentence = next(err for _, err, code in told if code)
    assert sentence.count("\n") == 1 and ("in use" in sentence or "holds the data of a server" in sentence)
    with Server(data_dir=new, log=tmp_path / "log") as server:
        assert "works now" in done(mainstay("cluster", "release", "--address", server.address))
        start(server.address, "b")


def test_a_backup_that_is_interrupted_leaves_nothing(tmp_path: Path) -> None:
    """SIGTERM is how timers and orchestrators end what takes too long."""
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        for number in range(30):
            start(server.address, f"w-{number}", os.urandom(1 << 20))
        copy = tmp_path / "copy"
        process = subprocess.Popen([binary(), "backup", "create", str(copy), "--address", server.address],
                                   stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        until(lambda: copy.exists() or process.poll() is not None, pause_max_s=0.001)
        process.terminate()
        _, sentence = process.communicate(timeout=60)
        assert process.returncode == 1 and "was interrupted" in sentence and not copy.exists(), sentence
        start(server.address, "goes on")
