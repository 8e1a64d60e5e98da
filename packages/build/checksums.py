"""The list by which people verify what they downloaded."""

import hashlib
import re
from pathlib import Path

from release import Trouble

KEPT_BY_GITHUB = re.compile(r"[A-Za-z0-9._-]+")


def write(packages: list[Path], folder: Path) -> Path:
    # `sha256sum --ignore-missing` would pass over a file that was renamed, and succeed.
    for package in packages:
        if not KEPT_BY_GITHUB.fullmatch(package.name):
            raise Trouble(f"the name of a file must have only letters, digits and `._-`, since GitHub replaces others; got {package.name}")

    path = folder / "SHA256SUMS"
    path.write_text("".join(f"{hashlib.sha256(package.read_bytes()).hexdigest()}  {package.name}\n" for package in packages))
    return path
