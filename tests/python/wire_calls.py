"""The raw gRPC client of the conformance suite, for tests that assert where no transcript fits."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import grpc
from support import Server

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "conformance"))

from conformance import commands, states
from conformance.deployments import Deployment
from conformance.wire import Run, Wire, WireError

__all__ = ["WITHIN_S", "Deployment", "Run", "Wire", "WireError", "commands", "states", "until", "wire_to"]

WITHIN_S = 30
Found = TypeVar("Found")


@contextmanager
def wire_to(server: Server) -> Iterator[Wire]:
    """Workflows that still run when the block ends are terminated."""
    with grpc.insecure_channel(server.address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        wire = Wire(channel, "default", timeout_s=10 * WITHIN_S)
        try:
            yield wire
        finally:
            wire.finish()


def until(look: Callable[[], Found], what: str, within_s: float = WITHIN_S) -> Found:
    """Repeats `look` until it returns something true, and returns that."""
    end = time.monotonic() + within_s
    while not (found := look()):
        assert time.monotonic() < end, f"not within {within_s} s: {what}"
        time.sleep(0.1)
    return found
