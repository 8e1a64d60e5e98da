"""Archives in buckets of all makers, which fail as real ones do. The buckets are on this machine, and no others are asked."""

import os
import re
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest
from blobs import Blobs
from buckets import Bucket
from gcs import Gcs
from moto.server import ThreadedMotoServer
from s3 import S3, S3WithRole
from support import Server, free_port, until
from support.long_suite import long
from test_archive import archived_now, exists, status
from test_backups import done, mainstay, refused, start

MOMENTS_S = 10
"""So far are the moments of an archive apart, if anything changes."""
MAKERS = ("AWS_", "AZURE_", "GOOGLE_", "STORAGE_")


@pytest.fixture(autouse=True)
def without_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    """What whoever runs the tests has for real buckets does not count."""
    for name in list(os.environ):
        if name.startswith(MAKERS):
            monkeypatch.delenv(name)


def find(buckets: list[Bucket], monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets all processes that are started later find these buckets."""
    for bucket in buckets:
        for name, value in bucket.environment().items():
            monkeypatch.setenv(name, value)


def parts_of_log(bucket: Bucket) -> int:
    return sum("/log/" in name for name in list(bucket.objects))


def archived_until(metrics: int) -> float:
    """As the metric says it, some seconds later."""
    with urllib.request.urlopen(f"http://127.0.0.1:{metrics}/metrics", timeout=10) as page:
        told = re.search(r"^mainstay_archive_timestamp_seconds (\S+)$", page.read().decode(), re.M)
    return float(told[1]) if told else 0.0


def goes_on_though_it_fails(bucket: Bucket, scratch: Path) -> None:
    """The life of an archive."""
    scratch.mkdir()
    place, metrics = bucket.place, free_port()
    with Server("--metrics-port", str(metrics), data_dir=scratch / "data", log=scratch / "log") as server:
        address = ("--address", server.address)
        bucket.replaces = True
        assert "replaces what it has" in refused(mainstay("backup", "start", place, *address))
        bucket.replaces = False
        assert not bucket.objects
        bucket.is_full_for = "/copies/"
        done(mainstay("backup", "start", place, *address))
        until(lambda: parts_of_log(bucket), lambda seen: seen == 1)
        start(server.address, "first")
        until(lambda: parts_of_log(bucket), lambda seen: seen == 2)
        assert status(server.address)["complete_until"] is None, "nothing can be restored without a full copy"
        bucket.is_full_for = "nothing"
        archived_now(server.address)

        bucket.is_away = True
        before = datetime.now(UTC)
        start(server.address, "second")
        until(lambda: status(server.address)["problem"])
        # Nothing happens any more, and what happened is not in the archive.
        time.sleep(2 * MOMENTS_S)
        assert datetime.fromisoformat(status(server.address)["complete_until"]) < before
        assert "the archive: " in mainstay("cluster", "check", *address).stdout
        assert "the archive: " in mainstay("doctor", *address).stdout
        start(server.address, "third")
        bucket.is_away = False
        bucket.loses = 1
        last = archived_now(server.address)
        assert not status(server.address)["problem"] and bucket.loses == 0
        until(lambda: abs(archived_until(metrics) - time.time()), lambda seen: seen < 30)
    assert bucket.secret not in (scratch / "log").read_text()

    assert "is intact" in done(mainstay("backup", "verify", place))
    done(mainstay("backup", "restore", place, "--at", last, "--data-dir", scratch / "new"))
    with Server(data_dir=scratch / "new", log=scratch / "log") as server:
        assert all(exists(server.address, name) for name in ("first", "second", "third"))
    cluster = next(name.split("/")[1] for name in bucket.objects if "/log/" in name)
    given_up = f"prod/{cluster}/copies/2020-01-01T00-00-00Z/000000001"
    bucket.objects[given_up] = b"part of a copy"
    assert "removed: full copies: 1," in done(mainstay("backup", "expire", place, "--keep", "1d"))
    assert given_up not in bucket.objects
    assert "is intact" in done(mainstay("backup", "verify", place))


@long
def test_a_bucket_that_fails_is_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All of them at a time, since each waits most of its time."""
    with ExitStack() as stack, ThreadPoolExecutor() as threads:
        buckets = [stack.enter_context(bucket) for bucket in (S3(), Gcs(tmp_path), Blobs())]
        find(buckets, monkeypatch)
        lives = [threads.submit(goes_on_though_it_fails, bucket, tmp_path / type(bucket).__name__) for bucket in buckets]
        for life in lives:
            life.result()


def test_an_s3_server_that_others_wrote_keeps_an_archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The buckets of these tests could share a misunderstanding with the server."""
    port = free_port()
    store, endpoint = ThreadedMotoServer(ip_address="127.0.0.1", port=port, verbose=False), f"http://127.0.0.1:{port}"
    for name, value in {"AWS_ACCESS_KEY_ID": S3.key_id, "AWS_SECRET_ACCESS_KEY": S3.secret, "AWS_ENDPOINT_URL": endpoint,
                        "AWS_EC2_METADATA_DISABLED": "true"}.items():
        monkeypatch.setenv(name, value)
    store.start()
    try:
        urllib.request.urlopen(urllib.request.Request(f"{endpoint}/backups", method="PUT"), timeout=60).close()
        with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
            done(mainstay("backup", "start", S3.place, "--address", server.address))
            start(server.address, "first")
            archived_now(server.address)
        assert "is intact" in done(mainstay("backup", "verify", S3.place))
        for name, ends, sentence in ("one", done, "works now"), ("two", refused, "from the same archive and released"):
            done(mainstay("backup", "restore", S3.place, "--data-dir", tmp_path / name))
            with Server(data_dir=tmp_path / name, log=tmp_path / "log") as server:
                assert exists(server.address, "first")
                assert sentence in ends(mainstay("cluster", "release", "--address", server.address))
    finally:
        store.stop()


def test_a_role_and_a_signature_are_credentials_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done(mainstay("certs", "create-ca", "--dir", tmp_path))
    done(mainstay("certs", "create-node", "sts", "--dir", tmp_path, "--to", tmp_path / "sts"))
    with S3WithRole(tmp_path, tmp_path / "sts") as role, Blobs("c2lnbmF0dXJl+/c9eQ==") as blobs:
        find([role, blobs], monkeypatch)
        with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
            address = ("--address", server.address)
            for bucket in role, blobs:
                bucket.replaces = True
                assert "replaces what it has" in refused(mainstay("backup", "start", bucket.place, *address))
                assert bucket.written and not bucket.objects, "they suffice to write and to remove"
                bucket.is_away = True
                told = refused(mainstay("backup", "verify", bucket.place))
                assert "SlowDown" in told and "c2ln" not in told, told


def test_without_credentials_nobody_is_asked_for_them() -> None:
    for place, name in (S3.place, "AWS_ACCESS_KEY_ID"), (Gcs.place, "GOOGLE_APPLICATION_CREDENTIALS"), (Blobs.place, "AZURE_STORAGE_KEY"):
        assert name in refused(mainstay("backup", "verify", place))
