"""Backups and full disks: that of the backup, that of the new cluster, and the server's own."""

import os
import shutil
from pathlib import Path

import grpc
import pytest
from s3 import S3
from support import Server, until
from support.disks import small_disk
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_archive import archived_now, exists, status
from test_archive_buckets import find, without_credentials  # noqa: F401
from test_backups import done, mainstay, refused, start
from test_full_disk import BUDGET_MIB, EXHAUSTED, INPUT_BYTES, await_space

SMALL_MIB = 4
ARCHIVE_MIB = 32
SERVER_MIB = 640
"""More than a server keeps free."""


def test_a_disk_without_room_for_a_backup_or_a_restore_is_named_and_left_empty(tmp_path: Path) -> None:
    with small_disk(tmp_path / "small", SMALL_MIB) as small, small_disk(tmp_path / "archive", ARCHIVE_MIB) as archive:
        with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
            address = ("--address", server.address)
            done(mainstay("backup", "start", archive, *address))
            until(lambda: status(server.address)["spans"])
            filler = archive / "filler"
            filler.write_bytes(bytes(shutil.disk_usage(archive).free))
            for number in range(2 * SMALL_MIB):
                start(server.address, f"large-{number}", os.urandom(INPUT_BYTES))
            assert "is full" in refused(mainstay("backup", "create", small / "copy", *address))
            assert not list(small.iterdir())
            done(mainstay("backup", "create", tmp_path / "copy", *address))

            until(lambda: status(server.address)["problem"], lambda seen: "the disk is full" in seen)
            start(server.address, "meanwhile")
            filler.unlink()
            archived_now(server.address)
            assert len(status(server.address)["spans"]) == 1, "there is no gap"

        assert "are free there" in refused(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", small / "new"))
        # The archive's full copy fits, and its log does not.
        assert "is full" in refused(mainstay("backup", "restore", archive, "--data-dir", small / "new"))
        assert not list(small.iterdir())
        done(mainstay("backup", "restore", archive, "--data-dir", tmp_path / "new"))
    with Server(data_dir=tmp_path / "new", log=tmp_path / "log") as new:
        assert exists(new.address, "large-0") and exists(new.address, "meanwhile")


def test_a_full_server_gives_a_backup_up(tmp_path: Path) -> None:
    """The rows of a backup keep files on the disk that would be removed otherwise."""
    with small_disk(tmp_path / "small", SERVER_MIB) as small, Server(data_dir=small / "data", log=tmp_path / "log") as server:
        create = ("backup", "create", tmp_path / "copy", "--address", server.address)
        start(server.address, "first")
        with (small / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small).free - (100 << 20))
        until((tmp_path / "log").read_text, lambda seen: "the disk is full" in seen)
        assert "the server's disk is full, so the backup was aborted" in refused(mainstay(*create))
        assert not (tmp_path / "copy").exists()
        (small / "filler").unlink()
        until(lambda: mainstay(*create), lambda ended: ended.returncode == 0)


def pass_through(address: str, mib: int) -> None:
    """So much is logged, and nothing of it stays in the rows."""
    with grpc.insecure_channel(address) as channel:
        stub = WorkflowServiceStub(channel)
        for number in range(mib):
            execution = WorkflowExecution(workflow_id=f"passing-{number}")
            try:
                start(address, execution.workflow_id, os.urandom(INPUT_BYTES))
            except grpc.RpcError as error:
                # As without an archive: room is made when the disk is found full.
                assert error.code() == EXHAUSTED, error
                await_space(stub)
                continue
            stub.DeleteWorkflowExecution(DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=execution), timeout=30)


def test_a_store_that_stays_away_costs_a_gap_and_not_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with S3() as bucket:
        find([bucket], monkeypatch)
        with Server("--disk-budget", f"{BUDGET_MIB}MiB", data_dir=tmp_path / "data", log=tmp_path / "log") as server:
            done(mainstay("backup", "start", bucket.place, "--address", server.address))
            until(lambda: status(server.address)["spans"])
            bucket.is_away = True
            pass_through(server.address, 2 * BUDGET_MIB)
            bucket.is_away = False
            until(lambda: len(status(server.address)["spans"]), lambda seen: seen == 2)
            assert "and then there is a gap" in done(mainstay("backup", "status", "--address", server.address))
            start(server.address, "last")
            archived_now(server.address)
        assert "is intact" in done(mainstay("backup", "verify", bucket.place))
        done(mainstay("backup", "restore", bucket.place, "--data-dir", tmp_path / "new"))
    with Server(data_dir=tmp_path / "new", log=tmp_path / "log") as new:
        assert exists(new.address, "last")
