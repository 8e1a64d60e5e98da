"""A Python package that carries the server: `pip install` puts it on the environment's PATH, and tests find it by import."""

import base64
import hashlib
import io
import re
import time
import zipfile
from pathlib import Path

from archive import Entry, program
from binary import GLIBC_NEWEST
from release import DESCRIPTION, NAME, Release, Trouble

DISTRIBUTION = f"{NAME}_server"
PRE_RELEASES = {"alpha": "a", "beta": "b", "rc": "rc", "dev": ".dev"}


def python_version(version: str) -> str:
    """Cargo's `0.3.0-rc.1` as PEP 440 writes it: `0.3.0rc1`."""
    parts = re.fullmatch(rf"(\d+\.\d+\.\d+)(?:-({'|'.join(PRE_RELEASES)})\.?(\d*))?", version)
    if not parts:
        raise Trouble(f"a wheel cannot have the version {version}; write it as 1.2.3 or 1.2.3-rc.1, with one of {', '.join(PRE_RELEASES)}")
    return parts[1] + (f"{PRE_RELEASES[parts[2]]}{int(parts[3] or 0)}" if parts[2] else "")


def platform_tag(release: Release) -> str:
    if release.needs.macos:
        # pip knows only major versions of macOS.
        major, minor = release.needs.macos
        return f"macosx_{major + (minor > 0)}_0_arm64"
    return f"manylinux_{GLIBC_NEWEST[0]}_{GLIBC_NEWEST[1]}_{release.machine.linux}"


def make(release: Release) -> Path:
    version = python_version(release.version)
    tag = f"py3-none-{platform_tag(release)}"
    about = f"{DISTRIBUTION}-{version}.dist-info"
    files = [
        Entry(f"{DISTRIBUTION}/__init__.py", release.file("packages/python/__init__.py")),
        Entry(f"{DISTRIBUTION}/py.typed", b""),
        program(f"{DISTRIBUTION}-{version}.data/scripts/{NAME}", release.stripped),
        Entry(f"{about}/METADATA", metadata(release).encode()),
        Entry(f"{about}/WHEEL", f"Wheel-Version: 1.0\nGenerator: {NAME}\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()),
        Entry(f"{about}/licenses/LICENSE", release.file("LICENSE")),
        Entry(f"{about}/licenses/THIRD-PARTY-NOTICES", release.notices),
        Entry(f"{about}/sboms/{NAME}.cdx.json", release.parts_list),
    ]
    record = "".join(f"{file.path},{digest(file.data or b'')},{len(file.data or b'')}\n" for file in files)
    files.append(Entry(f"{about}/RECORD", f"{record}{about}/RECORD,,\n".encode()))
    path = release.output / f"{DISTRIBUTION}-{version}-{tag}.whl"
    path.write_bytes(zipped(files, release))
    return path


def zipped(files: list[Entry], release: Release) -> bytes:
    out = io.BytesIO()
    # No earlier date can be written down.
    date = max(time.gmtime(release.time)[:6], (1980, 1, 1, 0, 0, 0))
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED, compresslevel=release.level) as archive:
        for file in files:
            info = zipfile.ZipInfo(file.path, date)
            info.external_attr, info.compress_type = (0o100000 | file.mode) << 16, zipfile.ZIP_DEFLATED
            archive.writestr(info, file.data or b"")
    return out.getvalue()


def digest(data: bytes) -> str:
    return "sha256=" + base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()


def metadata(release: Release) -> str:
    return f"""\
Metadata-Version: 2.4
Name: {DISTRIBUTION.replace("_", "-")}
Version: {python_version(release.version)}
Summary: {DESCRIPTION}
License-Expression: Apache-2.0
License-File: LICENSE
License-File: THIRD-PARTY-NOTICES
Requires-Python: >=3.8
Description-Content-Type: text/markdown

{release.file("packages/python/README.md").decode()}"""
