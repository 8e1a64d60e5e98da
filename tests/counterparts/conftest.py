"""The same assertions on Mainstay and on Temporal, so that the expected values are Temporal's."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache

import pytest
from servers import Counterpart, running
from support.long_suite import long
from wire_calls import Wire, wire_to


@pytest.fixture(scope="session")
def server_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Counterpart]]:
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(running(kind, tmp_path_factory.mktemp(kind), {})))


@pytest.fixture(params=["mainstay", pytest.param("temporal", marks=long)])
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def w(kind: str, server_of: Callable[[str], Counterpart]) -> Iterator[Wire]:
    with wire_to(server_of(kind)) as wire:
        wire.http_address = server_of(kind).http_address
        yield wire
