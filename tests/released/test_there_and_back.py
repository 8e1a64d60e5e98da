"""A cluster goes from an earlier release to today's server, back, and there again, while workers and clients are busy.

Work, ledger and judge are those of the tests that kill servers; here they look at each replica. Nothing acknowledged is lost, nothing
runs twice, and no call fails that an SDK does not repeat by itself.

    MAINSTAY_RELEASED_BIN=…     the released server; `cargo xtask released` builds it
    MAINSTAY_RELEASED_TURNS=9   more turns than the three of the gate
"""

import asyncio
import json
import os
import random
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

import answers
import billing
import level_3
import level_4
import purchases
import pytest
import work
from cluster.faults import say
from cluster.go_worker import GoWorker, build, is_possible, replay
from cluster.nodes import Balancer
from kill import judge
from kill.ledger import Ledger
from kill.load import Activities, Clients, Steps
from recording import Recording, first_release_with, kill, level_of, recordings, start, version_of
from rolling import RollingCluster
from support import Server, binary, eventually
from support.long_suite import LONG, rotating
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")
TURNS = int(os.environ.get("MAINSTAY_RELEASED_TURNS", "3"))
OLD_VERSION = version_of(OLD) if OLD else ""
OLD_LEVEL = level_of(OLD_VERSION) if OLD else 0
IN_FLIGHT = 16 if LONG else 6
CALL_PAUSE_S = 0.02 if LONG else 0.1
PAUSES_S = (0.1, 1.0)
SETTLE_S = 60.0

needs_old = pytest.mark.skipif(not OLD, reason="MAINSTAY_RELEASED_BIN names no released server; `cargo xtask released` builds it")


def recordings_of_old_release() -> list[object]:
    """The gate has those of the release's own level, and one of the earlier ones."""
    earlier = [recording for recording in recordings() if recording.level < OLD_LEVEL]
    own = [recording for recording in recordings() if recording.level == OLD_LEVEL]
    return [*rotating(earlier), *own]


@needs_old
@pytest.mark.parametrize("recording", recordings_of_old_release(), ids=lambda recording: recording.name)
async def test_an_earlier_release_opens_what_this_one_left(tmp_path: Path, recording: Recording) -> None:
    """Each server works on the directories for a while and is killed; the next one finds what the last one told."""
    recording.unpack(tmp_path)
    told = recording.answers()
    added = {module: told[module.__name__] for module in (level_3, level_4) if module.__name__ in told}
    for turn, program in enumerate(["", OLD, ""]):
        nodes = recording.servers(tmp_path, program=program)
        try:
            await asyncio.to_thread(start, nodes)
            client = await Client.connect(nodes[0].address)
            now = await answers.read(client)
            lost = [name for name, history in told["histories"].items() if answers.losses("histories", history, now["histories"].get(name))]
            assert not lost, f"{program or 'today'}: {lost}"
            async with work.worker(client, work.Activities()):
                for number in range(4 * turn, 4 * turn + 4):
                    if number not in (5, 6):  # one is asked to cancel, the other has a paused activity
                        assert work.expected(number) <= set(await asyncio.wait_for(work.finish(client, number), 30))
            for module, before in added.items():
                assert not answers.all_losses(before, await module.read(client)), program or "today"
                if turn == 0:
                    await asyncio.wait_for(module.finish(client), 2 * SETTLE_S)
                added[module] = await module.read(client)
            told = await answers.read(client)
        finally:
            kill(nodes)


@needs_old
@pytest.mark.skipif(bool(OLD) and OLD_LEVEL < 3, reason="this release has no Nexus")
async def test_operations_between_teams_end_after_an_upgrade(tmp_path: Path) -> None:
    """Release 0.2.0 did not sign the handler's namespace into its callback tokens. Its operations are still completed and cancelled."""
    data = tmp_path / "data"
    server = Server("--namespace=shop", "--namespace=billing", data_dir=data, log=tmp_path / "server.log")
    server._command[0] = OLD

    def administer(*words: str) -> str:
        command = [server._command[0], *words, "--data-dir", str(data)]
        return subprocess.run(command, capture_output=True, text=True, check=True, timeout=SETTLE_S).stdout.strip()

    async def connect(namespace: str, key: str | None) -> Client:
        return await Client.connect(server.address, namespace=namespace, api_key=key, tls=False)

    with server:
        await billing.create_endpoint(await connect("billing", None), "billing", namespace="billing")
        keys = {team: administer("auth", "key", "create", team, "--grant", f"{team}:write", "--ttl", "1h") for team in ("shop", "billing")}
        administer("auth", "enforce")
        await purchases.begin(await connect("shop", keys["shop"]), await connect("billing", keys["billing"]), "earlier")

    server._command[0] = binary()
    with server:
        with pytest.raises(RPCError) as refused:
            await (await connect("shop", None)).count_workflows()
        assert refused.value.status == RPCStatusCode.PERMISSION_DENIED

        await purchases.end(await connect("shop", keys["shop"]), await connect("billing", keys["billing"]), "earlier")


@needs_old
async def test_a_cluster_goes_there_and_back(tmp_path: Path) -> None:
    ledger, nodes = Ledger(tmp_path / "ledger"), RollingCluster(tmp_path, Path(OLD))
    go = await build(tmp_path) if is_possible() else None
    try:
        await asyncio.to_thread(nodes.start)
        loads = await turn_under_load(nodes, ledger, go)
        level, _ = await nodes.levels()
        old_node = nodes.begin_to_join(Path(OLD)) if level > OLD_LEVEL else None
        breaches = []
        for number in range(len(nodes.servers)):
            async with nodes.led_by(number) as address:
                breaches += await judge_all(address, loads, ledger, go)
        if old_node:
            await check_locked_out(nodes, old_node, first_release_with(level))
        else:
            await nodes.let_join(Path(OLD))
    finally:
        nodes.kill()
        ledger.close()
    for sdk, clients in loads.items():
        book = clients.book
        say(f"{sdk}: {len(book.started)} workflows, {sum(map(len, book.signalled.values()))} signals and {sum(map(len, book.updated.values()))} updates acknowledged")
        assert len(book.results) >= IN_FLIGHT
    assert not breaches, f"{len(breaches)} breaches:\n" + "\n".join(breaches[:50])


async def check_locked_out(nodes: RollingCluster, old_node: subprocess.Popen, needed: str) -> None:
    """A new node with the earlier release was told what it needs, and with that it joins. That release refuses a member's directory."""
    _, said = await asyncio.to_thread(old_node.communicate, timeout=SETTLE_S)
    assert old_node.returncode == 1 and f"node newcomer runs release {OLD_VERSION}" in said and f"start it with release {needed} or a newer one" in said, said
    await nodes.let_join(Path(binary()))
    nodes.kill()
    assert ("written by a newer version" if OLD_LEVEL == 1 else f"start release {needed}") in nodes.refusal(Path(OLD))


async def turn_under_load(nodes: RollingCluster, ledger: Ledger, go: Path | None) -> dict[str, Clients]:
    """Half of the workflows are for a worker with the SDK for Python, half for one with the SDK for Go, if that is here."""
    name = f"released-{time.time_ns()}"
    async with Balancer(nodes) as balancer, AsyncExitStack() as workers:
        client = await Client.connect(balancer.address)
        activities, threads = Activities(ledger), workers.enter_context(ThreadPoolExecutor(32))
        worker = Worker(
            client,
            task_queue=f"{name}-python",
            workflows=[Steps],
            activities=[activities.steady, activities.once],
            activity_executor=threads,
            max_concurrent_activities=32,
            workflow_runner=UnsandboxedWorkflowRunner(),
        )
        await workers.enter_async_context(worker)
        loads = {"python": Clients(client, f"{name}-python", PAUSES_S, random.Random(1), updates=True)}
        if go:
            await workers.enter_async_context(GoWorker(go, balancer.address, f"{name}-go", ledger.path))
            loads["go"] = Clients(client, f"{name}-go", PAUSES_S, random.Random(2), updates=True)
        load = asyncio.gather(*(clients.run(IN_FLIGHT // len(loads)) for clients in loads.values()))
        calls = asyncio.create_task(call_until(turned := asyncio.Event(), client, name))
        await turn(nodes, client)
        turned.set()
        assert not (failed := await calls), f"calls failed: {failed[:20]}"
        for clients in loads.values():
            clients.stop()
        _, unfinished = await asyncio.wait([load], timeout=SETTLE_S)
        if unfinished:
            load.cancel()  # the judge names what has no result
        else:
            load.result()
    return loads


async def call_until(ended: asyncio.Event, client: Client, name: str) -> list[str]:
    """Reads and writes all the time, with no more patience than the SDK has by itself. Returns what failed, and whether a signal is lost or doubled."""
    handle = await client.start_workflow("Nobody", id=f"{name}-calls", task_queue=f"{name}-nobody")
    failed, sent = [], 0
    calls = {
        "signal": lambda: handle.signal("number", sent),
        "describe": handle.describe,
        "history": handle.fetch_history,
        "count": lambda: client.count_workflows("WorkflowType = 'Nobody'"),
    }
    while not ended.is_set():
        for call, make in calls.items():
            try:
                await make()
            except RPCError as error:
                failed.append(f"{call}: {error.status.name} {error}")
        sent += 1
        await asyncio.sleep(CALL_PAUSE_S)
    events = [event.workflow_execution_signaled_event_attributes for event in (await handle.fetch_history()).events[1:]]
    there = [json.loads(event.input.payloads[0].data) for event in events if event.signal_name]
    say(f"{sent} signals one after the other")
    return failed + ([] if there == list(range(sent)) else [f"{sent} signals were sent, and there are {there}"])


async def turn(nodes: RollingCluster, client: Client) -> None:
    """Ends with today's server on every node, and its feature level in force. A Nexus operation is open from the first level that has it.

    Further operations span one turn each, so each release verifies the callback tokens that the other one has signed.
    """
    has_nexus = OLD_LEVEL >= 3
    if has_nexus:
        await eventually(nodes.levels, lambda levels: levels[0] == OLD_LEVEL)
        await begin_purchase(client)
    for number in range(TURNS):
        await asyncio.sleep(1.0)
        if has_nexus:
            await purchases.begin(client, client, f"turn-{number}")
        await (nodes.roll_to(Path(OLD), "earlier") if number % 2 else nodes.roll_to(Path(binary()), "new"))
        if has_nexus:
            await purchases.end(client, client, f"turn-{number}")
    if not has_nexus:
        with pytest.raises(RPCError, match="feature level"):
            await billing.create_endpoint(client, "billing")
    await nodes.finalize()
    if not has_nexus:
        await begin_purchase(client)
    async with billing.caller(client), billing.handler(client):
        await nodes.roll_to(Path(binary()), "same")
        await client.get_workflow_handle("charge-upgraded").signal(billing.Charge.approve)
        assert await asyncio.wait_for(client.get_workflow_handle("purchase-upgraded").result(), SETTLE_S) == "charged 3"


async def begin_purchase(client: Client) -> None:
    await billing.create_endpoint(client, "billing")
    async with billing.caller(client), billing.handler(client):
        await billing.until_started(await billing.purchase(client, "billing", billing.Bill("upgraded", 1, waits=True)))


async def judge_all(address: str, loads: dict[str, Clients], ledger: Ledger, go: Path | None) -> list[str]:
    ran, client = ledger.read(), await Client.connect(address)
    breaches = judge.of_ledger(ran)
    for sdk, clients in loads.items():
        breaches += judge.of_results(clients.book)
        breaches += await judge.of_server(client, clients.book, ran, replays=sdk == "python")
    return breaches + (await replay(go, address, list(loads["go"].book.results)) if go else [])
