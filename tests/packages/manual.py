"""The command blocks of the manual's pages, and a terminal on a test machine to type them into."""

import os
import shlex
import shutil
import sys
from pathlib import Path

from machine import WITHIN_S, Machine
from support import pages, server, until

# The test machines have no sudo, and commands run as root.
PRELUDE = 'set -e; sudo() { "$@"; }; cd /root; '


class Page(pages.Page):
    def block(self, heading: str, instead: dict[str, str] | None = None) -> list[str]:
        """The commands of the next block under a heading, each on one line."""
        return [line.strip() for line in self.take(heading, instead).replace("\\\n", " ").splitlines()]


class Terminal:
    """Remembers what was exported."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self._exports = ""

    def install_programs(self) -> None:
        """`mainstay` without its service, and Temporal's CLI."""
        for name, program in [("mainstay", server.binary()), ("temporal", Path(sys.executable).with_name("temporal"))]:
            shutil.copy(program, self.machine.root.path / "usr/local/bin" / name)

    def type(self, *commands: str, check: bool = True) -> str:
        """What the commands print. Each must succeed."""
        printed = ""
        for command in commands:
            if command.startswith("export "):
                self._exports += command + "; "
            printed += self.machine.run("bash", "-c", PRELUDE + self._exports + command, check=check)
        return printed

    def repeat(self, command: str) -> None:
        """For a command that succeeds only after a while."""
        until(lambda: self.type(f"{{ {command}\n}} >/dev/null 2>&1 && echo done || sleep 1").strip(), lambda seen: seen == "done",
              what=command, within_s=WITHIN_S)

    def start(self, unit: str, command: str) -> None:
        """For a command that keeps running."""
        self.machine.start(f"--unit={unit}", "--working-directory=/root", "--setenv=HOME=/root", "/usr/bin/env", *shlex.split(command, comments=True))

    def await_output(self, unit: str, text: str) -> None:
        until(lambda: self.machine.run("journalctl", "--no-pager", f"--unit={unit}"), lambda seen: text in seen,
              what=f"{unit} prints {text}", within_s=WITHIN_S)

    def send(self, folder: str, to: Terminal, path: str) -> None:
        """Copies a folder of the home directory to another machine."""
        target = to.machine.root.path / os.path.relpath(path, "/")
        shutil.copytree(self.machine.root.path / "root" / folder, target)
