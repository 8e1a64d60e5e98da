"""An npm package that carries the server: `npx` runs it, and tests find it by import."""

import json
from pathlib import Path

from archive import Entry, program, tar, zipped
from binary import dotted
from release import DESCRIPTION, NAME, Release

PACKAGE = f"{NAME}-server"
OURS = "packages/npm"


def make(release: Release) -> Path:
    about = {
        "name": PACKAGE,
        "version": release.version,
        "description": DESCRIPTION,
        "license": "Apache-2.0",
        "bin": {NAME: f"bin/{NAME}"},
        "main": "index.js",
        "types": "index.d.ts",
        "cpu": [release.machine.node],
        **({"os": ["darwin"]} if release.needs.macos else {"os": ["linux"], "libc": ["glibc"], "glibc": dotted(release.needs.glibc)}),
    }
    files = [
        Entry("package.json", json.dumps(about, indent=2).encode()),
        program(f"bin/{NAME}", release.stripped),
        *(Entry(name, release.file(f"{OURS}/{name}")) for name in ("index.js", "index.d.ts", "README.md")),
        Entry("LICENSE", release.file("LICENSE")),
        Entry("THIRD-PARTY-NOTICES", release.notices),
    ]
    inside = [Entry(f"package/{file.path}", file.data, file.mode) for file in files]
    # Scripts know the name that the package had while x86-64 Linux was its only platform.
    suffix = "" if release.platform == "x86_64-linux" else f"-{release.platform}"
    path = release.output / f"{PACKAGE}-{release.version}{suffix}.tgz"
    path.write_bytes(zipped(tar(inside, release.time), release.level))
    return path
