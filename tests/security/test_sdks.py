"""Unmodified SDKs and the `temporal` command over TLS, with each kind of credentials."""

import asyncio
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import work
from secured import Site, Way, shown
from support.long_suite import in_turn
from temporalio.client import Client
from temporalio.service import TLSConfig

SDKS = ["python", "go", "typescript"]
CREDENTIALS = ["key", "token", "certificate"]
PAIRS = [(name, credentials) for name in SDKS for credentials in CREDENTIALS]
TEMPORAL = shutil.which("temporal", path=str(Path(sys.executable).parent)) or shutil.which("temporal")


async def check_work(sdk: work.Python | work.Program | str, for_worker: Way, for_client: Way, queue: str) -> None:
    """The worker's credentials let it work, and nothing else; those of the client let it start and ask."""
    if isinstance(sdk, str):
        pytest.skip(sdk)
    async with sdk.worker(for_worker, queue):
        assert await sdk.use(for_client, queue) == work.OUTCOME


@pytest.mark.parametrize(("name", "credentials"), PAIRS)
async def test_work_is_done(sdks: dict, ways: dict[str, tuple[Way, Way]], name: str, credentials: str, queue: str) -> None:
    await check_work(sdks[name], *ways[credentials], queue)


@in_turn(0, one_in=4)
async def test_work_is_done_in_java(tmp_path: Path, ways: dict[str, tuple[Way, Way]], queue: str) -> None:
    """Its build and each of its processes cost seconds, so it has only one kind of credentials."""
    await check_work(await work.java(tmp_path), *ways["key"], queue)


async def test_three_nodes(tmp_path: Path, sdks: dict) -> None:
    """The worker calls another node than the client. Encryption alone is enough until credentials are asked for."""
    with Site(tmp_path, 3) as site:
        for of_worker, of_client in ([], []), (["default:worker"], ["default:write"]):
            for name in SDKS:
                if not isinstance(sdk := sdks[name], str):
                    async with sdk.worker(site.way(*of_worker, number=1), name):
                        assert await sdk.use(site.way(*of_client, number=2), name) == work.OUTCOME
            site.first.command("auth", "enforce")


@pytest.mark.skipif(not TEMPORAL, reason="there is no `temporal` command here")
@pytest.mark.parametrize("credentials", CREDENTIALS)
async def test_the_temporal_command(ways: dict[str, tuple[Way, Way]], credentials: str, queue: str) -> None:
    for_worker, for_client = ways[credentials]
    async with work.Python().worker(for_worker, queue):
        words = ["workflow", "execute", "--type", "Greeting", "--task-queue", queue, "--input", '"Ada"', "-o", "json"]
        assert json.loads(await work.output(TEMPORAL, *words, way=for_client))["result"] == "Hello, Ada!"


async def test_the_typescript_lines_work_for_an_ip_address(site: Site, sdks: dict[str, work.Python | work.Program | str]) -> None:
    if isinstance(sdks["typescript"], str):
        pytest.skip(sdks["typescript"])
    way = site.way("default:read")
    address = "127.0.0.1:" + way.address.rpartition(":")[2]
    lines = shown(address, "--dir", site.certs)["connect"]["typescript"].replace("API_KEY", way.key)
    assert address in lines

    program = f"""
        import {{ readFileSync }} from 'node:fs';
        import {{ createRequire }} from 'node:module';
        const {{ Client, Connection }} = createRequire({str(work.TESTS / "typescript/package.json")!r})('@temporalio/client');
        {lines}.workflow.count("WorkflowType = 'Nowhere'").then((found) => console.log(found.count));
    """
    assert await work.output("node", "--input-type=module", "--eval", program, way=way) == "0\n"


async def test_the_lines_that_are_shown_work_as_they_are(site: Site) -> None:
    """Python's is evaluated, and that of `temporal` is run in a shell."""
    way = site.way("default:read")
    lines = {name: text.replace("API_KEY", way.key) for name, text in shown(way.address, "--dir", site.certs)["connect"].items()}
    assert lines.keys() == {"python", "go", "typescript", "java", "temporal"}
    names = {"Client": Client, "TLSConfig": TLSConfig, "Path": Path}
    client = await eval(lines["python"].removeprefix("await "), names)
    assert (await client.count_workflows("WorkflowType = 'Nowhere'")).count == 0
    if TEMPORAL:
        line = lines["temporal"].replace("temporal", TEMPORAL, 1)
        ended = await asyncio.to_thread(subprocess.run, line, shell=True, capture_output=True, text=True, timeout=60)
        assert ended.returncode == 0, ended
