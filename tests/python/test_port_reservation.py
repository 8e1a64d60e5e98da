"""Suites that run side by side are never given the same port."""

import subprocess
import sys
from pathlib import Path

from support import free_port, ports

ONLY_THIS_PORT = "import sys; from support import ports; ports.PORTS = range(int(sys.argv[1]), int(sys.argv[1]) + 1); ports.free_port()"


def test_a_reserved_port_is_not_given_to_another_process() -> None:
    first = free_port([0, 100])
    for port in first, first + 100:
        other = subprocess.run([sys.executable, "-c", ONLY_THIS_PORT, str(port)], cwd=Path(ports.__file__).parents[1],
                               capture_output=True, text=True, check=False)
        assert "no port is left" in other.stderr, other
