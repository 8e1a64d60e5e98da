"""The loads of `cargo xtask compare` still run, and notice a wrong result. The gate does not install Restate."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import Server, binary
from support.building import WITHIN_S, build
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

BENCHES = Path(__file__).resolve().parents[2] / "benches"
COMPARED = ["steps", "payloads", "fan-out", "messages", "timers"]
ONE_SHORT_ROUND = ["--against", "--rounds", "1", "--seconds", "1", "--warmup", "0"]


def compare(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, BENCHES / "compare/compare.py", "--server", binary(), *ONE_SHORT_ROUND, *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=WITHIN_S)


def table_rows(ended: subprocess.CompletedProcess[str]) -> list[list[str]]:
    assert ended.returncode == 0, ended.stderr
    return [line.strip("| ").split(" | ") for line in ended.stdout.splitlines() if line.startswith("| ")]


@pytest.fixture
def own_server(tmp_path: Path) -> Iterator[Server]:
    """The loads have a fixed task queue, so they cannot share the session's server."""
    with Server(log=tmp_path / "server.log") as server:
        yield server


@pytest.mark.parametrize("load", [*COMPARED, "children", "training", "training-claims"])
def test_load_completes_with_the_expected_results(load: str) -> None:
    _, row = table_rows(compare("--load", load, "--clients", "--offer", "0.1", "--no-counts", *(["--sleepers", "5"] if load == "timers" else [])))

    assert row[:2] == ["0.1 a second offered", "mainstay"]
    assert int(row[-1]) == 1


async def test_running_server_is_measured_and_cleared_of_its_sleepers(own_server: Server) -> None:
    running = ["--temporal-address", own_server.address, "--temporal-pids", str(own_server.process.pid)]
    ended = await asyncio.to_thread(compare, "--load", "timers", "--sleepers", "7", "--clients", "2", "--offer", "50%", *running)

    rows = table_rows(ended)
    (closed, *_), (offered, *_) = measured = [row for row in rows if row[1] == "running Temporal"]
    assert closed == "2 clients"
    assert [offered, "mainstay"] in [row[:2] for row in rows]
    assert all(float(row[-2].split()[0]) > 10 for row in measured), "its memory was read"
    assert float(dict(row for row in rows if len(row) == 2)["log entries, on each replica"]) > 10

    client = await Client.connect(own_server.address)
    assert [run.status.name async for run in client.list_workflows("WorkflowType = 'Sleeper'")] == ["TERMINATED"] * 7


@workflow.defn(name="FanOut")
class WrongFanOut:
    @workflow.run
    async def run(self, width: int) -> int:
        return width


@workflow.defn(name="Messages")
class MessagesThatLoseSignals:
    @workflow.run
    async def run(self, _rounds: int) -> None:
        await workflow.wait_condition(lambda: False)

    @workflow.update
    def update(self, amount: int) -> int:
        return amount

    @workflow.query
    def query(self) -> dict[str, int]:
        return {"signals": 0, "updates": 2}


async def test_wrong_result_is_a_failure(own_server: Server, tmp_path: Path) -> None:
    program = tmp_path / "load"
    await asyncio.to_thread(build, "go", "build", "-o", program, ".", inside=BENCHES / "compare")
    client = await Client.connect(own_server.address)
    one_workflow = [program, "-addresses", own_server.address, "-workers=false", "-whole", "-offer", "0.1", "-warmup", "0s", "-duration", "1s"]

    async with Worker(client, task_queue="compare", workflows=[WrongFanOut, MessagesThatLoseSignals], workflow_runner=UnsandboxedWorkflowRunner()):
        for load, failure in ("fan-out", "returned 50, expected 2550"), ("messages", "returned {0 2}, expected {1 2}"):
            printed = await asyncio.to_thread(subprocess.check_output, [*one_workflow, "-workflow", load], timeout=WITHIN_S)
            figures = json.loads(printed.splitlines()[-1])
            assert (figures["completed"], figures["failed"]) == (0, 1)
            assert figures["failure"].endswith(failure)


def test_wrong_flags_are_named(own_server: Server) -> None:
    for words, error in [
        (["--temporal-address", own_server.address], "needs both --temporal-address and --temporal-pids"),
        (["--temporal-address", own_server.address, "--temporal-pids", str(2**30)], f"there is no process {2**30}"),
        (["--offer", "0%"], "--offer: must be above 0"),
        (["--clients", "--offer", "50%"], "--clients needs a number"),
    ]:
        ended = compare(*words)
        assert ended.returncode != 0
        assert error in ended.stderr


def test_packaged_build_is_trained_on_no_compared_load() -> None:
    code = "import json, load, train; print(json.dumps([[load.LOADS[name].workflow for name in (train.ORDERS, train.CLAIMS)], train.OTHER_WORKFLOWS]))"
    workflows, bench_flags = json.loads(subprocess.check_output([sys.executable, "-c", code], cwd=BENCHES, timeout=WITHIN_S))

    assert not set(workflows) & set(COMPARED)
    # The workflow of `mainstay bench` with three activities, its default, is that of `steps` and `payloads`.
    assert all(flags[flags.index("--activities") + 1] != "3" for flags in bench_flags)
