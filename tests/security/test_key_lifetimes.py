"""What an API key outlives: its maker, but not its namespace. And what rotation and login links pass on."""

import json
import re
import ssl
import threading
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf.duration_pb2 import Duration
from secured import Site, Way, done, mainstay, refused
from support import Server, until
from temporalio.api.enums.v1 import NamespaceState
from temporalio.api.namespace.v1 import UpdateNamespaceInfo
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
    PollActivityTaskQueueRequest,
    RegisterNamespaceRequest,
    UpdateNamespaceRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from tokens import Issuer

OK, DENIED = grpc.StatusCode.OK, grpc.StatusCode.PERMISSION_DENIED
TIMEOUT_S = 30


def code_of(way: Way, method: str, request: object, stub: type = WorkflowServiceStub) -> grpc.StatusCode:
    with way.channel() as channel:
        return getattr(stub(channel), method).future(request, timeout=TIMEOUT_S, metadata=way.metadata).code()


def register(way: Way, name: str) -> grpc.StatusCode:
    request = RegisterNamespaceRequest(namespace=name, workflow_execution_retention_period=Duration(seconds=86400))
    return code_of(way, "RegisterNamespace", request)


def delete(way: Way, name: str) -> grpc.StatusCode:
    return code_of(way, "DeleteNamespace", DeleteNamespaceRequest(namespace=name), OperatorServiceStub)


def describe(way: Way, name: str) -> grpc.StatusCode:
    return code_of(way, "DescribeNamespace", DescribeNamespaceRequest(namespace=name))


def register_again(way: Way, name: str) -> None:
    assert (delete(way, name), register(way, name)) == (OK, OK)


def named(site: Site, name: str, *grants: str) -> Way:
    return replace(site.way(), key=site.key(name, *grants))


def listed(way: Way) -> dict[str, dict[str, Any]]:
    keys = json.loads(done("auth", "key", "list", "-o", "json", environment=way.environment()))["keys"]
    return {key["name"]: key for key in keys}


def line_of(way: Way, name: str) -> str:
    """A key's line in the list for people."""
    lines = done("auth", "key", "list", environment=way.environment()).splitlines()
    return next(line for line in lines if line.startswith(f"{name} "))


class Browser:
    """Logs in by a link, and keeps its cookies."""

    def __init__(self, site: Site) -> None:
        context = ssl.create_default_context(cafile=str(site.way().ca))
        self.origin = f"https://127.0.0.1:{site.first.ui}"
        self.opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context), urllib.request.HTTPCookieProcessor())

    def link(self, way: Way) -> str:
        return done("ui", "login", "--ui", self.origin, environment=way.environment()).strip()

    def log_in(self, link: str) -> None:
        with self.opener.open(link, timeout=TIMEOUT_S) as page:
            fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.read().decode()))
        form = urllib.request.Request(f"{self.origin}/login/link", urllib.parse.urlencode(fields).encode(), {"origin": self.origin})
        self._final_url(form)

    def sees(self, namespace: str) -> bool:
        url = f"{self.origin}/namespaces/{namespace}/workflows"
        return self._final_url(urllib.request.Request(url)) == url

    def _final_url(self, request: urllib.request.Request) -> str | None:
        """Where redirects end; None if it is refused."""
        try:
            with self.opener.open(request, timeout=TIMEOUT_S) as page:
                return page.url
        except urllib.error.HTTPError as error:
            with error:
                assert error.code in (401, 403), error.read()
            return None


@pytest.fixture(scope="module")
def root(site: Site) -> Way:
    return site.way("cluster:admin")


def test_a_key_does_not_pass_to_the_next_namespace_of_its_name(site: Site, root: Way) -> None:
    owner = named(site, "shop-owner", "shop:admin")
    shared = named(site, "shop-shared", "shop:write", "default:read")
    prefix = named(site, "shop-prefix", "shop*:read")
    assert register(owner, "shop") == OK, "a key may be older than its namespace, and register it"
    assert [describe(way, "shop") for way in (owner, shared, prefix)] == [OK] * 3

    assert delete(owner, "shop") == OK
    assert register(owner, "shop") == DENIED
    assert register(root, "shop") == OK
    assert [describe(way, "shop") for way in (owner, shared, prefix, root)] == [DENIED, DENIED, OK, OK]
    assert describe(shared, "default") == OK

    rotated = done("auth", "key", "rotate", "shop-shared", environment=root.environment()).strip()
    assert [describe(replace(shared, key=rotated), name) for name in ("shop", "default")] == [DENIED, OK]

    keys = listed(root)
    assert (keys["shop-shared"]["grants"], keys["shop-shared"]["revoked"]) == (["default:read"], None)
    assert [ended["grant"] for ended in keys["shop-shared"]["ended_grants"]] == ["shop:write"]
    assert (keys["shop-owner"]["grants"], keys["shop-owner"]["revoked_by"]) == ([], "namespace deletion")
    assert re.search(r" default:read \(shop:write ended .*: namespace deleted\)$", line_of(root, "shop-shared"))

    # The name of a key that has no role left is free, and only admins of a prefix or of the cluster still see that key.
    assert "shop-owner" in listed(site.way("sh*:admin"))
    assert "shop-owner" not in listed(site.way("shop:admin")) | listed(prefix)
    assert describe(named(site, "shop-owner", "shop:admin"), "shop") == OK


def test_grants_end_when_a_namespace_that_was_marked_as_deleted_is_gone(site: Site, root: Way) -> None:
    assert register(root, "marked") == OK
    reader = site.way("marked:read")
    deleted = UpdateNamespaceInfo(state=NamespaceState.NAMESPACE_STATE_DELETED)
    assert code_of(root, "UpdateNamespace", UpdateNamespaceRequest(namespace="marked", update_info=deleted)) == OK

    until(lambda: register(root, "marked"), lambda code: code == OK, within_s=90)
    assert describe(reader, "marked") == DENIED


@pytest.mark.parametrize("name", ["cluster", "de*"])
def test_a_namespace_that_is_named_like_a_wider_scope_does_not_end_that(site: Site, root: Way, name: str) -> None:
    reader = site.way(f"{name}:read")
    assert (register(root, name), delete(root, name)) == (OK, OK)
    assert describe(reader, "default") == OK


def test_a_request_that_was_held_back_does_not_reach_the_next_namespace(site: Site, root: Way) -> None:
    assert register(root, "held") == OK
    way, may_go_on = site.way("held:admin", "default:read"), threading.Event()

    def body() -> Iterator[bytes]:
        may_go_on.wait(TIMEOUT_S)
        yield DescribeNamespaceRequest(namespace="held").SerializeToString()

    with way.channel() as channel:
        method = channel.stream_unary("/temporal.api.workflowservice.v1.WorkflowService/DescribeNamespace")
        call = method.future(body(), timeout=TIMEOUT_S, metadata=way.metadata)
        # A later call on the same connection is answered, so the server has the first one's headers.
        WorkflowServiceStub(channel).DescribeNamespace(DescribeNamespaceRequest(namespace="held"), metadata=way.metadata)
        register_again(root, "held")
        may_go_on.set()
        assert call.code() == DENIED


def test_a_session_and_an_unused_link_lose_the_role_with_their_key(site: Site, root: Way) -> None:
    assert register(root, "web") == OK
    way = site.way("web:read", "default:read")
    early, late = Browser(site), Browser(site)
    early.log_in(early.link(way))
    unused = late.link(way)
    assert early.sees("web")

    register_again(root, "web")
    late.log_in(unused)
    assert [(browser.sees("web"), browser.sees("default")) for browser in (early, late)] == [(False, True)] * 2


def test_a_link_has_only_its_keys_roles_and_ends_with_a_leaked_secret(site: Site, root: Way) -> None:
    assert register(root, "foreign") == OK
    leaked = named(site, "leaked", "default:read")
    early, late = Browser(site), Browser(site)
    early.log_in(early.link(leaked))
    unused = late.link(leaked)
    assert early.sees("default") and not early.sees("foreign")

    site.first.command("auth", "key", "rotate", "leaked", "--overlap", "0s")
    late.log_in(unused)
    assert not early.sees("default") and not late.sees("default")


def test_rotation_gives_nobody_a_role_that_they_could_not_grant(site: Site) -> None:
    site.key("wider", "default:read", "other:read")
    site.key("higher", "default:admin")
    writer = named(site, "writer", "default:write")
    for way, name in [(site.way("default:admin"), "wider"), (writer, "higher"), (writer, "writer")]:
        assert "there is no API key" in refused("auth", "key", "rotate", name, environment=way.environment())


def test_a_key_outlives_its_maker_and_the_list_names_the_maker(site: Site, root: Way, issuer: Issuer) -> None:
    def create(maker: Way, name: str) -> Way:
        words = ["auth", "key", "create", name, "--grant", "default:read", "--no-expiry"]
        return replace(maker, key=done(*words, environment=maker.environment()).strip())

    made = create(named(site, "maker", "default:admin"), "made")
    site.first.command("auth", "key", "revoke", "maker")
    assert describe(made, "default") == OK
    assert listed(root)["made"]["created_by"] == "key:maker"
    assert line_of(root, "made").split()[-2:] == ["key:maker", "default:read"]

    create(replace(root, key=issuer.token("a\u202eb", "default:admin")), "odd")
    assert line_of(root, "odd").split()[-2] == r"jwt:a\u{202e}b"


def test_the_list_warns_of_a_key_that_waits_for_its_namespace(site: Site) -> None:
    site.key("waiting", "future:admin")
    warnings = mainstay("auth", "key", "list", "--data-dir", site.first.data).stderr
    assert 'warning: waiting: there is no namespace "future"' in warnings


def test_an_aborted_migration_names_the_keys_that_lose_a_role(site: Site, root: Way) -> None:
    site.key("moved-workers", "moved:worker")
    with Server() as source:
        with grpc.insecure_channel(source.address) as channel:
            request = RegisterNamespaceRequest(namespace="moved", workflow_execution_retention_period=Duration(seconds=86400))
            WorkflowServiceStub(channel).RegisterNamespace(request, timeout=TIMEOUT_S)
        words = ["migrate", "--from", source.address, "-n", "moved"]
        done(*words, "--prepare", environment=root.environment())
        aborted = mainstay(*words, "--abort", environment=root.environment())
    assert "the API key moved-workers has lost the role moved:worker" in aborted.stderr, aborted


def test_on_three_nodes_polls_end_the_log_names_the_keys_and_a_restart_changes_nothing(tmp_path: Path) -> None:
    with Site(tmp_path, 3) as site:
        root = site.way("cluster:admin")
        assert register(root, "team") == OK
        key = site.key("team-workers", "team:worker", "default:worker")
        ways = [replace(node.way, key=key) for node in site.nodes]

        channels = [way.channel() for way in ways]
        request = PollActivityTaskQueueRequest(namespace="team", task_queue=TaskQueue(name="quiet"))
        polls = []
        for way, channel in zip(ways, channels, strict=True):
            stub = WorkflowServiceStub(channel)
            polls.append(stub.PollActivityTaskQueue.future(request, timeout=TIMEOUT_S, metadata=way.metadata))
            stub.DescribeNamespace(DescribeNamespaceRequest(namespace="team"), metadata=way.metadata)
        register_again(root, "team")
        assert [poll.code() for poll in polls] == [DENIED] * 3
        for channel in channels:
            channel.close()
        assert re.search("lost their roles in a deleted namespace.*team-workers", site.first.log.read_text())

        site.kill()
        for node in site.nodes:
            node.spawn()
        for way in ways:
            until(lambda way=way: describe(way, "default"), lambda code: code == OK, within_s=90)
            assert describe(way, "team") == DENIED
