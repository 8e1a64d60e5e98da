"""Runs `mainstay`, and builds the programs that it is given to test."""

import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support import binary, building

TESTS = Path(__file__).resolve().parents[1]
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
"""Tuned for short runs."""


def environment(**more: str) -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("TEMPORAL_")} | {"MAINSTAY_BIN": binary()} | more


def mainstay(*words: object, cwd: Path | None = None, within_s: float = 300, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [binary(), *map(str, words)]
    with subprocess.Popen(command, cwd=cwd, env=environment(**variables), stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            out, err = process.communicate(timeout=within_s)
        finally:
            # Unlike SIGKILL, this lets it end what it has started.
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.wait(30)
            process.kill()

    return subprocess.CompletedProcess(command, process.returncode, out, err)


def python(name: str) -> list[str]:
    return [sys.executable, str(TESTS / "testing" / f"{name}.py")]


def build(*words: object, inside: Path) -> None:
    if not shutil.which(str(words[0])):
        pytest.skip(f"there is no {words[0]} here")
    building.build(*words, inside=inside)


def java_libraries(project: Path, scratch: Path) -> str:
    """Compiles a Maven project, and answers the class path of its dependencies."""
    build("mvn", "-q", "-B", "compile", "dependency:build-classpath", f"-Dmdep.outputFile={scratch / 'classpath'}", inside=project)
    return (scratch / "classpath").read_text().strip()


class Programs:
    """Each is built once, when a test asks for it."""

    def __init__(self, scratch: Path) -> None:
        self.scratch = scratch
        self.built: dict[tuple[str, str], list[str]] = {}

    def command(self, language: str, name: str) -> list[str]:
        if (language, name) not in self.built:
            builders = {"python": python, "go": self.go, "typescript": self.typescript, "java": self.java}
            self.built[language, name] = builders[language](name)
        return self.built[language, name]

    def go(self, name: str, module: Path = TESTS / "go") -> list[str]:
        build("go", "build", "-o", self.scratch / name, f"./{name}", inside=module)
        return [str(self.scratch / name)]

    def typescript(self, name: str) -> list[str]:
        folder = TESTS / "typescript"
        build(folder / "node_modules/.bin/tsc", inside=folder)
        # Bundling the workflows takes several times as long as a run.
        command = ["node", str(folder / f"build/{name}.js"), str(self.scratch / f"{name}.bundle.js")]
        build(*command, "bundle", inside=folder)
        return command

    def java(self, name: str) -> list[str]:
        folder = TESTS / "java/secured"
        return [*JAVA, "-cp", f"{folder / 'target/classes'}:{java_libraries(folder, self.scratch)}", f"mainstay.{name.title()}"]


def start_workflow(workflow_type: str = "Order") -> str:
    """A line of shell that starts a workflow at TEMPORAL_ADDRESS: the cheapest test that reaches a server."""
    return f"temporal workflow start --type {workflow_type} --task-queue q --workflow-id w"
