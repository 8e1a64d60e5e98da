"""Payloads over 2 MiB and Nexus wait for feature level 3, and the limits of a run for level 5: earlier releases could not go on with them."""

import asyncio
import subprocess
from pathlib import Path

import billing
import pytest
from large_payloads import MIB, RAISED
from limited_runs import Run, activity, child, command, continue_as_new, fields, refusal, timer
from plain_client import PlainClient
from recording import ALL, Recording, kill, servers, start
from rolling import RollingCluster
from support import binary, eventually, until
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError


async def blob_size(client: Client) -> int:
    described = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="default"))
    return described.namespace_info.limits.blob_size_limit_error


async def test_a_raised_limit_takes_effect_when_the_level_rises(tmp_path: Path) -> None:
    Recording(ALL / "level-2" / "one-node").unpack(tmp_path)
    nodes = servers(tmp_path, False, *RAISED)
    try:
        start(nodes)
        client = await Client.connect(nodes[0].address)

        async def is_raised() -> bool:
            return await blob_size(client) == 16 * MIB

        assert await blob_size(client) == 2 * MIB
        for size in (3 * MIB, 5 * MIB):
            with pytest.raises(RPCError, match="The configured limit needs feature level 3"):
                await client.start_workflow("Any", bytes(size), id="large", task_queue="nobody")
        finalize = [binary(), "cluster", "upgrade", "--finalize", "--address", nodes[0].address]
        await asyncio.to_thread(subprocess.run, finalize, check=True, timeout=120)
        await eventually(is_raised)
        await client.start_workflow("Any", bytes(5 * MIB), id="large", task_queue="nobody")
    finally:
        kill(nodes)


def test_the_limits_of_a_run_wait_for_their_level_and_spare_what_is_above_them(tmp_path: Path) -> None:
    Recording(ALL / "level-4" / "one-node").unpack(tmp_path)
    values = ["limit.memoSize.error=3MiB", "limit.numPendingActivities.error=3000", "limit.historyCount.error=20"]
    nodes = servers(tmp_path, False, *(word for value in values for word in ("--dynamic-config-value", value)))
    try:
        start(nodes)
        client = PlainClient(nodes[0])
        hint = "The configured limit needs feature level 5"
        assert hint in refusal(lambda: Run(client, memo=fields(2 * MIB)))
        assert hint in refusal(lambda: Run(client).decide(*(activity(str(number)) for number in range(2_001))))

        # The level counts the characters of these names, of which each has two bytes.
        name = "é" * 1_000
        run = Run(client)
        run.decide(continue_as_new(workflow_type={"name": name * 2}))
        run.decide(timer(name), child(name), *(activity(str(number)) for number in range(30)))
        until(lambda: run.events("child_workflow_execution_started"))

        subprocess.run([binary(), "cluster", "upgrade", "--finalize", "--address", nodes[0].address], check=True, timeout=120)
        until(lambda: client.call("DescribeNamespace").namespace_info.limits.memo_size_limit_error == 3 * MIB)
        Run(client, memo=fields(2 * MIB))

        client.call("SignalWorkflowExecution", workflow_execution={"workflow_id": name}, signal_name="s")
        run.signal()
        run.decide(command("cancel_timer", timer_id=name))
        run.decide(continue_as_new(workflow_type={"name": name * 2}))
        run.decide(command("complete_workflow_execution"))
        assert run.status() == "COMPLETED"
    finally:
        kill(nodes)


async def test_a_cluster_gets_nexus_when_its_level_rises(tmp_path: Path) -> None:
    """`test_there_and_back.py` begins with the latest release, which has Nexus already."""
    Recording(ALL / "level-2" / "three-nodes").unpack(tmp_path)
    nodes = RollingCluster(tmp_path, Path(binary()))
    try:
        await asyncio.to_thread(start, nodes.servers)
        client = await Client.connect(nodes.servers[0].address)
        with pytest.raises(RPCError, match="feature level"):
            await billing.create_endpoint(client, "billing")
        await nodes.finalize()
        await billing.create_endpoint(client, "billing")
        async with billing.caller(client), billing.handler(client):
            purchase = await billing.purchase(client, "billing", billing.Bill("upgraded", 1))
            assert await asyncio.wait_for(purchase.result(), 60) == "charged 3"
    finally:
        nodes.kill()
