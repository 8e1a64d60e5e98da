"""The built server: what it is, and which systems it runs on."""

import re
import struct
from dataclasses import dataclass
from pathlib import Path

from release import NAME, Machine, Needs, Trouble, run

MACHINES = {
    62: Machine(linux="x86_64", debian="amd64", node="x64", image="amd64"),
    183: Machine(linux="aarch64", debian="arm64", node="arm64", image="arm64"),
}
"""By the number in the header of a binary."""

GLIBC_NEWEST = (2, 35)
"""What Ubuntu 22.04 has; Debian 12 has 2.36."""
LIBSTDCXX_NEWEST = (3, 4, 30)
"""What both of them have."""


def newest(listing: str, library: str) -> tuple[int, ...]:
    """The newest version of a library that a binary refers to."""
    found = re.findall(rf"\b{library}_(\d+(?:\.\d+)+)", listing)
    return max((tuple(map(int, version.split("."))) for version in found), default=(0,))


def dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))


@dataclass(frozen=True)
class Binary:
    path: Path
    version: str
    machine: Machine
    needs: Needs

    @classmethod
    def read(cls, path: Path) -> "Binary":
        try:
            with path.open("rb") as file:
                header = file.read(20)
        except OSError as error:
            raise Trouble(f"{path} cannot be read: {error.strerror}") from None
        if len(header) < 20 or header[:5] != b"\x7fELF\x02":
            raise Trouble(f"{path} is no program for 64-bit Linux; give a built server")
        (number,) = struct.unpack_from("<H", header, 18)
        if number not in MACHINES:
            raise Trouble(f"{path} is for a processor that there are no packages for; there are those for x86-64 and ARM64")
        listing = run("objdump", "-p", path)
        said = run(path, "--version").split()
        if len(said) != 2 or said[0] != NAME:
            raise Trouble(f"{path} is no server of ours: `--version` says {' '.join(said)!r}")
        needs = Needs(newest(listing, "GLIBC"), newest(listing, "GLIBCXX"))
        return cls(path, said[1], MACHINES[number], needs)

    def check(self) -> None:
        """Refuses what would not start on the systems that packages are for."""
        for name, needed, there in [
            ("glibc", self.needs.glibc, GLIBC_NEWEST),
            ("libstdc++", self.needs.libstdcxx, LIBSTDCXX_NEWEST),
        ]:
            if needed > there:
                raise Trouble(
                    f"{self.path} needs {name} {dotted(needed)}, and Ubuntu 22.04 has {dotted(there)}: "
                    "build it on Debian 12 or Ubuntu 22.04, or in such a root (docs/internals/packages.md)"
                )

    def stripped(self, scratch: Path) -> bytes:
        """Its bytes without names of functions: a quarter less."""
        small = scratch / NAME
        run("strip", "--strip-unneeded", "-o", small, self.path)
        return small.read_bytes()


def stripped_simulator(path: Path, version: str, scratch: Path) -> bytes:
    """The bytes of the simulator, which must be that of the server's release."""
    said = run(path, "--version").strip()
    if said != f"{NAME}-sim {version}":
        raise Trouble(f"{path} is not the simulator of release {version}: `--version` says {said!r}")
    small = scratch / f"{NAME}-sim"
    run("strip", "--strip-unneeded", "-o", small, path)
    return small.read_bytes()
