"""Authorities and certificates are replaced on three nodes while workflows run: no call fails, and then only the new ones are believed."""

import asyncio
import shutil
import time
import uuid
from dataclasses import replace
from pathlib import Path

import work
from secured import TAKES_WITHIN_S, Node, Site, Way, refused, shown
from support import eventually, until
from support.long_suite import LONG
from temporalio.service import RPCError

PUBLIC = ["ca.crt", "client-ca.crt", "peer-ca.crt"]
WORKFLOWS = 1_000 if LONG else 100
AT_ONCE = 5 if LONG else 1
"""Callers at each node."""
PAUSE_S = 0 if LONG else 0.05
"""After each workflow. Without it, callers use all the CPU that they can get."""
WITHIN_S = 120.0


def spread(site: Site) -> None:
    """Copies the authorities' certificates to every node, as `certs create-ca` says."""
    for node in site.nodes:
        for name in PUBLIC:
            shutil.copy(site.certs / name, node.certs / name)
    site.reload()


def await_taken(site: Site) -> None:
    """Waits until every port shows the certificate that its file has."""
    deadline = time.monotonic() + TAKES_WITHIN_S
    for node in site.nodes:
        for port, name in [(node.port, "node.crt"), (node.ui, "node.crt"), (node.metrics, "node.crt"), (node.peer_port, "peer.crt")]:
            wanted = fingerprint(node.certs / name, node)
            until(
                lambda port=port, node=node: fingerprint(f"127.0.0.1:{port}", node),
                lambda shown, wanted=wanted: shown == wanted,
                what=f"port {port} of {node.name} shows its new {name}",
                within_s=deadline - time.monotonic(),
            )


def fingerprint(what: object, node: Node) -> str:
    return shown(what, "--dir", node.certs)["certificates"][0]["public_key_sha256"]


class Caller:
    """Runs workflows one after the other, all over one connection until it is to connect again."""

    def __init__(self, way: Way) -> None:
        self.way, self.is_to_connect = way, True
        self.count, self.failed = 0, list[str]()

    async def run(self, queue: str, ended: asyncio.Event) -> None:
        while not ended.is_set():
            if self.is_to_connect:
                client = await self.way.connect()
                self.is_to_connect = False
            try:
                text = await client.execute_workflow(work.Greeting.run, "Ada", id=f"renewal-{uuid.uuid4()}", task_queue=queue)
                assert text == "Hello, Ada!"
            except RPCError as error:
                self.failed.append(f"{error.status.name} {error}")
            self.count += 1
            await asyncio.sleep(PAUSE_S)


async def connect_again(callers: list[Caller]) -> None:
    """Returns when nobody uses an older connection any more."""
    for caller in callers:
        caller.is_to_connect = True
    await eventually(lambda: not any(caller.is_to_connect for caller in callers), within_s=WITHIN_S)


async def test_everything_is_replaced_while_workflows_run(tmp_path: Path, queue: str) -> None:
    rules = tmp_path / "rules.toml"
    rules.write_text('[[rule]]\nwhen = { common_name = "shop" }\ngrant = ["default:write"]\n')
    with Site(tmp_path, 3, "--access-rules", rules) as site:
        site.first.command("auth", "enforce")
        old_ca = site.certs / "old.pem"
        shutil.copy(site.certs / "ca.crt", old_ca)
        certificate = site.client("shop")
        with_certificate = [replace(node.way, certificate=certificate) for node in site.nodes[:2]]
        callers = [Caller(way) for way in [*with_certificate, site.way("default:write", number=2)] * AT_ONCE]
        ended = asyncio.Event()
        async with work.Python().worker(site.way("default:worker"), queue), asyncio.TaskGroup() as tasks:
            for caller in callers:
                tasks.create_task(caller.run(queue, ended))
            site.certify("create-ca", "--renew")
            spread(site)
            # Clients get the new authority with the old one, before anything is signed by it.
            await connect_again(callers)
            for node in site.nodes:
                site.certify("create-node", node.name, "--renew", "--to", node.certs)
                site.reload()
                await asyncio.to_thread(await_taken, site)
            site.certify("create-client", "shop", "--renew")
            await connect_again(callers)
            site.certify("create-ca", "--retire-old")
            spread(site)
            await connect_again(callers)
            await eventually(lambda: sum(caller.count for caller in callers), lambda seen: seen >= WORKFLOWS, within_s=WITHIN_S)
            ended.set()
        assert not [failure for caller in callers for failure in caller.failed]
        told = refused("auth", "whoami", environment=Way(site.first.address, old_ca).environment())
        assert "certificate" in told, told
        assert len(site.first.command("cluster", "nodes").splitlines()) >= 5
