"""`mainstay test` in projects that know nothing of it."""

import json
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from programs import TESTS, Programs, mainstay
from support import free_port
from support.long_suite import long

PYTHON = """
import asyncio
from datetime import timedelta
from temporalio import activity, workflow
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import Worker

sent, tasks = [], []

@activity.defn
async def send_email() -> None:
    sent.append(1)

@workflow.defn(sandboxed=False)
class Welcome:
    @workflow.run
    async def run(self, failures: int) -> None:
        tasks.append(1)
        if len(tasks) <= failures:  # The SDK's test environment turns a failed assertion into a failed workflow.
            raise RuntimeError("not yet")
        await workflow.execute_activity(send_email, start_to_close_timeout=timedelta(seconds=10))

async def welcome(starting, failures=0, **options):
    async with await starting as env, Worker(env.client, task_queue="q", workflows=[Welcome], activities=[send_email]):
        run = await env.client.start_workflow(Welcome.run, failures, id="w", task_queue="q", **options)
        await run.result()
        return (await run.fetch_history()).events

def test_sent_once():
    asyncio.run(welcome(WorkflowEnvironment.start_time_skipping()))
    assert len(sent) == 1

def test_eager():
    events = asyncio.run(welcome(WorkflowEnvironment.start_local(dev_server_download_version="v1.2.3-x"), request_eager_start=True))
    assert events[0].workflow_execution_started_event_attributes.eager_execution_accepted

def test_failed_task():
    asyncio.run(welcome(WorkflowEnvironment.start_local(), 1))
"""
TYPESCRIPT = """
const { TestWorkflowEnvironment } = require('@temporalio/testing');
for (const create of ['createLocal', 'createTimeSkipping']) require('node:test')(create, async () => {
  const env = await TestWorkflowEnvironment[create]();
  await (await env.client.workflow.start('Order', { workflowId: create, taskQueue: 'q' })).terminate();
  await env.teardown();
});
"""
GO = """package shop
import ("context"; "testing"; "go.temporal.io/sdk/client"; "go.temporal.io/sdk/testsuite")
func TestInProcess(t *testing.T) { new(testsuite.WorkflowTestSuite).NewTestWorkflowEnvironment() }
func TestOrder(t *testing.T) {
    server, err := testsuite.StartDevServer(context.Background(), testsuite.DevServerOptions{})
    if err != nil { t.Fatal(err) }
    defer server.Stop()
    if _, err = server.Client().ExecuteWorkflow(context.Background(), client.StartWorkflowOptions{TaskQueue: "q"}, "Order"); err != nil { t.Fatal(err) }
}
"""
PYTEST = ["--", sys.executable, "-m", "pytest", "-k"]


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Callable]:
    (tmp_path / "test_mail.py").write_text(PYTHON)
    (temporary := tmp_path / "tmp").mkdir()
    # An SDK that finds no server fails at this proxy, and downloads none.
    proxy = f"http://127.0.0.1:{free_port()}"
    yield lambda *words: mainstay("test", *words, cwd=tmp_path, TMPDIR=str(temporary), HTTPS_PROXY=proxy, https_proxy=proxy, NO_PROXY="127.0.0.1", no_proxy="127.0.0.1")
    assert not list(temporary.iterdir())


def test_failed_test_is_named_without_the_summary_of_pytest(project: Callable, tmp_path: Path) -> None:
    (tmp_path / "test_sum.py").write_text("def test_sum():\n    assert 1 + 2 == 2\n")
    ran = project("--", sys.executable, "-m", "pytest", "-rN", "test_sum.py")
    assert ran.returncode == 1 and "test     test_sum.py::test_sum: assert (1 + 2) == 2" in ran.stdout, ran.stdout + ran.stderr


def test_failed_test_is_named_from_the_default_reporter_of_node(project: Callable, tmp_path: Path) -> None:
    (tmp_path / "sum.test.js").write_text("require('node:test')('adds (twice)', () => require('assert').equal(3, 2))")
    ran = project("--", "node", "--test", "--test-reporter=spec", "sum.test.js")
    assert ran.returncode == 1 and re.search(r"test     adds \(twice\): AssertionError.* 3 == 2", ran.stdout), ran.stdout + ran.stderr


@long
def test_report_names_the_test_and_the_line_that_cures_it(project: Callable, tmp_path: Path) -> None:
    ran = project("--only", "again", "--repeats", 0, *PYTEST, "sent_once")
    assert ran.returncode == 1 and "test_mail.py::test_sent_once: assert 2 == 1" in ran.stdout, ran.stdout + ran.stderr
    assert "either `send_email` is not idempotent, or your test counts its calls" in ran.stdout
    file, line = re.search(r"add to (\S+): (.*)", ran.stdout).groups()
    (tmp_path / file).write_text(line)
    assert project("--faults", re.search(r"--faults (\S+)", ran.stdout)[1], *PYTEST, "sent_once").returncode == 0


@long
def test_mock_that_counts_its_calls_is_a_warning(project: Callable, tmp_path: Path) -> None:
    (tmp_path / "test_mail.py").write_text(PYTHON.replace("@activity.defn", "@activity.defn(name='send_email')"))
    ran = project("--seeds", 6, *PYTEST, "sent_once")
    assert ran.returncode == 0 and "`send_email` is not checked for idempotency" in ran.stdout, ran.stdout + ran.stderr


def test_eager_start_works_on_a_server_of_a_pinned_version(project: Callable) -> None:
    ran = project("--seeds", 1, *PYTEST, "eager")
    assert ran.returncode == 0, ran.stdout + ran.stderr


@long
def test_task_that_fails_without_faults_is_a_warning(project: Callable) -> None:
    ran = project("--seeds", 1, *PYTEST, "failed_task")
    assert ran.returncode == 0 and "warning: tasks of Welcome fail without faults (not yet" in ran.stdout, ran.stdout + ran.stderr


@long
def test_npm_test_needs_no_edit(project: Callable, tmp_path: Path) -> None:
    (tmp_path / "node_modules").symlink_to(TESTS / "typescript/node_modules")
    (tmp_path / "package.json").write_text(json.dumps({"scripts": {"test": "node --test order.test.js"}}))
    (tmp_path / "order.test.js").write_text(TYPESCRIPT)
    ran = project("--seeds", 1, "--", "npm", "test")
    assert ran.returncode == 0 and "passed, 2 workflows" in ran.stdout, ran.stdout + ran.stderr


@long
def test_go_test_needs_no_edit_and_its_in_process_tests_are_named(project: Callable, tmp_path: Path) -> None:
    for name in "go.mod", "go.sum":
        shutil.copy(TESTS / "go" / name, tmp_path)
    (tmp_path / "order_test.go").write_text(GO)
    ran = project("--seeds", 1, "--", "go", "test", "-vet=off", "./...")
    assert ran.returncode == 0 and "in-process test environment in 1 file, first order_test.go" in ran.stdout, ran.stdout + ran.stderr
    assert ran.stdout.endswith("; not checked: the in-process tests in 1 file\n")


@pytest.mark.parametrize(("runs", "code"), [("1|4", 0), ("[3-9]|1?", 1)])
def test_crash_counts_only_if_it_repeats(project: Callable, programs: Programs, runs: str, code: int) -> None:
    script = f'ulimit -c 0; echo >> runs; "$@"; case $(wc -l < runs) in {runs}) kill -SEGV $$; esac'
    ran = project("--seeds", 1, "--shrink-for", "0s", "--repeats", 0, "--", "sh", "-c", script, "sh", *programs.command("go", "planted"), "fixed")
    assert ran.returncode == code and "although no test failed" in ran.stdout, ran.stdout + ran.stderr


def test_downloaded_server_is_replaced(project: Callable) -> None:
    ran = project("--", "sh", "-c", 'server=$TMPDIR/temporal-odd; test -e $server || cp /bin/true $server; $server --version; exit 1')
    assert "mainstay" in ran.stdout.split("its last output:")[1].splitlines()[1] and "an SDK downloaded" in ran.stdout, ran.stdout


@pytest.mark.parametrize("line", ['spar.a = "b"', 'spare = ["a"]', 'except.crash = "b"', "spare a"])
def test_project_file_with_a_mistake_is_refused(project: Callable, tmp_path: Path, line: str) -> None:
    (tmp_path / "mainstay-test.toml").write_text(f"# ours\n{line}\n")
    ran = project("--", "true")
    assert ran.returncode == 2 and "mainstay-test.toml, line 2" in ran.stderr, ran.stderr
