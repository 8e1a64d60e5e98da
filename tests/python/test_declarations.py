"""Namespaces that a server's settings declare: at every start, on every node, and while a cluster takes no changes."""

import json
import subprocess
from pathlib import Path

import grpc
import pytest
from cluster.nodes import OneShard
from plain_client import OPTIONS, PlainClient
from support import Server, binary, until
from support.pages import blocks
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import request_response_pb2 as operator
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from test_backups import done, mainstay

DAY_S = 86_400
BILLING = ("--namespace", "billing", "--namespace-retention", "billing:30d", "--namespace-data", "billing:team=payments",
           "--search-attribute", "billing:Customer=Keyword")


def production(tmp_path: Path, *flags: str, data: str = "data") -> Server:
    server = Server(log=tmp_path / "log")
    server._command = [binary(), "server", "start", "--data-dir", str(tmp_path / data), "--listen", server.address, *flags]
    return server


def operator_of(server: Server) -> OperatorServiceStub:
    return OperatorServiceStub(grpc.insecure_channel(server.address, OPTIONS))


def state(server: Server, namespace: str) -> tuple[int, dict[str, str], dict[str, str]]:
    """The retention in days, the data, and the type of each custom search attribute."""
    described = PlainClient(server, namespace).call("DescribeNamespace")
    listed = operator_of(server).ListSearchAttributes(operator.ListSearchAttributesRequest(namespace=namespace), timeout=60)
    types = {name: IndexedValueType.Name(kind).removeprefix("INDEXED_VALUE_TYPE_") for name, kind in listed.custom_attributes.items()}
    return described.config.workflow_execution_retention_ttl.seconds // DAY_S, dict(described.namespace_info.data), types


def checked(server: Server) -> str:
    return mainstay("cluster", "check", "--address", server.address).stdout


def test_a_later_start_adds_and_reports_but_changes_nothing(tmp_path: Path) -> None:
    with production(tmp_path, *BILLING, "--search-attribute", "Total=Int") as server:
        assert state(server, "billing") == (30, {"team": "payments"}, {"Customer": "KEYWORD", "Total": "INT"})
        assert state(server, "default") == (1, {}, {"Total": "INT"})
        PlainClient(server, "billing").start("invoice")

    other = [word.replace("30d", "7d").replace("payments", "s3cret").replace("Keyword", "Int") for word in BILLING]
    with production(tmp_path, *other, "--namespace-data", "billing:tier=1", "--search-attribute", "billing:Paid=Bool") as server:
        expected = (30, {"team": "payments", "tier": "1"}, {"Customer": "KEYWORD", "Total": "INT", "Paid": "BOOL"})
        assert state(server, "billing") == expected
        for said in (checked(server), server.log.read_text()):
            assert "namespace billing keeps its retention of 30d, and 7d is declared" in said
            assert "keeps its value of the data key team" in said and "s3cret" not in said
            assert "keeps its search attribute Customer as Keyword, and Int is declared" in said

        PlainClient(server, "billing").call("UpdateNamespace", config={"workflow_execution_retention_ttl": {"seconds": 7 * DAY_S}})
        said = done(mainstay("cluster", "check", "--address", server.address))
        assert "data key team" in said and "retention" not in said

    with production(tmp_path) as server:
        assert state(server, "billing") == (7, *expected[1:])
        PlainClient(server, "billing").call("DescribeWorkflowExecution", execution={"workflow_id": "invoice"})


def test_the_file_of_the_manual_serves_both_commands(tmp_path: Path) -> None:
    (example,) = (block.text for block in blocks("namespaces.md") if block.language == "toml")
    (file := tmp_path / "mainstay.toml").write_text(example)
    done(mainstay("config", "check", file))

    for server in (production(tmp_path, "--config", str(file)), Server("--config", str(file))):
        with server:
            assert state(server, "billing") == (30, {"team": "payments"}, {"Customer": "KEYWORD", "Total": "DOUBLE"})
            assert state(server, "shop") == (7, {}, {"Customer": "KEYWORD"})


def test_variables_declare_and_data_reaches_later_namespaces(tmp_path: Path) -> None:
    server = production(tmp_path)
    server.variables = (("MAINSTAY_NAMESPACE", "a, b"), ("MAINSTAY_NAMESPACE_DATA", "site=eu,mainstay.lostWorkerTimeout=30s"))
    declared = {"site": "eu", "mainstay.lostWorkerTimeout": "30s"}
    with server:
        assert state(server, "a") == state(server, "b") == (1, declared, {})

        PlainClient(server, "later").call("RegisterNamespace", workflow_execution_retention_period={"seconds": DAY_S}, data={"site": "us"})
        assert state(server, "later") == (1, declared | {"site": "us"}, {})


@pytest.mark.parametrize(("flags", "said"), [
    ("--namespace-retention 30s", "--namespace-retention 30s: a retention must be between 1h and 100 years"),
    ("--namespace-retention soon", "--namespace-retention soon: "),
    ("-n billing --namespace-retention biling:30d", "is for the namespace biling, which no --namespace declares"),
    ("--namespace-data biling:team=a", "is for the namespace biling, which no --namespace declares"),
    ("--namespace-data team", "must be KEY=VALUE"),
    ("--namespace-data mainstay.lostWorkerTimeout=1h", "must be between 1s and 4m"),
    ("--namespace-data mainstay.filterRules=mysql", "mainstay.filterRules must be default, elasticsearch or postgres"),
    ("--search-attribute Customer=Word", "is not Name=Type"),
])
def test_a_mistake_stops_the_start_before_the_data_is_touched(tmp_path: Path, flags: str, said: str) -> None:
    ended = subprocess.run(production(tmp_path, *flags.split())._command, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 1 and said in ended.stderr, ended.stderr
    assert not (tmp_path / "data").exists()


def test_what_earlier_releases_started_with_is_only_a_warning(tmp_path: Path) -> None:
    flags = ["--namespace", "", "--search-attribute", "WorkflowId=Int", "--search-attribute", "app:Step=Text"]
    with Server(*flags, log=tmp_path / "log") as server:
        assert state(server, "default") == (1, {}, {"app:Step": "TEXT"})

    log = server.log.read_text()
    assert "is left out: the name is empty" in log and "WorkflowId=Int is left out: the name is reserved" in log
    assert "no --namespace declares app" in log

    (file := tmp_path / "mainstay.toml").write_text('data-dir = "data"\nsearch-attribute = ["WorkflowId=Int"]\n')
    assert "WorkflowId=Int is left out: the name is reserved" in done(mainstay("config", "check", file))


def test_declarations_need_no_key_and_are_audited(tmp_path: Path) -> None:
    audit = tmp_path / "audit.jsonl"
    for more in ([], [], ["--search-attribute", "billing:Paid=Bool"]):
        with production(tmp_path, *BILLING, *more, "--tls-outside", "--audit-log", str(audit)) as server:
            with pytest.raises(grpc.RpcError, match="unauthorized"):
                state(server, "billing")
            done(mainstay("query", "--data-dir", tmp_path / "data", "--namespace", "billing", "Customer = 'ada'"))

    created, updated = (line for line in map(json.loads, audit.read_text().splitlines()) if line.get("caller") == "declaration")
    assert (created["method"], created["namespace"], created["outcome"]) == ("RegisterNamespace", "billing", "done")
    assert created["after"] == {"name": "billing", "retention": "30d", "search_attributes": "Customer:Keyword"}
    assert created["details"]["data_keys"] == "team" and "payments" not in audit.read_text()
    assert (updated["method"], updated["after"]) == ("UpdateNamespace", {"search_attributes": "Paid:Bool"})


def test_a_fenced_cluster_serves_reads_and_declares_after_its_release(tmp_path: Path) -> None:
    (archive := tmp_path / "archive").mkdir()
    with production(tmp_path) as server:
        done(mainstay("backup", "start", archive, "--every", "1s", "--address", server.address))
        done(mainstay("cluster", "fence", "--drain", "0s", "--address", server.address))

    with production(tmp_path, *BILLING) as server:
        done(mainstay("health", "--address", server.address))
        assert "the declared namespace billing is not created or completed while the cluster is fenced" in checked(server)
        with pytest.raises(grpc.RpcError, match="not created yet, since the cluster is fenced") as refusal:
            PlainClient(server, "billing").start()
        assert refusal.value.code() == grpc.StatusCode.UNAVAILABLE

        done(mainstay("cluster", "release", "--address", server.address))
        assert until(lambda: state(server, "billing"), ignoring=grpc.RpcError) == (30, {"team": "payments"}, {"Customer": "KEYWORD"})


def test_a_restored_cluster_declares_and_stays_held(tmp_path: Path) -> None:
    with production(tmp_path) as server:
        done(mainstay("backup", "create", tmp_path / "copy", "--address", server.address))
    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "restored"))

    with production(tmp_path, *BILLING, data="restored") as server:
        assert state(server, "billing") == (30, {"team": "payments"}, {"Customer": "KEYWORD"})
        with pytest.raises(grpc.RpcError, match="is held"):
            PlainClient(server, "billing").start()

        done(mainstay("cluster", "release", "--address", server.address))
        PlainClient(server, "billing").start()


def test_three_nodes_declare_at_once_and_are_ready_only_then(tmp_path: Path) -> None:
    nodes = OneShard(3, tmp_path)
    for number, server in enumerate(nodes.servers):
        server._command += ["-n", "billing", "--namespace-retention", f"billing:{number + 2}d", "--search-attribute", f"billing:Own{number}=Int",
                            "--namespace-data", "mainstay.filterRules=postgres"]
    try:
        nodes.start()
        for number, server in enumerate(nodes.servers):
            until(lambda server=server: mainstay("health", "--address", server.address).returncode == 0, what="the node is ready")
            _, data, attributes = state(server, "billing")
            assert f"Own{number}" in attributes and data == {"mainstay.filterRules": "postgres"}

        days, _, _ = until(lambda: state(nodes.servers[0], "billing"), lambda seen: len(seen[2]) == 3)
        assert checked(nodes.servers[0]).count(f"keeps its retention of {days}d") == 2
        describe = DescribeNamespaceRequest(namespace="billing")
        assert len({PlainClient(server).stub.DescribeNamespace(describe, timeout=60).namespace_info.id for server in nodes.servers}) == 1
    finally:
        nodes.kill()
