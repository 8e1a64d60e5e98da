"""A source and a target that tests share, each with a namespace of its own."""

import uuid
from collections.abc import Iterator

import grpc
import pytest
from clusters import SETTINGS_FLAGS, Command, importing_temporal, source_of
from grpc_relay import Relay
from plain_client import PlainClient
from support import Server, succeeds, until
from way_back import destination, ends  # noqa: F401


@pytest.fixture(scope="session")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with source_of("1.32", tmp_path_factory.mktemp("source")) as server:
        yield server


@pytest.fixture(scope="session")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(*SETTINGS_FLAGS, log=tmp_path_factory.mktemp("target") / "log") as server:
        yield server


@pytest.fixture(scope="session")
def importer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A real Temporal for the way back."""
    with importing_temporal("1.32", tmp_path_factory.mktemp("importer")) as server:
        yield server


@pytest.fixture
def relay(source: Server) -> Iterator[Relay]:
    """Stands before the source. A file whose commands are to go through it has a `migrate` of its own."""
    with Relay(source) as relay:
        yield relay


@pytest.fixture
def old(source: Server) -> PlainClient:
    client = PlainClient(source, str(uuid.uuid4()))
    client.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 172_800}, description="ours", data={"team": "a"})
    until(lambda: client.count("Any"), succeeds, ignoring=grpc.RpcError)
    return client


@pytest.fixture
def new(old: PlainClient, target: Server) -> PlainClient:
    return PlainClient(target, old.namespace)


@pytest.fixture
def migrate(old: PlainClient, source: Server, target: Server) -> Command:
    return Command(source.address, target.address, "-n", old.namespace)
