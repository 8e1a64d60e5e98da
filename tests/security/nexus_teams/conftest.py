"""One node for all tests of Nexus between teams. Each test has mock servers of its own, since endpoints open and close whole origins."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from mock_server import MockServer
from teams import Teams

ALLOWLISTED_MOCKS = 8


@pytest.fixture(scope="session")
def open_mocks() -> Iterator[ExitStack]:
    """Mocks keep their ports while the node runs: its endpoints and its retried callbacks still name them."""
    with ExitStack() as mocks:
        yield mocks


@pytest.fixture(scope="session")
def unused_allowlisted_mocks(open_mocks: ExitStack) -> list[MockServer]:
    """They listen before the node starts, so that its allowlist can name their ports."""
    return [open_mocks.enter_context(MockServer()) for _ in range(ALLOWLISTED_MOCKS)]


@pytest.fixture(scope="session")
def teams(tmp_path_factory: pytest.TempPathFactory, unused_allowlisted_mocks: list[MockServer]) -> Iterator[Teams]:
    allowlist = [{"Pattern": mock.address, "AllowInsecure": True} for mock in unused_allowlisted_mocks]
    settings = {"callback.allowedAddresses": allowlist, "history.enableUpdateCallbacks": True}
    with Teams(tmp_path_factory.mktemp("teams"), settings).running() as running:
        yield running


@pytest.fixture
def mock(open_mocks: ExitStack) -> MockServer:
    """Only an endpoint opens its origin to callbacks."""
    return open_mocks.enter_context(MockServer())


@pytest.fixture
def allowlisted_mock(teams: Teams, unused_allowlisted_mocks: list[MockServer]) -> MockServer:
    """`callback.allowedAddresses` matches its origin."""
    assert unused_allowlisted_mocks, "raise ALLOWLISTED_MOCKS"
    return unused_allowlisted_mocks.pop()
