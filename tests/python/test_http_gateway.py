"""The HTTP API parses what Temporal's gateway parses, to the same values.

http_gateway_answers.json has the answers of Temporal's development server (server 1.32) to the requests of
http_gateway_cases.py. With MAINSTAY_RECORD=1, `test_answers_are_those_of_temporal` asks that server and writes them again.
"""

import base64
import http.client
import json
import os
import socket
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest
import requests
from http_gateway_cases import CASES, FORM, NAMESPACE, ODD_ID, OURS, SCHEDULE, Case
from support import Server, free_port, until

ANSWERS = Path(__file__).with_name("http_gateway_answers.json")
REFUSED = "refused"
LISTED = ("a", ODD_ID, "a:b", "a%2F", "<`a`>")

LENIENT = "Temporal refuses it, and releases have accepted it"
NO_ELEMENT = "Temporal takes what is in the brackets for a further element"
NEEDS_JSON = "a body must be declared as JSON, against cross-site request forgery"
# Where Mainstay answers otherwise on purpose: a part of the case's name, Mainstay's answer, and why.
DIFFERENCES: list[tuple[str, object, str]] = [
    ("reportStats[]=", False, LENIENT),
    ("reportStats.x=", False, LENIENT),
    ("&x=%zz", True, LENIENT),
    ("execution[runId]=", 3, LENIENT),
    ("T01:29:60Z", ["2030-01-01T02:00:00Z", "2030-01-01T03:00:00Z"], LENIENT),
    ('"+20"', 20, LENIENT),
    ('10, "maximum_attempts": 20', 20, LENIENT),
    ('Weight": ".5"', 0.5, LENIENT),
    ('"090s"', "90s", LENIENT),
    ('"1.0000000001s"', "1s", LENIENT),
    ('00.1234567891Z"', "2030-01-01T01:30:00.123456789Z", LENIENT),
    ('"priority,"', 2, LENIENT),
    ('{"raw": {"data"', {"raw": ["abc"]}, "under /api/v1, a header or a memo that was read in full can be sent back"),
    ('"BUFFERONE"', "SCHEDULE_OVERLAP_POLICY_BUFFER_ONE", "separators in the short name of an enum value do not matter"),
    ("buildIds[a]=", ["b"], NO_ELEMENT),
    ("buildIds[]=", ["a", "b"], NO_ELEMENT),
    ("buildIds%5B%5D=", ["a"], NO_ELEMENT),
    ("buildIds[0]=", ["a", "b"], NO_ELEMENT),
    ("taskQueueTypes[1]=", ["2"], NO_ELEMENT),
    ("%2B24:00", REFUSED, "RFC 3339 has no such offset"),
    ('"1,5"', REFUSED, "Temporal drops what follows the comma"),
    ("} {}", REFUSED, "Temporal drops what follows the first value"),
    ("[Content-Type: text/plain] {", REFUSED, NEEDS_JSON),
    (f"[Content-Type: {FORM}] {{", REFUSED, NEEDS_JSON),
]


@dataclass
class Gateway:
    port: int
    run: str = ""
    token: bytes = b""

    def send(self, method: str, target: str, body: str = "", headers: tuple[tuple[str, str], ...] = ()) -> tuple[int, str]:
        """Sends the target byte for byte, which HTTP libraries do not. Follows a redirect, as they do."""
        content = body.encode()
        fields = {"Host": "localhost", "Content-Type": "application/json", "Content-Length": len(content), **dict(headers)}
        head = f"{method} {target} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        with socket.create_connection(("127.0.0.1", self.port), timeout=30) as connection:
            connection.sendall(f"{head}\r\n".encode() + content)
            answer = http.client.HTTPResponse(connection)
            answer.begin()
            status, text = answer.status, answer.read().decode()
        if location := answer.getheader("Location"):
            assert location.startswith("/") and not location.startswith("//"), location
            return self.send(method, location, body, headers)
        return status, text

    def call(self, method: str, target: str, body: str = "") -> dict:
        status, text = self.send(method, target, body)
        assert status == 200, text
        return json.loads(text)

    def answer(self, case: Case) -> object:
        """What the case's probe sees, or `REFUSED`."""
        id = str(uuid.uuid4())
        tokens = {"{TOKEN}": base64.b64encode(self.token), "{TOKEN:url}": base64.urlsafe_b64encode(self.token),
                  "{TOKEN:lines}": base64.encodebytes(self.token)}
        values = {"{ID}": id, "{RUN}": self.run} | {name: quote(token, safe="") for name, token in tokens.items()}
        target, body = case.target, case.body
        for name, value in values.items():
            target, body = target.replace(name, value), body.replace(name, value)

        status, text = self.send(case.method, target, body, case.headers)
        # Temporal answers a wrong method with 501.
        assert status < 500 or status == 501, f"{case.name}: {text}"
        return PROBES[case.probe](Accepted(self, id, text)) if status == 200 else REFUSED


@dataclass
class Accepted:
    """A request that was answered with 200."""

    gateway: Gateway
    id: str
    text: str

    @property
    def json(self) -> dict:
        return json.loads(self.text)

    @property
    def started(self) -> dict:
        history = self.gateway.call("GET", f"{NAMESPACE}/workflows/{self.id}/history?noPayloadShorthand")
        return history["history"]["events"][0]["workflowExecutionStartedEventAttributes"]

    @property
    def schedule(self) -> dict:
        return self.gateway.call("GET", f"{NAMESPACE}/schedules/{self.id}")["schedule"]


def decoded(payload: dict) -> list[str]:
    metadata = {name: base64.b64decode(value).decode("latin-1") for name, value in sorted(payload.get("metadata", {}).items())}
    return [*metadata.values(), base64.b64decode(payload.get("data", "")).decode("latin-1")]


PROBES: dict[str, Callable[[Accepted], object]] = {
    "nothing": lambda a: "accepted",
    "stats": lambda a: "stats" in a.json,
    "count": lambda a: len(a.json.get("executions", [])),
    "events": lambda a: len(a.json["history"]["events"]),
    "times": lambda a: a.json.get("startTime", [])[:4],
    "versions": lambda a: sorted(a.json.get("versionsInfo", {})),
    "queue types": lambda a: sorted(a.json["versionsInfo"][""]["typesInfo"]),
    "format": lambda a: {"is indented": "\n " in a.text, "has full payloads": '"payloads"' in a.text},
    "id": lambda a: a.json["workflowExecutionInfo"]["execution"]["workflowId"],
    "attempts": lambda a: a.started.get("retryPolicy", {}).get("maximumAttempts", 0),
    "coefficient": lambda a: a.started["retryPolicy"]["backoffCoefficient"],
    "weight": lambda a: a.started["priority"].get("fairnessWeight", 0),
    "identity": lambda a: a.started.get("identity", ""),
    "actions": lambda a: a.schedule["state"].get("remainingActions"),
    "timeout": lambda a: a.started.get("workflowRunTimeout", "0s"),
    "input": lambda a: [decoded(payload) for payload in a.started.get("input", {}).get("payloads", [])],
    "memo": lambda a: {name: decoded(payload) for name, payload in a.started.get("memo", {}).get("fields", {}).items()},
    "overlap": lambda a: a.schedule["policies"]["overlapPolicy"],
    "start": lambda a: a.schedule["spec"]["startTime"],
    "priority": lambda a: a.json["workflowExecutionOptions"]["priority"]["priorityKey"],
}


@contextmanager
def prepared(folder: Path, program: str | None = None) -> Iterator[Gateway]:
    """A server with the workflows and the schedule that the cases ask about."""
    gateway = Gateway(free_port())
    server = Server("--http-port", str(gateway.port), "--dynamic-config-value", "frontend.enableServerVersionCheck=false", log=folder / "log")
    if program:
        server._command[0] = program

    with server:
        until(lambda: gateway.send("GET", OURS)[0], lambda status: status == 200, ignoring=ConnectionError)
        start = {"workflowType": {"name": "Listed"}, "taskQueue": {"name": "q"}, "input": [1]}
        runs = [gateway.call("POST", f"{NAMESPACE}/workflows/{quote(id, safe='')}", json.dumps(start))["runId"] for id in LISTED]
        gateway.run = runs[0]
        gateway.call("POST", f"{NAMESPACE}/workflows/a/terminate")
        gateway.call("POST", f"{NAMESPACE}/workflows/open", json.dumps(start | {"workflowType": {"name": "Open"}}))
        hourly = SCHEDULE.replace("VALUE", '"state": {"paused": true}, "spec": {"interval": [{"interval": "3600s"}]}').replace("{ID}", "hourly")
        gateway.call("POST", f"{NAMESPACE}/schedules/hourly", hourly)

        until(lambda: gateway.call("GET", OURS).get("executions", []), lambda listed: len(listed) == len(runs))
        gateway.token = base64.b64decode(gateway.call("GET", OURS + "pageSize=4")["nextPageToken"])
        yield gateway


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateway]:
    with prepared(tmp_path_factory.mktemp("gateway")) as gateway:
        yield gateway


def test_answers_are_those_of_temporal(gateway: Gateway, tmp_path: Path) -> None:
    if os.environ.get("MAINSTAY_RECORD"):
        with prepared(tmp_path, "temporal") as temporal:
            lines = [f"{json.dumps(case.name)}: {json.dumps(temporal.answer(case))}" for case in CASES]
        ANSWERS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    recorded = json.loads(ANSWERS.read_text())
    assert list(recorded) == [case.name for case in CASES], "record the answers again"

    expected = dict(recorded)
    for part, answer, _ in DIFFERENCES:
        names = [name for name in recorded if part in name]
        assert names and all(recorded[name] != answer for name in names), f"{part} is no difference"
        expected |= dict.fromkeys(names, answer)

    answers = {case.name: gateway.answer(case) for case in CASES}
    wrong = [f"{name}: {answer!r}, not {expected[name]!r}" for name, answer in answers.items() if answer != expected[name]]
    assert not wrong, "\n".join(wrong)


def test_what_requests_writes_is_understood(gateway: Gateway) -> None:
    with requests.Session() as session:
        session.trust_env = False
        url = f"http://127.0.0.1:{gateway.port}{NAMESPACE}"
        for wanted in (True, False):
            described = session.get(f"{url}/task-queues/q", params={"reportStats": wanted, "apiMode": None}, timeout=30)
            assert (described.status_code, "stats" in described.json()) == (200, wanted)
        listed = session.post(f"{url}/workflows", data={"query": f'WorkflowId = "{ODD_ID}"'}, timeout=30)
        assert [run["execution"]["workflowId"] for run in listed.json()["executions"]] == [ODD_ID]


def test_quotes_are_escaped_in_each_url_of_a_connection_and_in_no_body(gateway: Gateway) -> None:
    text = 'GET /"<>` HTTP/1.1\r\n\r\n'
    body = json.dumps({"workflowType": {"name": "Quoted"}, "taskQueue": {"name": "q"}, "input": [text]}, indent=1)
    connection = http.client.HTTPConnection("127.0.0.1", gateway.port, timeout=30)

    def call(method: str, target: str, body: str | Iterator[bytes] | None = None) -> dict:
        connection.request(method, NAMESPACE + target, body, {"Content-Type": "application/json"})
        answer = connection.getresponse()
        assert answer.status == 200
        return json.loads(answer.read())

    try:
        for count in (1, 2):
            call("POST", f"/workflows/quoted-{count}", body)
            assert call("GET", '/workflow-count?query=WorkflowType="Quoted"')["count"] == str(count)
        call("POST", "/workflows/quoted-3", iter([body.encode()]))
        for count in (1, 2, 3):
            event = call("GET", f"/workflows/quoted-{count}/history")["history"]["events"][0]
            assert event["workflowExecutionStartedEventAttributes"]["input"] == [text]
    finally:
        connection.close()


def test_a_large_form_is_refused_in_few_words(gateway: Gateway) -> None:
    def refusal(target: str, form: str) -> str:
        status, text = gateway.send("POST", target, form, (("Content-Type", FORM),))
        assert status == 400 and len(text) < 1_000, text[:1_000]
        return text

    assert "page_size" in refusal(f"{NAMESPACE}/workflows", "pageSize=" + "x" * 1_000_000)
    assert "build_ids has more than" in refusal(f"{NAMESPACE}/task-queues/q", "versions.buildIds=a&" * 100_001)


@pytest.mark.parametrize("method", ["GET", "delete", "no method"])
def test_a_form_that_names_another_method_never_runs_the_route_for_post(gateway: Gateway, method: str) -> None:
    form = (("Content-Type", FORM), ("X-HTTP-Method-Override", method))
    assert gateway.send("POST", f"{NAMESPACE}/workflows/absent/terminate", "", form)[0] == 405


def test_a_form_from_another_site_is_refused(gateway: Gateway) -> None:
    form = (("Content-Type", FORM), ("X-HTTP-Method-Override", "DELETE"))
    gateway.call("POST", f"{NAMESPACE}/schedules/doomed", SCHEDULE.replace("VALUE", '"spec": {}'))
    assert gateway.send("POST", f"{NAMESPACE}/schedules/doomed", "", (*form, ("Origin", "http://other.example")))[0] == 403
    assert gateway.send("GET", f"{NAMESPACE}/schedules/doomed", "", form)[0] == 200
    assert gateway.send("POST", f"{NAMESPACE}/schedules/doomed", "identity=me", form)[0] == 200
    assert gateway.send("GET", f"{NAMESPACE}/schedules/doomed")[0] == 404
