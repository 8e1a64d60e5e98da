"""Malformed and unusual messages of the other side of a Nexus call."""

import gzip
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import until
from wire_calls import Run, Wire

JSON = {"Content-Type": "application/json"}
FAILED = {**JSON, "Nexus-Operation-State": "failed"}
SUCCEEDED = {**JSON, "Nexus-Operation-State": "succeeded"}
FINAL = {"message": "no", "stackTrace": None, "metadata": {"type": "nexus.HandlerError"}, "details": {"type": "INTERNAL", "retryableOverride": False}}
FAILURES = {
    "null stack trace": (b'{"message":"no","stackTrace":null,"cause":null,"metadata":null}', "failed: no"),
    "null message": (b'{"message":null,"stackTrace":"at"}', "failed: "),
    "null in metadata": (b'{"message":"no","metadata":{"a":null}}', "failed: no"),
    "key in another case": (b'{"Message":"no"}', "failed: no"),
    "repeated key": (b'{"message":"a","message":"no"}', "failed: no"),
    "half a surrogate pair": (rb'{"message":"no \ud83d"}', "failed: no \ufffd"),
    "Latin-1": (b'{"message":"caf\xe9"}', "failed: caf\ufffd"),
    "number as message": (b'{"message":7}', "not read"),
    "list": (b"[]", "not read"),
}
RESULTS = {
    "identity": {"Content-Encoding": "identity"},
    "empty parameter": {"Content-Type": "application/json;"},
    "blanks in a link": {"Nexus-Link": '< http://127.0.0.1/a >; type = "x"'},
}
RESPONSES = {
    **{name: (424, FAILED, *rest) for name, rest in FAILURES.items()},
    **{name: (200, {**JSON, **headers}, b"1", "json/plain 1") for name, headers in RESULTS.items()},
    "gzip": (200, {**JSON, "Content-Encoding": "gzip"}, gzip.compress(b"1"), "json/plain 1"),
    "final error with null": (500, JSON, json.dumps(FINAL).encode(), "failed: no"),
    "token in another case": (201, JSON, b'{"Token":"t","State":"running","id":null}', "started"),
}
DATES = ["Mon, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"]
COMPLETIONS = {
    **{name: (FAILED, *rest) for name, rest in FAILURES.items()},
    **{name: ({**SUCCEEDED, **headers}, b"1", "json/plain 1") for name, headers in RESULTS.items()},
    **{date: ({**SUCCEEDED, "Nexus-Operation-Start-Time": date}, b"1", "json/plain 1") for date in DATES},
}


def outcome(w: Wire, run: Run) -> str | None:
    for event in reversed(w.events(run)):
        if event.HasField("nexus_operation_completed_event_attributes"):
            result = event.nexus_operation_completed_event_attributes.result
            return f"{result.metadata['encoding'].decode()} {result.data.decode()}"
        if event.HasField("nexus_operation_failed_event_attributes"):
            return f"failed: {event.nexus_operation_failed_event_attributes.failure.cause.message}"
        if event.HasField("nexus_operation_started_event_attributes"):
            return "started"
    return "not read" if any(it.HasField("last_attempt_failure") for it in w.describe(run).pending_nexus_operations) else None


@pytest.mark.parametrize("name", RESPONSES)
def test_response_to_a_start(w: Wire, name: str) -> None:
    *response, expected = RESPONSES[name]
    outside, run = w.outside(), w.start()
    outside.always = lambda _: response
    w.turn(w.operation(endpoint=w.endpoint(url=outside.url)))
    assert until(lambda: outcome(w, run)) == expected


@pytest.mark.parametrize("name", COMPLETIONS)
def test_completion(w: Wire, name: str) -> None:
    (headers, body, expected), run = COMPLETIONS[name], w.start()
    w.turn(w.operation())
    w.start_nexus(task := w.poll_nexus())
    until(lambda: outcome(w, run))
    status, *_ = w.post("/nexus/callback", body, {**task.request.start_operation.callback_header, **headers})
    assert (status, outcome(w, run)) == ((400, "started") if expected == "not read" else (200, expected))


def test_cancellation_with_the_token_in_the_path(w: Wire) -> None:
    with ThreadPoolExecutor() as pool:
        posted = pool.submit(w.post, f"/nexus/endpoints/{w.endpoints[w.endpoint()]}/services/svc/op/a%20token/cancel")
        w.accept_cancel(task := w.poll_nexus())
        assert (task.request.cancel_operation.operation_token, posted.result()[0]) == ("a token", 202)
