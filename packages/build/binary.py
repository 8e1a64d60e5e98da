"""The built server: what it is, and which systems it runs on."""

import platform
import re
import struct
from dataclasses import dataclass
from pathlib import Path

from release import NAME, Machine, Needs, Trouble, run

MACHINES = {
    62: Machine(linux="x86_64", debian="amd64", node="x64", image="amd64"),
    183: Machine(linux="aarch64", debian="arm64", node="arm64", image="arm64"),
}
"""By the number in the header of an ELF file."""
ARM = MACHINES[183]
MACH_O_ARM = b"\xcf\xfa\xed\xfe\x0c\x00\x00\x01"
LC_BUILD_VERSION = 0x32
HEADER_BYTES = 1 << 16
EMULATOR = ("qemu-aarch64", "-L", "/usr/aarch64-linux-gnu")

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


def is_cross(machine: Machine) -> bool:
    """Whether it is for ARM Linux, and this machine is not."""
    return machine == ARM and platform.system() == "Linux" and platform.machine() != ARM.linux


def tool(name: str, machine: Machine) -> str:
    return f"{machine.linux}-linux-gnu-{name}" if is_cross(machine) else name


def oldest_macos(header: bytes) -> tuple[int, ...]:
    """From the load commands of a Mach-O file."""
    offset = 32
    while offset + 16 <= len(header):
        command, size, _, version = struct.unpack_from("<4I", header, offset)
        if command == LC_BUILD_VERSION:
            return version >> 16, version >> 8 & 0xFF
        offset += max(size, 8)
    return ()


def read_target(path: Path) -> tuple[Machine, Needs]:
    try:
        with path.open("rb") as file:
            header = file.read(HEADER_BYTES)
    except OSError as error:
        raise Trouble(f"{path} cannot be read: {error.strerror}") from None
    if header.startswith(MACH_O_ARM) and (macos := oldest_macos(header)):
        return ARM, Needs(macos=macos)
    if len(header) < 20 or header[:5] != b"\x7fELF\x02":
        raise Trouble(f"{path} is no program for 64-bit Linux or for macOS on ARM; give a built server")
    (number,) = struct.unpack_from("<H", header, 18)
    if number not in MACHINES:
        raise Trouble(f"{path} is for a processor that there are no packages for; there are those for x86-64 and ARM64")
    listing = run(tool("objdump", MACHINES[number]), "-p", path)
    # This version, which packed relocations need, has no number in its name.
    listing = listing.replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36")
    return MACHINES[number], Needs(newest(listing, "GLIBC"), newest(listing, "GLIBCXX"))


@dataclass(frozen=True)
class Binary:
    path: Path
    version: str
    machine: Machine
    needs: Needs

    @classmethod
    def read(cls, path: Path, name: str = NAME) -> Binary:
        machine, needs = read_target(path)
        if bool(needs.macos) != (platform.system() == "Darwin"):
            raise Trouble(f"{path} must be packed on {'macOS' if needs.macos else 'Linux'}, since packing runs it")
        said = cls(path, "", machine, needs).run("--version").split()
        if len(said) != 2 or said[0] != name:
            raise Trouble(f"{path} is no {'server' if name == NAME else 'simulator'} of ours: `--version` says {' '.join(said)!r}")
        return cls(path, said[1], machine, needs)

    @property
    def target(self) -> str:
        """As cargo calls it."""
        return f"{self.machine.linux}-{'apple-darwin' if self.needs.macos else 'unknown-linux-gnu'}"

    def run(self, *words: str | Path) -> str:
        return run(*(EMULATOR if is_cross(self.machine) else ()), self.path.absolute(), *words)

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
        small = scratch / self.path.name
        # Apple's strip signs the file again, without which it would not start.
        run(tool("strip", self.machine), "-x" if self.needs.macos else "--strip-unneeded", "-o", small, self.path)
        return small.read_bytes()


def stripped_simulator(path: Path, server: Binary, scratch: Path) -> bytes:
    """The bytes of the simulator, which must be that of the server's release."""
    simulator = Binary.read(path, f"{NAME}-sim")
    expected, got = (f"{program.version} for {program.target}" for program in (server, simulator))
    if got != expected:
        raise Trouble(f"{path} is not the simulator of this release: expected {expected}, got {got}")
    simulator.check()
    return simulator.stripped(scratch)
