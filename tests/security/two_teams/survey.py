"""Plants the secrets, lets every caller try everything, and keeps all responses for the tests to judge."""

from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field

from google.protobuf.descriptor import MethodDescriptor
from secured import Node
from wire_calls import Run, commands

from . import planting, web
from .calls import Aim, Call, Calls, continued, has_namespace, indirectly, only_reads
from .canaries import Canaries
from .cluster import (
    BILLING,
    INSIDERS,
    OPERATOR,
    OTHER_TEAM,
    OUTSIDERS,
    OWNER,
    OWNING_ADMIN,
    READER_FROM_SHOP,
    READERS,
    SHOP,
    SHOP_WRITER,
    Caller,
    Cluster,
)
from .grpc_api import CALL_TIMEOUT_S, OK, GrpcApi, Response, decoded
from .planting import Planter, sdk_handler
from .state import snapshot
from .tasks import Tasks, needs_task
from .web import Web, WebRequest

THREADS = 16
PAGES_MAX = 10

EMPTY_POLL_TIMEOUT_S = 2.5
"""In `shop` no task comes and no worker answers, so calls there may wait to their deadline. A poll needs more than two seconds."""

LAST_CHANGES = (
    "PauseActivityExecution",
    "UnpauseActivityExecution",
    "RequestCancel",
    "Terminate",
    "ResetWorkflow",
    "Delete",
    "Deprecate",
    "Revoke",
)
"""The owner's changes whose names begin so come last, and in this order, so that none takes away what a later one needs."""

KEY_METHODS = {"CreateKey", "RevokeKey", "RotateKey"}
"""They name no namespace, but the admin of `billing` may call them for its keys."""


@dataclass(frozen=True)
class Exchange:
    caller: Caller
    call: Call | None
    """None for a page or a route that belongs to no method."""
    web_request: WebRequest | None
    """None over gRPC."""
    response: Response

    @property
    def port(self) -> str:
        return self.web_request.port if self.web_request else "grpc"

    def __str__(self) -> str:
        return f"{self.web_request or self.call} -> {self.response}"


@dataclass
class Survey:
    canaries: Canaries
    methods: list[MethodDescriptor]
    exchanges: list[Exchange] = field(default_factory=list)
    state_before: dict[str, str] = field(default_factory=dict)
    state_after: dict[str, str] = field(default_factory=dict)
    sent_outside: bytes = b""
    """The URLs and headers that webhooks and external endpoints have received."""
    diagnostics: dict[str, bytes] = field(default_factory=dict)

    def of(self, *callers: Caller) -> list[Exchange]:
        return [exchange for exchange in self.exchanges if exchange.caller in callers]


def survey_of(cluster: Cluster) -> Survey:
    with closing(Web(cluster)) as web_client, ThreadPoolExecutor(THREADS) as pool:
        with sdk_handler(cluster):
            surveyor = Surveyor(cluster, web_client, pool)
            surveyor.look_as_insiders()
            surveyor.try_as_outsiders()

        surveyor.contest_tasks()
        surveyor.change_as_owner()
        surveyor.collect_diagnostics()
        return surveyor.survey


class Surveyor:
    def __init__(self, cluster: Cluster, web_client: Web, pool: ThreadPoolExecutor) -> None:
        self.cluster = cluster
        self.web = web_client
        self.pool = pool
        self.api = GrpcApi(cluster)
        self.planted = Planter(cluster, self.api).plant()
        self.calls = Calls(self.planted, cluster.scratch)
        self.survey = Survey(cluster.canaries, self.api.methods)

        calls = [call for method in self.api.methods for call in self.calls.of(method)]
        self.reads = [page for call in calls if only_reads(call.method) for page in self.pages_of(call)]
        self.changes = [call for call in calls if not only_reads(call.method)]
        self.other_requests = [*web.other_api_requests(self.planted), *web.pages(self.planted)]

    def look_as_insiders(self) -> None:
        """Those who may see the secrets show that the requests lead to them."""
        self.over_grpc([*INSIDERS, OPERATOR], self.reads)
        self.over_http([OWNER], self.reads)
        self.fetch([OWNER], [request for request in self.other_requests if not request.route.endswith("/limits")])
        self.fetch([OPERATOR], [request for request in self.other_requests if "{" not in request.route])

    def try_as_outsiders(self) -> None:
        calls = self.reads + self.changes
        self.survey.state_before = snapshot(self.api, self.reads)

        self.send_commands_from_shop()

        # What a reader is shown depends on the subject, so readers ask for all of them.
        self.over_grpc(READERS, calls)
        self.over_http(READERS, calls)
        self.fetch(READERS, self.other_requests)

        representatives = [call for call in calls if call.is_representative]
        self.over_grpc(OTHER_TEAM, representatives)
        self.over_grpc(
            [*OTHER_TEAM, READER_FROM_SHOP], [indirect for call in representatives for indirect in indirectly(call, self.planted)]
        )
        self.over_http(OTHER_TEAM, representatives)
        self.fetch(OTHER_TEAM, [request for request in self.other_requests if request.subject in planting.REPRESENTATIVES])

        self.survey.state_after = snapshot(self.api, self.reads)

    def pages_of(self, call: Call) -> list[Call]:
        """The call, and one for each later page with the real page token."""
        pages = [call]
        while "next_page_token" in call.method.output_type.fields_by_name:
            response = self.api.send(OPERATOR, call.method, pages[-1].request)
            following = continued(call, decoded(call.method, response)) if response.code == OK else None
            if following is None:
                break
            pages.append(following)
            assert len(pages) <= PAGES_MAX, f"{call} has no end"
        return pages

    def send_commands_from_shop(self) -> None:
        """A workflow task of `shop` is authorized as a whole, but its commands can name another namespace."""
        shop = self.cluster.wire(SHOP_WRITER, SHOP)
        order = self.planted.runs["order"]
        decided = []
        for namespace in (BILLING, self.planted.namespace_id, ""):
            decided += [
                commands.signal_external(order.workflow_id, run_id=order.run_id, namespace=namespace),
                commands.cancel_external(order.workflow_id, run_id=order.run_id, namespace=namespace),
                commands.start_child("child", namespace=namespace, task_queue=planting.QUEUE),
            ]

        # A refused command fails its whole task, so each has a workflow of its own.
        for number, command in enumerate(decided):
            run = Run(f"commands-{number}")
            shop.quiet("StartWorkflowExecution", workflow_id=run.workflow_id, workflow_type="Any", task_queue=run.workflow_id)
            shop.turn(command, task_queue=run.workflow_id, may_fail=True)

    def contest_tasks(self) -> None:
        """All outsiders try to take or to answer a task that is alive. Afterwards it must still be there for its owner."""
        tasks = Tasks(self.cluster)
        for method in filter(needs_task, self.api.methods):
            call = self.calls.one(method, "a fresh task", tasks.fresh(method))
            indirect_calls = [indirect for indirect in indirectly(call, self.planted) if indirect.aim != Aim.SAME_IDS_IN_SHOP]
            self.over_grpc(OUTSIDERS, [call, *indirect_calls])
            self.over_grpc([OWNER], [call])

    def change_as_owner(self) -> None:
        """Shows that the requests which outsiders were denied would have worked. This destroys what was planted."""

        def rank(call: Call) -> int:
            return next((rank for rank, prefix in enumerate(LAST_CHANGES) if call.method.name.startswith(prefix)), -1)

        self.fetch([OWNING_ADMIN], [request for request in self.other_requests if request.route.endswith("/limits")])
        for call in sorted(self.changes, key=rank):
            if not needs_task(call.method) and (has_namespace(call.method) or call.method.name in KEY_METHODS):
                self.over_grpc([OWNING_ADMIN], [call])

    def collect_diagnostics(self) -> None:
        servers = [self.cluster.webhook, self.cluster.endpoint]
        self.survey.sent_outside = b"\n".join(request for server in servers for request in server.received)
        self.survey.diagnostics = self.cluster.diagnostics()

    def over_grpc(self, callers: list[Caller], calls: list[Call]) -> None:
        def send(caller: Caller, call: Call, node: Node) -> Exchange:
            timeout_s = EMPTY_POLL_TIMEOUT_S if call.aim == Aim.SAME_IDS_IN_SHOP else CALL_TIMEOUT_S
            return Exchange(caller, call, None, self.api.send(caller, call.method, call.request, node, timeout_s))

        self.survey.exchanges += self.pool.map(lambda job: send(*job), self.spread(callers, calls))

    def over_http(self, callers: list[Caller], calls: list[Call]) -> None:
        self.send_web_requests(callers, [(call, request) for call in calls for request in web.api_requests(call)])

    def fetch(self, callers: list[Caller], requests: list[WebRequest]) -> None:
        self.send_web_requests(callers, [(None, request) for request in requests])

    def send_web_requests(self, callers: list[Caller], requests: list[tuple[Call | None, WebRequest]]) -> None:
        def send(caller: Caller, request: tuple[Call | None, WebRequest], node: Node) -> Exchange:
            call, web_request = request
            return Exchange(caller, call, web_request, self.web.send(caller, web_request, node))

        self.survey.exchanges += self.pool.map(lambda job: send(*job), self.spread(callers, requests))

    def spread(self, callers: list[Caller], requests: list) -> Iterable[tuple]:
        """Each caller with each request, at nodes that rotate: every request reaches the leader of its shard, and the others."""
        nodes = self.cluster.site.nodes
        for request_number, request in enumerate(requests):
            for caller_number, caller in enumerate(callers):
                yield caller, request, nodes[(request_number + caller_number) % len(nodes)]
