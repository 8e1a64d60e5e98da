"""Three small nodes under a random mix of large payloads, backfills, hung endpoints and kills. MAINSTAY_SOAK_SECONDS sets the duration."""

import asyncio
import contextlib
import os
import random
import socket
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from billing import create_endpoint
from large_payloads import RAISED
from plain_client import HOUR, PlainClient, payloads
from support import Server, until
from support.long_suite import long
from temporalio.client import Client
from test_resource_bounds import OPERATIONS

from .test_disk_space import on_small_disks

SECONDS = int(os.environ.get("MAINSTAY_SOAK_SECONDS", "3600"))
MEMORY_MIB, DISK_MIB, FILES = 1_024, 2_048, 1_024
SIZES = [100] * 8 + [200_000] * 6 + [2_000_000] * 5 + [16_000_000]
TRANSIENT = {grpc.StatusCode[name] for name in ("UNAVAILABLE", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED", "CANCELLED")}
KEPT = 200
"""Of each kind. That is about what the disks hold, so they are full at times."""


class Soak:
    def __init__(self, servers: list[Server]) -> None:
        self.servers, self.away, self.over = servers, None, threading.Event()
        self.clients = {name: [PlainClient(server, name) for server in servers] for name in ("default", "other")}
        self.workflows, self.activities, self.operations, self.reported = [], [], [], set()
        self.counts, self.peak_mib, self.start_seconds = Counter(), 0, []

    def client(self, namespace: str = "default") -> PlainClient:
        return random.choice([client for client, server in zip(self.clients[namespace], self.servers, strict=True) if server is not self.away])

    def attempt(self, call: Callable[[], object]) -> bool:
        """Whether the call has succeeded, or found that its target is gone."""
        try:
            call()
        except grpc.RpcError as error:
            self.counts["disk is full" if "disk is full" in error.details() else error.code().name] += 1
            assert error.code() in TRANSIENT | {grpc.StatusCode.NOT_FOUND}, error
            return error.code() not in TRANSIENT
        return True

    def repeat(self, step: Callable[[], object], pause_s: float) -> None:
        try:
            while not self.over.wait(pause_s):
                self.counts[step.__name__] += self.attempt(step)
        finally:
            self.over.set()

    def add_work(self) -> None:
        client, name, size, kind = self.client(), str(uuid.uuid4()), random.choice(SIZES), random.random()
        if kind < 0.4:
            client.start(name, size)
            self.workflows.append(name)
        elif kind < 0.7:
            client.call("StartActivityExecution", activity_id=name, activity_type={"name": "Any"}, task_queue={"name": "work"}, input=payloads(size),
                        start_to_close_timeout={"seconds": 120})
            self.activities.append(name)
        elif kind < 0.97:
            client.call("StartNexusOperationExecution", operation_id=name, endpoint=random.choice(["hung", "unserved"]), service="s", operation="o",
                        input=payloads(size)["payloads"][0], schedule_to_close_timeout=HOUR)
            self.operations.append(name)
        else:
            client.create_schedule(name, min(size, 2_000_000), backfilled=40)

    def free_space(self) -> None:
        is_full = self.counts.pop("disk is full", 0)
        self.counts["times full"] += bool(is_full)
        for names, delete in [
            (self.workflows, lambda name: self.client().delete(name)),
            (self.activities, lambda name: self.client().call("DeleteActivityExecution", activity_id=name)),
            (self.operations, lambda name: self.client().call("DeleteNexusOperationExecution", operation_id=name)),
        ]:
            for _ in range(len(names) // 3 if is_full else len(names) - KEPT):
                name = names.pop(0)
                until(lambda name=name, delete=delete: self.attempt(lambda: delete(name)), what="a deletion is accepted", within_s=120)
        for schedule in self.client().call("ListSchedules").schedules[3:]:
            self.client().call("DeleteSchedule", schedule_id=schedule.schedule_id)
        self.client().call("StartBatchOperation", job_id=str(uuid.uuid4()), reason="space", visibility_query="WorkflowType != 'Any'", deletion_operation={})

    def work(self) -> None:
        task = self.client().poll_activity("work", timeout_s=10)
        if task.task_token:
            assert task.activity_id not in self.reported, "it runs again after its worker has reported success"
            result = payloads(random.choice(SIZES))
            until(lambda: self.attempt(lambda: self.client().call("RespondActivityTaskCompleted", 10, task_token=task.task_token, result=result)))
            self.reported.add(task.activity_id)

    def start_small_workflow(self) -> None:
        began = time.monotonic()
        try:
            self.client("other").start()
        finally:
            self.start_seconds.append(time.monotonic() - began)

    def kill_a_node(self) -> None:
        self.check_nodes()
        self.away = random.choice(self.servers)
        # So that no call is begun there, which would wait for its start.
        time.sleep(0.5)
        self.away.kill()
        self.over.wait(random.choice([0, 10, 40]))
        self.away.start(120)
        self.away = None

    def check_nodes(self) -> None:
        assert all(server.process.poll() is None for server in self.servers), "a node has ended by itself"
        self.peak_mib = max(self.peak_mib, *(server.peak_memory_mib() for server in self.servers))
        assert self.peak_mib < MEMORY_MIB


async def create_endpoints(server: Server, hung_port: int) -> None:
    operator = await Client.connect(server.address)
    await create_endpoint(operator, "hung", url=f"http://127.0.0.1:{hung_port}")
    await create_endpoint(operator, "unserved")


@long
def test_small_nodes_stay_within_their_resources_and_lose_nothing(tmp_path: Path) -> None:
    def limited(command: list[str]) -> list[str]:
        callbacks = "component.nexusoperations.callback.endpoint.template=\"http://127.0.0.1:1/{{.NamespaceName}}\""
        return ["prlimit", f"--nofile={FILES}", *command, "--memory-budget", f"{MEMORY_MIB}MiB", *RAISED, *OPERATIONS, "--dynamic-config-value", callbacks]

    with on_small_disks(tmp_path, 3, DISK_MIB, limited) as (servers, _), socket.create_server(("127.0.0.1", 0), backlog=1_024) as hung:
        soak = Soak(servers)
        soak.client("other").call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
        asyncio.run(create_endpoints(servers[0], hung.getsockname()[1]))
        steps = [*[(soak.add_work, 0.3), (soak.work, 0.1)] * 2, (soak.free_space, 10), (soak.start_small_workflow, 0.2), (soak.kill_a_node, 30)]
        with ThreadPoolExecutor(len(steps)) as pool:
            loops = [pool.submit(soak.repeat, *step) for step in steps]
            with contextlib.ExitStack() as stack:
                stack.callback(soak.over.set)
                soak.over.wait(SECONDS)
        print(f"{dict(soak.counts)}, peak {soak.peak_mib} MiB, slowest small starts {sorted(soak.start_seconds)[-3:]} s")
        for loop in loops:
            loop.result()
        for name in soak.workflows:
            soak.client().call("DescribeWorkflowExecution", execution={"workflow_id": name})
        for name in soak.activities:
            assert soak.client().call("DescribeActivityExecution", activity_id=name).info.HasField("close_time") or name not in soak.reported
        soak.check_nodes()
        assert soak.workflows and soak.reported
