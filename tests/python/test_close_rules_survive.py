"""Rules, pending notices and kept runs through a split, a crash, a restore, a promotion, a migration and archival."""

import time
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from close_rules import ALLOWS_LOOPBACK, SHORT, Receiver, RuledClient
from cluster.nodes import Nodes
from standby import Standby, now
from support import Server, until
from support.long_suite import long
from test_backups import done, mainstay

PENDING = [f"pending-{number}" for number in range(12)]


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as receiver:
        yield receiver


def server_in(directory: Path) -> Server:
    return Server(*ALLOWS_LOOPBACK, data_dir=directory, log=directory.with_suffix(".log"))


def command(server: Server, *words: object) -> str:
    return done(mainstay(*words, "--address", server.address))


def leave_work(server: Server, receiver: Receiver) -> RuledClient:
    """A namespace with rules, a kept run, an open run, and notices that the receiver has not accepted."""
    shop = RuledClient(server, "shop").register({**receiver.rules, **SHORT})
    shop.start("kept")
    shop.keep("kept", "--for", "90d")
    shop.terminate("kept")
    receiver.await_notices("kept")

    receiver.status = 503
    shop.start("open")
    for name in PENDING:
        shop.close(name)
    return shop


def check_work(server: Server, receiver: Receiver) -> None:
    """The notices arrive, the rules hold for the open run, and only the kept run stays."""
    shop = RuledClient(server, "shop")
    receiver.status = 204
    shop.terminate("open")

    # The circuit breaker and the backoff may each take a minute.
    until(receiver.notices, lambda notices: set(notices) == {"kept", "open", *PENDING}, within_s=180)
    until(lambda: shop.find(""), lambda left: left == ["kept"])
    assert shop.retention_s("kept") > 89 * 86_400


def check_after_release(server: Server, receiver: Receiver) -> None:
    attempts = len(receiver.attempts)
    time.sleep(2)
    assert len(receiver.attempts) == attempts, "a held cluster has sent a notice"
    assert "is kept until" in RuledClient(server, "shop").keep("kept", "--for", "90d")
    command(server, "cluster", "release")
    check_work(server, receiver)


def test_a_split_a_crash_and_a_restore(tmp_path: Path, receiver: Receiver) -> None:
    with server_in(tmp_path / "old") as old:
        leave_work(old, receiver)
        command(old, "cluster", "split-shard", 1)
        old.kill()
        old.start()
        command(old, "backup", "create", tmp_path / "copy")

    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "new"))
    with server_in(tmp_path / "new") as new:
        check_after_release(new, receiver)
    done(mainstay("data", "check", tmp_path / "new"))


@long
def test_the_loss_of_one_node_of_three(tmp_path: Path, receiver: Receiver) -> None:
    nodes = Nodes(3, tmp_path)
    for server in nodes.servers:
        server._command += ALLOWS_LOOPBACK
    try:
        nodes.start()
        lost, survivor, _ = nodes.servers
        leave_work(lost, receiver)
        lost.kill()

        shop = RuledClient(survivor, "shop")
        until(lambda: shop.find("MainstayNotice = 'Pending'"), lambda pending: pending == sorted(PENDING), ignoring=grpc.RpcError)
        check_work(survivor, receiver)
    finally:
        nodes.kill()


@long
def test_the_promotion_of_a_standby(tmp_path: Path, receiver: Receiver) -> None:
    (archive := tmp_path / "archive").mkdir()
    with server_in(tmp_path / "primary") as primary:
        command(primary, "backup", "start", archive, "--every", "1s")
        with Standby(archive, tmp_path / "standby") as standby:
            shop = leave_work(primary, receiver)
            written = now()
            shop.call("SignalWorkflowExecution", workflow_execution={"workflow_id": "open"}, signal_name="later")
            standby.await_point_after(written)
            command(primary, "cluster", "fence", "--drain", "0s")
            done(standby.promote())

    with server_in(standby.directory) as promoted:
        check_after_release(promoted, receiver)


@long
def test_a_migration_between_mainstays(tmp_path: Path, receiver: Receiver) -> None:
    with server_in(tmp_path / "source") as source, server_in(tmp_path / "target") as target:
        shop = leave_work(source, receiver)
        migrate = ("migrate", "--from", source.address, "--address", target.address, "-n", "shop")
        done(mainstay(*migrate, "--yes", "--watch", "0s", within_s=180))
        assert RuledClient(target, "shop").data() == {**receiver.rules, **SHORT}

        blocked = mainstay(*migrate, "--finish", within_s=180)
        assert blocked.returncode == 1 and "close notices that the source has yet to deliver: 12" in blocked.stdout + blocked.stderr
        receiver.status = 204
        until(lambda: shop.find("MainstayNotice = 'Pending'"), lambda pending: not pending, within_s=180)
        done(mainstay(*migrate, "--finish", within_s=180))

        # The source has terminated its copy of the open run, which is no close to report, and keeps it to compare.
        assert "open" not in receiver.notices() | receiver.notices(503)
        assert shop.retention_s("open") == 86_400
        check_work(target, receiver)


@long
def test_an_aborted_migration_leaves_the_rules_in_force(tmp_path: Path, receiver: Receiver) -> None:
    with server_in(tmp_path / "source") as source, server_in(tmp_path / "target") as target:
        shop = leave_work(source, receiver)
        migrate = ("migrate", "--from", source.address, "--address", target.address, "-n", "shop")
        done(mainstay(*migrate, "--yes", "--watch", "0s", within_s=180))
        assert shop.data()["mainstay.onClose.movedTo"] == "shop"

        done(mainstay(*migrate, "--abort", "--accept-repeats", within_s=180))
        check_work(source, receiver)


@long
def test_archival_takes_a_run_at_its_own_time(tmp_path: Path, receiver: Receiver) -> None:
    (histories := tmp_path / "histories").mkdir()
    with server_in(tmp_path / "data") as server:
        command(server, "archival", "start", histories, "--every", "1s")
        shop = leave_work(server, receiver)
        shop.call("UpdateNamespace", config={"history_archival_state": "ARCHIVAL_STATE_ENABLED"})
        check_work(server, receiver)

        archived = shop.call("ListArchivedWorkflowExecutions", page_size=100).executions
        assert {info.execution.workflow_id for info in archived} == {"open", *PENDING}
