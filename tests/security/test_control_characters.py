"""Control characters in ids stay text in the audit log and in exports, so that `cat` does nothing to a terminal."""

import csv
import io
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from audited import Audited, audited
from secured import done
from support import until

CONTROLS = "\x1b\x7f\x9b\u200f\u2028\u202e\u2066"
WORKFLOW_ID = f"order{CONTROLS}1"
ESCAPED = r"order\u{1b}\u{7f}\u{9b}\u{200f}\u{2028}\u{202e}\u{2066}1"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Audited]:
    scratch: Path = tmp_path_factory.mktemp("controls")
    with audited(scratch) as server:
        server.start(WORKFLOW_ID, workflow_type={"name": WORKFLOW_ID})
        until(lambda: server.call("ListWorkflowExecutions", namespace="default").executions)
        yield server


def harmless(text: str) -> str:
    assert set(text) & set(CONTROLS) == set()
    return text


def download(server: Audited, port: int, path: str) -> str:
    status, text = server.request(port, path)
    assert status == 200, text
    return harmless(text)


def test_the_audit_log(server: Audited) -> None:
    server.fail("TerminateWorkflowExecution", namespace="missing", workflow_execution={"workflow_id": WORKFLOW_ID}, reason=CONTROLS)
    server.expect("TerminateWorkflowExecution", workflow_id=WORKFLOW_ID, details={"given_reason": CONTROLS})
    harmless(server.log.read_text())


@pytest.mark.parametrize("tool", ["web interface", "command"])
def test_a_list_as_csv(server: Audited, tool: str) -> None:
    if tool == "command":
        text = harmless(done("query", "--export", "csv", "--address", server.server.address))
    else:
        text = download(server, server.ui, "/namespaces/default/export?format=csv")

    _, row = csv.reader(io.StringIO(text))
    assert ESCAPED in row


def test_a_list_as_json(server: Audited) -> None:
    [row] = json.loads(download(server, server.ui, "/namespaces/default/export?format=json"))
    assert row["workflowId"] == WORKFLOW_ID


@pytest.mark.parametrize("tool", ["web interface", "HTTP API"])
def test_a_history(server: Audited, tool: str) -> None:
    [listed] = server.call("ListWorkflowExecutions", namespace="default").executions
    workflow, run = f"/namespaces/default/workflows/{quote(WORKFLOW_ID)}", listed.execution.run_id
    if tool == "HTTP API":
        events = json.loads(download(server, server.http, f"/api/v1{workflow}/run/{run}/history.json"))
    else:
        events = json.loads(download(server, server.ui, f"{workflow}/{run}/history.json"))["events"]

    assert events[0]["workflowExecutionStartedEventAttributes"]["workflowType"]["name"] == WORKFLOW_ID
