"""Ports for servers that tests start, reserved so that suites can run side by side.

A port that the system hands out for port 0 may become a client's before the server binds it, or between two lives of the
server. So ports come from below the ephemeral range, and each is reserved by a lock on one byte of a file that all test
processes share. The system releases the locks when the process ends, however it ends.
"""

import fcntl
import functools
import os
import random
import socket
import threading
from collections.abc import Iterable
from pathlib import Path

PORTS = range(28_000, 32_000)
"""Tests in Go, TypeScript and Rust have ranges of their own below; docs/internals/testing.md lists them."""

_reserved: set[int] = set()
"""The system grants a process a lock that it has already."""
_choosing = threading.Lock()


def free_port(offsets: Iterable[int] = (0,)) -> int:
    """A port that nobody listens on and no other test is given while this process lives; so are those at these offsets from it."""
    offsets = list(offsets)
    candidates = list(PORTS[:len(PORTS) - max(offsets)])
    # Not the module's generator, which tests may seed.
    random.Random().shuffle(candidates)
    with _choosing:
        for first in candidates:
            if all(_reserve(first + offset) for offset in offsets):
                return first
    raise RuntimeError(f"no port is left in {PORTS}")


def dev_cluster_port(nodes: int = 3) -> int:
    """The `--port` of `mainstay cluster dev`, which derives the ports for peers, metrics and the web interface from it."""
    return free_port(above + node for above in (0, 100, 300, 1000) for node in range(nodes))


@functools.cache
def _lock_file() -> int:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay"
    cache.mkdir(parents=True, exist_ok=True)
    return os.open(cache / "ports.lock", os.O_RDWR | os.O_CREAT, 0o666)


def _reserve(port: int) -> bool:
    if port in _reserved:
        return False
    locks = _lock_file()
    try:
        fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        _reserved.add(port)
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True
