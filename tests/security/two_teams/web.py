"""The HTTP API and the web interface. Their routes come from the lists that the server's own tests keep complete."""

import http.client
import json
import re
import ssl
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import reduce
from pathlib import Path
from urllib.parse import urlencode

from google.protobuf import json_format
from secured import Node

from . import planting
from .calls import Call
from .cluster import BILLING, Caller, Cluster
from .grpc_api import ATTEMPTS, CALL_TIMEOUT_S, DENIED, OK, RETRY_PAUSE_S, TRANSIENT, Response
from .planting import Planted

REPOSITORY = Path(__file__).resolve().parents[3]
BINDINGS = REPOSITORY / "crates/http/src/routes.txt"
SURFACE = REPOSITORY / "tests/surface/routes.txt"

VARIABLE = re.compile(r"\{([\w.]+)\}")
CODES = {200: OK, 403: DENIED, 429: "RESOURCE_EXHAUSTED", 501: "UNIMPLEMENTED", 503: "UNAVAILABLE"}

PAGES_LEFT_OUT = {
    r".*/events": "a stream without an end, which only says that something has changed",
    r"/assets/.*": "static files",
    r"/(login|logout).*": "the same for every caller; test_login_system.py has the logins",
    r".*/(cancel|delete|fork|keep|limits|pause|release|reset|signal|stop|terminate|unpause|update|\{action\})": "takes only a form, and then calls the API",
}
PAGES_THAT_QUERY = ("/details", "/queries", "/stack")
"""These wait for a worker, which only the workflow `handler` has."""
PAGE_QUERIES = {
    "/cluster/member": ["node=node-3&change=drain"],
    "/namespaces/{namespace}/deployments/{deployment}/change": [f"what=promote&build={planting.BUILD_ID}"],
    "/namespaces/{namespace}/export": ["format=csv", "format=json"],
    "/namespaces/{namespace}/new-batch": ["query=WorkflowId%3D%27order%27&operation=terminate"],
    "/namespaces/{namespace}/workflows/{workflow}/{run}": ["view=compact", "view=full", "view=json", "view=full&order=new"],
    "/namespaces/{namespace}/workflows/{workflow}/{run}/activity": [f"id={planting.ACTIVITY_ID}&act=pause"],
}


@dataclass(frozen=True)
class WebRequest:
    port: str
    """The attribute of a node that has the port: `http` or `ui`."""
    route: str
    verb: str
    url: str
    body: bytes | None = None
    subject: str = ""
    """Which of the planted runs or activities a page is about."""

    def __str__(self) -> str:
        return f"{self.port} {self.verb} {self.url}"


def _bindings() -> list[list[str]]:
    """The verb, the path and the method of each route of the HTTP API."""
    return [line.split()[:3] for line in BINDINGS.read_text().splitlines() if not line.startswith("#")]


def _surface(port: str) -> list[str]:
    return [line.removeprefix(f"{port}: ") for line in SURFACE.read_text().splitlines() if line.startswith(port)]


BOUND_ROUTES = _bindings()


def api_requests(call: Call) -> Iterator[WebRequest]:
    """The call at each of its routes. Those below /api/v1 show payloads in base64, and the others as JSON."""
    values = json_format.MessageToDict(call.request, preserving_proto_field_name=True)
    name = f"{call.method.containing_service.name}.{call.method.name}"
    for verb, route, method in BOUND_ROUTES:
        if method != name:
            continue

        path = VARIABLE.sub(lambda variable: reduce(dict.__getitem__, variable[1].split("."), values), route)
        if verb == "POST":
            yield WebRequest("http", route, verb, path, json.dumps(values).encode())
        else:
            query = [pair for pair in _flattened(values) if pair[0] not in VARIABLE.findall(route)]
            yield WebRequest("http", route, verb, f"{path}?{urlencode(query)}")


def _flattened(values: dict, prefix: str = "") -> Iterator[tuple[str, str]]:
    for name, value in values.items():
        if isinstance(value, dict):
            yield from _flattened(value, f"{prefix}{name}.")
        else:
            yield prefix + name, value if isinstance(value, str) else json.dumps(value)


def other_api_requests(planted: Planted) -> Iterator[WebRequest]:
    """The routes that belong to no method: downloads, documents, and those at which other clusters call operations."""
    bound = {f"{verb} {route}" for verb, route, _ in BOUND_ROUTES}
    for line in _surface("HTTP API"):
        verb, route = line.split()

        # A completion is authorized by its token alone. The test shows that no outsider gets a token.
        if line in bound or route.endswith("/nexus/callback"):
            continue

        body = None
        if verb == "POST":
            body = b'{"paused":true}' if route.endswith("/limits") else b"2"
        for subject, path in _paths(route, planted).items():
            yield WebRequest("http", route, verb, path, body, subject)


def pages(planted: Planted) -> Iterator[WebRequest]:
    """Every page, download and export of the web interface, for every run and activity."""
    for route in _surface("web interface"):
        if any(re.fullmatch(pattern, route) for pattern in PAGES_LEFT_OUT):
            continue
        for subject, path in _paths(route, planted).items():
            for query in PAGE_QUERIES.get(route, [""]):
                yield WebRequest("ui", route, "GET", f"{path}?{query}" if query else path, subject=subject)


def _paths(route: str, planted: Planted) -> dict[str, str]:
    """The route's path for each subject. A route with a new variable raises KeyError until it has a value here."""
    values = {
        "namespace": BILLING,
        "deployment": planting.DEPLOYMENT,
        "job": planting.JOB_ID,
        "queue": planting.QUEUE,
        "schedule": planting.SCHEDULE_ID,
        "id": planted.endpoints[planting.HANDLER_ENDPOINT],
        "task_queue": planting.HANDLER_QUEUE,
        "service": "Billing",
        "operation": "price",
    }
    if "{activity}" in route:
        subjects = {name: {"activity": name, "run": run_id} for name, run_id in planted.activities.items()}
    elif "/nexus-operations/" in route:
        subjects = {name: {"operation": name, "run": run_id} for name, run_id in planted.operations.items()}
    elif "{workflow}" in route:
        subjects = {name: {"workflow": run.workflow_id, "run": run.run_id} for name, run in planted.runs.items()}
        if route.endswith(PAGES_THAT_QUERY):
            subjects = {"": subjects["handler"]}
    else:
        subjects = {"": {}}
    return {subject: route.format_map(values | ids) for subject, ids in subjects.items()}


class Web:
    """Keeps a connection for each thread and port, since a TLS handshake costs more than most requests."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._tls = ssl.create_default_context(cafile=cluster.site.first.way.ca)
        self._connections: dict[tuple[int, int], http.client.HTTPSConnection] = {}

    def send(self, caller: Caller, request: WebRequest, node: Node) -> Response:
        port = getattr(node, request.port)
        key = (threading.get_ident(), port)
        if key not in self._connections:
            self._connections[key] = http.client.HTTPSConnection("127.0.0.1", port, timeout=CALL_TIMEOUT_S, context=self._tls)

        headers = {**dict(self._cluster.way(caller).metadata), "content-type": "application/json"}
        for _ in range(ATTEMPTS):
            response = _send_once(self._connections[key], request, headers)
            if response.code not in TRANSIENT:
                break
            time.sleep(RETRY_PAUSE_S)
        return response

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


def _send_once(connection: http.client.HTTPSConnection, request: WebRequest, headers: dict[str, str]) -> Response:
    try:
        connection.request(request.verb, request.url, request.body, headers)
        response = connection.getresponse()
    except (ConnectionError, ssl.SSLEOFError) as error:
        # The server closes idle connections. The next attempt opens a new one.
        connection.close()
        return Response("UNAVAILABLE", repr(error).encode(), b"")

    metadata = "\n".join(value for name, value in response.getheaders() if name.lower() != "date")
    return Response(CODES.get(response.status, str(response.status)), response.read(), metadata.encode())
