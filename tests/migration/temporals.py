"""Temporal's own server, which no registry has as a program.

MAINSTAY_TEMPORAL_SERVERS names a folder with `VERSION/temporal-server` and `VERSION/schema`, both from that tag of Temporal. A test that asks for a
version that is not there is skipped. Such tests are marked `long`.

    with self_built("1.28", tmp_path, store="postgres", settings={"frontend.enableBatcher": False}, can_import=True) as server:
        client = register(server, "shop")
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Literal

import grpc
import pytest
from plain_client import PlainClient
from support import Server, free_port, succeeds, until
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, OperatorServiceStub

VARIABLE = "MAINSTAY_TEMPORAL_SERVERS"
SERVICES = ("frontend", "history", "matching", "worker")
START_TIMEOUT_S = 180
QUIET_SETTINGS = {
    # The version check would call the internet.
    "frontend.enableServerVersionCheck": False,
    "frontend.keepAliveMaxConnectionAge": "1h",
    "worker.taskQueueScannerEnabled": False,
    "worker.historyScannerEnabled": False,
    "worker.executionsScannerEnabled": False,
}
"""All other settings have Temporal's defaults."""

Store = Literal["memory", "sqlite", "postgres"]


@contextmanager
def self_built(version: str, folder: Path, *, store: Store = "memory", settings: Mapping[str, object] | None = None,
               can_import: bool = False) -> Iterator[Temporal]:
    """`version` may lack its patch number. `can_import` is `clusterMetadata.enableGlobalNamespace`. The server has no namespace yet."""
    build = _find_build(version)
    home = Path(tempfile.mkdtemp(prefix=f"temporal-{build.name}-", dir=folder))

    with ExitStack() as stack:
        if store == "postgres":
            stores = stack.enter_context(_postgres(build / "schema/postgresql/v12", home / "postgres.log"))
        else:
            attributes = {"mode": "memory"} if store == "memory" else {"setup": "true", "journal_mode": "wal", "synchronous": "off"}
            sqlite = {"pluginName": "sqlite", "databaseName": str(home / "temporal.db"), "connectAddr": "localhost", "connectProtocol": "tcp",
                      "connectAttributes": attributes | {"cache": "private"}, "maxConns": 1, "maxIdleConns": 1}
            stores = {"temporal": sqlite, "visibility": sqlite}

        server = Temporal(build, home, stores, settings or {}, can_import)
        stack.callback(server.kill)
        yield server.start()


def register(server: Server, namespace: str, **fields: object) -> PlainClient:
    """Creates a namespace, and waits until every service of Temporal knows it."""
    client = PlainClient(server, namespace)
    client.call("RegisterNamespace", **{"workflow_execution_retention_period": {"seconds": 172_800}} | fields)
    until(lambda: client.count("Any"), succeeds, ignoring=grpc.RpcError)
    until(lambda: client.call("DescribeTaskQueue", task_queue={"name": "nobody"}), succeeds, ignoring=grpc.RpcError)

    def history_service_error() -> str:
        with pytest.raises(grpc.RpcError) as refusal:
            client.call("DescribeWorkflowExecution", execution={"workflow_id": "no such workflow"})
        return refusal.value.details()

    until(history_service_error, lambda text: "workflow" in text.lower())
    return client


def add_keyword(client: PlainClient, server: Server, name: str) -> None:
    """Creates a search attribute, and waits until Temporal's cache has it."""
    with grpc.insecure_channel(server.address) as channel:
        request = AddSearchAttributesRequest(namespace=client.namespace, search_attributes={name: "INDEXED_VALUE_TYPE_KEYWORD"})
        OperatorServiceStub(channel).AddSearchAttributes(request, timeout=60)
    until(lambda: client.call("CountWorkflowExecutions", query=f"{name} = 'a'"), succeeds, ignoring=grpc.RpcError)


class Temporal(Server):
    """`kill` and `start` restart it. Its `settings` and `can_import` may be changed in between."""

    def __init__(self, build: Path, home: Path, stores: dict[str, dict], settings: Mapping[str, object], can_import: bool) -> None:
        super().__init__(log=home / "log")
        self.version = build.name
        self.settings = dict(settings)
        self.can_import = can_import

        self._home, self._stores = home, stores
        self._listeners = {name: {"grpcPort": free_port(), "membershipPort": free_port(), "bindOnLocalHost": True} for name in SERVICES}
        self._listeners["frontend"] |= {"grpcPort": self.port, "httpPort": free_port()}
        self._command = [str(build / "temporal-server"), "--root", str(home), "--config", ".", "--env", "test", "--allow-no-auth", "start",
                         *(f"--service={name}" for name in SERVICES)]

    def start(self, within_s: float = START_TIMEOUT_S) -> Temporal:
        # JSON is YAML.
        dynamic = {key: [{"value": value}] for key, value in (QUIET_SETTINGS | self.settings).items()}
        (self._home / "dynamic.yaml").write_text(json.dumps(dynamic, indent=1))
        (self._home / "test.yaml").write_text(json.dumps(self._configuration(), indent=1))
        super().start(within_s)

        # The port answers before the services have found each other.
        system = PlainClient(self, "temporal-system")
        until(lambda: system.call("DescribeTaskQueue", task_queue={"name": "nobody"}), succeeds, ignoring=grpc.RpcError, within_s=within_s)
        return self

    def _configuration(self) -> dict:
        cluster = {"enabled": True, "initialFailoverVersion": 1, "rpcName": "frontend", "rpcAddress": self.address}
        return {
            "log": {"stdout": True, "level": "warn"},
            "persistence": {"defaultStore": "temporal", "visibilityStore": "visibility", "numHistoryShards": 4 if self._is_on_postgres() else 1,
                            "datastores": {name: {"sql": store} for name, store in self._stores.items()}},
            "global": {"membership": {"maxJoinDuration": "30s", "broadcastAddress": "127.0.0.1"}},
            "services": {name: {"rpc": listener} for name, listener in self._listeners.items()},
            "clusterMetadata": {"enableGlobalNamespace": self.can_import, "failoverVersionIncrement": 10, "masterClusterName": "active",
                                "currentClusterName": "active", "clusterInformation": {"active": cluster}},
            "dcRedirectionPolicy": {"policy": "noop"},
            "dynamicConfigClient": {"filepath": str(self._home / "dynamic.yaml"), "pollInterval": "60s"},
        }

    def _is_on_postgres(self) -> bool:
        return self._stores["temporal"]["pluginName"] != "sqlite"


def _find_build(version: str) -> Path:
    folder = os.environ.get(VARIABLE)
    programs = [program for pattern in (version, f"{version}.*") for program in Path(folder).glob(f"{pattern}/temporal-server")] if folder else []
    if not programs:
        pytest.skip(f"needs a self-built Temporal {version}: {VARIABLE} names no folder with {version}*/temporal-server")
    return max((program.parent.resolve() for program in programs), key=_version_number)


def _version_number(folder: Path) -> list[int]:
    return [int(part) for part in folder.name.removeprefix("v").split(".")]


@contextmanager
def _postgres(schemas: Path, log: Path) -> Iterator[dict[str, dict]]:
    """Runs a Postgres with Temporal's two databases, and gives their configuration."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if not initdb:
        pytest.skip("needs Postgres (Debian and Ubuntu: postgresql)")
    programs = Path(initdb).resolve().parent
    port = free_port()

    def psql(database: str, *commands: str) -> None:
        subprocess.run([programs / "psql", "-qX", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", str(port), "-U", "temporal", database, *commands],
                       check=True, capture_output=True, timeout=START_TIMEOUT_S)

    # Postgres refuses to run as root, and another user cannot enter the test's folder.
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory(prefix="postgres-") as data, log.open("ab") as output:
        if user:
            shutil.chown(data, user)
        as_user = {"user": user, "cwd": data, "stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        subprocess.run([initdb, "-D", data, "-U", "temporal", "-A", "trust", "--locale=C.utf8", "--no-sync"], check=True, timeout=START_TIMEOUT_S, **as_user)

        with subprocess.Popen([programs / "postgres", "-D", data, "-h", "127.0.0.1", "-p", str(port), "-k", "", "-F"], **as_user) as process:
            try:
                until(lambda: psql("postgres", "-c", "SELECT 1"), succeeds, ignoring=subprocess.CalledProcessError)
                for name in ("temporal", "visibility"):
                    psql("postgres", "-c", f"CREATE DATABASE {name}")
                    psql(name, "-f", str(schemas / name / "schema.sql"), "-c", _version_table(name, schemas / name))

                yield {name: {"pluginName": "postgres12", "databaseName": name, "connectAddr": f"127.0.0.1:{port}", "connectProtocol": "tcp",
                              "user": "temporal", "password": "unused", "maxConns": 8, "maxIdleConns": 8} for name in ("temporal", "visibility")}
            finally:
                # This is Postgres's immediate shutdown. Unlike SIGKILL it also ends the server's other processes.
                process.send_signal(signal.SIGQUIT)


def _version_table(database: str, schema: Path) -> str:
    """Temporal does not start without this record of the schema's version."""
    version = max((schema / "versioned").iterdir(), key=_version_number).name.removeprefix("v")
    return f"""CREATE TABLE schema_version AS SELECT 0 AS version_partition, '{database}'::text AS db_name, '{version}'::text AS curr_version"""
