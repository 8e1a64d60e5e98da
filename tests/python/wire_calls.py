"""The raw gRPC client of the conformance suite, for tests that assert where no transcript fits."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import grpc
from support import Server

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "conformance"))

from conformance import commands, states
from conformance.deployments import Deployment
from conformance.wire import Run, Wire, WireError

__all__ = ["WITHIN_S", "Deployment", "Run", "Wire", "WireError", "commands", "states", "wire_to"]

WITHIN_S = 30


@contextmanager
def wire_to(server: Server) -> Iterator[Wire]:
    """Workflows that still run when the block ends are terminated."""
    with grpc.insecure_channel(server.address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        wire = Wire(channel, "default", timeout_s=10 * WITHIN_S)
        try:
            yield wire
        finally:
            wire.finish()
