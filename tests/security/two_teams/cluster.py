"""Three nodes with TLS and enforced authentication, shared by the teams `billing` and `shop`."""

import json
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import grpc
from secured import Node, Site, Way, mainstay
from support import succeeds, until
from tokens import Issuer
from wire_calls import Wire, WireError

from .canaries import Audience, Canaries
from .outside import Outside, outside

BILLING = "billing"
"""The team that has the secrets."""
SHOP = "shop"
"""The other team."""

ROLES = ("read", "worker", "write", "admin")
KINDS = ("key", "jwt")
DAY_S = 86_400
RUN_TIMEOUT_S = 1_800
"""Credentials and clients last this long, which is ample also on a busy machine."""

SETTINGS = {
    "activity.enableCallbacks": True,
    "frontend.WorkflowPauseEnabled": True,
    "frontend.WorkflowTimeSkippingEnabled": True,
    "frontend.workflowRulesAPIsEnabled": True,
    "history.enableUpdateCallbacks": True,
    "nexusoperation.enableStandalone": True,
    "system.namespaceMinRetentionLocal": "1s",
    "frontend.globalNamespaceWorkerDeploymentReadRPS": 10_000,
}
"""Turns on every optional method and every kind of callback."""


@dataclass(frozen=True)
class Caller:
    kind: str
    """`key` or `jwt`."""
    grants: tuple[str, ...]

    def __str__(self) -> str:
        return "-".join([self.kind, *self.grants]).replace(":", "-")


OPERATOR = Caller("key", ("cluster:admin",))
OWNER = Caller("key", (f"{BILLING}:write",))
OWNING_ADMIN = Caller("key", (f"{BILLING}:admin",))
SHOP_WRITER = Caller("key", (f"{SHOP}:write",))

INSIDERS = [Caller(kind, (f"{BILLING}:{role}",)) for kind in KINDS for role in ("worker", "write", "admin")]
OTHER_TEAM = [Caller(kind, (f"{SHOP}:{role}",)) for kind in KINDS for role in ROLES]

READER_FROM_SHOP = Caller("key", (f"{BILLING}:read", f"{SHOP}:admin"))
"""Has the right `worker`, but in another namespace, where it must not count."""
READERS = [*(Caller(kind, (f"{scope}:read",)) for kind in KINDS for scope in (BILLING, "cluster")), READER_FROM_SHOP]
OUTSIDERS = [*OTHER_TEAM, *READERS]

CLEARANCE = {
    **dict.fromkeys(OTHER_TEAM, Audience.ANY_ROLE),
    **dict.fromkeys(READERS, Audience.READERS),
    **dict.fromkeys(INSIDERS, Audience.WORKERS),
    OPERATOR: Audience.CLUSTER_ADMINS,
}
"""Every caller of the test, and the most that it may see."""


class Cluster:
    def __init__(self, scratch: Path, issuer: Issuer, stack: ExitStack) -> None:
        self.scratch = scratch
        self.canaries = Canaries()
        self._issuer = issuer
        self._stack = stack
        self._credentials: dict[Caller, str] = {}
        self._channels: dict[tuple[Caller, str], grpc.Channel] = {}

        # Failures open the circuit breaker of their origin, so each purpose has its own.
        self.webhook = stack.enter_context(outside())
        self.broken_webhook = stack.enter_context(outside())
        self.banned_webhook = stack.enter_context(outside())
        self.endpoint = stack.enter_context(outside())
        self.broken_endpoint = stack.enter_context(outside())

        self.site = Site(scratch, 3, *self._flags())
        self._write_settings(self.webhook, self.broken_webhook, self.banned_webhook)
        for node in self.site.nodes:
            node._command += ["--audit-log", str(self._audit_log(node))]
            node._command[node._command.index("--log-level") + 1] = "debug"

    def _flags(self) -> list[object]:
        key_set = self.scratch / "keys.json"
        self._issuer.publish(key_set)
        flags = ["--jwt-key-source", f"file://{key_set}", "--jwt-audience", "mainstay"]
        flags += ["--audit-level", "all", "--dynamic-config-file", self.scratch / "dynamic.yaml"]

        for flag, server in [("--nexus-credentials", self.endpoint), ("--nexus-callback-credentials", self.webhook)]:
            file = self.scratch / flag.lstrip("-")
            file.write_text(self.canaries.new(flag, Audience.NO_CALLER))
            flags += [flag, f"{server.origin}={file}"]

        completion_route = f"{self.webhook.origin}/nexus/callback"
        return [*flags, "--dynamic-config-value", f'component.nexusoperations.callback.endpoint.template="{completion_route}"']

    def _write_settings(self, *webhooks: Outside) -> None:
        allowlist = [{"Pattern": webhook.address, "AllowInsecure": True} for webhook in webhooks]
        settings = {**SETTINGS, "callback.allowedAddresses": allowlist}
        lines = [f"{name}:\n  - value: {json.dumps(value)}\n" for name, value in settings.items()]

        # A node must never read half of the file.
        draft = self.scratch / "dynamic.draft"
        draft.write_text("".join(lines))
        draft.replace(self.scratch / "dynamic.yaml")

    def ban_webhook(self) -> None:
        """Takes `banned_webhook` off the callback allowlist. The nodes follow soon."""
        self._write_settings(self.webhook, self.broken_webhook)
        self.site.reload()

    def _audit_log(self, node: Node) -> Path:
        return self.scratch / f"{node.name}.audit"

    def set_up(self) -> None:
        """Registers the namespaces, and makes the credentials of all callers."""
        self._issue(OPERATOR)
        self.site.first.command("auth", "enforce")
        operator = self.wire(OPERATOR)
        for namespace in (BILLING, SHOP):
            operator.quiet("RegisterNamespace", namespace=namespace, workflow_execution_retention_period=DAY_S)

        for caller in [*OTHER_TEAM, *READERS, *INSIDERS]:
            self._issue(caller)

        # A denial only counts from a node that knows the caller and enforces authentication.
        for node in self.site.nodes:
            until(lambda node=node: node.way.get(node.http, "/api/v1/namespaces")[0], lambda status: status == 401)
            for caller in CLEARANCE:
                wire = self.wire(caller, node=node)
                until(lambda wire=wire: wire.quiet("GetClusterInfo"), succeeds, ignoring=WireError)

    def _issue(self, caller: Caller) -> None:
        if caller.kind == "key":
            credential = self.site.key(str(caller), *caller.grants)
        else:
            credential = self._issuer.token(str(caller), *self._permissions(caller), for_s=RUN_TIMEOUT_S)
        self._credentials[caller] = credential

        # A key begins with its public id and a JWT with its claims. Both have the secret part near their end.
        self.canaries.add(f"credential of {caller}", Audience.NO_CALLER, credential[-36:-12])

    @staticmethod
    def _permissions(caller: Caller) -> list[str]:
        """Temporal's claims call the cluster `temporal-system`."""
        return [grant.replace("cluster:", "temporal-system:") for grant in caller.grants]

    def way(self, caller: Caller, node: Node | None = None) -> Way:
        return replace((node or self.site.first).way, key=self._credentials[caller])

    def channel(self, caller: Caller, node: Node | None = None) -> grpc.Channel:
        """A connection that sends the caller's credentials with every call."""
        way = self.way(caller, node)
        if (caller, way.address) not in self._channels:
            tls = grpc.ssl_channel_credentials(way.ca.read_bytes())
            credentials = grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(way.key))
            self._channels[caller, way.address] = self._stack.enter_context(grpc.secure_channel(way.address, credentials))
        return self._channels[caller, way.address]

    def wire(self, caller: Caller, namespace: str = BILLING, node: Node | None = None) -> Wire:
        return Wire(self.channel(caller, node), namespace, timeout_s=RUN_TIMEOUT_S)

    def diagnostics(self) -> dict[str, bytes]:
        """What operators pass around, by name: each node's log, audit log, metrics and doctor bundle."""
        texts = {}
        for node in self.site.nodes:
            status, metrics = self.way(OPERATOR, node).get(node.metrics, "/metrics")
            assert status == 200, metrics
            texts[f"metrics of {node.name}"] = metrics.encode()

            texts[f"bundle of {node.name}"] = self._bundle("--data-dir", node.data)
            texts[f"log of {node.name}"] = node.log.read_bytes()
            texts[f"audit log of {node.name}"] = self._audit_log(node).read_bytes()

        texts["bundle of a client"] = self._bundle(environment=self.way(OPERATOR).environment())
        return texts

    def _bundle(self, *flags: object, environment: dict[str, str] | None = None) -> bytes:
        """What `doctor` prints, and all files of its bundle. Its exit code says whether it has remarks, so it is ignored."""
        file = self.scratch / "bundle.tar.gz"
        ended = mainstay("doctor", "--bundle", file, *flags, environment=environment)
        with tarfile.open(file) as bundle:
            files = [bundle.extractfile(member).read() for member in bundle if member.isfile()]
        file.unlink()
        return b"\n".join([ended.stdout.encode(), ended.stderr.encode(), *files])


@contextmanager
def running_cluster(scratch: Path, issuer: Issuer) -> Iterator[Cluster]:
    with ExitStack() as stack:
        cluster = Cluster(scratch, issuer, stack)
        stack.enter_context(cluster.site)
        cluster.set_up()
        yield cluster
