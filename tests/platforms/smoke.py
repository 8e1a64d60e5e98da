"""Installs the tarball, the wheel and the npm packages of a folder on this machine, and runs the demo on each. Also runs on macOS.

    tests/venv python tests/platforms/smoke.py FOLDER
"""

import hashlib
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TESTS))

from support import Server

WITHIN_S = 300
NPM_INSTALL = ["npm", "install", "--offline", "--no-audit", "--no-fund", "--prefix", "."]


def the(folder: Path, pattern: str) -> Path:
    (found,) = folder.glob(pattern)
    return found


def demo(server: Server) -> None:
    command = [sys.executable, TESTS / "demo/demo.py", "--address", server.address]
    assert "order 42 packed and shipped" in subprocess.check_output(command, text=True, timeout=WITHIN_S)


def check_sums(packages: Path) -> None:
    listed = dict(line.split()[::-1] for line in (packages / "SHA256SUMS").read_text().splitlines())
    assert listed == {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in packages.iterdir() if file.name != "SHA256SUMS"}


def main(packages: Path) -> None:
    check_sums(packages)
    for patterns, install, program in [
        (["*.tar.gz"], ["tar", "--strip-components=1", "-xzf"], "bin/mainstay"),
        (["*.whl"], [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--target", "."], "bin/mainstay"),
        (["mainstay-server-*.tgz"], NPM_INSTALL, "node_modules/.bin/mainstay"),
        # The selector, and the package of this platform.
        (["npm-mainstay-server-[0-9]*.tgz", "npm-mainstay-server-[a-z]*.tgz"], NPM_INSTALL, "node_modules/.bin/mainstay"),
    ]:
        files = [the(packages, pattern) for pattern in patterns]
        with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as environment:
            subprocess.run([*install, *files], cwd=folder, check=True)
            environment.setenv("MAINSTAY_BIN", f"{folder}/{program}")
            with Server(data_dir=f"{folder}/data") as server:
                demo(server)
        print(f"{files[0].name} runs the demo")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
