"""All nodes are destroyed under load, with their disks. What the archive has becomes a cluster of another size, and the same workers go on there.

The ledger tells what activities really did, also in the cluster that is gone. What was acknowledged before the last archived moment is there; an
activity is done again only if the archive does not have its result.
"""

import asyncio
import copy
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from kill import judge
from kill.ledger import Attempt, Ledger
from kill.load import Book, insist
from support import eventually
from support.long_suite import LONG, long
from temporalio.client import Client

from .go_worker import build, is_possible
from .go_worker import replay as replay_in_go
from .loads import Loads, workers
from .nodes import Balancer, Nodes
from .test_archive import archived, status
from .test_backups import WITHIN_S, backup
from .test_members import done, start

IN_FLIGHT = 20 if LONG else 10
WORKS_S = 4.0
"""So long there is load while the archive is written, and again after the moment that counts."""
SEED = 11

Books = dict[str, Book]
"""What clients were told, by the SDK of the worker."""


async def work_and_destroy(nodes: Nodes, loads: Loads, archive: Path) -> Books:
    """Answers what clients were told before the last archived moment."""
    load = asyncio.gather(*(clients.run(IN_FLIGHT // len(loads)) for clients in loads.values()))
    await asyncio.to_thread(backup, "start", archive, "--address", nodes.servers[1].address)
    await eventually(lambda: status(nodes)["spans"], within_s=WITHIN_S)
    await asyncio.sleep(WORKS_S)
    told = {sdk: copy.deepcopy(clients.book) for sdk, clients in loads.items()}
    await asyncio.to_thread(archived, nodes)
    # What happens now is lost, and its activities are done again.
    await asyncio.sleep(WORKS_S)
    nodes.kill()
    load.cancel()
    with suppress(asyncio.CancelledError):
        await load
    for number in range(len(nodes.servers)):
        nodes.lose_disk(number)
    return told


async def results_in(client: Client) -> set[Attempt]:
    """The attempts of activities whose results the cluster has."""
    attempts = set()
    async for run in client.list_workflows():
        history = await client.get_workflow_handle(run.id, run_id=run.run_id).fetch_history()
        attempts |= {attempt for _, attempt in judge.completed(run.id, list(history.events))}
    return attempts


def of_payments(ran: Counter, restored: set[Attempt]) -> list[str]:
    """Nothing was done again whose result was restored, and everything else at most once more."""
    return [f"{attempt}: ran {times} times{', and its result was restored' if attempt in restored else ''}"
            for attempt, times in ran.items() if times > (1 if attempt in restored else 2)]


async def of_promises(client: Client, told: Book, later: Book, ran: Counter, replays: bool) -> list[str]:
    """What clients were told before the moment holds. What they were told later may be there, too."""
    handles = {workflow_id: client.get_workflow_handle(workflow_id, result_type=list[str]) for workflow_id in told.started}
    results = dict(zip(handles, await asyncio.gather(*(insist(handle.result) for handle in handles.values())), strict=True))
    breaches = [f"{workflow_id}: gave {result}, now {results[workflow_id]}" for workflow_id, result in told.results.items()
                if results[workflow_id] != result]
    maybe = {workflow_id: later.signalled.get(workflow_id, []) + later.maybe_signalled.get(workflow_id, []) for workflow_id in told.started}
    now = replace(told, results=results, maybe_signalled=maybe)
    return breaches + judge.of_results(now) + await judge.of_server(client, now, ran, replays)


@pytest.mark.parametrize("size", [1, pytest.param(5, marks=long)])
async def test_what_was_acknowledged_goes_on_in_a_cluster_of_another_size(tmp_path: Path, size: int) -> None:
    for name in ("old", "new", "archive"):
        (tmp_path / name).mkdir()
    old, new, archive = Nodes(3, tmp_path / "old"), Nodes(size, tmp_path / "new"), tmp_path / "archive"
    ledger, go = Ledger(tmp_path / "ledger"), await build(tmp_path) if is_possible() else None
    try:
        await asyncio.to_thread(old.start, WITHIN_S)
        async with Balancer(old) as balancer, workers(balancer.address, ledger, go, SEED) as (client, loads):
            told = await work_and_destroy(old, loads, archive)
            await asyncio.to_thread(backup, "restore", archive, "--data-dir", new.directory("node-1"), "--node-name", "node-1")
            await asyncio.to_thread(new.start, WITHIN_S)
            balancer.lead_to(new)
            restored = await insist(lambda: results_in(client))
            before = ledger.read()
            done(await asyncio.to_thread(new.command, "release"))
            # Also what clients were told of after the moment, as far as it is there.
            async with asyncio.timeout(WITHIN_S):
                async for run in client.list_workflows("ExecutionStatus = 'Running'"):
                    await insist(client.get_workflow_handle(run.id, run_id=run.run_id).result)
            ran = ledger.read()
            breaches = of_payments(ran, restored)
            for sdk, book in told.items():
                breaches += await of_promises(client, book, loads[sdk].book, ran, replays=sdk == "python")
            if go:
                breaches += await replay_in_go(go, balancer.address, list(told["go"].started))
            await start(client, "another")
            assert len(new.status()["nodes"]) == size
    finally:
        old.kill()
        new.kill()
        ledger.close()
    print(f"\n{sum(len(book.started) for book in told.values())} workflows acknowledged before the moment; {len(restored)} results restored, "
          f"{sum(times - 1 for times in ran.values())} of {before.total()} attempts done again")
    assert min(len(book.started) for book in told.values()) >= IN_FLIGHT // len(told) and len(restored) >= IN_FLIGHT
    assert not breaches, f"{len(breaches)} breaches:\n" + "\n".join(breaches[:50])
