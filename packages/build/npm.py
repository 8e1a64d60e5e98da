"""The npm packages. `npx` runs the server, and tests find it by import.

A file with the server is either installed alone, or is one of the platforms behind a selector: a package without a server, whose optional
dependencies they are. A lock file then names all platforms, and npm installs the one that fits.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from archive import Entry, program, tar, zipped
from binary import dotted
from release import DESCRIPTION, NAME, Release

PACKAGE = f"{NAME}-server"
OURS = "packages/npm"
PROGRAM = f"bin/{NAME}"
PLATFORMS = ("darwin-arm64", "linux-arm64", "linux-x64")
"""Those of a release, as Node.js calls them."""


def make(release: Release) -> Path:
    """The package that is installed alone."""
    # Scripts know the name that the package had while x86-64 Linux was its only platform.
    suffix = "" if release.platform == "x86_64-linux" else f"-{release.platform}"
    fields = {"name": PACKAGE, "bin": {NAME: PROGRAM}, **requirements(release)}
    return write(release, f"{PACKAGE}-{release.version}{suffix}.tgz", fields, server(release))


def make_platform(release: Release) -> Path:
    """It declares no command, since that would compete with the selector's."""
    name = f"{PACKAGE}-{system(release)}-{release.machine.node}"
    return write(release, file_name(name, release), {"name": name, **requirements(release)}, server(release))


def make_selector(release: Release) -> Path:
    """It has the same content on every platform."""
    platforms = {f"{PACKAGE}-{platform}": release.version for platform in PLATFORMS}
    fields = {"name": PACKAGE, "bin": {NAME: PROGRAM}, "optionalDependencies": platforms}
    files = [
        program(PROGRAM, release.file(f"{OURS}/selector/{NAME}.sh")),
        Entry("index.js", release.file(f"{OURS}/selector/index.js")),
    ]
    return write(release, file_name(PACKAGE, release), fields, files)


def file_name(package: str, release: Release) -> str:
    """The prefix keeps it out of the manual's `mainstay-server-*.tgz`, which must match only the package that is installed alone."""
    return f"npm-{package}-{release.version}.tgz"


def system(release: Release) -> str:
    return "darwin" if release.needs.macos else "linux"


def requirements(release: Release) -> dict[str, object]:
    """npm checks all but the version of glibc, which `index.js` does."""
    fields: dict[str, object] = {"os": [system(release)], "cpu": [release.machine.node]}
    if not release.needs.macos:
        fields |= {"libc": ["glibc"], "glibc": dotted(release.needs.glibc)}
    return fields


def server(release: Release) -> list[Entry]:
    return [
        program(PROGRAM, release.stripped),
        Entry("index.js", release.file(f"{OURS}/platform/index.js")),
        Entry("THIRD-PARTY-NOTICES", release.notices),
    ]


def write(release: Release, name: str, fields: Mapping[str, object], files: list[Entry]) -> Path:
    """Writes the file `name`. `fields` go into its `package.json`."""
    manifest = {
        **fields,
        "version": release.version,
        "description": DESCRIPTION,
        "license": "Apache-2.0",
        "main": "index.js",
        "types": "index.d.ts",
    }
    common = [
        Entry("package.json", json.dumps(manifest, indent=2).encode()),
        Entry("index.d.ts", release.file(f"{OURS}/index.d.ts")),
        Entry("README.md", release.file(f"{OURS}/README.md")),
        Entry("LICENSE", release.file("LICENSE")),
    ]
    inside = [Entry(f"package/{file.path}", file.data, file.mode) for file in [*common, *files]]

    path = release.output / name
    path.write_bytes(zipped(tar(inside, release.time), release.level))
    return path
