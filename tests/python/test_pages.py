"""The manual's commands are all executed or marked (see support/pages.py), and those for developers of workflows work in their order."""

import ast
import asyncio
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from plain_client import PlainClient
from support import Server, binary, free_port
from support.long_suite import long
from support.pages import MANUAL, Page, Shell, blocks, shell
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.worker import Worker, WorkerDeploymentConfig

TESTS = Path(__file__).resolve().parents[1]
PAGES = sorted(page.name for page in MANUAL.glob("*.md"))
LISTINGS = {"text", "diff", "mermaid", "json", "toml", "yaml", "sql", "python", "go", "ts", "typescript", "java"}
COMMAND = re.compile(r"^(\w*\$ |(sudo|mainstay|temporal|curl|docker|kubectl|helm|cargo) )", re.MULTILINE)


def pages_that_tests_follow() -> set[str]:
    """The names in each `with Page(…)`."""
    # Not all files: some suites keep what they install in their folders.
    sources = (file.read_text() for pattern in ("*/test_*.py", "*/*/test_*.py") for file in TESTS.glob(pattern))
    nodes = (node for source in sources if "Page(" in source for node in ast.walk(ast.parse(source)))
    calls = (node.context_expr for node in nodes if isinstance(node, ast.withitem) and isinstance(node.context_expr, ast.Call))
    return {name.value for call in calls if ast.unparse(call.func) == "Page" for name in call.args if isinstance(name, ast.Constant)}


def test_fences_say_whether_they_hold_commands() -> None:
    listings = [block for page in PAGES for block in blocks(page) if not block.has_commands]
    assert [block.place for block in listings if block.language not in LISTINGS] == [], "name a language"
    assert [block.place for block in listings if block.why_not_run] == [], "only `sh` and `console` can be marked"
    # The reference is generated, and has usage lines. The examples of `--help` are parsed by the tests of crates/server/src/examples.rs.
    outputs = [block for block in listings if block.language == "text" and not block.place.startswith("cli.md")]
    assert [block.place for block in outputs if COMMAND.search(block.text.split("\n")[0])] == [], "commands are `sh` or `console`"


def test_commands_are_executed_or_marked() -> None:
    with_commands = {page for page in PAGES if Page(page).left}
    assert with_commands and with_commands - pages_that_tests_follow() == set(), "execute their blocks, or say why they are not run"


def test_page_fails_for_a_block_that_is_left_or_taken_early() -> None:
    with pytest.raises(AssertionError, match="not executed"), Page("tutorial.md") as page:
        page.take()
    with pytest.raises(AssertionError, match="stands above"), Page("tutorial.md") as page:
        page.take("Clean up")
        list(page)


def test_help_has_own_flags_first_and_ends_with_an_example() -> None:
    commands = re.findall(r"^## mainstay (.+)$", (MANUAL / "cli.md").read_text(), re.MULTILINE)
    assert "server start" in commands
    for command in commands:
        text = subprocess.run([binary(), *command.split(), "-h"], capture_output=True, text=True, check=True, timeout=60).stdout
        own, shared = re.split(r"^(?:Connection|Logging and tracing):$", text, maxsplit=1, flags=re.MULTILINE)
        assert "\nOptions:" in own and not re.search(r"^ +--(log-level|otlp-endpoint|tls-ca-path)", own, re.MULTILINE), text
        assert f"mainstay {command}" in shared.rsplit("\n\n", 1)[1], text


@pytest.fixture
def new_server() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def terminal(tmp_path: Path, new_server: Server) -> Iterator[Shell]:
    with shell(tmp_path, TEMPORAL_ADDRESS=new_server.address) as terminal:
        yield terminal


def test_list_filters(terminal: Shell) -> None:
    with Page("list-filters.md") as page:
        assert re.search(r"(?s)Running +order-1.*Running +order-1.*Total: 1", terminal.run(page.take()))
        assert "update succeeded" in terminal.run(page.take())
        assert re.search(r"(?s)index.*WorkflowType.*order-1,", terminal.run(page.take()))


def test_search_attributes(terminal: Shell) -> None:
    with Page("search-attributes.md") as page:
        assert re.search(r"(?s)Running +order-2.*Customer +Keyword", terminal.run(page.take()))
        terminal.run(page.take())
    assert "not a valid search attribute" in terminal.run("! mainstay query \"Customer = 'ada'\"")


def test_schedules(terminal: Shell) -> None:
    with Page("schedules.md") as page:
        assert re.search(r"(?s)nightly +\{.* true .*report-2026-01-02T01:30:00Z", terminal.run(page.take()))


def test_priority(new_server: Server, terminal: Shell) -> None:
    with Page("priority.md") as page:
        assert re.search(r"workflow +3", terminal.run(page.take()))
        assert re.search(r"big-shop\W+0\.5", terminal.run(page.take()))
    first = PlainClient(new_server).call("PollWorkflowTaskQueue", task_queue={"name": "billing"})
    assert first.workflow_execution.workflow_id == "refund-1"


def test_limits(terminal: Shell) -> None:
    with Page("limits.md") as page:
        terminal.run(page.take())
    assert re.search(r"(?s)10\.00.*2\.00", terminal.run("temporal task-queue config get --task-queue orders --task-queue-type activity"))


def test_activities(tmp_path: Path) -> None:
    port = str(free_port())
    with (
        Server("--http-port", port, "--dynamic-config-value", "frontend.workflowRulesAPIsEnabled=true") as server,
        shell(tmp_path, TEMPORAL_ADDRESS=server.address) as terminal,
        Page("activities.md", instead={"7243": port}) as page,
    ):
        printed = "".join(map(terminal.run, page))
    assert re.search(r'(?s)Running +mail-1.*"maxRunning": ?20.*the mail server is down.*bank-down', printed), printed


def ports_of_a_server() -> dict[str, str]:
    """Variables that keep a server which a page starts, and its clients, from the default ports."""
    port = str(free_port())
    return {"MAINSTAY_PORT": port, "MAINSTAY_HEADLESS": "true", "MAINSTAY_LISTEN": f"127.0.0.1:{port}", "TEMPORAL_ADDRESS": f"127.0.0.1:{port}"}


def test_http_api(tmp_path: Path) -> None:
    with Page("http-api.md", instead={"DIR": "data"}) as page:
        starts, calls = page
    for number, start in enumerate(starts.splitlines()):
        port = str(free_port())
        with shell(tmp_path, f"shell-{number}", **ports_of_a_server()) as terminal:
            terminal.start(start.replace("7243", port))
            terminal.repeat("mainstay health")
            printed = terminal.run(calls.replace("7243", port))
        assert re.search(r'(?s)"runId".*"item": "pear".*"executions".*"order-1"', printed), printed


def test_nexus(tmp_path: Path, new_server: Server) -> None:
    (tmp_path / "examples").symlink_to(TESTS.parent / "examples")
    port = free_port()
    with Page("nexus.md") as page, shell(tmp_path, MAINSTAY_HTTP_PORT=str(port), **ports_of_a_server()) as handler:
        handler.run(page.take())
        handler.follow(page.take())
        handler.follow(page.take())
        endpoint = re.search(r"ID +(\S+)", handler.run("temporal operator nexus endpoint get --name billing"))[1]
        with shell(tmp_path, "caller", TEMPORAL_ADDRESS=new_server.address) as caller:
            caller.run(page.take(instead={"https://billing.example.com:7243": f"http://127.0.0.1:{port}", "ID": endpoint}))
            assert endpoint in caller.run("temporal operator nexus endpoint get --name billing")
        # Steps 3 and 4 are flags of a server.
        flags = " ".join(block.text.strip() for block in blocks("nexus.md") if block.language == "text")
        assert re.search(r"(?s)shop.example.com:7243.*shop.example.com:7243/nexus/callback", handler.run(f"mainstay config show --dev {flags}"))


@workflow.defn(sandboxed=False)
class Invoice:
    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)


@activity.defn
async def charge() -> None:
    pass


@long
async def test_worker_deployments(tmp_path: Path) -> None:
    waits = ["PollerHistoryTTL", "wv.VersionDrainageStatusVisibilityGracePeriod", "wv.VersionDrainageStatusRefreshInterval"]
    flags = [word for wait in waits for word in ("--dynamic-config-value", f'matching.{wait}="1s"')]
    confirmed = {command: f"{command} --yes" for command in ("set-current-version", "set-ramping-version")}
    with Server(*flags) as server, shell(tmp_path, TEMPORAL_ADDRESS=server.address) as terminal, Page("worker-deployments.md", instead=confirmed) as page:
        client = await Client.connect(server.address)
        names = {it.__name__: it for it in (Worker, WorkerDeploymentConfig, WorkerDeploymentVersion, VersioningBehavior, Invoice, charge)}
        describe = "temporal worker deployment describe-version --deployment-name billing --build-id"
        async with AsyncExitStack() as workers:
            for build in ("2.0", "2.1", "2.2"):
                await workers.enter_async_context(eval(page.listing("Register a version", "python").replace("2.1", build), names | {"client": client}))
                await asyncio.to_thread(terminal.repeat, f"test $({describe} {build} | grep -c -E 'billing +(workflow|activity)') = 2")
            await asyncio.to_thread(terminal.run, page.take())
            invoice = await client.start_workflow(Invoice.run, id="invoice-7", task_queue="billing")
            await asyncio.to_thread(terminal.run, page.take())
            info = (await invoice.describe()).raw_description.workflow_execution_info
            assert info.versioning_info.versioning_override.pinned.version.build_id == "2.2"
            await asyncio.to_thread(terminal.repeat, f"{page.take().strip()} | grep -i drained")
            await invoice.terminate()
        delete = page.take().strip()
        terminal.repeat(delete)
        terminal.run("temporal worker deployment set-current-version --deployment-name billing --unversioned --yes")
        for build in ("2.1", "2.2"):
            terminal.repeat(delete.replace("2.0", build))
        terminal.run(page.take())
        assert "billing" not in terminal.run("temporal worker deployment list")


@long
def test_tutorial_survives_its_kills(tmp_path: Path) -> None:
    ports = defaultdict(free_port)
    with shell(tmp_path) as terminal, Page("tutorial.md") as page:
        output = "".join(terminal.run(re.sub(r"7[23]3\d", lambda port: str(ports[port[0]]), block)) for block in page)
    assert '"shipped"' in output and (tmp_path / "steps.txt").read_text() == "pack\nship\n"
