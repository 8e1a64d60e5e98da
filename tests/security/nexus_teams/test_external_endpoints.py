"""An external endpoint is its callers' alone: callbacks of other namespaces do not reach its origin, and no team sees the secrets in its URL."""

import json
from pathlib import Path

import grpc
import pytest
from mock_server import MockServer
from secured import done
from support import Server, until
from teams import SYSTEM_CALLBACK, Member, Teams, callbacks_to, state_of, unique
from wire_calls import Run, WireError

START_ROUTE = "/services/svc/op"
COMPLETION_ROUTES = ["/nexus/callback", "/namespaces/shop/nexus/callback"]
CLOSED = "is the origin of a Nexus endpoint that this namespace may not call"


def check_start_is_refused(member: Member, url: str, text: str = CLOSED) -> None:
    with pytest.raises(WireError, match=f"INVALID_ARGUMENT: .*{text}"):
        member.begin_workflow(completion_callbacks=callbacks_to(url))


def check_is_delivered(member: Member, mock: MockServer, path: str, stored: Run | None = None) -> None:
    """Of a new workflow with this callback, or of one that has it already."""
    run = stored or member.begin_workflow(completion_callbacks=callbacks_to(mock.origin + path))
    assert state_of(member.finish_with(run, run.workflow_id)) == "SUCCEEDED"
    assert [request.path for request in mock.requests if json.loads(request.body) == run.workflow_id] == [path]


def check_delivery_is_refused(teams: Teams, member: Member, mock: MockServer, run: Run) -> None:
    callback = member.finish_with(run, run.workflow_id)

    assert run.workflow_id not in [json.loads(request.body) for request in mock.requests]
    assert CLOSED in callback.last_attempt_failure.message
    teams.denial("CompleteNexusOperation", namespace=member.namespace, workflow_id=run.workflow_id)


def test_only_callers_may_attach_a_callback_to_the_origin(teams: Teams, mock: MockServer) -> None:
    teams.external_endpoint(f"{mock.origin}/services", only="billing")
    shop = teams.member("shop:write")

    # Servers differ in which paths they treat as equal.
    for path in [START_ROUTE, "/", "/other/../services/svc/op", "/services/svc/op?/nexus/callback", "/services/nexus/callback"]:
        check_start_is_refused(shop, mock.origin + path)
    check_start_is_refused(shop, f"{mock.origin}/nexus/callback", "does not match any configured callback address")

    check_is_delivered(teams.member("billing:write"), mock, START_ROUTE)


def test_a_callback_from_before_the_restriction_is_not_delivered(teams: Teams, mock: MockServer) -> None:
    endpoint, shop = teams.external_endpoint(f"{mock.origin}/services"), teams.member("shop:write")
    stored = {
        path: shop.begin_workflow(completion_callbacks=callbacks_to(mock.origin + path)) for path in [START_ROUTE, *COMPLETION_ROUTES]
    }
    teams.restrict(endpoint, "billing")

    # Their callers would otherwise wait for ever.
    for path in COMPLETION_ROUTES:
        check_is_delivered(shop, mock, path, stored[path])
    check_delivery_is_refused(teams, shop, mock, stored[START_ROUTE])

    # The callback is retried, so a mistake in the list of callers loses no result.
    teams.restrict(endpoint, "billing,shop")
    until(mock.paths, lambda paths: START_ROUTE in paths)


def test_an_imported_callback_is_not_delivered(teams: Teams, mock: MockServer) -> None:
    teams.external_endpoint(f"{mock.origin}/services", only="billing")
    shop, billing = teams.member("shop:admin"), teams.member("billing:admin")
    history = billing.events(billing.begin_workflow(completion_callbacks=callbacks_to(mock.origin + START_ROUTE)))

    check_delivery_is_refused(teams, shop, mock, shop.import_copy_of(history))
    check_is_delivered(billing, mock, START_ROUTE, billing.import_copy_of(history))


def test_one_endpoint_does_not_open_another_at_the_same_origin(teams: Teams, mock: MockServer) -> None:
    teams.external_endpoint(f"{mock.origin}/public", only="shop,billing")
    shop = teams.member("shop:write")
    stored = shop.begin_workflow(completion_callbacks=callbacks_to(mock.origin + START_ROUTE))
    teams.external_endpoint(f"{mock.origin}/services", only="billing")

    check_start_is_refused(shop, mock.origin + START_ROUTE)
    check_is_delivered(shop, mock, "/nexus/callback")
    check_delivery_is_refused(teams, shop, mock, stored)
    check_is_delivered(teams.member("billing:write"), mock, START_ROUTE)


def test_the_allowlist_opens_only_the_completion_routes_of_the_origin(teams: Teams, allowlisted_mock: MockServer) -> None:
    mock, shop = allowlisted_mock, teams.member("shop:write")
    stored = shop.begin_workflow(completion_callbacks=callbacks_to(mock.origin + START_ROUTE))
    teams.external_endpoint(f"{mock.origin}/services", only="billing")

    check_start_is_refused(shop, mock.origin + START_ROUTE)
    for path in COMPLETION_ROUTES:
        check_is_delivered(shop, mock, path)
    check_delivery_is_refused(teams, shop, mock, stored)
    check_is_delivered(teams.member("billing:write"), mock, START_ROUTE)


@pytest.mark.parametrize(
    "url",
    ["http://{address}/hooks/{secret}?code={secret}", "http://user:{secret}@{address}/", "ftp://{address}/{secret}"],
    ids=["path and query", "password", "scheme"],
)
@pytest.mark.parametrize("has_endpoint", [False, True], ids=["not on the allowlist", "closed origin"])
def test_a_refused_delivery_quotes_no_secret_of_its_url(teams: Teams, mock: MockServer, url: str, has_endpoint: bool) -> None:
    if has_endpoint:
        teams.external_endpoint(mock.origin, only="billing")

    # Only an import stores a callback that a start would refuse.
    shop, secret = teams.member("shop:admin"), unique("secret")
    history = shop.events(shop.begin_workflow(completion_callbacks=callbacks_to(SYSTEM_CALLBACK)))
    [callback] = history[0].workflow_execution_started_event_attributes.completion_callbacks
    callback.nexus.url = url.format(address=mock.address, secret=secret)
    run = shop.import_copy_of(history)

    attempted = shop.finish_with(run, "result")
    assert mock.requests == []
    assert "invalid url" in attempted.last_attempt_failure.message
    assert secret not in str(attempted.last_attempt_failure)
    assert secret in attempted.callback.nexus.url, "its own team still sees the URL"

    teams.denial("CompleteNexusOperation", workflow_id=run.workflow_id)
    status, metrics = teams.way("cluster:read").get(teams.node.metrics, "/metrics")
    assert status == 200 and "callback_outbound_requests" in metrics
    shown = {
        "description": str(teams.member("shop:read").describe(run)),
        "log": teams.node.log.read_text(),
        "audit log": teams.audit_log.read_text(),
        "metrics": metrics,
    }
    assert [place for place, text in shown.items() if secret in text] == []


@pytest.mark.parametrize("grant", ["shop:read", "shop:worker", "shop:admin", "cluster:read", "cluster:write"])
def test_only_the_clusters_admin_sees_path_and_query(teams: Teams, mock: MockServer, grant: str) -> None:
    in_path, in_query = unique("path"), unique("query")
    name = teams.external_endpoint(f"{mock.origin}/{in_path}?code={in_query}")

    def shown_to(grant: str) -> list[str]:
        member, way = teams.member(grant), teams.way(grant)
        pages = [way.get(teams.node.ui, "/nexus"), way.get(teams.node.http, "/api/v1/nexus/endpoints")]
        assert [status for status, _ in pages] == [200, 200]
        return [
            str(member.call("GetNexusEndpoint", id=teams.endpoint_ids[name])),
            str(member.call("ListNexusEndpoints")),
            str(member.call("ListNexusEndpoints", name=name)),
            *(text for _, text in pages),
        ]

    for text in shown_to(grant):
        assert in_path not in text and in_query not in text
        assert mock.origin in text
    for text in shown_to("cluster:admin"):
        assert in_path in text and in_query in text

    # Calls go to the whole URL.
    shop = teams.member("shop:write")
    shop.decide(shop.begin_workflow(), shop.operation(endpoint=name))
    assert mock.first_request().path.startswith(f"/{in_path}/svc/op?code={in_query}")


def test_a_migration_creates_no_endpoint_with_a_redacted_url(teams: Teams, mock: MockServer, tmp_path: Path) -> None:
    namespace, url = unique("moved"), f"{mock.origin}/api/tax?code=secret"
    teams.register(namespace)
    with_secret, plain = teams.external_endpoint(url), teams.external_endpoint(mock.origin)

    with Server(log=tmp_path / "target.log") as target, grpc.insecure_channel(target.address) as channel:

        def prepare(grant: str) -> tuple[dict[str, str], dict[str, str]]:
            """Returns the URLs of the target's endpoints, and the warnings, both by the endpoint's name."""
            way = teams.way(grant)
            source = ["--from", way.address, "--from-tls-ca-path", way.ca]
            words = ["migrate", *source, "--address", target.address, "--namespace", namespace, "--prepare", "-o", "json"]
            [report] = json.loads(done(*words, environment={"TEMPORAL_FROM_API_KEY": way.key}))["namespaces"]
            endpoints = Member(channel, namespace).call("ListNexusEndpoints").endpoints
            urls = {endpoint.spec.name: endpoint.spec.target.external.url for endpoint in endpoints}
            return urls, {warning["id"]: warning["problem"] for warning in report["warnings"]["listed"]}

        urls, warnings = prepare(f"{namespace}:admin")
        assert with_secret not in urls and urls[plain] == mock.origin
        assert "only to cluster:admin" in warnings[with_secret] and plain not in warnings

        urls, warnings = prepare("cluster:admin")
        assert urls[with_secret] == url and with_secret not in warnings
