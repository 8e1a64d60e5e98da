"""Completions and manual pages, which the server writes itself."""

from pathlib import Path

from archive import zipped
from binary import Binary
from release import NAME

COMPLETIONS = {
    "bash": f"bash-completion/completions/{NAME}",
    "zsh": f"zsh/vendor-completions/_{NAME}",
    "fish": f"fish/vendor_completions.d/{NAME}.fish",
}
"""Where each shell looks below `share/`, on Debian and most others."""


def documents(binary: Binary, scratch: Path) -> dict[str, bytes]:
    """By their path below `share/`."""
    found = {path: binary.run("completion", shell).encode() for shell, path in COMPLETIONS.items()}
    pages = scratch / "man"
    pages.mkdir()
    binary.run("man", pages)
    for page in sorted(pages.iterdir()):
        found[f"man/man{page.suffix[1:]}/{page.name}.gz"] = zipped(page.read_bytes(), 9)
    return found
