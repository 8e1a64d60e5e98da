"""The command blocks of the manual (docs/using), and a shell to type them into.

Every fence names a language:

    ```sh        commands; a test executes them
    ```console   commands after "$ ", each followed by what it prints ("…" stands for anything); a test executes them
    any other    not commands: output (`text`), a file or a diagram

Commands that no test can execute have their reason on the line before the fence, where readers of the rendered page do not see it:

    <!-- not run: needs Docker -->

A test takes the blocks from `with Page("name.md") as page:`, which fails unless it took them all, in the order of the page.
tests/python/test_pages.py fails for a fence without a language, and for a page with commands that no test opens in this way.
"""

import os
import re
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .server import binary
from .waiting import until

MANUAL = Path(__file__).resolve().parents[2] / "docs/using"
HEADING_OR_FENCE = re.compile(r"^#+ (?P<heading>[^\n]+)$|^(?: *<!-- not run: (?P<reason>[^\n]+) -->\n)? *```(?P<language>[^\n]*)\n(?P<text>.*?)^ *```$",
                              re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    place: str
    heading: str
    language: str
    text: str
    why_not_run: str | None

    @property
    def has_commands(self) -> bool:
        return self.language in ("sh", "console")


def blocks(name: str) -> Iterator[Block]:
    page, heading = (MANUAL / name).read_text(), ""
    for found in HEADING_OR_FENCE.finditer(page):
        if found["heading"]:
            heading = found["heading"]
        else:
            line = page.count("\n", 0, found.start("text"))
            yield Block(f"{name}:{line}", heading, found["language"], textwrap.dedent(found["text"]), found["reason"])


class Page:
    """Hands out each runnable block of one or more pages once. `instead` is what a reader would replace by a value of their own."""

    def __init__(self, *names: str, instead: Mapping[str, str] | None = None) -> None:
        self._blocks = [block for name in names for block in blocks(name)]
        self._instead = dict(instead or {})
        self._early: list[str] = []
        self.left = [block for block in self._blocks if block.has_commands and not block.why_not_run]

    def take(self, heading: str | None = None, instead: Mapping[str, str] | None = None) -> str:
        """The next block, or the next one under a heading."""
        block = next((block for block in self.left if heading in (None, block.heading)), None)
        assert block, f"no block is left under {heading or 'any heading'}"
        if block is not self.left[0]:
            self._early.append(block.place)
        self.left.remove(block)
        return self._replaced(block.text, instead)

    def __iter__(self) -> Iterator[str]:
        while self.left:
            yield self.take()

    def listing(self, heading: str, language: str) -> str:
        """The first block in this language under a heading."""
        return self._replaced(next(block.text for block in self._blocks if (block.heading, block.language) == (heading, language)), None)

    def _replaced(self, text: str, instead: Mapping[str, str] | None) -> str:
        """In one pass, longest first, so that no replacement is replaced again."""
        own = self._instead | dict(instead or {})
        examples = "|".join(map(re.escape, sorted(own, key=len, reverse=True)))
        return re.sub(examples, lambda found: own[found[0]], text) if own else text

    def __enter__(self) -> Page:
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        if failure is None:
            assert not self.left, f"not executed: {[block.place for block in self.left]}"
            assert not self._early, f"executed before a block that stands above: {self._early}"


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

    def start(self, command: str) -> None:
        """For a command that keeps running, which a reader gives a terminal of its own."""
        self.run(re.sub(r"\s+#.*", "", command).strip() + " &")

    def repeat(self, command: str) -> str:
        """For a command that succeeds only after a while."""
        return self.run(f"until {{ {command}\n}}; do sleep 0.3; done")

    def follow(self, console: str) -> None:
        """Types the commands of a `console` block, and expects the lines below each, in their order."""
        for command, shown in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", console, re.MULTILINE):
            printed = self.run(command)
            parts = (r"\s+".join(map(re.escape, part.split())) for part in shown.split("…"))
            assert re.search(".*".join(parts), printed, re.DOTALL), f"{command}\n{printed}"


@contextmanager
def shell(folder: Path, name: str = "shell", **variables: str) -> Iterator[Shell]:
    """With `mainstay` and `temporal` on its path. Its jobs end with it."""
    (programs := folder / f".{name}").mkdir()
    (programs / "mainstay").symlink_to(Path(binary()).resolve())
    # Tests own the files that the pages need root for.
    (programs / "sudo").write_text('#!/bin/sh\nexec "$@"\n')
    (programs / "sudo").chmod(0o755)
    (programs / ".curlrc").write_text("silent\nshow-error\nfail-with-body\n")
    variables = {"CURL_HOME": str(programs), "TMPDIR": str(programs)} | variables
    variables = os.environ | {"PATH": f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(folder)} | variables
    with (programs / "log").open("ab") as log, subprocess.Popen(["bash", "-eu"], cwd=folder, env=variables, stdin=subprocess.PIPE, stdout=log,
                                                                stderr=log, text=True, start_new_session=True) as process:
        try:
            yield Shell(process, programs / "log")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
