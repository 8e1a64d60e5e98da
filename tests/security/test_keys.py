"""What `auth key create` makes of its flags and prints, and how the server reports on keys."""

import json
import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import grpc
from secured import Site, Way, mainstay
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client
from temporalio.service import TLSConfig


def describe(way: Way, times: int = 1) -> list[tuple[grpc.StatusCode, str]]:
    with way.channel() as channel:
        method = WorkflowServiceStub(channel).DescribeNamespace
        calls = [method.future(DescribeNamespaceRequest(namespace="default"), timeout=20, metadata=way.metadata) for _ in range(times)]
        return [(call.code(), call.details()) for call in calls]


def test_grants_may_be_separated_by_commas_and_unknown_namespaces_get_a_warning(site: Site) -> None:
    words = ["auth", "key", "create", "--ttl", "1h", "--data-dir", site.first.data, "-o", "json"]
    made = mainstay(*words, "commas", "--grant", "default:worker,Default:read", "--grant", "nobody-*:read, def*:read")
    key = json.loads(made.stdout)
    assert key["grants"] == ["default:worker", "Default:read", "nobody-*:read", "def*:read"]
    assert describe(replace(site.way(), key=key["key"]))[0][0] == grpc.StatusCode.OK
    assert made.stderr.splitlines() == [
        'warning: there is no namespace "Default", so the role read there has no effect yet; did you mean "default"?',
        'warning: no namespace begins with "nobody-", so the role read there has no effect yet',
    ]
    wrong = mainstay(*words, "typo", "--grant", "default:wroker,hr:read")
    assert wrong.returncode == 1 and '"wroker" is not a role' in wrong.stderr


async def test_the_printed_lines_trust_a_private_ca(site: Site) -> None:
    words = ["auth", "key", "create", "--grant", "default:read", "--ttl", "1h"]
    way = site.way("cluster:admin")
    made = mainstay(*words, "remote", environment=way.environment())
    lines = dict(line.split(maxsplit=1) for line in made.stderr.splitlines() if line.startswith("  "))
    assert len(lines) == 7 and all(str(way.ca) in line for line in lines.values()), lines
    names = {"Client": Client, "TLSConfig": TLSConfig, "Path": Path, "os": SimpleNamespace(environ={"TEMPORAL_API_KEY": made.stdout.strip()})}
    client = await eval(lines["Python"].removeprefix("await "), names)
    assert (await client.count_workflows("WorkflowId = 'none'")).count == 0
    near = mainstay(*words, "near", "--data-dir", site.first.data).stderr
    assert 'Path("ca.crt")' in near and "ca.crt is the certificate of the server's CA" in near, near


def test_the_error_of_a_rate_limit_names_the_key(site: Site) -> None:
    key = site.first.command("auth", "key", "create", "limited", "--grant", "default:read", "--ttl", "1h", "--calls-per-second", 1).strip()
    errors = {answer for answer in describe(replace(site.way(), key=key), 30) if answer[0] != grpc.StatusCode.OK}
    assert errors == {(grpc.StatusCode.RESOURCE_EXHAUSTED, "namespace rate limit exceeded: the limit is that of the API key limited")}


def test_failed_authentication_is_counted(site: Site) -> None:
    reader = site.way("cluster:read")

    def counted() -> float:
        page = reader.get(site.first.metrics, "/metrics")[1]
        return sum(map(float, re.findall(r'^service_errors_unauthorized\{.*operation="DescribeNamespace".*\} (\S+)$', page, re.MULTILINE)))

    before = counted()
    for way in (site.way(), replace(site.way(), key="not.a.token")):
        assert describe(way)[0][0] == grpc.StatusCode.PERMISSION_DENIED
    assert counted() == before + 2
