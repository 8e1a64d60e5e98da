"""The relay, the recordings and the Temporal servers do what other tests rely on."""

import time
from pathlib import Path

import grpc
import pytest
from by_hand import await_listed, describe, is_open, refused, start
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from grpc_relay import Relay, about
from lists import RUNNING, late_lists, late_schedules, missing_row, stale_row
from plain_client import PlainClient
from recordings import recording, replaying
from support import Server, succeeds, until
from support.long_suite import long
from temporals import register, self_built

CLOSED = "ExecutionStatus != 'Running'"


def listed(client: PlainClient, query: str) -> list[str]:
    names = sorted(row.execution.workflow_id for row in client.call("ListWorkflowExecutions", query=query).executions)
    assert client.call("CountWorkflowExecutions", query=query).count == len(names)
    return names


def terminate(client: PlainClient, name: str) -> None:
    client.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": name})


def test_rules_take_only_the_chosen_calls(old: PlainClient, source: Server) -> None:
    with Relay(source) as relay:
        client = PlainClient(relay, old.namespace)
        with relay.lose_response("StartWorkflowExecution", when=about("lost")), refused("was lost"):
            start(client, "kept")
            start(client, "lost")
        assert is_open(client, "lost")

        with relay.deny("Describe.*", after=1, times=1):
            describe(client, "kept")
            with refused("unauthorized"):
                describe(client, "kept")
            describe(client, "kept")

        with relay.damage("Describe.*"), refused("deserializing"):
            describe(client, "kept")
        with relay.rewrite("Describe.*", lambda response: response.workflow_execution_info.close_time.GetCurrentTime()):
            assert not is_open(client, "kept")
        with relay.limit_rate("Describe.*", per_second=1), refused("rate limit exceeded"):
            for _ in range(100):
                describe(client, "kept")

        began = time.monotonic()
        with relay.delay("Describe.*", 0.2):
            describe(client, "kept")
        assert time.monotonic() - began >= 0.2


def test_lists_are_late_or_stale(old: PlainClient, source: Server) -> None:
    start(old, "closed")
    time.sleep(1)
    between = time.time()
    time.sleep(1)
    terminate(old, "closed")
    start(old, "new")
    until(lambda: [old.call("CountWorkflowExecutions", query=query).count for query in (RUNNING, CLOSED)] == [1, 1])

    with Relay(source) as relay:
        client = PlainClient(relay, old.namespace)

        def as_it_was(query: str) -> list[str]:
            with late_lists(relay, time.time() - between):
                return [row.execution.workflow_id for row in client.call("ListWorkflowExecutions", query=query).executions]

        until(lambda: (as_it_was(RUNNING), as_it_was(CLOSED)) == (["closed"], []))
        with stale_row(relay, old, "closed"):
            assert (listed(client, RUNNING), listed(client, CLOSED)) == (["closed", "new"], [])
        with missing_row(relay, "new"):
            assert listed(client, "") == ["closed"]

        old.create_schedule("new", 1, backfilled=1)
        until(lambda: client.call("ListSchedules").schedules)
        with late_schedules(relay, 3_600):
            assert not client.call("ListSchedules").schedules


def test_replay_answers_as_before_and_after_a_write(old: PlainClient, source: Server, tmp_path: Path) -> None:
    def visit(relay: Relay, reads: int) -> None:
        client = PlainClient(relay, old.namespace)
        assert all(is_open(client, "a") for _ in range(reads))
        terminate(client, "a")
        assert not is_open(client, "a")
        with refused("NOT_FOUND"):
            describe(client, "b")

    start(old, "a")
    with Relay(source) as relay, recording(relay, tmp_path / "answers"):
        visit(relay, reads=1)
    with replaying(tmp_path / "answers") as relay:
        visit(relay, reads=3)
    with pytest.raises(AssertionError, match="record it again"), replaying(tmp_path / "answers") as relay:
        describe(PlainClient(relay, old.namespace), "c")


def test_development_server_can_import(importer: Server) -> None:
    with grpc.insecure_channel(importer.address) as channel:
        described = channel.unary_unary("/temporal.server.api.adminservice.v1.AdminService/DescribeCluster")(b"", timeout=60)
    is_global_namespace_enabled = 12
    assert {field.field_number: field.data for field in UnknownFieldSet(Empty.FromString(described))}[is_global_namespace_enabled]


@long
@pytest.mark.parametrize("store", ["sqlite", "postgres"])
def test_self_built_server_keeps_its_runs_over_a_restart(store: str, tmp_path: Path) -> None:
    with self_built("1.28", tmp_path, store=store) as server:
        client = register(server, "shop")
        start(client, "a")
        await_listed(client, 1)

        server.kill()
        server.can_import = True
        server.start()
        until(lambda: describe(client, "a"), succeeds, ignoring=grpc.RpcError)
