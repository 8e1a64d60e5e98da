"""Every denial has a line in the audit log, whichever part of the server decides it."""

import base64
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from audited import Audited, audited
from support import until


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Audited]:
    with audited(tmp_path) as server:
        yield server


def task_token(server: Audited, workflow_id: str) -> str:
    server.start(workflow_id)
    task = server.call("PollWorkflowTaskQueue", namespace="default", task_queue={"name": "orders"})
    return base64.b64encode(task.task_token).decode()


def test_a_call_of_a_forbidden_endpoint(server: Audited) -> None:
    server.call("CreateNexusEndpoint", spec={"name": "billing", "target": {"worker": {"namespace": "default", "task_queue": "billing"}}})
    server.command("nexus", "callers", "billing", "--none")
    operation = {"endpoint": "billing", "service": "Billing", "operation": "charge"}
    denial = {
        "namespace": "default",
        "subject": "billing",
        "outcome": "refused",
        "reason": 'caller namespace "default" unauthorized for "billing"',
    }

    command = {"command_type": "COMMAND_TYPE_SCHEDULE_NEXUS_OPERATION", "schedule_nexus_operation_command_attributes": operation}
    server.fail("RespondWorkflowTaskCompleted", namespace="default", task_token=task_token(server, "order-1"), commands=[command])
    assert server.expect("ScheduleNexusOperation", workflow_id="order-1", **denial)["run_id"]

    assert (
        server.fail("StartNexusOperationExecution", namespace="default", operation_id="alone", **operation)
        == grpc.StatusCode.PERMISSION_DENIED
    )
    server.expect("StartNexusOperationExecution", details={"operation_id": "alone"}, **denial)


def test_a_task_token_of_another_namespace(server: Audited) -> None:
    server.call("RegisterNamespace", namespace="other", workflow_execution_retention_period="86400s")
    response = {"namespace": "other", "task_token": task_token(server, "order-1")}

    assert server.fail("RespondWorkflowTaskCompleted", **response) == grpc.StatusCode.INVALID_ARGUMENT
    server.expect("RespondWorkflowTaskCompleted", namespace="other", outcome="refused")

    assert (
        server.fail("RespondWorkflowTaskCompleted", by=server.key("stranger", "other:worker"), **response)
        == grpc.StatusCode.PERMISSION_DENIED
    )
    server.expect("RespondWorkflowTaskCompleted", caller="stranger", outcome="refused")


def test_key_management_beyond_ones_scope(server: Audited) -> None:
    server.key("theirs", "billing:admin")
    own = server.key("ours", "shop:admin")

    # The caller does not learn that the key exists, but the operator learns of the attempt.
    assert server.fail("RevokeKey", by=own, key="theirs") == grpc.StatusCode.NOT_FOUND
    server.expect("RevokeKey", caller="ours", subject="theirs", outcome="refused")
    server.fail("CreateKey", by=own, name="wider", grants=["billing:read"])
    server.expect("CreateKey", caller="ours", change="billing:read", outcome="refused")


def test_a_poll_that_a_revocation_ends(server: Audited) -> None:
    key, queue = server.key("worker", "default:worker"), {"namespace": "default", "task_queue": {"name": "quiet"}}
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(server.fail, "PollWorkflowTaskQueue", by=key, identity="test", **queue)
        until(lambda: server.call("DescribeTaskQueue", **queue).pollers)
        server.command("auth", "key", "revoke", "worker")
        assert poll.result() == grpc.StatusCode.PERMISSION_DENIED

    assert "ended while the call was waiting" in server.expect("PollWorkflowTaskQueue", caller="worker", outcome="refused")["reason"]


def test_the_guards_of_the_http_api(server: Audited) -> None:
    assert server.request(server.http, "/api/v1/namespaces?a=b", Host="other.example")[0] == 403
    assert server.expect("HttpRequest", subject="GET /api/v1/namespaces", outcome="refused")["address"].startswith("127.0.0.1:")

    assert server.request(server.http, "/api/v1/namespaces", b"{}", Origin="http://other.example")[0] == 403
    server.expect("HttpRequest", subject="POST /api/v1/namespaces", reason="cross-origin requests are not allowed")


def test_the_guards_and_logins_of_the_web_interface(server: Audited) -> None:
    run_id, reader = server.start("order-1").run_id, server.key("reader", "default:read")
    server.command("auth", "enforce")
    terminate = f"/namespaces/default/workflows/order-1/{run_id}/terminate"
    own_page = {"Origin": f"http://127.0.0.1:{server.ui}", "Cookie": f"mainstay-csrf={'a' * 32}"}
    csrf = b"csrf=" + b"a" * 32

    assert server.request(server.ui, "/", Host="other.example")[0] == 403
    server.expect("WebRequest", subject="GET /", outcome="refused")
    assert server.request(server.ui, "/namespaces/default/export?format=csv")[0] == 401
    server.expect("WebRequest", subject="GET /namespaces/default/export", outcome="refused")
    assert server.request(server.ui, terminate, csrf, Authorization=f"Bearer {reader}", Origin="http://other.example")[0] == 403
    server.expect("WebRequest", caller="reader", subject=f"POST {terminate}", outcome="refused")

    # A form is a call of the API, made for the browser.
    assert server.request(server.ui, terminate, csrf + b"&reason=test", Authorization=f"Bearer {reader}", **own_page)[0] == 403
    assert server.expect("TerminateWorkflowExecution", caller="reader", outcome="refused")["address"].startswith("127.0.0.1:")

    assert server.request(server.ui, "/login", csrf + b"&key=guessed", **own_page)[0] == 401
    assert server.expect("LogIn", outcome="refused")["address"].startswith("127.0.0.1:")
    assert server.request(server.ui, "/login/link?secret=guessed")[0] == 401
    assert "link" in server.expect("LogIn", outcome="refused")["reason"]
    assert "guessed" not in server.log.read_text()
