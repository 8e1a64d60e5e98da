"""Nexus operations have one outcome each, and start one workflow, while servers are killed and shards are split."""

import asyncio
import json
import shutil
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import billing
import pytest
from billing import Bill, Charge, create_endpoint, outcomes, purchase, until_started
from support import Server, free_port
from support.long_suite import LONG, long
from temporalio.client import Client
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError

from .nodes import Balancer, Nodes
from .test_members import done

TEMPORAL = shutil.which("temporal", path=str(Path(sys.executable).parent))
PURCHASES = 500 if LONG else 40
"""Each makes two operations."""
KILLS = 8 if LONG else 2
AT_ONCE = 16
WITHIN_S = 1200 if LONG else 240


def side(kind: str, directory: Path) -> tuple[Server, str]:
    """A server, and the origin of its HTTP API. Ours needs no setting."""
    directory.mkdir()
    http = free_port()
    server = Server("--http-port", str(http), data_dir=directory / "data", log=directory / "log")
    if kind == "temporal":
        server._command[0] = TEMPORAL
        settings = {
            "callback.allowedAddresses": [{"Pattern": "127.0.0.1:*", "AllowInsecure": True}],
            "component.nexusoperations.callback.endpoint.template": f"http://127.0.0.1:{http}/nexus/callback",
        }
        server._command += [word for key, value in settings.items() for word in ("--dynamic-config-value", f"{key}={json.dumps(value)}")]
    return server, f"http://127.0.0.1:{http}"


async def buy(client: Client, number: int) -> str:
    """Whatever becomes of the server meanwhile."""
    while True:
        try:
            with suppress(WorkflowAlreadyStartedError):
                await purchase(client, "theirs", Bill(str(number), number))
            return await client.get_workflow_handle(f"purchase-{number}").result()
        except RPCError:
            await asyncio.sleep(0.2)


async def buy_all(shop: Client, money: Client, disturb: Callable[[int], Awaitable[None]]) -> None:
    results, places, done_one = {}, asyncio.Semaphore(AT_ONCE), asyncio.Event()

    async def one(number: int) -> None:
        async with places:
            results[number] = await buy(shop, number)
        done_one.set()

    async with billing.caller(shop), billing.handler(money), asyncio.timeout(WITHIN_S), asyncio.TaskGroup() as group:
        for number in range(PURCHASES):
            group.create_task(one(number))
        for turn in range(KILLS):
            while len(results) < 1 + turn * (PURCHASES - AT_ONCE) // KILLS:
                done_one.clear()
                await done_one.wait()
            await disturb(turn)
    assert results == {number: f"charged {3 * number}" for number in range(PURCHASES)}
    for number in range(PURCHASES):
        assert await outcomes(shop.get_workflow_handle(f"purchase-{number}")) == [1, 1]


@pytest.mark.parametrize(
    ("caller", "handler"),
    [("mainstay", "mainstay"), pytest.param("mainstay", "temporal", marks=long), pytest.param("temporal", "mainstay", marks=long)],
)
async def test_two_servers_that_are_killed_in_turns(tmp_path: Path, caller: str, handler: str) -> None:
    (shop, shop_origin), (money, money_origin) = side(caller, tmp_path / "shop"), side(handler, tmp_path / "money")

    async def kill(turn: int) -> None:
        server = (shop, money)[turn % 2]
        server.kill()
        await asyncio.to_thread(server.start, 120)

    try:
        of_shop, of_money = [await Client.connect(server.start(120).address) for server in (shop, money)]
        await create_endpoint(of_shop, "theirs", url=money_origin + await create_endpoint(of_money, "billing"))
        # The origin of an external endpoint may be called back.
        await create_endpoint(of_money, "shop", url=f"{shop_origin}/nexus")
        await buy_all(of_shop, of_money, kill)
    finally:
        shop.kill()
        money.kill()


async def test_three_nodes_that_are_killed_while_shards_are_split(tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)

    async def split_and_kill(turn: int) -> None:
        done(await asyncio.to_thread(nodes.command, "split-shard", str(turn + 1)))
        server = nodes.servers[turn % 3]
        server.kill()
        await asyncio.to_thread(server.start, 120)

    try:
        nodes.start()
        async with Balancer(nodes) as balancer:
            client = await Client.connect(balancer.address)
            await asyncio.to_thread(nodes.command, "upgrade", "--finalize")
            await create_endpoint(client, "theirs")
            # These are pending throughout.
            async with billing.caller(client), billing.handler(client):
                waiting = {name: await purchase(client, "theirs", Bill(name, 1, waits=True)) for name in "abcdefghijkl"}
                await asyncio.gather(*map(until_started, waiting.values()))
            await buy_all(client, client, split_and_kill)
            async with billing.caller(client), billing.handler(client), asyncio.timeout(WITHIN_S):
                for name, handle in waiting.items():
                    await client.get_workflow_handle(f"charge-{name}").signal(Charge.approve)
                    assert (await handle.result(), await outcomes(handle)) == ("charged 3", [1, 1])
    finally:
        nodes.kill()
