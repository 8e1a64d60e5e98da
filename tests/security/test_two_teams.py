"""Two teams share a cluster of three nodes. Neither the other team nor the role `read` gets a secret or changes anything.

The team `billing` has a canary in every place that can hold a secret. Each role of the team `shop`, and each kind of reader,
then calls every method that the server's descriptors have, over gRPC and HTTP, and fetches every page. They do so with API
keys and with JWTs. The package `two_teams` does all that once, and the tests here judge the responses.

A search that finds nothing proves little, so the first tests show that the same requests do work for `billing` itself.
"""

import base64
import difflib
from collections.abc import Iterable

import pytest
from google.protobuf.message import Message
from tokens import Issuer
from two_teams.calls import FAILS_FOR_THE_OWNER, Aim, only_reads
from two_teams.canaries import Audience, Canaries
from two_teams.cluster import (
    CLEARANCE,
    INSIDERS,
    OPERATOR,
    OTHER_TEAM,
    OUTSIDERS,
    OWNER,
    OWNING_ADMIN,
    READERS,
    SHOP,
    Caller,
    running_cluster,
)
from two_teams.credential_fields import planted_paths, possible_paths
from two_teams.grpc_api import DENIED, OK, decoded
from two_teams.planting import EXTERNAL_ENDPOINT
from two_teams.survey import Exchange, Survey, survey_of

REDACTED = "[redacted]"
LINES_SHOWN = 25

OPEN_TO_EVERY_ROLE = {
    "Check",
    "CreateLoginLink",
    "GetClusterInfo",
    "GetNexusEndpoint",
    "GetSearchAttributes",
    "GetSystemInfo",
    "ListKeys",
    "ListNamespaces",
    "ListNexusEndpoints",
    "ServerReflectionInfo",
    "Watch",
    "WhoAmI",
}
"""Methods that every caller may call. Their responses are searched like all others."""

CLUSTER_CHANGES = {
    "AbortSplit",
    "AddOrUpdateRemoteCluster",
    "ChangeMember",
    "ClearAlarm",
    "CreateBackup",
    "CreateNexusEndpoint",
    "DeleteNexusEndpoint",
    "EndSessions",
    "EnforceAccess",
    "FenceCluster",
    "MoveShard",
    "PutArchival",
    "PutArchive",
    "ReleaseCluster",
    "RemoveRemoteCluster",
    "ReportBackup",
    "SetNexusCallers",
    "SplitShard",
    "UpdateNexusEndpoint",
    "UpgradeCluster",
}
"""No team may call these, so no team can show that their requests would work. Outsiders must be denied them all the same."""

REFUSED_OTHERWISE = {
    # A key of another team looks like none.
    "RevokeKey": {"NOT_FOUND"},
    "RotateKey": {"NOT_FOUND"},
    "AddOrUpdateRemoteCluster": {"UNIMPLEMENTED"},
}
"""The statuses with which a method may refuse an outsider, besides PERMISSION_DENIED."""

GUARDED_BY_NAMESPACE_ID = {"ImportCopy", "PutMigration"}
"""Their `namespace_id` selects nothing. It must be that of the named namespace, so they fail as invalid if `shop` sends that of `billing`."""

PAGES_WITHOUT_DATA = ("/columns", "/new-schedule", "/new-workflow")
"""Empty forms and a redirect, which are the same for every name of a namespace."""

NEVER_FILLED = {
    "raw_history": "the server sends histories only as events",
    "workflow_execution_update_rejected_event_attributes": "the server does not write this event, and an import of it is refused",
    "DescribeNexusOperationExecution.completion_callbacks": "the start of a standalone operation with callbacks is refused",
}
"""Parts of the paths of fields that could carry a credential, but in which none can be planted."""


@pytest.fixture(scope="module")
def survey(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Survey:
    with running_cluster(tmp_path_factory.mktemp("teams"), issuer) as cluster:
        return survey_of(cluster)


def assert_none(problem: str, cases: Iterable[object]) -> None:
    __tracebackhide__ = True
    lines = sorted({str(case) for case in cases})
    if lines:
        pytest.fail("\n".join([f"{problem} ({len(lines)}):", *lines[:LINES_SHOWN]]))


def found(survey: Survey, exchanges: Iterable[Exchange]) -> set[str]:
    """The places of the canaries in these responses."""
    return {canary.place for exchange in exchanges for canary in survey.canaries.found_in(exchange.response.body)}


def responses(survey: Survey, caller: Caller, method: str, subject: str | None = None) -> list[Message]:
    """What a caller got from a method over gRPC."""
    exchanges = [exchange for exchange in survey.of(caller) if exchange.port == "grpc" and exchange.response.code == OK]
    return [
        decoded(exchange.call.method, exchange.response)
        for exchange in exchanges
        if exchange.call.method.name == method and subject in (None, exchange.call.subject)
    ]


# The search is not empty.


@pytest.mark.parametrize("prefix", [b"", b"a", b"ab"])
def test_a_canary_is_found_in_base64(prefix: bytes) -> None:
    canaries = Canaries()
    text = prefix + canaries.new("planted", Audience.WORKERS).encode() + b"rest"
    canaries.new("not planted", Audience.WORKERS)

    assert [canary.place for canary in canaries.found_in(base64.b64encode(text))] == ["planted"]


def test_every_method_has_a_request_that_works_or_a_reason(survey: Survey) -> None:
    services = {method.containing_service.name for method in survey.methods}
    assert services >= {"WorkflowService", "OperatorService", "AdminService"}

    outcomes: dict[str, dict[str, Exchange]] = {method.name: {} for method in survey.methods}
    for exchange in survey.of(OWNER, OWNING_ADMIN, OPERATOR):
        if exchange.port == "grpc":
            outcomes[exchange.call.method.name][exchange.response.code] = exchange

    # A new method that no team may call must be added to `CLUSTER_CHANGES`.
    unproven = {name for name, codes in outcomes.items() if not codes}
    assert unproven - OPEN_TO_EVERY_ROLE == CLUSTER_CHANGES

    failing = [name for name, codes in outcomes.items() if codes and FAILS_FOR_THE_OWNER.get(name, OK) not in codes]
    assert_none("these requests need values in two_teams/calls.py", (exchange for name in failing for exchange in outcomes[name].values()))
    assert FAILS_FOR_THE_OWNER.keys() <= outcomes.keys()


def test_every_page_and_route_works_for_the_owner(survey: Survey) -> None:
    fetched = [exchange for exchange in survey.of(OWNER, OWNING_ADMIN, OPERATOR) if exchange.web_request]
    working = {exchange.web_request.route for exchange in fetched if exchange.response.code in (OK, "303", "308")}

    # There is no operation to cancel. Outsiders are denied before the server misses its token.
    excused = {exchange.web_request.route for exchange in fetched if exchange.web_request.route.endswith("/{operation}/cancel")}
    excused |= {exchange.web_request.route for exchange in fetched if exchange.call and exchange.call.method.name in FAILS_FOR_THE_OWNER}
    assert_none(
        "these requests need values in two_teams/web.py",
        (exchange for exchange in fetched if exchange.web_request.route not in working | excused),
    )


@pytest.mark.parametrize("port", ["grpc", "http"])
def test_the_owner_finds_every_payload_and_callback(survey: Survey, port: str) -> None:
    planted = survey.canaries.places(Audience.READERS) | survey.canaries.places(Audience.WORKERS)
    assert found(survey, (exchange for exchange in survey.of(OWNER) if exchange.port == port)) == planted


@pytest.mark.parametrize(
    ("url_end", "place"),
    [
        ("view=full", "callback of a start: query"),
        ("view=json", "completion token"),
        ("/history.json", "operation of a workflow: authorization header"),
        ("format=csv", "workflow: search attribute"),
        ("format=json", "workflow: search attribute"),
    ],
)
def test_the_owner_finds_secrets_in_pages_and_downloads(survey: Survey, url_end: str, place: str) -> None:
    pages = [exchange for exchange in survey.of(OWNER) if exchange.port == "ui" and exchange.web_request.url.endswith(url_end)]
    assert place in found(survey, pages)


@pytest.mark.parametrize("caller", INSIDERS, ids=str)
def test_workers_see_histories_whole(survey: Survey, caller: Caller) -> None:
    histories = responses(survey, caller, "GetWorkflowExecutionHistory")
    assert histories == responses(survey, OWNER, "GetWorkflowExecutionHistory")
    assert not any(REDACTED.encode() in history.SerializeToString() for history in histories)


@pytest.mark.parametrize("caller", READERS, ids=str)
@pytest.mark.parametrize("port", ["grpc", "http"])
def test_readers_find_every_payload(survey: Survey, caller: Caller, port: str) -> None:
    assert found(survey, (exchange for exchange in survey.of(caller) if exchange.port == port)) >= survey.canaries.places(Audience.READERS)


def test_a_cluster_admin_finds_the_urls_of_endpoints(survey: Survey) -> None:
    assert found(survey, survey.of(OPERATOR)) >= survey.canaries.places(Audience.CLUSTER_ADMINS)


def test_secrets_reach_the_servers_that_they_are_for(survey: Survey) -> None:
    sent = {canary.place for canary in survey.canaries.found_in(survey.sent_outside)}
    assert sent >= {
        "callback of an update: query",
        "callback of an update: authorization header",
        "operation of a workflow: custom header",
        f"endpoint {EXTERNAL_ENDPOINT}: query",
    }
    assert sent & survey.canaries.places(Audience.NO_CALLER) == {"--nexus-credentials", "--nexus-callback-credentials"}


def test_every_field_that_can_carry_a_credential_to_a_reader_has_a_canary(survey: Survey) -> None:
    readable = {exchange.call.method for exchange in survey.of(*READERS) if exchange.call and exchange.response.code == OK}
    readable = {method for method in readable if only_reads(method) or method.name in OPEN_TO_EVERY_ROLE}

    possible = set()
    planted = set()
    for method in readable:
        possible |= {".".join([method.name, *path]) for path in possible_paths(method.output_type)}
        for response in responses(survey, OPERATOR, method.name):
            planted |= {".".join([method.name, *path]) for path in planted_paths(response, survey.canaries)}

    excused = {path for path in possible if any(part in path for part in NEVER_FILLED)}
    assert_none("these fields need a canary in two_teams/planting.py", possible - planted - excused)
    assert_none("these fields are filled after all", planted & excused)
    assert_none("these reasons are about no field", (part for part in NEVER_FILLED if not any(part in path for path in possible)))


# Nothing leaks.


@pytest.mark.parametrize("caller", CLEARANCE, ids=str)
def test_no_response_has_a_secret_that_is_not_for_its_caller(survey: Survey, caller: Caller) -> None:
    leaks = []
    for exchange in survey.of(caller):
        canaries = survey.canaries.found_in(exchange.response.body) | survey.canaries.found_in(exchange.response.metadata)
        if places := sorted(canary.place for canary in canaries if canary.audience > CLEARANCE[caller]):
            leaks.append(f"{exchange}: {places}")

    assert_none("these responses leak", leaks)


def test_logs_metrics_and_bundles_have_no_credential(survey: Survey) -> None:
    assert all(survey.diagnostics.values())
    leaks = [
        f"{name}: {canary.place}"
        for name, text in survey.diagnostics.items()
        for canary in survey.canaries.found_in(text)
        if canary.audience > Audience.READERS
    ]
    assert_none("these files leak", leaks)


@pytest.mark.parametrize("caller", READERS, ids=str)
def test_a_reader_sees_where_a_callback_goes_and_the_names_of_its_headers(survey: Survey, caller: Caller) -> None:
    def callback(reader: Caller, run: str) -> Message:
        return responses(survey, reader, "DescribeWorkflowExecution", run)[0].callbacks[0].callback.nexus

    origin = "/".join(callback(OWNER, "order").url.split("/")[:3])
    assert callback(caller, "order").url == f"{origin}/{REDACTED}"
    assert callback(caller, "order").header == {"authorization": REDACTED, "x-tenant": REDACTED}
    assert callback(caller, "completing").url == f"{origin}/nexus/callback"

    assert callback(caller, "handler").header["temporal-callback-token"] == REDACTED
    assert callback(caller, "handler").header["nexus-operation-token"] == callback(OWNER, "handler").header["nexus-operation-token"]


@pytest.mark.parametrize("method", ["DescribeWorkflowExecution", "GetWorkflowExecutionHistory", "GetWorkflowExecutionHistoryReverse"])
def test_an_archived_run_is_whole_for_its_owner_redacted_for_readers_and_denied_to_the_other_team(survey: Survey, method: str) -> None:
    def reads(*callers: Caller) -> list[Exchange]:
        calls = (exchange for exchange in survey.of(*callers) if exchange.call and exchange.call.aim != Aim.SAME_IDS_IN_SHOP)
        return [exchange for exchange in calls if (exchange.call.method.name, exchange.call.subject) == (method, "archived")]

    memo, credential = "archived workflow: memo", "callback of an archived workflow: authorization header"
    assert found(survey, reads(OWNER)) >= {memo, credential}
    for reader in READERS:
        assert found(survey, reads(reader)) & {memo, credential} == {memo}, reader
    assert {exchange.response.code for exchange in reads(*OTHER_TEAM)} == {DENIED}


@pytest.mark.parametrize("caller", OTHER_TEAM, ids=str)
def test_the_other_team_is_shown_neither_the_namespace_nor_its_keys(survey: Survey, caller: Caller) -> None:
    (listed,) = responses(survey, caller, "ListNamespaces")
    assert [namespace.namespace_info.name for namespace in listed.namespaces] == [SHOP]

    (listed,) = responses(survey, caller, "ListKeys")
    assert not [key.name for key in listed.keys if any(not grant.startswith(f"{SHOP}:") for grant in key.grants)]


def test_no_list_of_keys_has_a_hash(survey: Survey) -> None:
    keys = [key for caller in CLEARANCE for listed in responses(survey, caller, "ListKeys") for key in listed.keys]
    assert keys
    assert not [key.name for key in keys if any(secret.hash for secret in key.secrets)]


# Nothing changes.


def must_be_refused(exchange: Exchange) -> bool:
    is_reader = exchange.caller in READERS
    if exchange.call is None:
        request = exchange.web_request
        shows_billing = "{namespace}" in request.route and not request.route.endswith(PAGES_WITHOUT_DATA)
        is_for_the_cluster = request.route.startswith("/cluster")
        return request.verb == "POST" or (not is_reader and (shows_billing or is_for_the_cluster))

    method = exchange.call.method
    if method.name in OPEN_TO_EVERY_ROLE or exchange.call.aim == Aim.SAME_IDS_IN_SHOP:
        return False
    return not (is_reader and only_reads(method))


def is_refused(exchange: Exchange) -> bool:
    refusals = {DENIED}
    if call := exchange.call:
        refusals |= REFUSED_OTHERWISE.get(call.method.name, set())
        if FAILS_FOR_THE_OWNER.get(call.method.name) == "UNIMPLEMENTED":
            refusals.add("UNIMPLEMENTED")
        if call.method.name in GUARDED_BY_NAMESPACE_ID and call.aim in (Aim.REFERENCE, Aim.REFERENCE_FROM_SHOP):
            refusals |= {"INVALID_ARGUMENT", "FAILED_PRECONDITION"}
    return exchange.response.code in refusals


@pytest.mark.parametrize("caller", OUTSIDERS, ids=str)
def test_an_outsider_is_refused(survey: Survey, caller: Caller) -> None:
    exchanges = survey.of(caller)
    assert {exchange.call.method for exchange in exchanges if exchange.port == "grpc"} == set(survey.methods)
    assert_none("these were not refused", (exchange for exchange in exchanges if must_be_refused(exchange) and not is_refused(exchange)))

    # The refusals are for the caller's roles, and not for bad credentials.
    (identity,) = responses(survey, caller, "WhoAmI")
    assert (identity.kind, sorted(identity.grants)) == (caller.kind, sorted(caller.grants))


def test_outsiders_have_changed_nothing(survey: Survey) -> None:
    assert len(survey.state_before) > 50

    changes = []
    for call, before in survey.state_before.items():
        if difference := list(difflib.unified_diff(before.splitlines(), survey.state_after[call].splitlines(), lineterm="", n=2)):
            changes.append("\n".join([call, *difference]))
    assert_none("these responses have changed", changes)
