"""What goes wrong when people install a server, and the sentence that they read."""

import platform
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from machine import Machine, Root

TOP = Path(__file__).resolve().parents[2]


def dist(*flags: str | Path) -> str:
    done = subprocess.run(["python3", "packages/build", *map(str, flags)], cwd=TOP, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stdout
    (line,) = done.stderr.splitlines()
    return line


def test_what_is_no_server_is_not_packed(tmp_path: Path) -> None:
    text = tmp_path / "text"
    text.write_text("#!/bin/sh\n")
    assert dist("--output", tmp_path, "--binary", text) == f"dist: {text} is no program for 64-bit Linux or for macOS on ARM; give a built server"
    assert "cannot be read" in dist("--output", tmp_path, "--binary", tmp_path / "none")
    assert "is no server of ours" in dist("--output", tmp_path, "--binary", "/bin/true")


@pytest.mark.skipif(platform.machine() != "x86_64" or platform.libc_ver()[1] < "2.36", reason="the programs need glibc 2.36 on x86-64")
@pytest.mark.parametrize(("call", "flags"), [("arc4random()", []), ("0", ["-pie", "-Wl,-z,pack-relative-relocs"])])
def test_a_program_that_needs_a_newer_glibc_is_not_packed(tmp_path: Path, call: str, flags: list[str]) -> None:
    def program(name: str, call: str, flags: list[str]) -> Path:
        source = f'#include <stdio.h>\n#include <stdlib.h>\nint main(void) {{ puts("{name} 0.3.0"); {call}; }}'
        subprocess.run(["cc", "-x", "c", "-", "-o", tmp_path / name, *flags], input=source, text=True, check=True)
        return tmp_path / name

    server = program("mainstay", call, flags)
    assert dist("--output", tmp_path, "--binary", server).startswith(f"dist: {server} needs glibc 2.36, and Ubuntu 22.04 has 2.35")

    server, simulator = program("mainstay", "0", []), program("mainstay-sim", call, flags)
    assert dist("--output", tmp_path, "--binary", server, "--simulator", simulator).startswith(f"dist: {simulator} needs glibc 2.36")


def test_a_second_server_a_taken_port_and_a_directory_of_somebody_else(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("dpkg", "--install", machine.copy_in(the("*.deb")))

    def refused(*command: str) -> str:
        lines = [line for line in machine.run(*command, check=False).splitlines() if line.startswith("mainstay: ")]
        assert len(lines) == 1, lines
        return lines[0]

    start = ("mainstay", "server", "start", "--log-level", "never")
    assert "127.0.0.1:7233 is in use by mainstay" in refused(*start, "--data-dir", "/tmp/second")
    elsewhere = ("--listen", "127.0.0.1:7300", "--data-dir", "/var/lib/mainstay")
    assert "is in use by another server (process " in refused(*start, *elsewhere)
    assert "this user may not" in refused("setpriv", "--reuid=65534", "--clear-groups", *start, *elsewhere)


def test_an_older_system_is_refused(root: Root, the: Callable[[str], Path]) -> None:
    """dpkg believes that the system has the glibc of Debian 11."""
    status = root.path / "var/lib/dpkg/status"
    package, *others = status.read_text().split("Package: libc6\n", 1)[1].split("\n\n", 1)
    lines = ["Version: 2.31-13" if line.startswith("Version: ") else line for line in package.split("\n")]
    before = status.read_text().split("Package: libc6\n", 1)[0]
    status.write_text("\n\n".join([before + "Package: libc6\n" + "\n".join(lines), *others]))
    (root.path / "root/mainstay.deb").write_bytes(the("*.deb").read_bytes())
    done = subprocess.run(["chroot", root.path, "dpkg", "--install", "/root/mainstay.deb"], capture_output=True, text=True, check=False)
    assert done.returncode != 0
    assert "mainstay depends on libc6 (>= 2.34); however:\n  Version of libc6:amd64 on system is 2.31-13." in done.stderr, done.stderr
