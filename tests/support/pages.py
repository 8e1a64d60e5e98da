"""Runs the command blocks of the manual."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .server import binary
from .waiting import until

MANUAL = Path(__file__).resolve().parents[2] / "docs/using"


def blocks(page: str) -> list[str]:
    return re.findall(r"^```sh\n(.*?)^```$", (MANUAL / page).read_text(), re.DOTALL | re.MULTILINE)


class Shell:
    """Keeps its variables and jobs between commands."""

    def __init__(self, process: subprocess.Popen, log: Path) -> None:
        self._process, self._log = process, log

    def run(self, commands: str, within_s: float = 120) -> str:
        """Returns what was printed meanwhile."""
        begun, end = self._log.stat().st_size, "end of the commands: "
        self._process.stdin.write(f"{{\n{commands}\n}} </dev/null\necho {end}$?\n")
        self._process.stdin.flush()

        def printed() -> str:
            return self._log.read_bytes()[begun:].decode(errors="replace")
        until(printed, lambda text: end in text or self._process.poll() is not None, within_s=within_s)
        assert f"{end}0" in printed(), f"{commands}\n{printed()}"
        return printed().split(end)[0]


@contextmanager
def shell(folder: Path, name: str = "shell", **variables: str) -> Iterator[Shell]:
    """With `mainstay` and `temporal` on its path. Its jobs end with it."""
    (programs := folder / f".{name}").mkdir()
    (programs / "mainstay").symlink_to(Path(binary()).resolve())
    variables = os.environ | {"PATH": f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(folder)} | variables
    with (programs / "log").open("ab") as log, subprocess.Popen(["bash", "-eu"], cwd=folder, env=variables, stdin=subprocess.PIPE, stdout=log,
                                                                stderr=log, text=True, start_new_session=True) as process:
        try:
            yield Shell(process, programs / "log")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
