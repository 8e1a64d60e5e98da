"""Only the handler that was asked completes an operation. Its callback token is hidden from readers, and is worth nothing to other teams."""

import json
import ssl
import urllib.error
import urllib.request
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from mock_server import MockServer
from secured import Way
from support.waiting import WITHIN_S
from teams import CALLBACK_TOKEN, SYSTEM_CALLBACK, Teams, callbacks_to, state_of, unique
from wire_calls import Run

COMPLETE = "CompleteNexusOperation"
ROUTES = ["/nexus/callback", "/namespaces/shop/nexus/callback"]


@dataclass(frozen=True)
class Operation:
    """A started operation of `shop`, whose handler waits for its approval."""

    caller: Run
    charge: Run
    callback_url: str
    token: str


def start_operation(teams: Teams) -> Operation:
    caller, charge = teams.member("shop:write").begin_charge()
    [info] = teams.member("billing:write").describe(charge).callbacks
    return Operation(caller, charge, info.callback.nexus.url, info.callback.nexus.header[CALLBACK_TOKEN])


@pytest.fixture
def operation(teams: Teams) -> Operation:
    return start_operation(teams)


def check_the_handlers_result_arrives(teams: Teams, operation: Operation) -> None:
    """An operation has one outcome, so this also shows that nothing has completed it before."""
    teams.member("billing:write").signal(operation.charge, "approve")
    assert teams.member("shop:read").operation_result(operation.caller) == "charged 7"


def post_completion(teams: Teams, way: Way, token: str, result: str, path: str = "/nexus/callback") -> int:
    headers = {"Content-Type": "application/json", "Nexus-Operation-State": "succeeded", CALLBACK_TOKEN: token, **dict(way.metadata)}
    request = urllib.request.Request(teams.origin + path, json.dumps(result).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=WITHIN_S, context=ssl.create_default_context(cafile=way.ca)) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def check_callback_is_refused(teams: Teams, namespace: str, url: str, operation: Operation) -> None:
    """A workflow of this namespace ends with a callback that has the operation's token."""
    forger = teams.member(f"{namespace}:write")
    run = forger.begin_workflow(completion_callbacks=callbacks_to(url, {CALLBACK_TOKEN: operation.token}))
    callback = forger.finish_with(run, "forged")

    assert state_of(callback) == "FAILED"
    assert "another handler" in callback.last_attempt_failure.message
    teams.denial(COMPLETE, namespace=namespace, workflow_id=run.workflow_id)


def test_a_reader_sees_no_callback_token(teams: Teams, operation: Operation) -> None:
    # Each way out quotes a token differently, but none changes its signed part.
    signed_part, workflow_id = json.loads(operation.token)["d"], operation.charge.workflow_id

    def places_with_token(role: str) -> set[str]:
        member, way = teams.member(f"billing:{role}"), teams.way(f"billing:{role}")
        shown = {"description": str(member.describe(operation.charge)), "history": str(member.events(operation.charge))}
        for place, port, path in [
            ("HTTP description", teams.node.http, f"/api/v1/namespaces/billing/workflows/{workflow_id}"),
            ("HTTP history", teams.node.http, f"/api/v1/namespaces/billing/workflows/{workflow_id}/history"),
            ("page", teams.node.ui, f"/namespaces/billing/workflows/{workflow_id}"),
        ]:
            status, shown[place] = way.get(port, path)
            assert status == 200, (place, shown[place])
        return {place for place, text in shown.items() if signed_part in text}

    assert places_with_token("read") == set()
    assert places_with_token("write") == {"description", "history", "HTTP description", "HTTP history", "page"}


@pytest.mark.parametrize("namespace", ["support", "shop"], ids=["third namespace", "caller's namespace"])
@pytest.mark.parametrize("is_over_http", [False, True], ids=["system callback", "URL of this cluster"])
def test_a_callback_of_another_namespace_cannot_use_the_token(
    teams: Teams, operation: Operation, namespace: str, is_over_http: bool
) -> None:
    url = f"{teams.origin}/nexus/callback" if is_over_http else SYSTEM_CALLBACK
    check_callback_is_refused(teams, namespace, url, operation)
    check_the_handlers_result_arrives(teams, operation)


@pytest.mark.parametrize("path", ROUTES)
def test_a_completion_over_http_needs_a_key(teams: Teams, operation: Operation, path: str) -> None:
    # Without an identity provider, a token that is no API key counts as none.
    for key in ("", "a-token-for-a-proxy"):
        assert post_completion(teams, replace(teams.node.way, key=key), operation.token, "forged", path) == 401
    teams.denial(COMPLETE, reason="no credentials")

    check_the_handlers_result_arrives(teams, operation)


@pytest.mark.parametrize("path", ROUTES)
def test_a_completion_over_http_needs_a_role_at_the_handler(teams: Teams, operation: Operation, path: str) -> None:
    for grant in ["billing:read", "shop:admin", "support:write"]:
        name = unique("forger")
        way = replace(teams.node.way, key=teams.site.key(name, grant))
        assert post_completion(teams, way, operation.token, "forged", path) == 403, grant
        teams.denial(COMPLETE, caller=name, namespace="billing")

    name = unique("billing-worker")
    way = replace(teams.node.way, key=teams.site.key(name, "billing:worker"))
    assert post_completion(teams, way, operation.token, "by hand", path) == 200
    shop = teams.member("shop:read")
    assert shop.operation_result(operation.caller) == "by hand"
    assert shop.event(operation.caller, "NEXUS_OPERATION_COMPLETED").principal.name == name


def test_a_forged_token_is_audited(teams: Teams, operation: Operation) -> None:
    middle = len(operation.token) // 2
    forged = operation.token[:middle] + ("B" if operation.token[middle] == "A" else "A") + operation.token[middle + 1 :]

    assert post_completion(teams, teams.node.way, forged, "forged") == 400
    support = teams.member("support:write")
    run = support.begin_workflow(completion_callbacks=callbacks_to(SYSTEM_CALLBACK, {CALLBACK_TOKEN: forged}))
    assert state_of(support.finish_with(run, "forged")) == "FAILED"
    check_the_handlers_result_arrives(teams, operation)

    # Lines are written in order, so the line of the request over HTTP comes first.
    teams.denial(COMPLETE, reason="invalid callback token", namespace="support", workflow_id=run.workflow_id)
    assert teams.denial(COMPLETE, reason="invalid callback token")["address"].startswith("127.0.0.1:")
    assert json.loads(forged)["d"] not in teams.audit_log.read_text()


def test_operations_complete_without_the_system_callback(tmp_path: Path) -> None:
    """The handler's callback then has an HTTP URL, and arrives without a key."""
    with Teams(tmp_path, {"component.nexusoperations.useSystemCallbackURL": False}).running() as teams:
        operation = start_operation(teams)
        assert operation.callback_url.startswith(teams.origin)

        for url in (operation.callback_url, SYSTEM_CALLBACK):
            check_callback_is_refused(teams, "support", url, operation)
        check_the_handlers_result_arrives(teams, operation)


@pytest.mark.parametrize(
    ("path", "headers"), [("/nexus/callback", {"authorization": "Bearer secret"}), ("/hooks/secret", {})], ids=["header", "URL"]
)
def test_a_callback_that_a_reader_exported_is_not_sent(
    teams: Teams, allowlisted_mock: MockServer, path: str, headers: dict[str, str]
) -> None:
    shop = teams.member("shop:admin")
    original = shop.begin_workflow(completion_callbacks=callbacks_to(allowlisted_mock.origin + path, headers))

    callback = shop.finish_with(shop.import_copy_of(teams.member("shop:read").events(original)), "of a reader")
    assert (state_of(callback), allowlisted_mock.requests) == ("FAILED", [])
    assert "exported with the role read" in callback.last_attempt_failure.message

    callback = shop.finish_with(shop.import_copy_of(teams.member("shop:write").events(original)), "of a writer")
    [request] = allowlisted_mock.requests
    assert (state_of(callback), request.path, request.body) == ("SUCCEEDED", path, b'"of a writer"')
    assert request.headers["authorization"] == headers.get("authorization")
