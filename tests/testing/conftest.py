"""A server that holds the workflows to replay and to fork, and the programs of each SDK."""

from collections.abc import Iterator

import pytest
from programs import Programs
from support import Server
from support.server import KEEPS_CONNECTIONS


@pytest.fixture(scope="session")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    return Programs(tmp_path_factory.mktemp("programs"))


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(*KEEPS_CONNECTIONS, "--namespace", "forks", log=tmp_path_factory.mktemp("source") / "server.log") as server:
        yield server
