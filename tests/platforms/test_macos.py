"""The packages for macOS, around a small Mach-O program: the server cannot be linked or run here. `cargo xtask platforms macos` runs this."""

import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import npm
import pytest
import tarball
import wheel
from binary import Binary, read_target
from dependencies import Dependencies
from release import Release, Trouble

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("program")
    (folder / "main.c").write_text("int main(void) { return 0; }\n")
    zig = [os.environ["MAINSTAY_ZIG_PYTHON"], "-m", "ziglang"]
    subprocess.run([*zig, "cc", "-target", "aarch64-macos.13.0", "main.c", "-o", "mainstay"], cwd=folder, check=True)
    return folder / "mainstay"


@pytest.fixture
def release(program: Path, tmp_path: Path) -> Release:
    return Release(TOP, tmp_path, tmp_path, "0.3.0", *read_target(program), program.read_bytes(), None, 0, True, {}, b"", b"")


def test_wheel_installs_from_the_oldest_macos_of_its_program(release: Release, tmp_path: Path) -> None:
    install = [sys.executable, "-m", "pip", "install", "--no-index", "--only-binary", ":all:", "--target", tmp_path / "site", wheel.make(release)]
    codes = [subprocess.run([*install, "--platform", f"macosx_{major}_0_arm64"], check=False).returncode for major in (12, 15)]
    assert codes == [1, 0] and (tmp_path / "site/bin/mainstay").read_bytes() == release.stripped


def test_tarball_and_npm_package_name_macos(release: Release, tmp_path: Path) -> None:
    assert tarball.make(release).name == "mainstay-0.3.0-aarch64-macos.tar.gz"
    with tarfile.open(npm.make(release)) as packed:
        packed.extractall(tmp_path, filter="data")
    about = json.loads((tmp_path / "package/package.json").read_text())
    assert (about["os"], about["cpu"], "libc" in about) == (["darwin"], ["arm64"], False)
    assert subprocess.check_output(["node", "-p", "require('./package').path"], cwd=tmp_path, text=True).strip().endswith("bin/mainstay")


def test_sbom_has_the_libraries_of_its_target() -> None:
    linux, macos = ({part.name for part in Dependencies.read(TOP, f"aarch64-{system}").parts.values()} for system in ("unknown-linux-gnu", "apple-darwin"))
    assert "sysinfo" in macos - linux


def test_packing_on_another_system_is_refused(program: Path) -> None:
    with pytest.raises(Trouble, match="must be packed on macOS"):
        Binary.read(program)
