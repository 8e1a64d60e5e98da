"""A standby of one server: the runbook, and what can go wrong. MAINSTAY_CLUSTER_LONG=1 adds MinIO and SeaweedFS."""

import random
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from pathlib import Path

import grpc
import pytest
from grpc_relay import Relay
from plain_client import PlainClient, metric
from s3_servers import Bucket
from standby import Standby, now
from support import Server, binary, until
from support.pages import Page, shell
from test_archive import archived_now, status, unmounted
from test_archive_buckets import without_credentials  # noqa: F401
from test_archive_stores import bucket, relay, store_port  # noqa: F401
from test_backups import done, mainstay, refused
from test_fault_isolation import FAILPOINT

needs_failpoint = pytest.mark.skipif(FAILPOINT.encode() not in Path(binary()).read_bytes(), reason="a release build has no failpoint")


def cluster(server: Server, *words: str) -> subprocess.CompletedProcess:
    return mainstay("cluster", *words, "--address", server.address)


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    (tmp_path / "archive").mkdir()
    return tmp_path / "archive"


@pytest.fixture
def primary(tmp_path: Path, archive: Path) -> Iterator[Server]:
    with Server(data_dir=tmp_path / "primary", log=tmp_path / "primary.log") as server:
        done(mainstay("backup", "start", archive, "--every", "1s", "--address", server.address))
        yield server


@pytest.fixture
def standby(tmp_path: Path, archive: Path, primary: Server) -> Iterator[Standby]:
    with Standby(archive, tmp_path / "b") as follower:
        yield follower


@pytest.mark.usefixtures("relay")
def test_runbook_keeps_workflows_and_tokens_through_all_promotions(tmp_path: Path, bucket: Bucket) -> None:  # noqa: F811
    (tmp_path / "backup.key").write_text("k" * 32)
    sites = {name: Server(data_dir=tmp_path / f"{name}1", log=tmp_path / "log") for name in "abc"}
    a, b = PlainClient(sites["a"]), PlainClient(sites["b"])
    with Page("disaster-recovery.md") as page, ExitStack() as stack:
        stack.enter_context(sites["a"])
        shells = {name: stack.enter_context(shell(tmp_path, name, TEMPORAL_ADDRESS=site.address)) for name, site in sites.items()}

        def run(block: str) -> str:
            block = block.replace("s3://dr", f"s3://{bucket.name}").replace("/var/lib/mainstay", str(tmp_path))
            block = block.replace("server start", "server start --listen $TEMPORAL_ADDRESS")
            return "".join(shells[line[0]].run(line[3:]) for line in block.splitlines())

        set_up, switchover, failback, drill, failover = page
        run(set_up)
        a.schedule_activity("long", {})
        token = a.poll_activity("long").task_token
        assert "nothing is lost" in run(switchover)
        b.start("at-b")
        assert "nothing is lost" in run(failback)
        assert "NOT fenced" in run(drill)
        a.start("after-the-drill")
        archived_now(sites["a"].address)
        assert "It fences itself" in run(failover)
        assert b.count("Any") == 3
        b.call("RespondActivityTaskCompleted", task_token=token)
        until(lambda: cluster(sites["a"], "check").stdout, lambda said: "its standby was promoted" in said)


def test_activity_token_survives_two_restores(tmp_path: Path) -> None:
    for number in range(3):
        with Server(data_dir=tmp_path / f"data-{number}", log=tmp_path / "log") as server:
            client = PlainClient(server)
            if number == 0:
                client.schedule_activity("long", {})
                token = client.poll_activity("long").task_token
            else:
                done(cluster(server, "release"))
            client.call("RecordActivityTaskHeartbeat", task_token=token)
            done(mainstay("backup", "create", tmp_path / f"copy-{number}", "--address", server.address))
        done(mainstay("backup", "restore", tmp_path / f"copy-{number}", "--data-dir", tmp_path / f"data-{number + 1}"))


@pytest.mark.parametrize("is_planned", [True, False])
def test_waits_for_results_survive_a_promotion_and_pages_a_switchover(primary: Server, standby: Standby, is_planned: bool) -> None:
    client, run = PlainClient(primary), {"execution": {"workflow_id": "awaited"}}
    wait = {**run, "wait_new_event": True, "history_event_filter_type": "HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"}
    client.schedule_activity("awaited", {})
    client.schedule_activity("alone", {}, standalone=True)
    waiting = client.call("GetWorkflowExecutionHistory", 3, **wait).next_page_token
    pages = {method: client.call(method, **run, maximum_page_size=1).next_page_token
             for method in ("GetWorkflowExecutionHistory", "GetWorkflowExecutionHistoryReverse")}
    described = client.call("DescribeActivityExecution", activity_id="alone")
    assert waiting and all(pages.values()) and described.long_poll_token
    written = now()
    client.start()
    standby.await_point_after(written)
    if is_planned:
        done(cluster(primary, "fence", "--drain", "0s"))
    done(standby.promote(*[] if is_planned else ["--accept-loss"]))
    with Server(data_dir=standby.directory, log=standby.log) as promoted:
        client = PlainClient(promoted)
        done(cluster(promoted, "release"))
        client.call("TerminateWorkflowExecution", workflow_execution=run["execution"], reason="enough")
        (closed,) = client.call("GetWorkflowExecutionHistory", **wait, next_page_token=waiting).history.events
        assert closed.workflow_execution_terminated_event_attributes.reason == "enough"
        for method, token in pages.items():
            with nullcontext() if is_planned else pytest.raises(grpc.RpcError, match="Invalid NextPageToken"):
                assert client.call(method, **run, next_page_token=token).history.events
        client.poll_activity("alone")
        with nullcontext() if is_planned else pytest.raises(grpc.RpcError, match="invalid long poll token"):
            later = client.call("DescribeActivityExecution", activity_id="alone", run_id=described.run_id, long_poll_token=described.long_poll_token)
            assert later.info.HasField("last_started_time")


def test_fence_drains_then_refuses_changes_until_it_is_lifted(primary: Server, standby: Standby) -> None:
    client = PlainClient(primary)
    for name in "running", "waiting":
        client.schedule_activity(name, {})
    token = client.poll_activity("running").task_token
    with ThreadPoolExecutor() as pool:
        fencing = pool.submit(cluster, primary, "fence", "--drain", "1h")
        until(lambda: "fenced" in cluster(primary, "status").stdout)
        assert not client.poll_activity("waiting").task_token
        client.call("RespondActivityTaskCompleted", task_token=token)
        done(cluster(primary, "release"))
        assert "lifted meanwhile" in refused(fencing.result())
    done(cluster(primary, "fence", "--drain", "0s"))
    until(lambda: standby.status()["primary_fenced"])
    primary.kill()
    primary.start()
    for change in client.start, lambda: client.delete("waiting"), lambda: client.call("UpdateNamespace", update_info={"description": "new"}):
        with pytest.raises(grpc.RpcError, match="fenced"):
            change()
    assert client.history("waiting") and "fenced" in refused(mainstay("backup", "stop", "--address", primary.address))
    standby.kill()
    assert "works again" in done(cluster(primary, "release"))
    assert "--accept-loss" in refused(standby.promote()), "it has only the fenced restore point, but the archive has more"
    assert client.poll_activity("waiting").task_token


def test_old_primary_dispatches_nothing_and_one_standby_wins(tmp_path: Path, archive: Path, primary: Server, standby: Standby) -> None:
    client = PlainClient(primary)
    client.schedule_activity("due", {})
    client.create_schedule("tick", 1)
    with Standby(archive, tmp_path / "c") as other, ThreadPoolExecutor() as pool:
        primary.kill()
        killed = now()
        won, lost = sorted(pool.map(lambda one: one.promote("--accept-loss"), [standby, other]), key=lambda ended: ended.returncode)
    successor = re.search(r"is now cluster (\S+),", done(won))[1]
    assert f"promoted first, to cluster {successor}" in refused(lost)
    primary.start()
    assert not client.poll_activity("due", 5).task_token
    assert client.call("CountWorkflowExecutions", query=f"StartTime > '{killed.isoformat()}'").count == 0
    assert f"--beside {successor}" in refused(cluster(primary, "release"))
    done(mainstay("backup", "verify", archive))
    done(cluster(primary, "release", "--beside", successor))
    assert client.poll_activity("due").task_token
    assert "was closed" in refused(mainstay("backup", "start", archive, "--address", primary.address))
    client.start()


def test_killed_standby_is_promoted_without_the_archive(archive: Path, primary: Server, standby: Standby) -> None:
    client = PlainClient(primary)
    client.start("signalled")
    for _ in range(6):
        for _ in range(20):
            client.call("SignalWorkflowExecution", workflow_execution={"workflow_id": "signalled"}, signal_name="note")
        time.sleep(random.random())
        standby.kill()
        standby.spawn()
    history, written = client.history("signalled"), now()
    client.start()
    standby.await_point_after(written)
    assert metric(standby.port, "mainstay_standby_timestamp_seconds") > written.timestamp()
    primary.kill()
    with unmounted(archive):
        standby.kill()
        standby.spawn()
        standby.await_problem("there is no archive")
        until(lambda: metric(standby.port, "mainstay_standby_lag_seconds") > 2)
    standby.kill()
    shutil.rmtree(archive)
    assert "--without-archive" in refused(standby.promote("--accept-loss"))
    within_s = 0.02
    while not (standby.directory / "identity").exists():
        with suppress(subprocess.TimeoutExpired):
            done(mainstay("standby", "promote", "--data-dir", standby.directory, "--accept-loss", "--without-archive", within_s=within_s))
        within_s *= 1.1
    with Server(data_dir=standby.directory, log=standby.log) as promoted:
        assert PlainClient(promoted).history("signalled") == history
    done(mainstay("data", "check", standby.directory))


def test_standby_behind_expired_log_keeps_its_data_and_still_fences(archive: Path, primary: Server, standby: Standby) -> None:
    standby.stop()
    for _ in range(2):
        PlainClient(primary).start()
        archived_now(primary.address)
    done(cluster(primary, "fence", "--drain", "0s"))
    for part in sorted(archive.glob("*/log/*/*"))[:-1]:
        part.unlink()
    standby.spawn()
    standby.await_problem("does not continue")
    assert "--accept-loss" in refused(standby.promote())
    assert "has a gap" in done(standby.promote("--accept-loss"))
    assert "--beside" in refused(cluster(primary, "release"))


@pytest.mark.parametrize("flags", [(), ("--without-archive",)])
def test_release_is_refused_if_the_promotion_becomes_known_meanwhile(primary: Server, standby: Standby, flags: tuple[str, ...]) -> None:
    done(cluster(primary, "fence", "--drain", "0s"))
    with Relay(primary) as proxy:
        before: dict[str, bytes] = {}
        proxy.hook = before.setdefault
        done(mainstay("cluster", "release", "--dry-run", "--address", proxy.address))
        done(standby.promote())
        until(lambda: "--beside" in cluster(primary, "release", "--dry-run").stderr)
        # The first response of each method is the one from before the promotion.
        proxy.hook = before.pop
        assert "--beside" in refused(mainstay("cluster", "release", *flags, "--address", proxy.address))
    with pytest.raises(grpc.RpcError, match="fenced"):
        PlainClient(primary).start()


@needs_failpoint
def test_entry_that_fails_only_at_the_standby_stalls_it(tmp_path: Path, archive: Path, primary: Server, standby: Standby) -> None:
    standby.stop()
    standby.variables = ((FAILPOINT, "poison"),)
    standby.spawn()
    for name in "poison", "later":
        PlainClient(primary).start(name)
    done(cluster(primary, "fence", "--drain", "0s"))
    standby.await_problem("cannot be replayed")
    standby.stop()
    fixed = Standby(archive, shutil.copytree(standby.directory, tmp_path / "fixed"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(FAILPOINT, "poison")
        refusal = standby.promote()
        assert refusal.returncode == 1 and "--accept-loss" in refusal.stderr.splitlines()[-1]
        assert 'workflow "poison" may lack' in done(standby.promote("--accept-loss", "--without-archive"))
    assert "nothing is lost" in done(fixed.promote())
    for promoted, count in (standby, 1), (fixed, 2):
        with Server(data_dir=promoted.directory, log=promoted.log) as server:
            until(lambda server=server, count=count: PlainClient(server).count("Any") == count, ignoring=grpc.RpcError)


@needs_failpoint
def test_restore_point_is_never_between_a_discard_and_its_verdict(tmp_path: Path, archive: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(FAILPOINT, "poison")
    with Server(data_dir=tmp_path / "primary", log=tmp_path / "log") as server, ThreadPoolExecutor() as pool:
        client = PlainClient(server)
        done(mainstay("backup", "start", archive, "--every", "1s", "--address", server.address))
        until(lambda: status(server.address)["spans"])
        waiting = pool.submit(until, lambda: len(list(archive.glob("*/log/*/*"))) > 8, within_s=120)
        while not waiting.done():
            with pytest.raises(grpc.RpcError):
                client.start("poison")
        waiting.result()
    for part in sorted(archive.glob("*/log/*/*"))[:1:-1]:
        done(mainstay("backup", "restore", archive, "--data-dir", tmp_path / part.name))
        part.unlink()


def test_standby_mistakes_are_explained(tmp_path: Path, archive: Path, primary: Server, standby: Standby) -> None:
    (key := tmp_path / "key").write_text("k" * 32)
    address, new = ("--address", primary.address), tmp_path / "new"
    for words, said in [
        (("standby", "promote", "--data-dir", standby.directory), "stop mainstay standby follow first"),
        (("standby", "status", "--data-dir", new), "holds no standby"),
        (("standby", "follow", archive, "--data-dir", tmp_path / "primary"), "holds the data of a server"),
        (("standby", "follow", archive, "--data-dir", tmp_path), "holds other files"),
        (("standby", "follow", archive, "--data-dir", standby.directory, "--cluster", "other"), "choose a new directory"),
        (("standby", "follow", archive, "--data-dir", new, "--key-file", key), "is not encrypted"),
        (("standby", "follow", tmp_path / "primary", "--data-dir", new), "there is no archive"),
        (("server", "start", "--log-level=error", "--data-dir", standby.directory, "--listen", Server().address), "holds a standby"),
        (("backup", "restore", archive, "--data-dir", standby.directory), "holds a standby"),
        (("backup", "start", archive, "--every", "1h", *address), "at most 120 s"),
        (("cluster", "fence", "--drain", "2h", *address), "at most"),
    ]:
        assert said in refused(mainstay(*words)), words
    assert not new.exists()
    standby.stop()
    assert "is not running" in refused(mainstay("standby", "status", "--data-dir", standby.directory))
    done(mainstay("backup", "stop", *address))
    assert "continuous backup is off" in refused(cluster(primary, "fence"))
