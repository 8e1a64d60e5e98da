"""Large payloads between a released server and today's, in one directory."""

import contextlib
import os
from pathlib import Path

import grpc
import pytest
from plain_client import PlainClient
from recording import level_of, servers, version_of
from support import until
from support.long_suite import long
from test_backups import done, mainstay

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")

pytestmark = pytest.mark.skipif(not OLD, reason="MAINSTAY_RELEASED_BIN names no released server; `cargo xtask released` builds it")


def test_released_server_reads_blob_files_after_a_downgrade(tmp_path: Path) -> None:
    histories = {}
    for turn, program in enumerate([OLD, "", "", OLD, ""]):
        with servers(tmp_path, False, program=program)[0] as server:
            client = PlainClient(server)
            client.start(str(turn), 1_000_000)
            histories[str(turn)] = client.history(str(turn))
            assert all(client.history(name) == events for name, events in histories.items())
        if turn == 2:
            assert {file.parent.name for file in tmp_path.rglob("*.blob")} == {"log", "state"}


@long
def test_backfill_that_killed_a_released_server_is_finished(tmp_path: Path) -> None:
    if level_of(version_of(OLD)) >= 4:
        pytest.skip("from feature level 4 on a backfill is paced, so this release does not run out of memory")

    with servers(tmp_path, False, program=OLD)[0] as old:
        with contextlib.suppress(grpc.RpcError):
            PlainClient(old).create_schedule("filled", 1_500_000, 720)
        until(lambda: old.peak_memory_mib() > 1_024)
        old.kill()
    [server] = servers(tmp_path, False)
    try:
        server.start(120)
        done(mainstay("cluster", "upgrade", "--finalize", "--address", server.address))
        until(lambda: PlainClient(server).count("filled"), lambda count: count == 720, within_s=600)
        print(f"peak of memory {server.peak_memory_mib()} MiB")
        assert server.peak_memory_mib() < 2_048
    finally:
        server.kill()
