"""A command that is missing, hangs, never connects or is interrupted: a message, the documented exit code, and no process left."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from programs import environment, mainstay, python
from support import Server, binary, until
from temporalio.client import Client

# A shell that ignores SIGTERM, with a child of its own.
HANGS = ["sh", "-c", "trap '' TERM INT; sleep 600 & echo $$ $! > pids.new; mv pids.new pids; echo waiting; wait"]


def is_running(pid: str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except OSError:
        return False


def assert_nothing_is_left(directory: Path) -> None:
    pids = (directory / "pids").read_text().split()
    until(lambda: list(filter(is_running, pids)), lambda running: not running, within_s=10)
    assert [path.name for path in directory.iterdir()] == ["pids"]


@pytest.fixture(params=["test", "replay"])
def command(request: pytest.FixtureRequest, source: Server) -> list[str]:
    return ["test"] if request.param == "test" else ["replay", "--address", source.address]


def test_a_missing_command(command: list[str], tmp_path: Path) -> None:
    ran = mainstay(*command, "--", "no-such-program", cwd=tmp_path)
    assert ran.returncode == 2 and "no-such-program" in ran.stderr, ran.stderr
    assert mainstay(*command, cwd=tmp_path).returncode == 2
    assert not list(tmp_path.iterdir())


def test_a_command_that_hangs_and_never_connects(command: list[str], tmp_path: Path) -> None:
    ran = mainstay(*command, "--timeout", "1s", "--", *HANGS, cwd=tmp_path)
    code, text = (4, "did not end within 1 s") if command == ["test"] else (2, "must connect to TEMPORAL_ADDRESS")
    assert ran.returncode == code and text in ran.stderr and "waiting" in ran.stderr, ran.stderr
    assert_nothing_is_left(tmp_path)


@pytest.mark.parametrize("interrupt", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt(command: list[str], tmp_path: Path, interrupt: signal.Signals) -> None:
    with subprocess.Popen([binary(), *command, "--timeout", "60s", "--", *HANGS], cwd=tmp_path, env=environment(), stderr=subprocess.PIPE, text=True) as process:
        until(lambda: (tmp_path / "pids").exists() or process.poll() is not None)
        process.send_signal(interrupt)
        assert "interrupted" in process.communicate(timeout=30)[1] and process.returncode == 130
    assert_nothing_is_left(tmp_path)


def test_a_command_that_ends_without_a_workflow(command: list[str], tmp_path: Path) -> None:
    ran = mainstay(*command, "--", "sh", "-c", "sleep 600 & echo $! > pids", cwd=tmp_path)
    assert ran.returncode == 2 and ("no workflow reached" if command == ["test"] else "the worker ended") in ran.stderr, ran.stderr
    assert_nothing_is_left(tmp_path)


LEAVES_WORKFLOWS_OPEN = """
import os, grpc
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest as Start, WorkflowServiceStub
stub = WorkflowServiceStub(grpc.insecure_channel(os.environ["TEMPORAL_ADDRESS"]))
for n in range(64):
    stub.StartWorkflowExecution(Start(namespace="default", workflow_id=f"w{n}", workflow_type={"name": "T"}, task_queue={"name": "q"}))
"""


def test_workflows_that_stay_open_do_not_keep_their_server_busy(tmp_path: Path) -> None:
    ran = mainstay("test", "--seeds", 1, "--", sys.executable, "-c", LEAVES_WORKFLOWS_OPEN, cwd=tmp_path, within_s=60)
    assert ran.returncode == 0 and "64 workflows" in ran.stdout, ran.stdout + ran.stderr


def test_tests_that_fail_without_faults(tmp_path: Path) -> None:
    ran = mainstay("test", "--", "sh", "-c", r"printf 'expected \033[2Jtwo\n'; exit 3", cwd=tmp_path)
    assert ran.returncode == 1 and "without faults: failed" in ran.stdout and "two" in ran.stdout and "\x1b" not in ran.stdout


def test_a_replay_with_nothing_to_check(source: Server) -> None:
    replay = ["replay", "--address", source.address]
    ran = mainstay(*replay, "--", *python("changed"))
    assert ran.returncode == 2 and "no run was checked" in ran.stderr, ran.stderr

    async def start():
        await (await Client.connect(source.address)).start_workflow("Order", id="elsewhere", task_queue="another")

    asyncio.run(start())
    ran = mainstay(*replay, "--", *python("changed"))
    assert ran.returncode == 2 and "does not poll task queue another" in ran.stdout, ran.stdout + ran.stderr
    ran = mainstay(*replay, "-n", "missing", "--", *python("changed"))
    assert ran.returncode == 2 and "missing" in ran.stderr


@pytest.mark.parametrize(
    ("text", "message"),
    [("", "it has no fault"), ("# none\nagain | w\n", "line 2"), ("crash | w | p", '"crash" is no fault'), ("late | w | p | 9000ms", "1000ms")],
)
def test_a_wrong_file_of_faults(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "faults.txt").write_text(text)
    ran = mainstay("test", "--faults", "faults.txt", "--", "true", cwd=tmp_path)
    assert ran.returncode == 2 and "faults.txt" in ran.stderr and message in ran.stderr, ran.stderr


def test_a_production_server_refuses_chaos(tmp_path: Path) -> None:
    ran = mainstay("server", "start", "--data-dir", tmp_path / "data", "--chaos", 7, within_s=30)
    assert ran.returncode != 0 and "start-dev" in ran.stderr, ran.stderr
    assert not list(tmp_path.iterdir())
