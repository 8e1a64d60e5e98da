"""What commands tell an operator who names the wrong port, restores a cluster, or meets a hostile id."""

import json
import tarfile
import urllib.request
from pathlib import Path

import grpc
import test_archive
from support import Server, free_port, until
from temporalio.api.common.v1 import WorkflowType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import StartWorkflowExecutionRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from test_backups import done, mainstay

HOSTILE = "esc\x1b[31mRED\x1b]0;title\x07\x9b\u202e\nforged"


def obeyed(text: str) -> set[str]:
    """The characters that a terminal would act on."""
    return set(text) & set("\x1b\x07\x9b\u202e")


def test_another_port_of_the_server_is_named(tmp_path: Path) -> None:
    ui, http, metrics = free_port(), free_port(), free_port()
    flags = ("--ui-port", ui, "--http-port", http, "--metrics-port", metrics)
    with Server(*map(str, flags), headless=False, log=tmp_path / "log"):
        for port, name in [(ui, "the web interface"), (http, "the HTTP API"), (metrics, "metrics and probes")]:
            for command, status in [(["health"], 1), (["cluster", "status"], 1), (["query"], 3)]:
                answer = mainstay(*command, "--address", f"127.0.0.1:{port}")
                assert f"the port of {name}; pass --address with the gRPC port" in answer.stderr and answer.returncode == status, answer


def test_ids_do_nothing_to_a_terminal(tmp_path: Path) -> None:
    data, log, port = tmp_path / "data", tmp_path / "log", free_port()
    request = StartWorkflowExecutionRequest(namespace="default", workflow_id=HOSTILE, request_id="1",
                                            workflow_type=WorkflowType(name=HOSTILE), task_queue=TaskQueue(name=HOSTILE))
    with Server("--metrics-port", str(port), data_dir=data, log=log, level="debug") as server:
        with grpc.insecure_channel(server.address) as channel:
            WorkflowServiceStub(channel).StartWorkflowExecution(request, timeout=20)
        table, csv, jsonl = (done(mainstay("query", "--address", server.address, *flags))
                             for flags in [(), ("--export", "csv"), ("--export", "jsonl")])
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=20) as answer:
            metrics = answer.read().decode()
    shown, as_json = done(mainstay("data", "show", data)), done(mainstay("data", "show", data, "-o", "json"))
    history = done(mainstay("data", "history", data, HOSTILE))
    plan = done(mainstay("data", "repair", data, "--drop-workflow", HOSTILE, "--dry-run"))
    error = mainstay("data", "repair", data, "--drop-workflow", HOSTILE + "?", "--dry-run").stderr

    for text in (table, csv, jsonl, metrics, shown, as_json, history, plan, error):
        assert "RED" in text and not obeyed(text), text
    assert not obeyed(log.read_text())
    assert not any("\nforged" in text for text in (table, metrics, shown, plan))
    assert r"esc\\u{1b}[31mRED" in metrics, "Prometheus refuses a page with an escape that it does not know"
    assert json.loads(jsonl)["workflowId"] == json.loads(as_json)["largest"][0]["workflow"] == HOSTILE
    assert json.loads(history)["events"][0]["workflowExecutionStartedEventAttributes"]["workflowType"]["name"] == HOSTILE


def test_a_restored_cluster_says_what_is_left_to_do(tmp_path: Path) -> None:
    archive, data = tmp_path / "archive", tmp_path / "data"
    archive.mkdir()
    with Server(log=tmp_path / "log") as old:
        done(mainstay("backup", "start", archive, "--keep", "14d", "--address", old.address))
        until(lambda: test_archive.status(old.address)["spans"])
    done(mainstay("backup", "restore", archive, "--data-dir", data))
    peer = f"127.0.0.1:{free_port()}"
    as_node = ("--listen", f"127.0.0.1:{free_port()}", "--node-name", "a", "--peer-listen", peer, "--join", peer, "--bootstrap-expect", 1)
    assert "restore again into an empty directory with --node-name a" in mainstay("server", "start", "--data-dir", data, *as_node).stderr

    with Server(data_dir=data, log=tmp_path / "log") as server:
        at = ("--address", server.address)
        status = done(mainstay("cluster", "status", *at))
        assert " held " in status and "serves" not in status and "mainstay cluster release" in status, status
        assert json.loads(done(mainstay("cluster", "status", *at, "-o", "json")))["held"] is True
        assert mainstay("cluster", "check", *at).stdout.count("is held") == 1
        assert "are valid again" in mainstay("doctor", *at).stdout

        for flags in (["--dry-run"], []):
            told = done(mainstay("cluster", "release", *at, *flags))
            assert "archiving is off" in told and "are valid again" in told, told
        assert "serves" in done(mainstay("cluster", "status", *at))
        assert json.loads(done(mainstay("cluster", "status", *at, "-o", "json")))["held"] is False
        assert "archiving is off" in done(mainstay("cluster", "check", *at))
        assert "archiving is off" in mainstay("doctor", *at).stdout

        done(mainstay("backup", "create", tmp_path / "backup", *at))
        assert "archiving is off" not in mainstay("doctor", *at).stdout


def test_a_bundle_without_metrics_says_so(tmp_path: Path) -> None:
    data, bundle = tmp_path / "data", tmp_path / "report.tar.gz"
    server = Server(log=tmp_path / "log")
    server._command = [server._command[0], "server", "start", "--data-dir", str(data), "--listen", server.address]
    with server:
        assert "the bundle has no metrics" in mainstay("doctor", "--data-dir", data, "--bundle", bundle).stderr
    with tarfile.open(bundle) as archive:
        assert "mainstay-report/status.json" in archive.getnames()
