"""Builds the programs that tests run."""

import subprocess
from pathlib import Path

WITHIN_S = 3_000
"""Only for a build that hangs. With an empty cache and beside other suites, even a Go worker can take over ten minutes."""


def build(*words: object, inside: Path, env: dict[str, str] | None = None) -> None:
    subprocess.run(list(map(str, words)), cwd=inside, env=env, check=True, timeout=WITHIN_S)
