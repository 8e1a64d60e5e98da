"""For any Linux, or macOS: unpacked below `/usr/local` or `~/.local`, everything is where the system looks for it."""

from pathlib import Path

from archive import Entry, program, tar, zipped
from release import NAME, Release

DOC = f"share/doc/{NAME}"


def make(release: Release) -> Path:
    top = f"{NAME}-{release.version}-{release.platform}"
    files = [
        program(f"bin/{NAME}", release.stripped),
        *([program(f"bin/{NAME}-sim", release.simulator)] if release.simulator else []),
        Entry(f"{DOC}/LICENSE", release.file("LICENSE")),
        Entry(f"{DOC}/THIRD-PARTY-NOTICES", release.notices),
        Entry(f"{DOC}/sbom.cdx.json", release.parts_list),
        # Below `/usr/local`, zsh looks in another folder than for packages.
        *(Entry(f"share/{path.replace('vendor-completions', 'site-functions')}", data) for path, data in release.shared_files.items()),
    ]
    inside = [Entry(f"{top}/{file.path}", file.data, file.mode) for file in files]
    path = release.output / f"{top}.tar.gz"
    path.write_bytes(zipped(tar(inside, release.time), release.level))
    return path
