"""Archives in buckets as people set them up, behind a relay that throttles, refuses or is slow.

MAINSTAY_CLUSTER_LONG=1 adds MinIO and SeaweedFS, and the faults that last for minutes.
"""

import os
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from bucket_relay import Relay, Request, relay_to
from cluster.nodes import Nodes
from cluster.test_archive import archived, leader
from s3 import S3WithRole
from s3_servers import Bucket, environment, minio, moto, seaweedfs
from support import Server, free_port, until
from support.long_suite import long
from test_archive import archived_now, exists, status
from test_archive_buckets import without_credentials  # noqa: F401
from test_backups import done, mainstay, refused, start

PAYLOAD_BYTES = 100_000

with_one_store = pytest.mark.parametrize("store_port", [minio], indirect=True)
"""For faults that last minutes."""


@pytest.fixture(scope="module", params=[moto, pytest.param(minio, marks=long), pytest.param(seaweedfs, marks=long)])
def store_port(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with request.param(tmp_path_factory.mktemp("store")) as port:
        yield port


@pytest.fixture
def bucket(store_port: int) -> Bucket:
    return Bucket(store_port)


@pytest.fixture
def relay(store_port: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Relay]:
    with relay_to(store_port) as relay:
        for name, value in environment(relay.address).items():
            monkeypatch.setenv(name, value)
        yield relay


@pytest.fixture
def source(relay: Relay, tmp_path: Path) -> Iterator[Server]:
    """A server with one workflow, whose input cannot be compressed."""
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        start(server.address, "first", os.urandom(PAYLOAD_BYTES))
        yield server


def archive(server: Server, place: str) -> None:
    """Archives until there is a full copy, and stops the server: its archiver still sends requests for a moment after `backup stop`."""
    done(mainstay("backup", "start", place, "--address", server.address))
    until(lambda: status(server.address)["spans"])
    done(mainstay("backup", "stop", "--address", server.address))
    server.stop()


def test_a_restore_outlasts_throttling_and_broken_connections(bucket: Bucket, relay: Relay, source: Server, tmp_path: Path) -> None:
    place = f"s3://{bucket.name}/prod"
    archive(source, place)
    # More than the client library retries by itself.
    left = {"/mainstay-archive": 4, "/copies/&": 4, "/000000001": 7}

    def throttle(request: Request) -> int | None:
        for end, count in left.items():
            if count and end in f"{request.path}&":
                left[end] -= 1
                return 503
        return None
    relay.refusal, relay.cut_after = throttle, PAYLOAD_BYTES // 8
    restored = mainstay("backup", "restore", place, "--data-dir", tmp_path / "new")
    done(restored)
    assert not any(left.values()) and "SlowDown; retrying for up to 15 minutes" in restored.stderr
    with Server(data_dir=tmp_path / "new", log=tmp_path / "log") as new:
        assert exists(new.address, "first")

    relay.refusal, relay.cut_after = lambda request: 403 if "/log/" in request.path else None, None
    assert "AccessDenied" in refused(mainstay("backup", "verify", place)), "a denial is not retried"


def test_a_restore_that_gave_up_is_resumed(bucket: Bucket, relay: Relay, source: Server, tmp_path: Path) -> None:
    place, new = f"s3://{bucket.name}/prod", tmp_path / "new"
    archive(source, place)
    restore, copied = ("backup", "restore", place, "--data-dir", new), []

    def is_of_copy(request: Request) -> bool:
        return "/copies/" in request.path and request.path.endswith("/000000001")

    def expire_after_the_copy(request: Request) -> int | None:
        if is_of_copy(request):
            copied.append(request.path)
        return 403 if copied and "/log/" in request.path else None

    def give_up() -> None:
        copied.clear()
        relay.refusal = expire_after_the_copy
        assert "run the same command again to resume" in refused(mainstay(*restore))

    relay.refusal = lambda request: 403 if is_of_copy(request) else None
    assert "resume" not in refused(mainstay(*restore)) and not new.exists(), "there is nothing to keep"

    give_up()
    started = mainstay("server", "start", "--data-dir", new, "--listen", f"127.0.0.1:{free_port()}")
    assert started.returncode == 1 and "did not end" in started.stderr.splitlines()[-1]
    relay.refusal = lambda request: 403 if is_of_copy(request) else None
    assert "resuming" in done(mainstay(*restore)), "the full copy is not read again"
    with Server(data_dir=new, log=tmp_path / "log") as server:
        assert exists(server.address, "first")

    shutil.rmtree(new)
    give_up()
    for table in (new / "state").glob("*.sst"):
        table.unlink()
    relay.refusal = lambda _: None
    assert "starting over" in done(mainstay(*restore))
    with Server(data_dir=new, log=tmp_path / "log") as server:
        assert exists(server.address, "first")


@long
@with_one_store
def test_a_restore_over_a_slow_line_takes_as_long_as_it_takes(bucket: Bucket, relay: Relay, source: Server, tmp_path: Path) -> None:
    place = f"s3://{bucket.name}/prod"
    archive(source, place)
    relay.bytes_per_s = max(len(bucket.get(key)) for key in bucket.names() if not key.endswith("/")) / 100
    done(mainstay("backup", "restore", place, "--data-dir", tmp_path / "new", within_s=300))


@long
@with_one_store
def test_a_restore_outlasts_a_request_that_hangs(bucket: Bucket, relay: Relay, source: Server, tmp_path: Path) -> None:
    place, hangs, over = f"s3://{bucket.name}/prod", threading.Semaphore(), threading.Event()
    archive(source, place)

    def hang_once(request: Request) -> None:
        if request.path.endswith("/000000001") and hangs.acquire(blocking=False):
            over.wait(300)
    relay.refusal = hang_once
    try:
        restored = mainstay("backup", "restore", place, "--data-dir", tmp_path / "new", within_s=200)
    finally:
        over.set()
    done(restored)
    assert "did not respond within 60 s" in restored.stderr


def test_archiving_continues_while_expired_data_is_deleted(bucket: Bucket, relay: Relay, source: Server) -> None:
    place, deleting, may_delete = f"s3://{bucket.name}/prod", threading.Event(), threading.Event()
    address, copies = ("--address", source.address), threading.Event()

    def slow(request: Request) -> None:
        if request.method == "PUT" and "/copies/" in request.path:
            copies.wait(60)
        if request.method == "DELETE":
            deleting.set()
            may_delete.wait(120)
    relay.refusal = slow
    try:
        done(mainstay("backup", "start", place, "--keep", "1d", *address))
        cluster = until(lambda: [key for key in bucket.names() if "/log/" in key])[0].split("/")[1]
        abandoned = f"prod/{cluster}/copies/2020-01-01T00-00-00Z/000000001"
        bucket.put(abandoned, b"part of a copy")
        copies.set()
        assert deleting.wait(60), "expiry follows a full copy"
        # A lifecycle rule deletes the oldest object meanwhile.
        bucket.delete("prod/mainstay-archive")
        start(source.address, "second")
        archived_now(source.address)
        assert abandoned in bucket.names() and not status(source.address)["problem"]
    finally:
        copies.set()
        may_delete.set()
    until(lambda: not bucket.names(abandoned))
    assert bucket.names("prod/mainstay-archive") and "remove the rule" in Path(source.log).read_text()
    assert "is intact" in done(mainstay("backup", "verify", place))


def test_a_folder_marker_a_lost_marker_and_any_prefix(bucket: Bucket, source: Server, tmp_path: Path) -> None:
    prefix = "~team/bücher/"
    place, marker = f"s3://{bucket.name}/{prefix}", f"{prefix}mainstay-archive"
    bucket.put(prefix, b"")
    archive(source, place)
    assert bucket.names(marker) and not bucket.names("%"), "the keys have the prefix that a policy names"

    bucket.delete(marker)
    verified = mainstay("backup", "verify", place)
    assert "is intact" in done(verified) and "lifecycle rule" in verified.stderr
    done(mainstay("backup", "restore", place, "--data-dir", tmp_path / "new"))
    archive(source.start(), place)
    assert bucket.names(marker)

    assert "there is no archive at" in refused(mainstay("backup", "verify", f"s3://{bucket.name}/other"))
    assert "there is no such bucket" in refused(mainstay("backup", "restore", "s3://mistyped/prod", "--data-dir", tmp_path / "none"))


def test_an_archive_under_an_encoded_prefix_stays_there(bucket: Bucket, source: Server) -> None:
    """Earlier releases percent-encoded the prefix."""
    archive(source, f"s3://{bucket.name}/prod")
    for key in bucket.names("prod/"):
        if not key.endswith("/"):
            bucket.put(key.replace("prod/", "%7Eb%C3%BCcher/"), bucket.get(key))
    place = f"s3://{bucket.name}/~bücher"
    assert "is intact: full copies: 1" in done(mainstay("backup", "verify", place))
    archive(source.start(), place)
    assert not bucket.names("~")


def test_uploads_have_the_checksum_that_object_lock_requires(store_port: int, relay: Relay, source: Server, request: pytest.FixtureRequest) -> None:
    bucket = Bucket(store_port, ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    # moto wants the header that names the algorithm, too. Amazon asks for "Content-MD5 OR x-amz-checksum-".
    if request.node.callspec.params["store_port"] is not moto:
        bucket.client.put_object_lock_configuration(Bucket=bucket.name, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
    # MinIO and SeaweedFS do not insist on it.
    relay.refusal = lambda sent: 400 if sent.method == "PUT" and "x-amz-checksum-sha256" not in sent.headers else None
    archive(source, f"s3://{bucket.name}/prod")
    assert "is intact" in done(mainstay("backup", "verify", f"s3://{bucket.name}/prod"))


def test_checksums_can_be_turned_off(bucket: Bucket, relay: Relay, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = f"s3://{bucket.name}/prod"
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "never")
    assert "must be when_supported or when_required" in refused(mainstay("backup", "verify", place))
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")
    relay.refusal = lambda request: 400 if "x-amz-checksum-sha256" in request.headers else None
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        archive(server, place)


def test_a_private_authority_is_named_as_for_amazons_tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done(mainstay("certs", "create-ca", "--dir", tmp_path))
    done(mainstay("certs", "create-node", "s3", "--dir", tmp_path, "--to", tmp_path / "s3"))
    with S3WithRole(tmp_path, tmp_path / "s3") as store:
        for name, value in store.environment().items():
            if name != "SSL_CERT_FILE":
                monkeypatch.setenv(name, value)
        bundle = tmp_path / "bundle.pem"
        monkeypatch.setenv("AWS_CA_BUNDLE", str(bundle))
        for content, sentence in (store.authority.read_bytes(), "there is no archive at"), (b"text", "holds no valid certificates"):
            bundle.write_bytes(b"\xef\xbb\xbf" + content)
            assert sentence in refused(mainstay("backup", "verify", store.place))


@long
@with_one_store
def test_another_node_archives_when_one_is_denied_but_not_when_all_are(bucket: Bucket, store_port: int, tmp_path: Path,
                                                                     monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = Nodes(3, tmp_path)
    with relay_to(store_port) as one, relay_to(store_port) as two, relay_to(store_port) as three:
        relays = {"node-1": one, "node-2": two, "node-3": three}

        def deny(*names: str) -> None:
            for name, relay in relays.items():
                relay.refusal = (lambda _: 403) if name in names else (lambda _: None)

        def denied() -> int:
            return nodes.command("check").stdout.count("cannot write the archive")
        try:
            for server, relay in zip(nodes.servers, relays.values(), strict=True):
                for name, value in environment(relay.address).items():
                    monkeypatch.setenv(name, value)
                server.spawn()
            for server in nodes.servers:
                server.await_ready(60)
            done(mainstay("backup", "start", f"s3://{bucket.name}/prod", "--address", nodes.servers[0].address))
            archived(nodes)
            # The one with the least id leads if it can.
            known = nodes.status()["nodes"]
            first = min(range(3), key=lambda place: known[place]["id"])
            until(lambda: leader(nodes), lambda seen: seen == first)

            deny(*relays)
            until(lambda: leader(nodes) not in (first, None) or denied() == 3, within_s=240)
            assert leader(nodes) == first, "only this one retains the log"
            deny()
            until(lambda: leader(nodes) not in (first, None) or not denied(), within_s=240)
            assert leader(nodes) == first

            deny(known[first]["name"])
            start(nodes.servers[0].address, "meanwhile")
            until(lambda: leader(nodes), lambda seen: seen not in (first, None), within_s=240)
            assert f"node {known[first]['name']} cannot write the archive" in nodes.command("check").stdout
            assert len(archived(nodes)["spans"]) == 1
        finally:
            nodes.kill()
