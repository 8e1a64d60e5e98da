"""Another system on this machine: Debian with systemd, its own processes and its own network, which has nothing but what tests connect."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from types import TracebackType

from support import until

RELEASE = "bookworm"
INCLUDED = "systemd,systemd-sysv,dbus,adduser,libstdc++6,ca-certificates"
WITHIN_S = 120.0
WORK = Path(__file__).with_name("work.py")


def debian() -> Path:
    """A fresh Debian. It is made once and kept for later runs, as the Python environment of the tests."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay" / "roots"
    made = cache / RELEASE
    if not made.exists():
        cache.mkdir(parents=True, exist_ok=True)
        new = cache / f"{RELEASE}-{os.getpid()}"
        subprocess.run(["mmdebstrap", "--quiet", "--variant=minbase", f"--include={INCLUDED}", RELEASE, new], check=True)
        try:
            new.rename(made)
        except OSError:
            # Somebody else was faster.
            subprocess.run(["rm", "-rf", "--one-file-system", new], check=True)
    return made


class Root:
    """The files of a system: what is written goes to a folder of its own, above a clean one."""

    def __init__(self, clean: Path, folder: Path) -> None:
        self.path = folder / "all"
        self._clean, self._folder = clean, folder

    def __enter__(self) -> Root:
        for name in ("all", "written", "work"):
            (self._folder / name).mkdir(parents=True)
        layers = f"lowerdir={self._clean},upperdir={self._folder / 'written'},workdir={self._folder / 'work'}"
        subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, self.path], check=True)
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=True)


class Machine:
    """A system that runs, from its first process to its last."""

    def __init__(self, root: Root, name: str = "mainstay", network: str = "") -> None:
        self.root, self.name = root, f"{name}-{os.getpid()}"
        self._network = f"--network-namespace-path=/run/netns/{network}" if network else "--private-network"
        self._process: subprocess.Popen[bytes] | None = None
        self._first = 0

    def __enter__(self) -> Machine:
        try:
            self.boot()
        except BaseException:
            if self._process:
                self.shut_down()
            raise
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        # Shown if a test fails.
        print(self.run("journalctl", "--no-pager", "--lines=60", check=False))
        self.shut_down()

    def boot(self) -> None:
        flags = ["--quiet", "--boot", "--register=no", "--keep-unit", "--console=pipe", "--link-journal=no", f"--machine={self.name}"]
        self._process = subprocess.Popen(["systemd-nspawn", *flags, self._network, f"--directory={self.root.path}"],
                                         stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        until(self._look_for_first, what="a first process", within_s=WITHIN_S)
        until(lambda: self.run("systemctl", "is-system-running", check=False).strip(), lambda seen: seen in {"running", "degraded"},
              what="a started system", within_s=WITHIN_S)

    def _look_for_first(self) -> bool:
        assert self._process and self._process.poll() is None, "systemd-nspawn ended"
        pid = self._process.pid
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            # The child that prepares the namespaces exits at about this time.
            with suppress(FileNotFoundError, ProcessLookupError):
                if Path(f"/proc/{child}/comm").read_text().strip() == "systemd":
                    self._first = int(child)
        return self._first > 0

    def shut_down(self) -> None:
        """As with the power button: services are stopped."""
        assert self._process
        self._process.send_signal(signal.SIGTERM)
        try:
            self._process.wait(WITHIN_S)
        finally:
            self._process.kill()
            self._process.wait()
            self._first = 0

    def run(self, *command: str | Path, check: bool = True) -> str:
        """What a command in this system prints."""
        return self._enter(["--all", "--", "env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND=noninteractive"],
                           command, check)

    def work(self, *words: str, check: bool = True, **variables: str) -> str:
        """What the program of an SDK prints that runs on this system's network, and has the SDK from outside."""
        said = [f"{name}={value}" for name, value in variables.items()]
        return self._enter(["--net", "--", "env", *said, sys.executable, str(WORK)], words, check).strip()

    def start(self, *command: str | Path) -> None:
        """Starts a program that goes on, until the system is shut down."""
        self.run("systemd-run", "--quiet", "--collect", *command)

    def _enter(self, what: list[str], command: tuple[str | Path, ...], check: bool) -> str:
        done = subprocess.run(["nsenter", f"--target={self._first}", *what, *map(str, command)], stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=WITHIN_S, check=False)
        assert not check or done.returncode == 0, f"({done.returncode}) {' '.join(map(str, command))}: {done.stdout}"
        return done.stdout

    def copy_in(self, file: Path) -> str:
        """The path there of a copy."""
        (self.root.path / "root" / file.name).write_bytes(file.read_bytes())
        return f"/root/{file.name}"
