"""A network of test machines: each has an address, all are on one bridge, and nothing else is."""

import os
import subprocess
from pathlib import Path
from types import TracebackType


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)


class Network:
    """`addresses` tells which machine is where."""

    def __init__(self, *names: str) -> None:
        self.addresses = {name: f"10.77.0.{number}" for number, name in enumerate(names, 1)}
        self._made: list[str] = []

    def space(self, name: str) -> str:
        """The namespace of a machine's network."""
        return f"mainstay-{os.getpid()}-{name}"

    def __enter__(self) -> Network:
        hub = self._make("hub")
        ip("-n", hub, "link", "add", "bridge", "type", "bridge")
        ip("-n", hub, "link", "set", "bridge", "up")
        for name, address in self.addresses.items():
            own = self._make(name)
            ip("-n", hub, "link", "add", f"to-{name}", "type", "veth", "peer", "name", "eth0", "netns", own)
            ip("-n", hub, "link", "set", f"to-{name}", "master", "bridge", "up")
            ip("-n", own, "address", "add", f"{address}/24", "dev", "eth0")
            ip("-n", own, "link", "set", "eth0", "up")
            ip("-n", own, "link", "set", "lo", "up")
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        for space in self._made:
            ip("netns", "delete", space)

    def _make(self, name: str) -> str:
        space = self.space(name)
        ip("netns", "add", space)
        self._made.append(space)
        return space

    def tell_names(self, root: Path) -> None:
        """Writes down in a system where the others are."""
        lines = ["127.0.0.1 localhost", *(f"{address} {name}" for name, address in self.addresses.items())]
        (root / "etc/hosts").write_text("\n".join(lines) + "\n")
