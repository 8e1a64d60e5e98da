"""Temporal's own web server, which serves its web UI. `tests/webserver` builds it."""

import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from support import building, free_port, until

READY_WITHIN_S = 30.0


@contextmanager
def web_server(scratch: Path, environment: dict[str, str]) -> Iterator[int]:
    """Yields its port. `environment` names the server as it does for an SDK, such as by TEMPORAL_ADDRESS."""
    if not shutil.which("go"):
        pytest.skip("there is no Go here to build it")
    program = scratch / "webserver"
    building.build("go", "build", "-o", program, ".", inside=Path(__file__).resolve().parents[1] / "webserver")

    port = free_port()

    def is_ready() -> bool:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/healthz", timeout=20) as answer:
            return answer.status == 200

    # It ends with its input, which the end of this block closes.
    with subprocess.Popen([program, str(port)], env=environment, stdin=subprocess.PIPE):
        until(is_ready, within_s=READY_WITHIN_S, ignoring=urllib.error.URLError)
        yield port
