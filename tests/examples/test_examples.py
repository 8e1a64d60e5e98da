"""Types the lines of examples/README.md on a fresh server, and compares what they print with what stands there."""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import Server, binary, building

EXAMPLES = Path(__file__).parents[2] / "examples"
README = (EXAMPLES / "README.md").read_text()
ROWS = [row.split("|")[3] for row in README.splitlines() if row.count("|") == 4]
OUTPUTS = [re.findall("`([^`]+)`", row) for row in ROWS if "`" in row]
"""What each program prints, by the table there."""

COMMANDS = {heading: block.strip().splitlines() for heading, block in re.findall(r"^## (\w+)\n.*?```\n(.*?)```", README, re.M | re.S)}
"""The lines of each language."""

RUNS_WITHIN_S = 120

SDK_LOG = re.compile(r"^\d{4}/\d\d/\d\d [\d:]+ (DEBUG|INFO|WARN|ERROR) .*$", re.M)
"""Go's SDK logs to the standard output."""

PREPARATIONS = {"typescript": ["npm", "install", "--no-audit", "--no-fund"], "rust": ["cargo", "build"]}


def test_every_language_has_every_program() -> None:
    folders = {path.name for path in EXAMPLES.iterdir() if path.is_dir()}
    assert folders == {*COMMANDS, "php", "dotnet"}
    assert len(OUTPUTS) == 8
    assert all(len(lines) == {"python": 8, "go": 7}.get(language, 6) for language, lines in COMMANDS.items())


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    scratch = tmp_path_factory.mktemp("examples")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    # What is set for the server's own build is not for others.
    own = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO", "RUST", "TEMPORAL_"))}
    with Server(log=scratch / "server.log") as server:
        yield {**own, "MAINSTAY_BIN": binary(), "TEMPORAL_ADDRESS": server.address, "CARGO_TARGET_DIR": str(cache / "mainstay" / "examples")}


@pytest.fixture(scope="module")
def folder(request: pytest.FixtureRequest, environment: dict[str, str]) -> Path:
    """The folder of a language, where its lines are typed; all that they need is there."""
    language = request.param
    tool = COMMANDS[language][0].split()[0]
    if not shutil.which(tool):
        pytest.skip(f"there is no `{tool}` here")
    if preparation := PREPARATIONS.get(language):
        building.build(*preparation, inside=EXAMPLES / language, env=environment)
    return EXAMPLES / language


CASES = [(language, number) for language, lines in COMMANDS.items() for number in range(len(lines))]


@pytest.mark.parametrize(("folder", "number"), CASES, indirect=["folder"], ids=[f"{language}-{number}" for language, number in CASES])
def test_a_program_prints_what_the_readme_says(folder: Path, number: int, environment: dict[str, str]) -> None:
    line = COMMANDS[folder.name][number]
    ended = subprocess.run(line.split(), cwd=folder, env=environment, capture_output=True, text=True, timeout=RUNS_WITHIN_S)
    printed = SDK_LOG.sub("", re.sub(r"\x1b\[\d*m", "", ended.stdout)).split("\n")
    told = f"{line} ended with {ended.returncode}: {ended.stdout}{ended.stderr}"
    assert [without_time(text) for text in printed if text] == [without_time(text) for text in OUTPUTS[number]], told
    # Threads of Temporal's Python SDK may crash an interpreter that ends while they still work (temporalio/sdk-python, issue 300).
    crashes = {-signal.SIGABRT, -signal.SIGSEGV} if folder.name == "python" else set()
    assert ended.returncode in {0, *crashes}, told


def without_time(text: str) -> str:
    return re.sub(r"\d\d:\d\d:\d\d", "TIME", text)
