"""A `mainstay standby follow` process."""

import json
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from support import Server, binary, until
from test_backups import mainstay


class Standby(Server):
    """Its port serves metrics."""

    def __init__(self, place: object, directory: Path, *flags: object) -> None:
        super().__init__(log=directory.with_suffix(".log"))
        self.directory = directory
        self._command = [binary(), *map(str, ("standby", "follow", place, "--data-dir", directory, "--metrics-address", self.address, *flags))]

    def await_ready(self, within_s: float = 60) -> None:
        def is_loaded() -> bool:
            assert self.process.poll() is None, self._tail()
            return self.status().get("restore_point")
        until(is_loaded, within_s=within_s)

    def status(self) -> dict:
        return json.loads(mainstay("standby", "status", "-o", "json", "--data-dir", self.directory).stdout or "{}")

    def await_point_after(self, time: datetime) -> None:
        until(self.status, lambda status: datetime.fromisoformat(status["restore_point"]) > time)

    def await_problem(self, text: str) -> None:
        until(self.status, lambda status: text in status["problem"])

    def promote(self, *flags: object) -> subprocess.CompletedProcess:
        if self.process:
            self.stop()
        return mainstay("standby", "promote", "--data-dir", self.directory, *flags, within_s=300)


def now() -> datetime:
    return datetime.now(UTC)
