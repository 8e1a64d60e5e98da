"""Three small nodes under a random mix of all features, with large payloads, hung endpoints, full disks and kills.

It runs for an hour, in the long suite. MAINSTAY_SOAK_SECONDS sets another duration.
"""

import asyncio
import contextlib
import json
import operator
import os
import random
import shutil
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import zip_longest
from pathlib import Path

import grpc
from billing import create_endpoint
from plain_client import PlainClient
from support import Server, until
from support.long_suite import long
from temporalio.client import Client
from test_backups import mainstay

from .soak_tenant import TRANSIENT, Tenant, new_id
from .test_disk_space import on_small_disks

SECONDS = int(os.environ.get("MAINSTAY_SOAK_SECONDS", "3600"))
MEMORY_MIB, DISK_MIB, FILES = 1_024, 2_048, 1_024
USUAL_SIZES = [100] * 10 + [200_000] * 5 + [2_000_000] * 3
SIZES = {"default": USUAL_SIZES, "large": [*USUAL_SIZES, 16_000_000]}
SETTINGS = """
limit.blobSize.error: [{value: 16777216, constraints: {namespace: large}}]
limit.historySize.error: [{value: 268435456, constraints: {namespace: large}}]
nexusoperation.enableStandalone: [{value: true}]
frontend.WorkflowPauseEnabled: [{value: true}]
callback.allowedAddresses: [{value: [{Pattern: "127.0.0.1:*", AllowInsecure: true}]}]
component.nexusoperations.callback.endpoint.template: [{value: "HUNG/{{.NamespaceName}}"}]
"""
RACING = {"run_workflow_task", "update", "query", "reset", "pause", "signal_with_start", "end"}
"""Steps that share a workflow, which may be in any state."""


class Soak:
    def __init__(self, servers: list[Server], scratch: Path, hung_url: str) -> None:
        self.servers, self.scratch, self.away, self.over = servers, scratch, None, threading.Event()
        self.clients = {name: {server: PlainClient(server, name) for server in servers} for name in [*SIZES, "small"]}
        self.tenants = [Tenant(partial(self.client, name), sizes, hung_url) for name, sizes in SIZES.items()]
        self.done, self.refused, self.is_full = Counter(), Counter(), False
        self.peak_mib, self.start_seconds = 0, []

    def server(self) -> Server:
        return random.choice([server for server in self.servers if server is not self.away])

    def client(self, namespace: str) -> PlainClient:
        return self.clients[namespace][self.server()]

    def repeat(self, steps: list[Callable[[], object]], pause_s: float) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(self.over.set)
            while not self.over.wait(pause_s):
                step = random.choice(steps)
                try:
                    has_worked = step() is not False
                    self.done[step.__name__] += has_worked
                except grpc.RpcError as error:
                    code, is_full = error.code().name, "disk is full" in error.details()
                    self.is_full |= is_full
                    self.refused["disk is full" if is_full else error.details()[:60] if code == "INVALID_ARGUMENT" else code] += 1
                    assert code in {*TRANSIENT, "NOT_FOUND"} or (step.__name__ in RACING and code not in ("INTERNAL", "UNKNOWN", "DATA_LOSS")), error

    def free_full_disks(self) -> bool:
        was_full = self.is_full
        if was_full:
            for tenant in self.tenants:
                tenant.verify_and_delete(0.3)
            self.is_full = False
        return was_full

    def start_small_workflow(self) -> None:
        began, client = time.monotonic(), self.client("small")
        try:
            client.start()
        except grpc.RpcError as error:
            assert "disk is full" in error.details(), error
            raise
        self.start_seconds.append((round(time.monotonic() - began, 2), time.strftime("%T")))
        if self.start_seconds[-1][0] >= 2:
            print("a slow start:", self.start_seconds[-1])

    def command(self, *words: object) -> bool:
        return mainstay(*words, "--address", self.server().address, within_s=600).returncode == 0

    def back_up(self) -> bool:
        is_done = self.command("backup", "create", self.scratch / "backup")
        shutil.rmtree(self.scratch / "backup", ignore_errors=True)
        return is_done

    def archive(self) -> bool:
        shutil.rmtree(self.scratch / "archives", ignore_errors=True)
        (archive := self.scratch / "archives" / new_id()).mkdir(parents=True)
        has_begun = self.command("backup", "start", archive)
        self.over.wait(40)
        return self.command("backup", "stop") and has_begun

    def limit_queue(self) -> bool:
        return self.command("task-queue", "limit", "-t", "work", random.choice(["--clear", "--max-running=20"]))

    def split_shard(self) -> bool:
        return self.command("cluster", "split-shard", random.randint(1, 16))

    def applied(self) -> list[list[int]]:
        """By node and group."""
        status = json.loads(mainstay("cluster", "status", "-o", "json", "--address", self.server().address).stdout)
        return [[group["applied"] for group in node["groups"]] for node in status["nodes"]]

    def await_replicas(self) -> None:
        """A node that has not caught up is the one failure that three nodes tolerate."""
        wanted = [max(group) for group in zip_longest(*self.applied(), fillvalue=0)]
        until(self.applied, lambda nodes: self.over.is_set() or all(node and all(map(operator.ge, node, wanted, strict=False)) for node in nodes), within_s=300)

    def kill_a_node(self) -> None:
        self.await_replicas()
        self.away = random.choice(self.servers)
        # So that its calls end, as behind a load balancer that retries.
        time.sleep(2)
        self.check_nodes()
        self.away.kill()
        self.over.wait(random.choice([0, 10, 10, 90]))
        self.away.start(120)
        for by_server in self.clients.values():
            with contextlib.suppress(grpc.RpcError):
                by_server[self.away].call("DescribeNamespace")
        self.away = None

    def check_nodes(self) -> None:
        assert all(server.process.poll() is None for server in self.servers), "a node has ended by itself"
        self.peak_mib = max(self.peak_mib, *(server.peak_memory_mib() for server in self.servers))
        assert self.peak_mib < MEMORY_MIB

    def run(self) -> None:
        loops = [([self.free_full_disks], 15), ([self.start_small_workflow], 0.2), ([self.kill_a_node], 25),
                 ([self.back_up, self.archive, self.limit_queue, self.split_shard], 90)]
        for tenant in self.tenants:
            loops += [(tenant.sources, 0.3), ([tenant.run_workflow_task], 0.3), ([tenant.run_activity], 0.1), ([tenant.delete_others], 20)]
        with ThreadPoolExecutor(len(loops)) as pool, contextlib.ExitStack() as stack:
            stack.callback(self.over.set)
            running = [pool.submit(self.repeat, *loop) for loop in loops]
            self.over.wait(SECONDS)
        print(f"done {dict(self.done)}\nrefused {dict(self.refused)}\npeak {self.peak_mib} MiB, slowest small starts {sorted(self.start_seconds)[-5:]}")
        for loop in running:
            loop.result()
        assert SECONDS < 3_600 or all(self.done[step.__name__] for steps, _ in loops for step in steps)


async def create_endpoints(server: Server, hung_url: str) -> None:
    admin = await Client.connect(server.address)
    await create_endpoint(admin, "hung", url=hung_url)
    await create_endpoint(admin, "unserved")


@long
def test_small_nodes_stay_within_their_resources_and_lose_nothing(tmp_path: Path) -> None:
    def limited(command: list[str]) -> list[str]:
        return ["prlimit", f"--nofile={FILES}", *command, "--memory-budget", f"{MEMORY_MIB}MiB", "--dynamic-config-file", str(tmp_path / "dynamic.yaml")]

    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, tmp_path / "archives", ignore_errors=True)
        hung_url = f"http://127.0.0.1:{stack.enter_context(socket.create_server(('127.0.0.1', 0), backlog=1_024)).getsockname()[1]}"
        (tmp_path / "dynamic.yaml").write_text(SETTINGS.replace("HUNG", hung_url))
        servers, _ = stack.enter_context(on_small_disks(tmp_path, 3, DISK_MIB, limited))
        soak = Soak(servers, tmp_path, hung_url)
        for name in ("large", "small"):
            soak.client(name).call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
        asyncio.run(create_endpoints(servers[0], hung_url))
        soak.run()
        for tenant in soak.tenants:
            tenant.verify_and_delete(1)
        soak.check_nodes()
        assert soak.start_seconds and any(tenant.reported for tenant in soak.tenants)
        assert max(soak.start_seconds)[0] < 2
