"""What goes wrong with an object store is told with its true cause and its remedy."""

import errno
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from blobs import Blobs
from buckets import Bucket
from cluster.nodes import Nodes
from s3 import S3
from support import Server, until
from test_archival import FLAGS, Shop
from test_archive import archived_now, status
from test_archive_buckets import find, without_credentials  # noqa: F401
from test_backups import done, mainstay, refused, start

COLD = "is in a cold storage tier and cannot be read; restore (rehydrate) it"
EXPIRED = "the temporary credentials have expired"


@pytest.fixture(params=[S3, Blobs])
def bucket(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Bucket]:
    with request.param() as bucket:
        find([bucket], monkeypatch)
        yield bucket


only_s3 = pytest.mark.parametrize("bucket", [S3], indirect=True)


def test_a_cold_batch_is_named_and_hides_no_other_run(bucket: Bucket, tmp_path: Path) -> None:
    with Server(*FLAGS, data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        shop = Shop(server)
        shop.enable(bucket.place)
        warm = shop.close("warm")
        assert shop.archived() == ["warm"]
        stays_warm = {name for name in bucket.objects if name.endswith((".rows", ".histories"))}
        # A lookup reads the later batch first.
        cold = shop.close("cold")
        assert shop.archived() == ["cold", "warm"]
        bucket.cold = set(bucket.objects) - stays_warm

        assert shop.call("GetWorkflowExecutionHistory", execution=warm).history.events
        for read in lambda: shop.call("GetWorkflowExecutionHistory", execution=cold), shop.archived:
            with pytest.raises(grpc.RpcError) as refusal:
                read()
            assert f".rows {COLD}" in refusal.value.details()

        shop.close("later")
        until(lambda: shop.count("Any") == 0)
        bucket.cold = set()
        assert shop.archived() == ["later", "cold", "warm"]


def test_a_restore_from_a_cold_tier_says_so_and_a_cold_marker_does_no_harm(bucket: Bucket, tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        start(server.address, "first", b"input")
        assert "noncurrent versions" in done(mainstay("backup", "start", bucket.place, "--keep", "14d", "--address", server.address))
        archived_now(server.address)
    restore = ("backup", "restore", bucket.place, "--data-dir", tmp_path / "new")

    bucket.cold = set(bucket.objects)
    assert COLD in refused(mainstay(*restore))
    bucket.cold = {name for name in bucket.objects if name.endswith("mainstay-archive")}
    done(mainstay(*restore))


@only_s3
def test_an_expired_key_is_named_also_when_an_upload_meets_it(bucket: Bucket, tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        done(mainstay("backup", "start", bucket.place, "--every", "1s", "--address", server.address))
        archived_now(server.address)
        bucket.has_expired_key = True
        start(server.address, "first", b"input")
        assert EXPIRED in until(lambda: status(server.address)["problem"])
        assert EXPIRED in refused(mainstay("backup", "verify", bucket.place))


@only_s3
def test_a_node_with_an_expired_key_is_not_to_write_the_archive(bucket: Bucket, tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)
    address = ("--address", nodes.servers[0].address)
    with S3() as expired:
        expired.has_expired_key = True
        try:
            nodes.start()
            done(mainstay("backup", "start", bucket.place, *address))
            archived_now(nodes.servers[0].address)
            nodes.servers[2].stop()
            nodes.servers[2].variables += tuple(expired.environment().items())
            nodes.servers[2].start()
            until(lambda: mainstay("backup", "status", *address).stdout, lambda said: "cannot write the archive" in said and EXPIRED in said, within_s=30)
        finally:
            nodes.kill()


@pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")
@pytest.mark.parametrize("number", [errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS])
def test_a_directory_without_hard_links_is_refused_for_that(tmp_path: Path, number: int) -> None:
    subprocess.run(["cc", "-shared", "-fPIC", "-o", tmp_path / "links.so", Path(__file__).with_name("no_hard_links.c")], check=True)
    server = Server(data_dir=tmp_path / "data", log=tmp_path / "log")
    server.variables = (("LD_PRELOAD", str(tmp_path / "links.so")), ("LINK_ERRNO", str(number)))
    (tmp_path / "share").mkdir()
    with server:
        for command in "backup", "archival":
            assert "this file system has no hard links" in refused(mainstay(command, "start", tmp_path / "share", "--address", server.address))
