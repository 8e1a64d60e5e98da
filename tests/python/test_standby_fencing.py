"""An old primary must not work beside a promoted standby: not if the standby follows a replica of the bucket, and with a lease not even
if the primary cannot reach the bucket."""

import shutil
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from bucket_relay import Request, relay_to
from cluster.nodes import Nodes, OneShard
from plain_client import PlainClient
from s3 import S3
from standby import Standby
from support import Server, until
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest, OperatorServiceStub
from test_archive import archived_now, unmounted
from test_archive_buckets import find, without_credentials  # noqa: F401
from test_backups import done, mainstay, refused
from test_standby import archive, cluster, primary  # noqa: F401

REPLICA = "the same bucket, never a replica"
EXPIRED = "its lease has expired"
LEASE_S = 5


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[S3]:
    with S3() as bucket:
        find([bucket], monkeypatch)
        yield bucket


def refusal(server: Server) -> str:
    """Why it starts no workflow. Empty if it does."""
    try:
        PlainClient(server).start()
    except grpc.RpcError as error:
        return error.details()
    return ""


def await_first_lease(server: Server) -> None:
    """A node looks for a new lease twice a second, and then refuses calls until the bucket has answered."""
    time.sleep(1.5)
    until(lambda: not refusal(server))


def test_a_copy_of_the_directory_is_not_promoted_unless_the_operator_insists(tmp_path: Path, archive: Path, primary: Server) -> None:  # noqa: F811
    PlainClient(primary).start()
    archived_now(primary.address)
    # As `rsync -a` does, with the times of the files.
    replica = shutil.copytree(archive, tmp_path / "replica")

    with Standby(replica, tmp_path / "b") as standby:
        until(standby.status, lambda status: status["restore_point"])
        assert REPLICA in refused(standby.promote("--accept-loss"))
        assert not list(replica.glob("*/closed"))
        standby.spawn()
        until(lambda: REPLICA in mainstay("standby", "status", "--data-dir", standby.directory).stdout)
        assert "NOT fenced" in done(standby.promote("--accept-loss", "--allow-replica"))

    # The same directory under another path is no replica.
    (tmp_path / "mount").symlink_to(archive)
    with Standby(tmp_path / "mount", tmp_path / "c") as standby:
        assert "It fences itself" in done(standby.promote("--accept-loss"))
    until(lambda: "its standby was promoted" in refusal(primary))


def test_a_replica_of_the_same_name_at_another_endpoint_is_not_promoted(tmp_path: Path, bucket: S3, monkeypatch: pytest.MonkeyPatch) -> None:
    with Server(data_dir=tmp_path / "a", log=tmp_path / "log") as server, S3() as replica:
        done(mainstay("backup", "start", bucket.place, "--every", "1s", "--address", server.address))
        PlainClient(server).start()
        archived_now(server.address)
        replica.objects, replica.is_replica = dict(bucket.objects), True
        find([replica], monkeypatch)
        with Standby(bucket.place, tmp_path / "b") as standby:
            assert REPLICA in refused(standby.promote("--accept-loss"))


def test_a_promotion_returns_only_after_a_primary_without_its_bucket_has_stopped(tmp_path: Path, bucket: S3) -> None:
    server = Server(data_dir=tmp_path / "a", log=tmp_path / "log")
    with relay_to(bucket.server.server_port) as line:
        server.variables = (("AWS_ENDPOINT_URL", line.address),)
        with server:
            done(mainstay("backup", "start", bucket.place, "--every", "1s", "--lease", f"{LEASE_S}s", "--address", server.address))
            await_first_lease(server)
            PlainClient(server).schedule_activity("due", {})
            archived_now(server.address)
            with Standby(bucket.place, tmp_path / "b") as standby:
                line.refusal = lambda _: 503
                assert not refusal(server)
                assert "has run out, so it has stopped" in done(standby.promote("--accept-loss"))
            assert EXPIRED in refusal(server) and not PlainClient(server).poll_activity("due", 5).task_token

            server.kill()
            server.start()
            assert EXPIRED in refusal(server)
            line.refusal = lambda _: None
            until(lambda: "its standby was promoted" in refusal(server))


def test_a_lease_ends_with_an_unmounted_share_and_returns_with_it_or_with_backup_stop(tmp_path: Path, archive: Path) -> None:  # noqa: F811
    with Server(data_dir=tmp_path / "a", log=tmp_path / "log") as server:
        client, address = PlainClient(server), ("--address", server.address)
        for lease in "4s", "2h":
            assert "the lease must be 5 to 3600 s" in refused(mainstay("backup", "start", archive, "--lease", lease, *address))
        done(mainstay("backup", "start", archive, "--lease", f"{LEASE_S}s", *address))
        archived_now(server.address)
        assert f"a lease of {LEASE_S} seconds" in done(mainstay("backup", "status", *address))
        await_first_lease(server)
        client.schedule_activity("due", {})

        with unmounted(archive):
            until(lambda: EXPIRED in refusal(server))
            assert EXPIRED in cluster(server, "check").stdout and client.history("due")
        assert until(lambda: client.poll_activity("due", 5).task_token)

        with unmounted(archive):
            until(lambda: EXPIRED in refusal(server))
            done(mainstay("backup", "stop", *address))
            until(lambda: not refusal(server))


def test_one_node_without_the_bucket_works_on_the_lease_of_the_others(tmp_path: Path, bucket: S3) -> None:
    nodes = Nodes(3, tmp_path)
    with relay_to(bucket.server.server_port) as line:
        nodes.servers[2].variables += (("AWS_ENDPOINT_URL", line.address),)
        try:
            nodes.start()
            done(mainstay("backup", "start", bucket.place, "--lease", f"{LEASE_S}s", "--address", nodes.servers[0].address))
            line.refusal = lambda _: 503
            time.sleep(2 * LEASE_S)
            assert not refusal(nodes.servers[2])

            # They do not keep each other's leases alive.
            bucket.is_away = True
            time.sleep(LEASE_S + 1)
            assert all(EXPIRED in refusal(server) for server in nodes.servers)
        finally:
            nodes.kill()


def test_a_node_does_not_work_while_it_waits_for_its_first_lease(tmp_path: Path, bucket: S3) -> None:
    server = Server(data_dir=tmp_path / "a", log=tmp_path / "log")
    may_answer = threading.Event()

    def delay_reads_of_closed(request: Request) -> None:
        if request.path.endswith("/closed"):
            may_answer.wait(60)

    with relay_to(bucket.server.server_port) as line:
        server.variables = (("AWS_ENDPOINT_URL", line.address),)
        line.refusal = delay_reads_of_closed
        with server:
            # With this lease, the first request times out after five seconds.
            done(mainstay("backup", "start", bucket.place, "--lease", "60s", "--address", server.address))
            try:
                until(lambda: EXPIRED in refusal(server), within_s=3)
            finally:
                may_answer.set()
            until(lambda: not refusal(server))


def test_a_node_with_an_expired_lease_becomes_ready_and_creates_its_namespace_later(tmp_path: Path, archive: Path) -> None:  # noqa: F811
    nodes = OneShard(3, tmp_path)
    restarted = nodes.servers[2]
    try:
        nodes.start()

        # A node creates `default` at its start, if there is none.
        with grpc.insecure_channel(restarted.address) as channel:
            OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace="default"), timeout=30)
        done(mainstay("backup", "start", archive, "--lease", f"{LEASE_S}s", "--address", restarted.address))

        # An upload of the first full copy that is in flight would land in the empty directory.
        archived_now(restarted.address)
        with unmounted(archive):
            time.sleep(LEASE_S + 1)
            with pytest.raises(grpc.RpcError, match=EXPIRED):
                PlainClient(restarted, "new").call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})

            restarted.stop()
            restarted.start(60)
            until(lambda: mainstay("health", "--address", restarted.address), lambda ended: ended.returncode == 0, within_s=45)
            assert "default is not created yet, since this node has no lease" in refusal(restarted)

        until(lambda: not refusal(restarted))
    finally:
        nodes.kill()
