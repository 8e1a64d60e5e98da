"""What an archive logged after each of its full copies leads to the next one: `backup verify --replay`."""

import asyncio
import signal
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from children import Child, Parent, Signaller
from conftest import a_worker
from support import Server, binary, eventually, until
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, ScheduleIntervalSpec, ScheduleSpec
from test_archive import status
from test_backups import Order, done, mainstay, refused, seen, start
from workflows import Countdown, Greeting, Retries, Timers, flaky, greet

COPIES = 3


def has_copy(address: str) -> bool:
    told = status(address)
    assert not told["problem"], told["problem"]
    return bool(told["spans"])


@pytest.fixture
def scratch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Where commands put what they need for a while. Nothing of it stays."""
    folder = tmp_path / "scratch"
    folder.mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    yield folder
    assert not list(folder.iterdir())


async def test_the_log_of_a_server_at_work_leads_from_each_full_copy_to_the_next(
        tmp_path: Path, scratch: Path, task_queue: str) -> None:
    archive, hidden, key = tmp_path / "archive", tmp_path / "hidden", tmp_path / "key"
    archive.mkdir()
    hidden.mkdir()
    key.write_text("0123456789abcdef0123456789abcdef\n")
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        address = ("--address", server.address)
        begin = ("backup", "start", archive, "--key-file", key, *address)
        client = await Client.connect(server.address)
        workflows = [Child, Countdown, Greeting, Order, Parent, Retries, Signaller, Timers]
        async with a_worker(client, task_queue, workflows, [flaky, greet]):
            every_second = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))])
            action = ScheduleActionStartWorkflow(Greeting.run, "Cy", id="scheduled", task_queue=task_queue)
            await client.create_schedule("schedule", Schedule(action=action, spec=every_second))
            order = await client.start_workflow(Order.run, id="order", task_queue=task_queue)

            async def work(number: int) -> None:
                """Ends amid the next copy, or after it."""
                runs = [(Countdown.run, [2, []]), (Parent.run, ["fail once"]), (Retries.run, [1]), (Signaller.run, []), (Timers.run, [])]
                await order.signal(Order.note, f"note {number}")
                await asyncio.gather(*(client.execute_workflow(run, args=arguments, id=f"{number}-{place}", task_queue=task_queue)
                                       for place, (run, arguments) in enumerate(runs)))
            for number in range(COPIES):
                # A server that finds no full copy makes one.
                for copy in archive.glob("*/copies/*"):
                    copy.rename(hidden / copy.name)
                working = asyncio.create_task(work(number))
                await asyncio.to_thread(lambda: done(mainstay(*begin)))
                await eventually(lambda: has_copy(server.address))
                await working
                if number == 0:
                    told = done(mainstay("backup", "verify", archive, "--replay", "--key-file", key))
                    assert "there is nothing to compare yet" in told, told
                await seen(order, f"note {number}")
                done(mainstay("backup", "stop", *address))
            copies = next(archive.glob("*/copies"))
            for copy in hidden.iterdir():
                copy.rename(copies / copy.name)
            # Whoever begins looks for a moment at once, and so the log reaches the last copy.
            before = datetime.now(UTC)
            done(mainstay(*begin))
            await eventually(lambda: datetime.fromisoformat(status(server.address)["complete_until"]), lambda seen: seen > before)

    verify = ("backup", "verify", archive, "--replay")
    told = done(mainstay(*verify, "--key-file", key))
    assert f"full copies: {COPIES}" in told and f"copies compared: {COPIES - 1}" in told, told
    assert "pass the file with the key" in refused(mainstay(*verify))

    def is_interrupted() -> bool:
        command = [binary(), *map(str, verify), "--key-file", str(key)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            assert str(scratch) in process.stderr.readline()
            process.send_signal(signal.SIGINT)
            rest = process.stderr.read()
        assert not list(scratch.iterdir())
        return process.returncode == 1 and "was interrupted" in rest
    # It may be quicker than the signal.
    until(is_interrupted)


def test_a_single_backup_has_no_log(tmp_path: Path, scratch: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        start(server.address, "first")
        done(mainstay("backup", "create", tmp_path / "copy", "--address", server.address))
    assert "is not an archive" in refused(mainstay("backup", "verify", tmp_path / "copy", "--replay"))
    assert "it does not exist" in refused(mainstay("backup", "verify", tmp_path / "nothing", "--replay"))
