"""Three nodes under load switch over, switch back, and fail over. The same workers go on throughout.

It prints the pauses, the RPO and the RTO. STANDBY_BACKUP names a backup to begin with.
"""

import asyncio
import copy
import os
import re
import time
from contextlib import ExitStack, nullcontext, suppress
from datetime import datetime
from pathlib import Path

import pytest
from kill import judge
from kill.ledger import Ledger
from kill.load import insist
from plain_client import PlainClient, metric
from s3_servers import Bucket, environment, seaweedfs
from standby import Standby, now
from support import eventually, free_port, until
from support.long_suite import long
from test_archive_buckets import without_credentials  # noqa: F401
from test_backups import done, mainstay

from .loads import workers
from .nodes import Balancer, Nodes
from .test_archive import archived, leader, status
from .test_disaster import of_payments, of_promises

BACKUP = os.environ.get("STANDBY_BACKUP")
WITHIN_S = 1200 if BACKUP else 120


class Site(Nodes):
    variables = (("MAINSTAY_SHARDS", "3"),)

    def __init__(self, folder: Path, place: str, stack: ExitStack) -> None:
        folder.mkdir()
        super().__init__(3, folder)
        self.place, self.standby = place, Standby(place, self.directory("node-1"))
        stack.callback(self.kill)
        stack.callback(self.standby.kill)

    def ask(self, *words: object) -> str:
        return done(mainstay(*words, "--address", self.servers[0].address, within_s=WITHIN_S))

    def follow(self, primary: Site) -> None:
        until(lambda: primary.command("check"), lambda checked: checked.returncode == 0, within_s=WITHIN_S)
        primary.ask("backup", "start", self.place, "--every", "2s")
        self.standby.start(WITHIN_S)

    def promote(self, *flags: str) -> str:
        begun = time.monotonic()
        said = done(self.standby.promote("--node-name", "node-1", *flags))
        print(f"promotion: {time.monotonic() - begun:.1f} s")
        self.start(WITHIN_S)
        return said

    def release(self) -> None:
        """Returns when a new workflow has had its first task."""
        self.ask("cluster", "release", "--missed", "run")
        PlainClient(self.servers[0]).schedule_activity(f"first-{time.time_ns()}", {})


@long
async def test_switchovers_lose_nothing_and_a_failover_only_its_last_seconds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    thread = asyncio.to_thread
    with ExitStack() as stack:
        port, ledger = stack.enter_context(seaweedfs(tmp_path)), Ledger(tmp_path / "ledger")
        stack.callback(ledger.close)
        for name, value in environment(f"http://127.0.0.1:{port}").items():
            monkeypatch.setenv(name, value)
        place = f"s3://{Bucket(port).name}/prod"
        a, b, back, last = (Site(tmp_path / name, place, stack) for name in ("a", "b", "back", "last"))
        if BACKUP:
            done(mainstay("backup", "restore", BACKUP, "--data-dir", a.directory("node-1"), "--node-name", "node-1", within_s=WITHIN_S))
        a.start(WITHIN_S)
        if BACKUP:
            a.release()
        count = PlainClient(a.servers[0]).call("CountWorkflowExecutions", 60).count
        print(f"workflows: {count}")
        async with Balancer(a) as balancer, workers(balancer.address, ledger, None, seed=1) as (client, loads):
            clients = loads["python"]
            load = asyncio.create_task(clients.run(20))
            stack.callback(load.cancel)

            async def follow(standby: Site, primary: Site) -> None:
                # Large copies get the CPU to themselves.
                async with clients.pause if BACKUP else nullcontext():
                    await thread(standby.follow, primary)
                # Only under load: an idle primary makes no restore point.
                await thread(standby.standby.await_point_after, now())
                results = len(clients.book.results) + (40 if BACKUP else 1)
                await eventually(lambda: len(clients.book.results) >= results, within_s=WITHIN_S)

            for old, new in (a, b), (b, back):
                await follow(new, old)
                begun = time.monotonic()
                await thread(old.ask, "cluster", "fence")
                assert "nothing is lost" in await thread(new.promote)
                balancer.lead_to(new)
                await thread(new.release)
                print(f"pause of a switchover: {time.monotonic() - begun:.1f} s")
                old.kill()
                results = len(clients.book.results)
                await eventually(lambda results=results: len(clients.book.results) > results, within_s=WITHIN_S)
            await follow(last, back)
            assert not judge.of_ledger(ledger.read()) and not clients.book.broken
            print(f"attempts: {ledger.read().total()}, of which retries: {sum(attempt.attempt > 1 for attempt in ledger.read())}")
            told = copy.deepcopy(clients.book)
            await thread(archived, back)
            await asyncio.sleep(1)
            killed = now()
            back.kill()
            load.cancel()
            with suppress(asyncio.CancelledError):
                await load
            point = datetime.fromisoformat(re.search(r"as of (\S+)", await thread(last.promote, "--accept-loss"))[1])
            balancer.lead_to(last)
            await thread(last.release)
            print(f"RPO: {(killed - point).total_seconds():.1f} s, RTO: {(now() - killed).total_seconds():.1f} s")
            restored = set()
            async with asyncio.timeout(WITHIN_S):
                for workflow_id in told.started:
                    handle = client.get_workflow_handle(workflow_id)
                    await insist(handle.result)
                    events = [event for event in (await handle.fetch_history()).events if event.event_time.ToDatetime(point.tzinfo) < point]
                    restored |= {attempt for _, attempt in judge.completed(workflow_id, events)}
            ran = ledger.read()
            assert restored and not of_payments(ran, restored) + await of_promises(client, told, clients.book, ran, replays=True)
        assert PlainClient(last.servers[0]).call("CountWorkflowExecutions", 60).count >= count + len(told.started)
        last.kill()
        back.start(WITHIN_S)
        old, queue = PlainClient(back.servers[0]), next(iter(told.started)).rsplit("-", 2)[0]
        assert not old.poll_activity(queue, 5).task_token and not old.call("PollWorkflowTaskQueue", 5, task_queue={"name": queue}).task_token
        for workflow_id in clients.book.started:
            assert old.history(workflow_id)[-1].event_time.ToSeconds() <= killed.timestamp() + 1, workflow_id


@long
def test_shard_without_a_leader_raises_no_barrier_in_the_others(tmp_path: Path) -> None:
    (archive := tmp_path / "archive").mkdir()
    nodes, ports = Nodes(5, tmp_path), [free_port() for _ in range(5)]
    for server, port in zip(nodes.servers, ports, strict=True):
        server._command += ["--metrics-port", str(port)]
    try:
        nodes.start()
        until(lambda: [len(node["groups"]) for node in nodes.status()["nodes"]], lambda groups: sum(groups) == 5 + 16 * 3, within_s=120)
        until(lambda: nodes.command("check").returncode == 0, within_s=120)
        done(mainstay("backup", "start", archive, "--address", nodes.servers[0].address))
        archived(nodes)
        writer, members = leader(nodes), nodes.status()["nodes"]
        lost = [place for place, node in enumerate(members) if place != writer and any(group["group"] == 1 for group in node["groups"])][:2]

        def barriers() -> float:
            return sum(metric(port, "client_requests", "StandStill") for place, port in enumerate(ports) if place not in lost)
        for place in lost:
            nodes.servers[place].kill()
        time.sleep(15)
        before = barriers()
        until(lambda: status(nodes, writer)["problem"], lambda problem: "cannot create a restore point" in problem, within_s=180)
        assert barriers() == before > 0
    finally:
        nodes.kill()
