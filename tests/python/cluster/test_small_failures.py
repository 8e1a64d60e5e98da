"""A failure of one shard, one node or one thread does not become a failure of the cluster."""

import re
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from plain_client import PlainClient, metric
from support import Server, free_port, until
from support.long_suite import in_turn
from test_backups import done, mainstay, refused

from .nodes import Nodes

# A node founded a cluster alone after ten seconds of silence.
LONGER_THAN_SILENCE_S = 13


class Cluster(Nodes):
    """Nodes with a port for probes each."""

    def __init__(self, count: int, scratch: Path, shards: int) -> None:
        self.variables = (("MAINSTAY_SHARDS", str(shards)),)
        super().__init__(count, scratch)
        self.probes = [free_port() for _ in self.servers]
        for server, port in zip(self.servers, self.probes, strict=True):
            server._command += ["--metrics-port", str(port)]

    def start_whole(self) -> None:
        self.start()
        until(lambda: self.command("check"), lambda ended: ended.returncode == 0, within_s=90)

    def probe(self, number: int, path: str) -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.probes[number]}{path}", timeout=10) as page:
                return page.status, page.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def await_probe(self, number: int, path: str, status: int) -> str:
        return until(lambda: self.probe(number, path), lambda seen: seen[0] == status, ignoring=OSError, within_s=60)[1]

    def leads(self, number: int, shard: int) -> bool:
        return metric(self.probes[number], "mainstay_raft_leader", f'group="{shard}"') == 1

    def voters(self) -> dict[int, set[int]]:
        """The numbers of the nodes that vote in each shard."""
        voters: dict[int, set[int]] = {}
        for number, node in enumerate(self.status()["nodes"]):
            for replica in node["groups"]:
                if replica["voter"] and replica["group"]:
                    voters.setdefault(replica["group"], set()).add(number)
        return voters


@pytest.fixture
def cluster_of(tmp_path: Path) -> Iterator[Callable[..., Cluster]]:
    made: list[Cluster] = []

    def make(count: int = 3, shards: int = 1) -> Cluster:
        made.append(Cluster(count, tmp_path, shards))
        return made[-1]

    yield make
    for cluster in made:
        cluster.kill()


def is_started(server: Server, workflow_id: str, timeout_s: float) -> bool:
    try:
        PlainClient(server).call("StartWorkflowExecution", timeout_s, workflow_id=workflow_id, workflow_type={"name": "Any"},
                                 task_queue={"name": "nobody"})
    except grpc.RpcError as error:
        assert error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED), error
        return False
    return True


def accepts_connections(server: Server) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", server.port)) == 0


def set_bootstrap_expect(server: Server, *flag: str) -> None:
    at = server._command.index("--bootstrap-expect")
    server._command[at : at + 2] = flag


@in_turn(3, one_in=4)
def test_survivors_stay_ready_while_a_shard_has_no_quorum(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of(5, shards=10)
    cluster.start_whole()

    def is_balanced(voters: dict[int, set[int]]) -> bool:
        replicas = [sum(number in nodes for nodes in voters.values()) for number in range(5)]
        return all(len(nodes) == 3 for nodes in voters.values()) and replicas == [6] * 5

    voters = until(cluster.voters, is_balanced, within_s=120)
    restarted, *victims = sorted(voters[1])
    survivors = [number for number in range(5) if number not in victims]
    client = PlainClient(cluster.servers[restarted])
    # Some of them are in the shard that will be lost, and each queue has another owner.
    queues = [f"busy-{number}" for number in range(5)]
    for number in range(300):
        client.start(f"earlier-{number}", queue=queues[number % 5])
    for number in victims:
        cluster.servers[number].kill()

    # Long enough for every timeout of the probes to pass.
    until(lambda: cluster.command("check", asked=restarted).stdout, lambda seen: "no leader for" in seen)
    time.sleep(5)
    for number in survivors:
        assert cluster.probe(number, "/readyz") == (200, "ready\n")
        assert "[-] shard 1: 2 of 3 nodes do not answer" in cluster.await_probe(number, "/readyz/shards", 503)
        assert "[!] shard 1: " in cluster.probe(number, "/readyz?verbose")[1]
        address = ("--address", cluster.servers[number].address)
        assert "serves" in done(mainstay("health", *address))
        assert "does not serve all shards" in refused(mainstay("health", "--all-shards", *address))
    assert any(is_started(cluster.servers[restarted], f"served-{number}", 2) for number in range(30))

    # The tasks of the lost shards do not hold up those behind them.
    served = []
    for queue in queues:
        while client.call("PollWorkflowTaskQueue", 4, task_queue={"name": queue}).task_token:
            served.append(queue)
    assert set(served) == set(queues) and 100 < len(served) < 300

    # The lost shard does not keep its last replica's node out of the balancer after a restart either.
    cluster.servers[restarted].kill()
    cluster.servers[restarted].spawn()
    cluster.await_probe(restarted, "/readyz", 200)

    for number in victims:
        cluster.servers[number].spawn()
    cluster.await_probe(restarted, "/readyz/shards", 200)


def test_a_restarted_node_is_not_ready_while_its_replica_is_behind(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    cluster.start_whole()
    late = cluster.servers[2]
    late.stop()
    PlainClient(cluster.servers[0]).start("missed")

    late.variables += (("TEST_APPLY_HANG", "missed"), ("MAINSTAY_WORKER_THREADS", "4"))
    late.start(60)
    # Longer than it waits for a shard without a quorum.
    time.sleep(10)
    status, reasons = cluster.probe(2, "/readyz")
    assert status == 503 and "its replicas of the shards [1] are still catching up" in reasons, reasons

    late.kill()
    late.variables = cluster.variables
    late.spawn()
    cluster.await_probe(2, "/readyz", 200)


def test_a_starting_node_opens_its_port_once(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    first, *others = cluster.servers
    first.spawn()

    # The port was open for some 50 ms, so nothing pauses here.
    deadline = time.monotonic() + 60
    while "waits for the other nodes" not in Path(first.log).read_text():
        assert not accepts_connections(first), "it takes connections before it is part of a cluster"
        assert time.monotonic() < deadline, first._tail()
    assert not accepts_connections(first)

    for server in others:
        server.spawn()
    until(lambda: accepts_connections(first), pause_max_s=0, within_s=60)
    assert is_started(first, "at-once", 30)


def lose_first_disk_while_all_are_down(cluster: Cluster) -> str:
    """Returns the id of the cluster, which has the workflow `running`."""
    cluster.start_whole()
    PlainClient(cluster.servers[0]).start("running")
    cluster_id = cluster.status()["cluster_id"]
    cluster.kill()
    cluster.lose_disk(0)
    return cluster_id


def test_an_empty_node_waits_for_its_silent_cluster(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    cluster_id = lose_first_disk_while_all_are_down(cluster)
    empty, *sound = cluster.servers

    set_bootstrap_expect(empty)
    empty.spawn()
    time.sleep(LONGER_THAN_SILENCE_S)
    assert not accepts_connections(empty) and cluster.probe(0, "/readyz")[0] == 503
    until(empty._tail, lambda log: "so this node keeps waiting" in log)

    for server in sound:
        server.spawn()
    empty.await_ready(60)
    assert cluster.status()["cluster_id"] == cluster_id
    assert PlainClient(empty).history("running")


def test_members_ignore_and_report_a_node_of_another_cluster(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    cluster_id = lose_first_disk_while_all_are_down(cluster)
    stranger, *sound = cluster.servers
    set_bootstrap_expect(stranger, "--bootstrap-expect", "1")
    stranger.start(60)

    for server in sound:
        server.spawn()
    for server in sound:
        server.await_ready(60)

    assert cluster.status(asked=1)["cluster_id"] == cluster_id != cluster.status(asked=0)["cluster_id"]
    assert PlainClient(sound[0]).history("running")
    report = until(lambda: cluster.command("check", asked=1).stdout, lambda seen: "belongs to another cluster, and is ignored" in seen)
    assert "its workflows do not move with it" in report, report


def test_a_panic_in_apply_ends_the_process(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    victim = cluster.servers[2]
    victim.variables += (("TEST_APPLY_PANIC", "struck"),)
    cluster.start_whole()

    PlainClient(cluster.servers[0]).start("struck")

    until(lambda: victim.process.poll() is not None)
    assert victim.process.returncode != 0 and "fatal: the task `raft` panicked" in victim._tail(), victim._tail()
    assert PlainClient(cluster.servers[0]).history("struck")


def test_a_leader_whose_apply_hangs_hands_its_shard_over(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    # The hang takes one thread for ever.
    for number, server in enumerate(cluster.servers):
        server.variables += (("TEST_APPLY_HANG", f"hangs-{number}"), ("MAINSTAY_WORKER_THREADS", "4"))
    cluster.start_whole()
    # The leader balancer has placed the shard by then, and would not move it by itself.
    time.sleep(6)
    (hung,) = until(lambda: [number for number in range(3) if cluster.leads(number, 1)], lambda leaders: len(leaders) == 1)
    other = cluster.servers[hung - 1]

    assert is_started(other, f"hangs-{hung}", 30)

    assert "has handed it over" in until(cluster.servers[hung]._tail, lambda log: "handed it over" in log)
    # The balancer does not give the shard back, and the node goes on routing its clients.
    time.sleep(6)
    assert not cluster.leads(hung, 1) and Path(cluster.servers[hung].log).read_text().count("has handed it over") == 1
    assert is_started(cluster.servers[hung], "through-the-hung-node", 30)
    assert PlainClient(cluster.servers[hung]).count("Any") == 2
    assert cluster.probe(hung, "/readyz")[0] == 200


def test_a_replica_that_applies_an_entry_which_its_group_discarded_raises_an_alarm(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    *buggy, odd = cluster.servers
    for server in buggy:
        server.variables += (("TEST_ENGINE_FAILPOINT", "struck"),)
    cluster.start_whole()

    # While it runs, the others would ask it before their verdict, and be rebuilt from it.
    odd.stop()
    client = PlainClient(buggy[0])

    def is_discarded() -> bool:
        with pytest.raises(grpc.RpcError) as refusal:
            client.start("struck")
        return "discarded it" in refusal.value.details()

    # The entry is tried again only after the verdict.
    until(is_discarded)
    until(is_discarded)
    odd.start(60)

    report = until(lambda: cluster.command("check").stdout, lambda seen: "node node-3 raised an alarm" in seen)
    assert "the group discarded entries" in report and "Its rows are kept in" in report, report


def test_a_diverged_replica_leaves_a_checkpoint_and_an_alarm(cluster_of: Callable[..., Cluster]) -> None:
    cluster = cluster_of()
    odd = cluster.servers[2]
    odd.variables += (("TEST_ENGINE_FAILPOINT", "struck"),)
    cluster.start_whole()
    client = PlainClient(cluster.servers[0])
    client.start("earlier")
    client.start("struck")

    report = until(lambda: cluster.command("check").stdout, lambda seen: "node node-3 raised an alarm" in seen and "trust" not in seen)
    checkpoint = re.search(r"mainstay data history (\S+) WORKFLOW_ID", report)[1]
    assert "WORKFLOW_EXECUTION_STARTED" in done(mainstay("data", "history", checkpoint, "earlier"))
    assert "has no workflow struck" in refused(mainstay("data", "history", checkpoint, "struck"))

    # The alarm outlives the process, and any node clears it.
    odd.kill()
    odd.variables = cluster.variables
    odd.start(60)
    checked = until(lambda: cluster.command("check"), lambda ended: "raised an alarm" in ended.stdout)
    assert checked.returncode == 1 and metric(cluster.probes[2], "mainstay_alarms") == 1
    alarm_id = re.search(r"mainstay cluster clear-alarm (\w+)", checked.stdout)[1]
    assert "is cleared" in done(cluster.command("clear-alarm", alarm_id))
    assert "no node that answers has an alarm with this id" in refused(cluster.command("clear-alarm", alarm_id))

    odd.kill()
    odd.start(60)
    until(lambda: cluster.command("check"), lambda ended: ended.returncode == 0)
    assert metric(cluster.probes[2], "mainstay_alarms") == 0 and Path(checkpoint).exists()
