"""Releases for every platform, with a script in place of the server. The script prints its platform, its process id and its arguments."""

from pathlib import Path

from binary import ARM, MACHINES
from release import Needs, Release

TOP = Path(__file__).resolve().parents[2]
LINUX = Needs(glibc=(2, 34), libstdcxx=(3, 4))
PLATFORMS = {"linux-x64": (MACHINES[62], LINUX), "linux-arm64": (ARM, LINUX), "darwin-arm64": (ARM, Needs(macos=(13, 0)))}


def release_of(version: str, folder: Path, platform: str = "linux-x64") -> Release:
    script = f'#!/bin/sh\nprintf "%s\\n" {platform} $$ "$@"\n'.encode()
    return Release(TOP, folder, folder, version, *PLATFORMS[platform], script, None, 0, True, {}, b"", b"")
