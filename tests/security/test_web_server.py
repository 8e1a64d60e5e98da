"""Temporal's own web server in front of a server with TLS: people see what their key or token lets them see, and change what it lets them change."""

import json
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator

import pytest
import work
from secured import Site, Way
from support.web_server import web_server

# What every page asks for, and then the pages of workflows.
PAGES = [
    "settings",
    "cluster-info",
    "system-info",
    "namespaces",
    "namespaces/default",
    "namespaces/default/search-attributes",
    "namespaces/default/workflows",
    "namespaces/default/workflow-count",
    "namespaces/default/schedules",
]


def ask(port: int, path: str, key: str, body: object = None) -> tuple[int, str]:
    headers = {"authorization": f"Bearer {key}"} if key else {}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", data, headers | {"content-type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.fixture(scope="module")
def port(site: Site, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with web_server(tmp_path_factory.mktemp("web"), work.surroundings(site.way())) as port:
        yield port


@pytest.mark.parametrize("credentials", ["key", "token"])
async def test_a_reader_sees_the_pages_and_changes_nothing(
    site: Site, ways: dict[str, tuple[Way, Way]], port: int, credentials: str, queue: str, issuer: object
) -> None:
    client = await ways["key"][1].connect()
    workflow = f"web-{uuid.uuid4()}"
    await client.start_workflow(work.Counter.run, id=workflow, task_queue=queue)
    reader = site.way("default:read").key if credentials == "key" else issuer.token("Bea", "default:read")
    own = f"namespaces/default/workflows/{workflow}"
    for page in [*PAGES, own, f"{own}/history"]:
        status, text = ask(port, f"api/v1/{page}", reader)
        assert status == 200, (page, text)
    assert "_app" in ask(port, "namespaces/default/workflows", reader)[1], "the page itself"
    end = {"workflowExecution": {"workflowId": workflow}, "reason": "no"}
    status, text = ask(port, f"api/v1/{own}/terminate", reader, end)
    assert status == 403 and "needs write" in text, text
    assert ask(port, "api/v1/namespaces/default/workflows", "")[0] == 403
    assert ask(port, f"api/v1/{own}/terminate", ways[credentials][1].key, end)[0] == 200
