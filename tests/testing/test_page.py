"""Follows docs/using/testing.md as a new user would."""

import asyncio
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from programs import TESTS, environment, mainstay
from support import Server, binary
from support.long_suite import in_turn, long
from support.pages import Page
from temporalio.client import Client

PAGE = (TESTS.parent / "docs/using/testing.md").read_text()


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for code, name in re.findall(r"```python\n(# (\w+\.py)\n.*?)```", PAGE, re.S):
        (tmp_path / name).write_text(code)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/mainstay").symlink_to(binary())
    monkeypatch.setenv("PATH", os.pathsep.join([str(tmp_path / "bin"), str(Path(sys.executable).parent), os.environ["PATH"]]))
    return tmp_path


def follow(block: str, project: Path) -> int:
    """Types the command of a block, and looks for the lines that stand below it. Some are meant to fail."""
    command, shown = block.removeprefix("$ mainstay ").split("\n", 1)
    ran = mainstay(*shlex.split(command), cwd=project)

    def stable(text: str):
        return re.sub(r"[0-9a-f-]{36}|\d+ a second| run \S{36}", "", text)

    for line in shown.splitlines():
        assert line == "…" or stable(line) in stable(ran.stdout), ran.stdout + ran.stderr
    return ran.returncode


def edit(project: Path, old: str, new: str) -> None:
    code = (project / "order.py").read_text()
    assert old in code
    (project / "order.py").write_text(code.replace(old, new))


@in_turn(3, one_in=4)
def test_a_server_that_the_tests_start_gets_the_faults(project: Path) -> None:
    ran = mainstay("test", "--only", "again", "--repeats", 0, "--", "pytest", "test_trial.py", cwd=project)
    assert ran.returncode == 1 and 'Order order-2: differing result: {"charged":40}' in ran.stdout, ran.stdout + ran.stderr


@contextmanager
def running_order(project: Path) -> Iterator[dict[str, str]]:
    async def order(address: str):
        run = await (await Client.connect(address)).start_workflow("Order", 30, id="order-17", task_queue="orders")
        async for event in run.fetch_history_events(wait_new_event=True):
            if event.HasField("timer_started_event_attributes"):
                break

    with Server() as server:
        with subprocess.Popen([sys.executable, "order.py"], cwd=project, env=environment(TEMPORAL_ADDRESS=server.address)) as worker:
            try:
                asyncio.run(order(server.address))
            finally:
                worker.kill()
        yield {"prod:7233": server.address}


@long
def test_commands_work_in_the_order_of_the_page(project: Path, source: Server) -> None:
    with Page("testing.md") as page:
        assert follow(page.take("Test under faults"), project) == 1
        edit(project, "charges = []", "charges = {}")
        edit(project, "charges.append(amount)", "charges[activity.info().workflow_run_id, activity.info().activity_id] = amount")
        edit(project, "sum(charges)", "sum(charges.values())")
        assert mainstay("test", "--seeds", 2, "--", "pytest", "test_order.py", cwd=project).returncode == 0
        with running_order(project) as production:
            reserve = '        await workflow.execute_activity("reserve", start_to_close_timeout=timedelta(seconds=10))\n'
            edit(project, "        charged =", f"{reserve}        charged =")
            assert follow(page.take("Check new code before a deploy", production), project) == 1
            edit(project, reserve, "")
            assert follow(page.take("Ask a workflow about its past", production), project) == 0
            assert follow(page.take("Fork a workflow", production | {"127.0.0.1:7233": source.address}), project) == 0
