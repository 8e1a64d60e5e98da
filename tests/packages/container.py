"""Runs an image's own files as a container engine would: in their own root, with their own processes, mounts and network.

The network has only loopback, on which the name `temporal` stands for the container. So it can use the ports of a real one.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any

from machine import WITHIN_S
from support import until

Variables = Mapping[str, str]
Ended = subprocess.CompletedProcess[str]
HOST_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True)
class Image:
    top: Path
    settings: dict[str, Any]
    """How a container is started if nobody says more."""

    @classmethod
    def unpack(cls, file: Path, folder: Path) -> Image:
        archive, top = folder / "image", folder / "top"
        with tarfile.open(file) as packed:
            packed.extractall(archive, filter="data")

        (manifest,) = json.loads((archive / "manifest.json").read_text())
        for layer in manifest["Layers"]:
            with tarfile.open(archive / layer) as packed:
                # Any other filter would take from `/tmp` the right of all users to write there.
                packed.extractall(top, filter="fully_trusted")
        return cls(top, json.loads((archive / manifest["Config"]).read_text())["config"])

    @property
    def variables(self) -> dict[str, str]:
        return dict(variable.split("=", 1) for variable in self.settings["Env"])


class Container:
    """As `docker run`. `volumes` has folders of this machine by their place in the container."""

    def __init__(self, image: Image, folder: Path, variables: Variables, *, command: Sequence[str] = (), volumes: Mapping[str, Path] = {}) -> None:
        self._image, self._variables, self._volumes = image, variables, volumes
        self._command = [*image.settings["Entrypoint"], *(command or image.settings["Cmd"])]
        self._top, self._log = folder / "top", folder / "log"

        # Hard links make the copy cheap. The image's files belong to root, so a container cannot change them.
        folder.mkdir()
        subprocess.run(["cp", "--archive", "--link", image.top, self._top], check=True)
        (self._top / "etc/hosts").write_text("127.0.0.1 localhost temporal\n")

    def __enter__(self) -> Container:
        (self._top / "proc").mkdir()
        (self._top / "dev").mkdir()
        (self._top / "dev/null").touch()
        (self._top / "dev/fd").symlink_to("/proc/self/fd")

        mounts = {"/dev/null": Path("/dev/null"), **self._volumes}
        steps = [
            ["ip", "link", "set", "lo", "up"],
            ["mount", "-t", "proc", "proc", f"{self._top}/proc"],
            *(["mount", "--bind", str(source), f"{self._top}{place}"] for place, source in mounts.items()),
            ["exec", *self._inside(self._command, self._variables)],
        ]
        isolated = ["unshare", "--net", "--pid", "--mount", "--fork", "--kill-child", "sh", "-ec", "\n".join(map(shlex.join, steps))]
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(isolated, env={"PATH": HOST_PATH}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        # Shown if a test fails. The end of the first process ends all others of the container.
        print(self.log)
        self._process.kill()
        self._process.wait()

    def _inside(self, command: Sequence[str], variables: Variables) -> list[str]:
        settings = self._image.settings
        user, group = settings["User"].split(":")
        environment = [f"{name}={value}" for name, value in (self._image.variables | dict(variables)).items()]
        root = [f"--root={self._top}", f"--wd={settings['WorkingDir']}", f"--setuid={user}", f"--setgid={group}"]
        return ["env", "-i", *environment, "/usr/bin/unshare", *root, *command]

    def _first_process(self) -> int:
        """Its id on this machine, once it has entered the container's root."""

        def look() -> int:
            assert self._process.poll() is None, f"the container has ended: {self.log}"
            children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
            return next((int(child) for child in children if Path(f"/proc/{child}/root").samefile(self._top)), 0)

        return until(look, what="a first process", within_s=WITHIN_S, ignoring=OSError)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def exec(self, *command: str, variables: Variables | None = None) -> Ended:
        """As `docker exec`. With `variables` it has those in place of the container's, as in a side container of the same image."""
        enter = ["nsenter", f"--target={self._first_process()}", "--net", "--pid", "--mount"]
        inside = self._inside(command, self._variables if variables is None else variables)
        return subprocess.run([*enter, *inside], env={"PATH": HOST_PATH}, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=WITHIN_S, check=False)

    def output(self, *command: str, variables: Variables | None = None) -> str:
        """What a command prints that must succeed."""
        ended = self.exec(*command, variables=variables)
        assert ended.returncode == 0, f"({ended.returncode}) {shlex.join(command)}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def await_healthy(self, *check: str, variables: Variables | None = None) -> str:
        """Repeats a health check until it passes, and returns what it prints then."""
        self._first_process()
        return until(lambda: self.exec(*check, variables=variables), lambda ended: ended.returncode == 0, what=shlex.join(check),
                     within_s=WITHIN_S).stdout

    def beside(self, *command: str | Path) -> Ended:
        """Runs a program of this machine on the container's network."""
        enter = ["nsenter", f"--target={self._first_process()}", "--net"]
        return subprocess.run([*enter, *command], env={"PATH": HOST_PATH, "HOME": str(self._top.parent)}, stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, timeout=WITHIN_S, check=False)

    def python(self, program: Path, *words: str) -> str:
        """What a Python program of this machine prints on the container's network."""
        ended = self.beside(sys.executable, program, *words)
        assert ended.returncode == 0, ended.stderr
        return ended.stdout.strip()

    def stop(self) -> int:
        """As `docker stop`. Returns the exit code."""
        os.kill(self._first_process(), signal.SIGTERM)
        return self.wait()

    def wait(self) -> int:
        return self._process.wait(WITHIN_S)
