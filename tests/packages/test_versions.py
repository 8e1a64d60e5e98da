"""A pre-release, as each package manager spells and orders it, and as GitHub hands it out."""

import subprocess
from dataclasses import replace
from pathlib import Path

import checksums
import debian
import npm
import pytest
import wheel
from packaging.utils import parse_wheel_filename
from packaging.version import Version
from release import Trouble
from stand_ins import TOP, release_of


@pytest.mark.parametrize("version", ["0.3.0", "0.3.0-rc.1", "0.3.0-alpha", "0.3.0-beta.12", "0.3.0-dev.2"])
def test_pip_understands_the_name_of_the_wheel(version: str, tmp_path: Path) -> None:
    assert parse_wheel_filename(wheel.make(release_of(version, tmp_path)).name)[:3] == ("mainstay-server", Version(version), ())


def test_a_version_that_python_cannot_spell(tmp_path: Path) -> None:
    with pytest.raises(Trouble, match=r"a wheel cannot have the version 0\.3\.0-nightly"):
        wheel.make(release_of("0.3.0-nightly", tmp_path))


def test_dpkg_upgrades_a_pre_release_to_the_release(tmp_path: Path) -> None:
    version = subprocess.check_output(["dpkg-deb", "--field", debian.make(release_of("0.3.0-rc.1", tmp_path)), "Version"], text=True)
    subprocess.run(["dpkg", "--compare-versions", version.strip(), "lt", "0.3.0"], check=True)


def test_the_checksum_of_a_downloaded_pre_release_is_checked(tmp_path: Path) -> None:
    built = [tmp_path / "linux-x64", tmp_path / "linux-arm64"]
    for time, folder in enumerate(built):
        folder.mkdir()
        # The two selectors have one name and differ in their bytes, as those of two compressors may.
        release = replace(release_of("0.3.0-rc.1", folder, folder.name), time=time)
        checksums.write([debian.make(release), npm.make_selector(release)], folder)

    downloads = tmp_path / "downloads"
    subprocess.run([TOP / "packages/collect.sh", downloads, *built], check=True)
    for file in list(downloads.iterdir()):
        file.rename(downloads / file.name.replace("~", "."))

    def verify() -> subprocess.CompletedProcess[str]:
        return subprocess.run(["sha256sum", "--check", "--ignore-missing", "SHA256SUMS"], cwd=downloads, capture_output=True, text=True, check=False)

    (deb,) = downloads.glob("mainstay_*_amd64.deb")
    assert verify().returncode == 0 and verify().stdout.count(": OK") == 3
    deb.write_bytes(b"damaged")
    assert verify().returncode == 1 and f"{deb.name}: FAILED" in verify().stdout


def test_a_damaged_package_is_not_collected(tmp_path: Path) -> None:
    deb = debian.make(release_of("0.3.0", tmp_path))
    checksums.write([deb], tmp_path)
    deb.write_bytes(b"damaged")
    done = subprocess.run([TOP / "packages/collect.sh", tmp_path / "all", tmp_path], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, f"{deb.name}: FAILED\n")


def test_a_name_that_github_would_change_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Trouble, match=r"GitHub replaces others; got mainstay_0\.3\.0~rc\.1_amd64\.deb"):
        checksums.write([tmp_path / "mainstay_0.3.0~rc.1_amd64.deb"], tmp_path)
