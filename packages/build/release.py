"""What every package is made of."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

NAME = "mainstay"
DESCRIPTION = "Runs durable workflows on your own machines, for Temporal's SDKs"


class Trouble(Exception):
    """What stops the packing, as the sentence to print."""


@dataclass(frozen=True)
class Machine:
    """A kind of processor, by its name in each world."""

    linux: str
    debian: str
    node: str
    image: str


@dataclass(frozen=True)
class Needs:
    """The oldest system libraries that the binary runs with."""

    glibc: tuple[int, ...] = ()
    libstdcxx: tuple[int, ...] = ()
    macos: tuple[int, ...] = ()
    """Empty for Linux."""


@dataclass(frozen=True)
class Release:
    """One server, and what comes with it."""

    top: Path
    output: Path
    scratch: Path
    version: str
    machine: Machine
    needs: Needs
    stripped: bytes
    simulator: bytes | None
    """The program `mainstay-sim`, which only the tarball has."""
    time: int
    quick: bool
    documents: dict[str, bytes]
    """Completions and manual pages, by their path below `share/`."""
    notices: bytes
    parts_list: bytes

    def file(self, path: str) -> bytes:
        """A file of the repository."""
        return (self.top / path).read_bytes()

    @property
    def shared_files(self) -> dict[str, bytes]:
        """What the tarball and the deb install, by its path below `share/`."""
        monitoring = {"alerts.yml": "deploy/prometheus/alerts.yml", "grafana-dashboard.json": "deploy/grafana/dashboards/mainstay.json"}
        return self.documents | {f"{NAME}/{name}": self.file(path) for name, path in monitoring.items()}

    @property
    def platform(self) -> str:
        """As in the names of files."""
        return f"{self.machine.linux}-{'macos' if self.needs.macos else 'linux'}"

    @property
    def level(self) -> int:
        """How hard gzip tries: in a hurry not at all."""
        return 0 if self.quick else 6


def run(*command: str | Path, cwd: Path | None = None, **environment: str) -> str:
    """What a command prints; if it fails, its last line is the reason."""
    try:
        done = subprocess.run(list(map(str, command)), cwd=cwd, capture_output=True, text=True, check=False,
                              env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", **environment} if environment else None)
    except FileNotFoundError:
        raise Trouble(f"there is no `{command[0]}` here; install it (Debian: binutils has objdump and strip, dpkg has dpkg-deb)") from None
    if done.returncode:
        said = (done.stderr.strip() or done.stdout.strip() or "it says nothing").splitlines()[-1]
        raise Trouble(f"`{' '.join(map(str, command))}` failed: {said}")
    return done.stdout
