"""Nexus over HTTP with peers that misbehave: bad requests to the server, and bad answers to its own."""

import base64
import http.client
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from support import Server, free_port, until
from wire_calls import Run, Wire, WireError, commands, wire_to

CALLBACK = "/nexus/callback"
SUCCEEDED = {"Nexus-Operation-State": "succeeded"}
BAD_REQUEST = (400, "BAD_REQUEST")
JSON = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, str]]:
    port = free_port()
    with Server("--http-port", str(port), log=tmp_path_factory.mktemp("nexus") / "log") as server:
        yield server, f"127.0.0.1:{port}"


@pytest.fixture
def w(served: tuple[Server, str]) -> Iterator[Wire]:
    with wire_to(served[0]) as wire:
        wire.http_address = served[1]
        yield wire


def refusal(w: Wire, path: str, body: bytes, headers: dict[str, str], method: str = "POST") -> tuple[int, str]:
    """Status and type of the failure. Not through the wire, whose transcript would choke on the request."""
    with closing(http.client.HTTPConnection(w.http_address, timeout=20)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, json.load(response)["details"]["type"]


def started(w: Wire, name: str = "wf") -> tuple[Run, dict[str, str]]:
    """A run with a started operation, and the header that completes it."""
    run = w.start(name)
    w.turn(w.operation())
    task = w.poll_nexus()
    w.start_nexus(task)
    assert w.await_event(run, "NEXUS_OPERATION_STARTED")
    w.turn()
    return run, dict(task.request.start_operation.callback_header)


def forgeries(header: dict[str, str]) -> list[dict[str, str]]:
    [(name, token)] = header.items()
    data = json.loads(token)["d"]
    raw = base64.urlsafe_b64decode(data + "==")
    changed = [raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :] for at in range(0, len(raw), 7)] + [raw[:-1], raw + b"x", b""]
    tokens = [token.replace(data, base64.urlsafe_b64encode(it).decode()) for it in changed]
    return [{name: it} for it in [*tokens, "", "{}", token[:-2], token.replace('"v":1', '"v":2')]]


def test_a_bad_completion_changes_nothing(w: Wire) -> None:
    run, header = started(w)
    before = w.events(run)
    bad = [({**forged, **SUCCEEDED, **JSON}, b"1") for forged in forgeries(header)]
    bad += [({**header, **JSON}, b"1"), ({**header, "Nexus-Operation-State": "running"}, b"")]
    bad += [({**header, **JSON, "Nexus-Operation-State": "failed"}, body) for body in (b"", b"[", b"7", b'{"cause":' * 5000)]
    bad += [({**header, **SUCCEEDED, **more}, b"") for more in ({"Nexus-Link": "<"}, {"Nexus-Operation-Start-Time": "noon"})]
    bad += [({**header, **SUCCEEDED, "Content-Type": "application/x-temporal-payload"}, b"\xff")]
    bad += [({**header, **SUCCEEDED, **JSON}, b'"' + b"x" * (2 << 20) + b'"')]
    for headers, body in bad:
        assert refusal(w, CALLBACK, body, headers) == BAD_REQUEST, (headers, body[:20])
    assert refusal(w, CALLBACK, b"1", {**header, **SUCCEEDED, **JSON}, "PUT") == BAD_REQUEST
    assert w.events(run) == before

    assert w.callback(header, "first")[0] == 200
    w.turn()
    before = w.events(run)
    assert w.callback(header, "second")[0] == 404
    assert w.events(run) == before


def test_a_token_of_another_cluster_is_refused(w: Wire) -> None:
    run, _ = started(w)
    with Server() as other, wire_to(other) as there:
        _, header = started(there)
    before = w.events(run)
    assert w.callback(header)[0] == 400
    assert w.events(run) == before


def test_a_completion_that_breaks_off_is_not_taken(w: Wire) -> None:
    run, header = started(w)
    head = {"Host": w.http_address, **header, **SUCCEEDED, **JSON, "Content-Length": "4"}
    with socket.create_connection(w.http_address.split(":"), timeout=10) as connection:
        connection.sendall("\r\n".join([f"POST {CALLBACK} HTTP/1.1", *(f"{k}: {v}" for k, v in head.items()), "", "12"]).encode())
        connection.shutdown(socket.SHUT_WR)
        assert b" 200 " not in connection.recv(100)
    assert w.callback(header, 1234)[0] == 200
    assert w.await_event(run, "NEXUS_OPERATION_COMPLETED").nexus_operation_completed_event_attributes.result.data == b"1234"


def test_a_bad_start_reaches_no_worker(w: Wire) -> None:
    services = f"/nexus/endpoints/{w.endpoints[w.endpoint()]}/services"
    bad = [
        (BAD_REQUEST, "/svc/op", b"x" * (3 << 20), {}),
        (BAD_REQUEST, "/svc/op", b"", {"Request-Timeout": "soon"}),
        (BAD_REQUEST, "/svc/op", b"", {"Nexus-Link": "<"}),
        (BAD_REQUEST, "/svc/op/cancel", b"", {}),
        (BAD_REQUEST, "/svc/%ff", b"", {}),
        ((404, "NOT_FOUND"), "/svc", b"", {}),
    ]
    for expected, path, body, headers in bad:
        assert refusal(w, services + path, body, headers) == expected, (path, headers)
    assert w.no_nexus_task() is None


def test_callbacks_go_only_to_servers_that_an_operator_named(w: Wire) -> None:
    outside = w.outside()
    request = {"completion_callbacks": [{"nexus": {"url": f"{outside.url}/done"}}]}
    with pytest.raises(WireError, match="does not match any configured callback address"):
        w.quiet("StartWorkflowExecution", **w.start_request(**request))
    w.endpoint(url=f"{outside.url}/services")
    w.start(**request)
    w.turn(commands.complete("done"))
    call = outside.take()
    call.answer()
    assert (call.path, call.body) == ("/done", b'"done"')


def test_the_allowlist_is_read_from_temporals_dynamic_configuration(tmp_path: Path) -> None:
    file = tmp_path / "dynamic.yaml"
    file.write_text('component.callbacks.allowedAddresses:\n  - value:\n      - Pattern: "127.0.0.1:1"\n        AllowInsecure: true\n')
    with Server("--dynamic-config-file", str(file)) as server, wire_to(server) as w:
        w.start(completion_callbacks=[{"nexus": {"url": "http://127.0.0.1:1/done"}}])
        with pytest.raises(WireError, match="does not match"):
            w.quiet("StartWorkflowExecution", **w.start_request("other", completion_callbacks=[{"nexus": {"url": "http://127.0.0.1:2/"}}]))


def test_a_redirect_is_not_followed(w: Wire) -> None:
    named, other = w.outside("named"), w.outside("other")
    run = w.start()
    w.turn(w.operation(endpoint=w.endpoint(url=named.url)))
    named.take().answer(307, Location=f"{other.url}/svc/op")
    [pending] = w.operations(run, lambda found: found and found[0].HasField("last_attempt_failure"))
    assert "307" in pending.last_attempt_failure.message
    assert other.calls.empty()


@pytest.mark.parametrize(
    "answer",
    [(200, JSON, b"1" * (3 << 20)), (201, JSON, b"{"), (201, JSON, b'{"state":"running"}'), (424, JSON, b"[")],
    ids=["oversized", "malformed", "without token", "malformed failure"],
)
def test_a_bad_answer_is_shown_and_is_no_result(w: Wire, answer: tuple[int, dict[str, str], bytes]) -> None:
    outside = w.outside()
    outside.always = lambda _: answer
    run = w.start()
    w.turn(w.operation(endpoint=w.endpoint(url=outside.url)))

    def failures():
        pending = w.quiet("DescribeWorkflowExecution", execution=run).pending_nexus_operations
        failed = [event.nexus_operation_failed_event_attributes.failure.cause for event in w.events(run)]
        return [failure for failure in [it.last_attempt_failure for it in pending] + failed if failure.message]

    until(failures, what="a failure is shown")
    assert not any(event.HasField("nexus_operation_completed_event_attributes") for event in w.events(run))


def test_a_destination_that_hangs_holds_up_no_other(w: Wire) -> None:
    slow, quick, wakes = w.outside("slow"), w.outside("quick"), threading.Event()
    waiting = []
    slow.always = lambda call: (waiting.append(call), wakes.wait(60), (200, JSON, b"1"))[-1]
    quick.always = lambda _: (200, JSON, b"2")
    slow.server.socket.listen(256)
    to_slow = w.operation(endpoint=w.endpoint("slow", url=slow.url))
    try:
        for number in range(6):
            w.start(f"slow{number}")
            w.turn(*[to_slow] * 30)
        until(lambda: len(waiting), lambda seen: seen >= 128, what="the slow destination is called")
        run = w.start()
        w.turn(w.operation(endpoint=w.endpoint("quick", url=quick.url)))
        assert w.await_event(run, "NEXUS_OPERATION_COMPLETED")
    finally:
        wakes.set()


def test_a_deep_failure_of_another_server_leaves_the_history_readable(w: Wire) -> None:
    run, header = started(w)
    failure = {"message": "innermost"}
    for _ in range(120):
        failure = {"message": "outer", "cause": failure}
    assert w.callback(header, failure, "failed")[0] == 200
    assert w.await_event(run, "NEXUS_OPERATION_FAILED")
    w.turn(commands.complete())


def test_input_and_failure_obey_the_limit_of_their_receiver(tmp_path: Path) -> None:
    (file := tmp_path / "dynamic.yaml").write_text("limit.blobSize.error: [{value: 10000, constraints: {namespace: small}}]")
    with Server("--namespace", "small", "--dynamic-config-file", str(file)) as server, wire_to(server) as w, wire_to(server) as small:
        small.namespace = "small"
        runs = [(w, w.start()), (small, small.start())]
        w.turn(w.operation("x" * 20_000, endpoint=small.endpoint()))
        small.turn(small.operation(endpoint=w.endpoint()))
        w.fail_operation(w.poll_nexus(), commands.failure("long " * 4_000))
        refused, cut = (wire.await_event(run, "NEXUS_OPERATION_FAILED").nexus_operation_failed_event_attributes.failure.cause for wire, run in runs)
        assert refused.nexus_handler_failure_info.type == "BAD_REQUEST" and "10000" in refused.message
        assert cut.message.startswith("long long") and cut.application_failure_info.type == "Boom"
