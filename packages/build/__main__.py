"""Makes everything that people install out of one built server: `cargo xtask dist`.

It needs Python 3.15 or newer and nothing from a registry, but `objdump`, `strip`, `dpkg-deb` and `apt-get`: packages for Linux are made on
Debian or Ubuntu, and those for macOS there. The same binary gives the same bytes, whoever packs it.
"""

import argparse
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import auto_setup
import checksums
import debian
import image
import npm
import tarball
import wheel
from binary import Binary, stripped_simulator
from dependencies import Dependencies
from release import NAME, Release, Trouble, run
from shell import documents


def sbom(release: Release) -> Path:
    """For scanners, which then need not unpack a package."""
    path = release.output / f"{NAME}-{release.version}-{release.platform}.cdx.json"
    path.write_bytes(release.parts_list)
    return path


PARTS: dict[str, Callable[[Release], Path]] = {
    "tarball": tarball.make,
    "deb": debian.make,
    "wheel": wheel.make,
    "npm": npm.make,
    "npm-platform": npm.make_platform,
    "npm-selector": npm.make_selector,
    "image": image.make,
    "auto-setup": auto_setup.make,
    "sbom": sbom,
}
OF_LINUX = ("deb", "image", "auto-setup")
TOP = Path(__file__).resolve().parents[2]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask dist", description="Makes the packages of a release.")
    parser.add_argument("--binary", type=Path, required=True, metavar="FILE",
                        help="the built server; without it, one is built")
    parser.add_argument("--simulator", type=Path, metavar="FILE",
                        help="the built mainstay-sim, for the tarball; it is built whenever the server is")
    parser.add_argument("--target", metavar="TRIPLE", help="what the server is built for, such as aarch64-unknown-linux-gnu (default: this machine)")
    parser.add_argument("--output", type=Path, default=Path("target/dist"), metavar="DIRECTORY",
                        help="where the packages go; what is there is replaced (default: %(default)s)")
    parser.add_argument("--only", choices=PARTS, action="append", metavar="PART",
                        help=f"makes only this one of {', '.join(PARTS)}; repeatable")
    parser.add_argument("--quick", action="store_true", help="compresses nothing, for tests")
    # For xtask, so that a mistyped flag is not found after an hour of building.
    parser.add_argument("--check-flags", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args()


def commit_time() -> int:
    """The date of all files in the packages: that of the commit, or what SOURCE_DATE_EPOCH says."""
    said = os.environ.get("SOURCE_DATE_EPOCH")
    if said:
        return int(said)
    if not (TOP / ".git").exists():
        # A source tarball: `git archive` gives every file the time of the commit.
        return int((TOP / "LICENSE").stat().st_mtime)
    try:
        return int(run("git", "log", "-1", "--format=%ct", cwd=TOP))
    except Trouble as trouble:
        raise Trouble(f"{trouble} (packages have the date of the commit; SOURCE_DATE_EPOCH gives another)") from None


def make(flags: argparse.Namespace, scratch: Path) -> None:
    binary = Binary.read(flags.binary)
    binary.check()
    if flags.target not in (None, binary.target):
        raise Trouble(f"{binary.path} must be built for {flags.target}, got one for {binary.target}")
    possible = [part for part in PARTS if not (binary.needs.macos and part in OF_LINUX)]
    if impossible := set(flags.only or []) - set(possible):
        raise Trouble(f"--only must be one of {', '.join(possible)} for macOS, got {', '.join(sorted(impossible))}")
    simulator = flags.simulator and stripped_simulator(flags.simulator, binary, scratch)

    dependencies = Dependencies.read(TOP, binary.target)
    output: Path = flags.output
    output.mkdir(parents=True, exist_ok=True)
    release = Release(
        top=TOP,
        output=output,
        scratch=scratch,
        version=binary.version,
        machine=binary.machine,
        needs=binary.needs,
        stripped=binary.stripped(scratch),
        simulator=simulator,
        time=commit_time(),
        quick=flags.quick,
        documents=documents(binary, scratch),
        notices=dependencies.notices(),
        parts_list=dependencies.parts_list(binary),
    )
    made = [PARTS[part](release) for part in flags.only or possible]
    for path in [*made, checksums.write(made, output)]:
        print(f"{path.stat().st_size / 1e6:7.1f} MB  {path}")


def main() -> int:
    flags = arguments()
    if flags.check_flags:
        return 0

    scratch = Path(tempfile.mkdtemp(prefix="mainstay-dist-"))
    try:
        make(flags, scratch)
    except Trouble as trouble:
        print(f"dist: {trouble}", file=sys.stderr)
        return 1
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
