"""The examples of all languages are correct code: `mainstay test` raises no alarm about them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from programs import JAVA, TESTS, Programs, build, environment, java_libraries
from support import Server
from support.long_suite import long
from test_chaos import passes

EXAMPLES = TESTS.parent / "examples"
FILES = {
    "python": "python/*.py",
    "go": "go/*/main.go",
    "typescript": "typescript/src/*/main.ts",
    "java": "java/src/main/java/examples/*.java",
    "rust": "rust/src/bin/*.rs",
}
CASES = [
    (language, path.parent.name if path.stem == "main" else path.stem)
    for language, pattern in FILES.items()
    for path in sorted(EXAMPLES.glob(pattern))
    # Neither has a workflow.
    if path.name not in {"Server.java", "job_queue.py"}
]
# Compiled programs mostly wait; the others need the CPU to start.
JOBS = {"python": 8, "go": 25, "typescript": 6, "java": 6, "rust": 25}


def python(name: str, _: Path) -> list[str]:
    # Threads of the SDK may crash an interpreter that ends while they still work (temporalio/sdk-python, issue 300).
    run = "import os, runpy, sys; runpy.run_path(sys.argv[1], run_name='__main__'); os._exit(0)"
    return [sys.executable, "-u", "-c", run, str(EXAMPLES / "python" / f"{name}.py")]


def go(name: str, scratch: Path) -> list[str]:
    return Programs(scratch).go(name, EXAMPLES / "go")


def typescript(name: str, scratch: Path) -> list[str]:
    folder = EXAMPLES / "typescript"
    build("npm", "install", "--no-audit", "--no-fund", inside=folder)
    for project in (folder, TESTS / "typescript"):
        build(folder / "node_modules/.bin/tsc", inside=project)
    # Bundling takes several times as long as a run.
    node = ["env", f"WORKFLOW_BUNDLE={scratch / 'bundle.js'}", "node", "--require", str(TESTS / "typescript/build/bundle-once.js")]
    return [*node, str(folder / "build" / name / "main.js")]


def java(name: str, scratch: Path) -> list[str]:
    libraries = java_libraries(EXAMPLES / "java", scratch)
    # Loading classes takes twice as long as a run, unless they are in an archive. That is made of JAR files only.
    build("jar", "cf", scratch / "examples.jar", ".", inside=EXAMPLES / "java/target/classes")
    program, archive = ["-cp", f"{scratch / 'examples.jar'}:{libraries}", f"examples.{name}"], scratch / "classes.jsa"
    with Server() as server:
        first = [*JAVA, f"-XX:ArchiveClassesAtExit={archive}", *program]
        subprocess.run(first, env=environment(TEMPORAL_ADDRESS=server.address), stdout=subprocess.DEVNULL, check=True, timeout=120)
    return [*JAVA, f"-XX:SharedArchiveFile={archive}", *program]


def rust(name: str, _: Path) -> list[str]:
    target = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay" / "examples"
    # What is set for the server's own build is not for others.
    unset = [word for variable in os.environ if variable.startswith(("CARGO", "RUST")) for word in ("-u", variable)]
    build("env", *unset, f"CARGO_TARGET_DIR={target}", "cargo", "build", inside=EXAMPLES / "rust")
    return [str(target / "debug" / name)]


@long
@pytest.mark.parametrize(("language", "example"), CASES)
def test_an_example_passes(tmp_path_factory: pytest.TempPathFactory, tmp_path: Path, language: str, example: str) -> None:
    prepare = {"python": python, "go": go, "typescript": typescript, "java": java, "rust": rust}[language]
    passes(prepare(example, tmp_path_factory.mktemp("built")), tmp_path, jobs=JOBS[language])
