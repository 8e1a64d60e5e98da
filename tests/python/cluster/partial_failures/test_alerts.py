"""A real Prometheus with the shipped rules fires a critical alert in each case that stops a shard, with and without API keys.

The cases share a cluster and a Prometheus. The one in which nothing critical may fire comes first, since rules look minutes back.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest
from support.long_suite import long
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from .disk import Disk
from .nodes import ALL, NamespacedNodes
from .prometheus import Prometheus

pytestmark = long

SURVIVOR, MAJORITY = 0, (1, 2)
NO_LEADER, ALL_DOWN, DISKS_FULL = "MainstayNoLeader", "MainstayAllNodesDown", "MainstayDisksFull"
NO_QUORUM = "2 of 3 nodes do not answer"


@dataclass
class Site:
    nodes: NamespacedNodes
    prometheus: Prometheus
    disk: Disk
    """It holds the directories of the majority."""
    scraper_key: str | None


@pytest.fixture(scope="module", params=["without keys", "with keys"])
def shared_site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    scratch = tmp_path_factory.mktemp("alerts")
    nodes, prometheus, key = NamespacedNodes(scratch), Prometheus(scratch), None
    with Disk(scratch / "disk").mounted() as disk:
        for name in (f"node-{number + 1}" for number in MAJORITY):
            (disk.place / name).mkdir()
            nodes.directory(name).symlink_to(disk.place / name)
        with nodes.running():
            if request.param == "with keys":
                key = nodes.create_key("prometheus", "cluster:read")
                nodes.enforce_keys()
            with prometheus.scraping(nodes.metrics_ports, key):
                yield Site(nodes, prometheus, disk, key)


@pytest.fixture
async def site(shared_site: Site) -> AsyncIterator[Site]:
    """Whole before the test and after it, so each alert is also seen to resolve."""

    async def make_whole() -> None:
        for server, pid in zip(shared_site.nodes.servers, shared_site.nodes.pids(), strict=True):
            if pid is None:
                server.spawn()
        await shared_site.nodes.await_whole()
        await shared_site.prometheus.await_scrapes()
        await shared_site.prometheus.await_resolved(NO_LEADER, ALL_DOWN, DISKS_FULL)

    await make_whole()
    yield shared_site
    await make_whole()


async def start(client: Client, workflow_id: str) -> None:
    await client.start_workflow("Any", id=workflow_id, task_queue="no-worker", rpc_timeout=timedelta(seconds=2))


async def test_nothing_critical_fires_while_a_majority_serves(site: Site) -> None:
    assert site.prometheus.alerts() == set()
    site.nodes.servers[2].kill()
    # This warning waits as long as the critical alerts that could follow from a dead node, or longer.
    await site.prometheus.await_firing("MainstayNodeDown", "one dead node", "warning")
    assert site.prometheus.alerts() == set()
    assert site.prometheus.has_fired() == set()


async def test_two_dead_nodes(site: Site) -> None:
    nodes = site.nodes
    for number in MAJORITY:
        nodes.servers[number].kill()
    # The rule waits for 30 s, so the survivor's lease on the keys, of 10 s, has run out by then.
    await site.prometheus.await_firing(NO_LEADER, "two dead nodes")
    assert nodes.get(SURVIVOR, "/metrics", site.scraper_key)[0] == 200
    if key := site.scraper_key:
        wrong = key[:-12] + key[-12:][::-1]
        assert [nodes.get(SURVIVOR, "/metrics", it)[0] for it in (None, wrong, "no key at all")] == [401] * 3
    for words, status in [(("cluster", "check"), 1), (("doctor",), 1), (("cluster", "status"), 0)]:
        answer = await asyncio.to_thread(nodes.mainstay, *words, at=SURVIVOR)
        assert answer.returncode == status and NO_QUORUM in answer.stdout + answer.stderr, f"{words}: {answer.stdout}{answer.stderr}"


async def test_all_nodes_cut_off_from_each_other(site: Site) -> None:
    with site.nodes.network.cut_off(*ALL):
        await site.prometheus.await_firing(NO_LEADER, "all cut off")


async def test_two_hung_disks(site: Site) -> None:
    client = await site.nodes.client(SURVIVOR)
    await start(client, "before-the-disks-hang")

    async def write(writer: int) -> None:
        for number in itertools.count():
            with suppress(RPCError):
                await start(client, f"hung-{writer}-{number}")
            await asyncio.sleep(0.5)

    writers = asyncio.gather(*map(write, range(4)))
    try:
        with site.disk.frozen():
            await site.prometheus.await_firing(NO_LEADER, "two hung disks")
        assert not writers.done(), writers.exception()
    finally:
        writers.cancel()
        await asyncio.gather(writers, return_exceptions=True)


async def test_all_nodes_down(site: Site) -> None:
    site.nodes.kill()
    await site.prometheus.await_firing(ALL_DOWN, "all nodes down")


async def test_two_full_disks(site: Site) -> None:
    with site.disk.filled():
        await site.prometheus.await_firing(DISKS_FULL, "two full disks")
        with pytest.raises(RPCError, match="disk is full") as refused:
            await start(await site.nodes.client(SURVIVOR), "refused")
        assert refused.value.status == RPCStatusCode.RESOURCE_EXHAUSTED
