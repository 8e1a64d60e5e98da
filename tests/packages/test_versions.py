"""A pre-release, as each package manager spells and orders it."""

import importlib
import subprocess
from pathlib import Path

import pytest
from packaging.utils import parse_wheel_filename
from packaging.version import Version

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def packer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(TOP / "packages/build")


def wheel_of(version: str, folder: Path) -> Path:
    release = importlib.import_module("release")
    machine, needs = release.Machine("x86_64", "amd64", "x64", "amd64"), release.Needs((2, 34), (3, 4))
    return importlib.import_module("wheel").make(release.Release(TOP, folder, folder, version, machine, needs, b"", None, 0, True, {}, b"", b""))


@pytest.mark.parametrize("version", ["0.3.0", "0.3.0-rc.1", "0.3.0-alpha", "0.3.0-beta.12", "0.3.0-dev.2"])
def test_pip_understands_the_name_of_the_wheel(version: str, tmp_path: Path) -> None:
    assert parse_wheel_filename(wheel_of(version, tmp_path).name)[:3] == ("mainstay-server", Version(version), ())


def test_a_version_that_python_cannot_spell(tmp_path: Path) -> None:
    with pytest.raises(importlib.import_module("release").Trouble, match=r"a wheel cannot have the version 0\.3\.0-nightly"):
        wheel_of("0.3.0-nightly", tmp_path)


def test_dpkg_upgrades_a_pre_release_to_the_release() -> None:
    subprocess.run(["dpkg", "--compare-versions", importlib.import_module("debian").debian_version("0.3.0-rc.1"), "lt", "0.3.0"], check=True)
