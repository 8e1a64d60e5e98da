"""A server archives itself, is killed amid it, and becomes a new cluster as of any moment."""

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import pytest
from conftest import a_worker
from support import Server, eventually, free_port, until
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from test_backups import Order, done, mainstay, refused, seen, start, with_byte_changed
from workflows import greet


def status(address: str) -> dict:
    return json.loads(done(mainstay("backup", "status", "-o", "json", "--address", address)))


def archived_now(address: str) -> str:
    """A time up to which everything is in the archive, and so what happened until now."""
    now = datetime.now(UTC)

    told = until(lambda: status(address), lambda told: told["spans"] and datetime.fromisoformat(told["complete_until"]) > now)
    return told["complete_until"]


def exists(address: str, workflow_id: str) -> bool:
    told = mainstay("query", f"WorkflowId = '{workflow_id}'", "--address", address)
    return workflow_id in done(told)


@contextmanager
def unmounted(share: Path) -> Iterator[None]:
    """An empty directory is in its place, and must stay empty."""
    away = share.rename(share.with_name("away"))
    share.mkdir()
    yield
    share.rmdir()
    away.rename(share)


async def test_a_killed_server_goes_on_archiving_and_any_moment_can_be_restored(tmp_path: Path, task_queue: str) -> None:
    archive, port = tmp_path / "archive", free_port()
    archive.mkdir()
    old, new = (Server(data_dir=tmp_path / name, port=port, log=tmp_path / f"{name}.log") for name in ("old", "new"))
    address = ("--address", old.address)
    try:
        old.start()
        assert "continuous backup is off" in done(mainstay("backup", "status", *address))
        told = done(mainstay("backup", "start", archive, "--keep", "14d", *address))
        assert "has started, with a restore point" in told, told
        client = await Client.connect(old.address)
        async with a_worker(client, task_queue, [Order], [greet]):
            order = await client.start_workflow(Order.run, id="order", task_queue=task_queue)
            await order.signal(Order.note, "early")
            await seen(order, "Hello, Ada!", "early")
            start(old.address, "first")
            between = await asyncio.to_thread(archived_now, old.address)
            with unmounted(archive):
                start(old.address, "second")
                await eventually(lambda: status(old.address)["problem"], lambda seen: "there is no archive at" in seen)
            await order.signal(Order.note, "late")
            await seen(order, "late")
            # Some of it is not archived yet.
            old.kill()
            old.start()
            start(old.address, "third")
            last = await asyncio.to_thread(archived_now, old.address)
            assert len(status(old.address)["spans"]) == 1, "there is no gap"
            old.kill()

            told = done(mainstay("backup", "verify", archive))
            assert "is intact: full copies: 1" in told and told.count("you can restore to any time from") == 1
            done(mainstay("backup", "restore", archive, "--at", between, "--data-dir", tmp_path / "new"))
            new.start()
            done(mainstay("cluster", "release", *address))
            await client.get_workflow_handle("first").describe()
            for lost in ("second", "third"):
                with pytest.raises(RPCError) as unknown:
                    await client.get_workflow_handle(lost).describe()
                assert unknown.value.status == RPCStatusCode.NOT_FOUND
            await order.signal(Order.note, "end")
            assert set(await order.result()) == {"Hello, Ada!", "early", "end"}, "the worker does not remember what never happened"
            assert "continuous backup is off" in done(mainstay("backup", "status", *address)), "that is the old cluster's"
        new.stop()

        done(mainstay("backup", "restore", archive, "--at", last, "--data-dir", tmp_path / "newest"))
        with Server(data_dir=tmp_path / "newest", log=tmp_path / "newest.log") as newest:
            for name in ("order", "first", "second", "third"):
                client = await Client.connect(newest.address)
                await client.get_workflow_handle(name).describe()
    finally:
        old.kill()
        new.kill()


def test_mistakes_are_told_in_a_sentence_and_change_nothing(tmp_path: Path) -> None:
    archive, other, key, new = (tmp_path / name for name in ("archive", "other", "key", "new"))
    key.write_text("0123456789abcdef0123456789abcdef\n")
    (tmp_path / "wrong").write_text("f" * 32)
    (tmp_path / "short").write_text("f")
    data = tmp_path / "data"
    with Server(data_dir=data, log=tmp_path / "log") as server:
        address = ("--address", server.address)
        begin = ("backup", "start", archive, *address)
        assert "does not exist" in refused(mainstay(*begin))
        archive.mkdir()
        other.mkdir()
        (other / "notes").write_text("not an archive")
        assert "has other files" in refused(mainstay("backup", "start", other, *address))
        assert "32 random characters" in refused(mainstay(*begin, "--key-file", tmp_path / "short"))
        assert "gs://bucket/prefix" in refused(mainstay("backup", "start", "ftp://bucket/prefix", *address))
        assert "continuous backup is off" in refused(mainstay("backup", "stop", *address))
        assert status(server.address)["address"] is None and not list(archive.iterdir())

        start(server.address, "secret-1")
        done(mainstay(*begin, "--key-file", key))
        assert "end that first" in refused(mainstay("backup", "start", other, *address))
        last = archived_now(server.address)
        done(mainstay("backup", "stop", *address))
        assert "has everything until" not in mainstay("doctor", *address).stdout
        for wrong, sentence in ((), "--key-file"), (("--key-file", tmp_path / "wrong"), "and this is the key"):
            assert sentence in refused(mainstay(*begin, *wrong))
    assert list(other.iterdir()) == [other / "notes"]

    restore = ("backup", "restore", archive, "--data-dir", new)
    with_key = (*restore, "--key-file", key)
    assert "pass the file with the key" in refused(mainstay(*restore))
    assert "the archive begins at" in refused(mainstay(*with_key, "--at", "2020-01-01"))
    assert "is not a time" in refused(mainstay(*with_key, "--at", "yesterday"))
    assert "choose a cluster with --cluster" in refused(mainstay(*with_key, "--cluster", "x"))
    assert "is not a backup" in refused(mainstay("backup", "restore", other, "--data-dir", new))
    assert "only its checksums" in done(mainstay("backup", "verify", archive))
    files = [path for path in archive.glob("*/**/*") if path.is_file()]
    assert not [path for path in files if b"secret-1" in path.read_bytes()]
    rows = next(path for path in files if path.name == "000000001" and path.parent.parent.name == "copies")
    content = rows.read_bytes()
    for change, sentence in [(lambda: with_byte_changed(rows), "is damaged"), (rows.unlink, "it is missing")]:
        change()
        for command in (("backup", "verify", archive), with_key):
            assert sentence in refused(mainstay(*command))
        assert not new.exists()
        rows.write_bytes(content)
    assert "begins at" in done(mainstay("backup", "expire", archive, "--keep", "0s", "--key-file", key))
    done(mainstay(*with_key, "--at", last))


def test_two_histories_and_two_clusters_do_not_mix(tmp_path: Path) -> None:
    archive, data, image = (tmp_path / name for name in ("archive", "data", "image"))
    archive.mkdir()
    server = Server(data_dir=data, log=tmp_path / "log")
    try:
        server.start()
        done(mainstay("backup", "start", archive, "--address", server.address))
        start(server.address, "first")
        archived_now(server.address)
        cluster = next(path.name for path in archive.iterdir() if path.is_dir())
        server.stop()
        shutil.copytree(data, image)
        server.start()
        for number in range(10):
            start(server.address, f"later-{number}")
        last = archived_now(server.address)
        server.stop()

        # Somebody puts the machine back to its image of some minutes ago.
        shutil.rmtree(data)
        image.rename(data)
        server.start()
        until(lambda: status(server.address)["problem"], lambda seen: "put back to an earlier time" in seen)
        server.stop()
        done(mainstay("backup", "verify", archive))
        done(mainstay("backup", "restore", archive, "--at", last, "--data-dir", tmp_path / "new"))
        with Server(data_dir=tmp_path / "new", log=tmp_path / "log") as new:
            assert exists(new.address, "later-9")
            assert "release it first" in refused(mainstay("backup", "start", archive, "--address", new.address))
            done(mainstay("cluster", "release", "--address", new.address))
            done(mainstay("backup", "start", archive, "--address", new.address))
            archived_now(new.address)
        assert cluster in refused(mainstay("backup", "verify", archive))
        assert "is intact" in done(mainstay("backup", "verify", archive, "--cluster", cluster))
    finally:
        server.kill()


def test_a_release_beside_another_cluster_must_be_meant(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    archive.mkdir()
    with Server(data_dir=tmp_path / "old", log=tmp_path / "log") as old:
        done(mainstay("backup", "start", archive, "--address", old.address))
        until(lambda: status(old.address)["spans"])
        done(mainstay("backup", "restore", archive, "--data-dir", tmp_path / "early"))
        start(old.address, "later")
        archived_now(old.address)
        old_id = cluster_id(old)
    for name in ("first", "second"):
        done(mainstay("backup", "restore", archive, "--data-dir", tmp_path / name))
    early, first, second = (Server(data_dir=tmp_path / name, log=tmp_path / "log") for name in ("early", "first", "second"))

    def release(server: Server, *flags: str) -> subprocess.CompletedProcess:
        return mainstay("cluster", "release", *flags, "--address", server.address)
    with early, first, second:
        assert f"cluster {old_id} has worked on after this one was restored" in refused(release(early))
        assert "will be refused" not in done(release(second, "--dry-run"))
        assert "works now" in done(release(first)), "neither a refusal nor a look counts as a release"
        first_id = cluster_id(first)
        assert f"cluster {first_id} was restored from the same archive and released" in refused(release(second))
        assert "will be refused" in done(release(second, "--dry-run")), "it is still held"
        assert f"add --beside {first_id}" in refused(release(early, "--beside", old_id))
        assert "works now" in done(release(early, "--beside", old_id, "--beside", first_id))
        assert "is intact" in done(mainstay("backup", "verify", archive))
        archive.rename(tmp_path / "elsewhere")
        assert "add --without-archive" in refused(release(second))
        assert "works now" in done(release(second, "--without-archive"))
        assert "works since" in done(release(first))


def cluster_id(server: Server) -> str:
    return json.loads(done(mainstay("cluster", "status", "-o", "json", "--address", server.address)))["cluster_id"]
