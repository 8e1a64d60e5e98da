"""Histories move to a bucket at the end of their retention. MAINSTAY_CLUSTER_LONG=1 adds MinIO and SeaweedFS."""

import json
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from bucket_relay import Relay
from plain_client import PlainClient, metric, payloads
from s3_servers import Bucket
from support import Server, free_port, until
from support.pages import Page, shell
from temporalio.client import Client
from test_archive import unmounted
from test_archive_buckets import without_credentials  # noqa: F401
from test_archive_stores import bucket, relay, store_port  # noqa: F401
from test_backups import done, mainstay, refused

FLAGS = ("--namespace", "shop", "--search-attribute", "Customer=Keyword", "--dynamic-config-value", 'system.namespaceMinRetentionLocal="1s"')
ENABLED, DISABLED = "ARCHIVAL_STATE_ENABLED", "ARCHIVAL_STATE_DISABLED"


class Shop(PlainClient):
    def __init__(self, server: Server, metrics: int = 0) -> None:
        super().__init__(server, "shop")
        self.server, self.metrics = server, metrics

    def command(self, *words: object) -> subprocess.CompletedProcess:
        return mainstay(*words, "--address", self.server.address)

    def configure(self, **config: object) -> None:
        self.call("UpdateNamespace", config={"workflow_execution_retention_ttl": {"seconds": 1}, **config})

    def enable(self, place: object, *flags: object) -> None:
        done(self.command("archival", "start", place, "--every", "1s", *flags))
        self.configure(history_archival_state=ENABLED)

    def close(self, name: str, signals: int = 0) -> dict:
        customer = {"indexed_fields": {"Customer": {"metadata": {"encoding": b"json/plain"}, "data": json.dumps(name).encode()}}}
        started = self.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Any"}, task_queue={"name": "q"}, search_attributes=customer)
        run = {"workflow_id": name, "run_id": started.run_id}
        for _ in range(signals):
            self.call("SignalWorkflowExecution", workflow_execution=run, signal_name="note", input=payloads(1_500_000))
        self.call("TerminateWorkflowExecution", workflow_execution=run)
        return run

    def archived(self, query: str = "") -> list[str]:
        """Once all workflows have left the cluster."""
        until(lambda: self.count("Any") == 0)
        pages = [self.call("ListArchivedWorkflowExecutions", query=query, page_size=2)]
        while token := pages[-1].next_page_token:
            pages.append(self.call("ListArchivedWorkflowExecutions", query=query, page_size=2, next_page_token=token))
        return [info.execution.workflow_id for page in pages for info in page.executions]

    def await_diagnosis(self, reason: str) -> None:
        until(lambda: self.command("doctor").stdout, lambda said: "the disk grows" in said and reason in said)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    port = free_port()
    with Server(*FLAGS, "--metrics-port", str(port), data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        yield Shop(server, port)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "histories").mkdir()
    return tmp_path / "histories"


def test_manual_archives_encrypted_and_reads_without_a_server(tmp_path: Path, bucket: Bucket, relay: Relay, shop: Shop) -> None:  # noqa: F811
    with Page("archival.md", instead={"s3://audit": f"s3://{bucket.name}"}) as page, shell(tmp_path, TEMPORAL_ADDRESS=shop.server.address) as user:
        user.run(page.take(instead={"archival start": "archival start --every 1s"}))
        shop.configure()
        show = f"temporal workflow show -n shop -w order-17 -r {shop.close('order-17')['run_id']} -o json"
        before = json.loads(user.run(show))
        assert shop.archived() == ["order-17"] and "order-17" in user.run(page.take())
        assert json.loads(user.run(show)) == before
        shop.server.stop()
        listed, shown = map(user.run, page.take().splitlines())
    assert "order-17" in listed and json.loads(shown) == before
    assert not any(b"order-17" in bucket.get(name) for name in bucket.names())
    assert "--key-file" in refused(mainstay("archival", "list", f"s3://{bucket.name}/prod", "-n", "shop"))


def test_failing_store_deletes_nothing_and_doctor_says_why(bucket: Bucket, relay: Relay, shop: Shop) -> None:  # noqa: F811
    shop.enable(f"s3://{bucket.name}")
    relay.refusal, healed = lambda _: 503, threading.Event()
    shop.close("kept")
    shop.await_diagnosis("SlowDown")
    relay.refusal = lambda request: 400 if request.method == "PUT" else None
    shop.await_diagnosis("InvalidRequest")
    relay.refusal = lambda request: None if "rows" not in request.path or request.method == "PUT" or healed.wait(90) else 503
    try:
        shop.await_diagnosis("is slow")
        assert shop.count("Any") == 1 and metric(shop.metrics, "mainstay_archival_lag_seconds") > 10
        shop.server.kill()
    finally:
        healed.set()
    shop.server.start()
    assert shop.archived() == ["kept"] and sum(name.endswith(".rows") for name in bucket.names()) == 2
    assert "problem" not in done(shop.command("archival", "status"))


async def test_lists_filter_and_histories_page(folder: Path, shop: Shop) -> None:
    shop.enable(folder)
    shop.start("deleted")
    shop.delete("deleted")
    names = ["large", "it's \\ ü/..", "\x1b[31m", "d", "e"]
    large, *_ = [shop.close(name, signals=5 * (name == "large")) for name in names]
    assert shop.archived() == names[::-1] and shop.archived("Customer = 'd' OR WorkflowId STARTS_WITH 'la'") == ["d", "large"]
    assert shop.archived("CloseTime < '2020-01-01T00:00:00Z'") == []
    client = await Client.connect(shop.server.address, namespace="shop")
    history = await client.get_workflow_handle("large", run_id=large["run_id"]).fetch_history()
    assert [event.event_id for event in history.events] == list(range(1, 9))
    closed = shop.call("GetWorkflowExecutionHistory", execution=large, history_event_filter_type="HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT")
    assert closed.archived and list(closed.history.events) == history.events[-1:]
    for asked in {"execution": large, "skip_archival": True}, {"execution": {"workflow_id": "large"}}, {"execution": large | {"workflow_id": "d"}}:
        with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
            shop.call("GetWorkflowExecutionHistory", **asked)
    assert "\x1b" not in done(mainstay("archival", "list", folder, "-n", "shop"))
    assert json.loads(done(mainstay("archival", "list", folder, "-n", "shop", "-q", "Customer = 'e'", "--export", "jsonl")))["workflowId"] == "e"
    assert len(json.loads(done(mainstay("archival", "show", folder, "-n", "shop", "-w", names[1])))["events"]) == 3


def test_runs_wait_for_a_location_until_archival_is_disabled(tmp_path: Path, folder: Path, shop: Shop) -> None:
    shop.enable(folder)
    with unmounted(folder):
        shop.close("kept")
        shop.await_diagnosis("mounted")
        done(shop.command("backup", "create", tmp_path / "copy"))
        shop.configure(history_archival_state=DISABLED)
        until(lambda: shop.count("Any") == 0)
    assert shop.archived() == []
    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "restored"))
    with Server(*FLAGS, data_dir=tmp_path / "restored", log=tmp_path / "log") as server:
        restored = Shop(server)
        done(restored.command("cluster", "release"))
        restored.await_diagnosis("mainstay archival start")
        restored.enable(folder)
        assert restored.archived() == ["kept"]


def test_archival_mistakes_are_explained(tmp_path: Path, folder: Path, shop: Shop) -> None:
    (key := tmp_path / "key").write_text("k" * 32)
    assert "does not exist" in refused(shop.command("archival", "start", tmp_path / "missing"))
    assert "has other files" in refused(shop.command("archival", "start", tmp_path))
    shop.enable(folder, "--key-file", key)
    assert "is encrypted" in refused(shop.command("archival", "start", folder))
    assert "archival stop" in refused(shop.command("archival", "start", tmp_path))
    for config, said in ({"history_archival_uri": "file:///tmp"}, "must be empty"), ({"visibility_archival_state": DISABLED}, "together"):
        with pytest.raises(grpc.RpcError, match=said):
            shop.configure(**config)
    with pytest.raises(grpc.RpcError, match="Namespace is not configured"):
        PlainClient(shop.server).call("ListArchivedWorkflowExecutions")
    shop.close("a")
    assert shop.archived() == ["a"]
    reading = (folder, "--key-file", key, "-n")
    assert "no archived workflows" in refused(mainstay("archival", "list", *reading, "shoe"))
    assert "Colour" in refused(mainstay("archival", "list", *reading, "shop", "-q", "Colour = 'red'"))
    assert "no such run" in refused(mainstay("archival", "show", *reading, "shop", "-w", "b"))
    shutil.copy(next(folder.rglob("*.rows")), next(folder.rglob("*.histories")))
    assert "is damaged" in refused(mainstay("archival", "show", *reading, "shop", "-w", "a"))
