"""One lock file for all platforms, with the real npm. The commands are those of the manual."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import npm
import pytest
from machine import WITHIN_S
from npm_registry import serving
from stand_ins import PLATFORMS, release_of
from support.pages import Page

VERSION = "0.3.0-rc.1"
Shell = Callable[[str], None]

pytestmark = pytest.mark.skipif(not shutil.which("npm"), reason="there is no npm here; install Node.js 26 or newer")


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """An empty project, with the npm files of a release in `vendor`."""
    vendor = tmp_path / "project/vendor"
    vendor.mkdir(parents=True)
    for platform in PLATFORMS:
        release = release_of(VERSION, vendor, platform)
        npm.make_platform(release)
        npm.make_selector(release)
    (vendor.parent / "package.json").write_text("{}")
    return vendor.parent


@pytest.fixture
def shell(project: Path, tmp_path: Path) -> Iterator[Shell]:
    """Runs commands in the project. Its npm knows only an empty registry, and none of this machine's settings."""
    with serving() as registry:
        settings = [f"registry=http://{registry.address}/", f"//{registry.address}/:_authToken=test", "audit=false", "update-notifier=false"]
        (tmp_path / ".npmrc").write_text("\n".join(settings))
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "npm_config_globalconfig": os.devnull}
        yield lambda commands: subprocess.run(["bash", "-ec", commands], cwd=project, env=environment, check=True, timeout=WITHIN_S)


def this_platform() -> str:
    return subprocess.check_output(["node", "-p", "`${process.platform}-${process.arch}`"], text=True).strip()


def installed(project: Path) -> list[str]:
    """The platforms that the installed servers say they are for."""
    servers = project.glob("node_modules/mainstay-server-*/bin/mainstay")
    return [subprocess.check_output([server], text=True).split()[0] for server in servers]


def check_every_platform(project: Path, shell: Shell) -> None:
    """The lock file that was written here installs each platform's server there, and no other."""
    assert installed(project) == [this_platform()]
    lock = (project / "package-lock.json").read_text()

    for platform in PLATFORMS:
        system, processor = platform.split("-")
        shell(f"npm ci --os {system} --cpu {processor} --libc glibc")
        assert installed(project) == [platform]
    assert (project / "package-lock.json").read_text() == lock


def test_one_lock_file_from_a_registry(project: Path, shell: Shell) -> None:
    page = Page("install.md")
    page.take("Share a lock file between platforms")
    shell(page.take("Share a lock file between platforms"))
    shutil.rmtree(project / "vendor")

    assert list(json.loads((project / "package.json").read_text())["devDependencies"]) == ["mainstay-server"]
    check_every_platform(project, shell)


def test_one_lock_file_from_files(project: Path, shell: Shell) -> None:
    shell(Page("install.md").take("Share a lock file between platforms"))
    check_every_platform(project, shell)


def test_the_command_becomes_the_server_or_says_what_is_missing(project: Path, shell: Shell) -> None:
    platform, command = this_platform(), project / "node_modules/.bin/mainstay"
    shell(f"npm install ./vendor/npm-mainstay-server-{VERSION}.tgz ./vendor/*-{platform}-*.tgz")
    with subprocess.Popen([command, "--flag", "two words"], stdout=subprocess.PIPE, text=True) as process:
        assert process.communicate(timeout=WITHIN_S)[0].splitlines() == [platform, str(process.pid), "--flag", "two words"]

    def refusal() -> str:
        done = subprocess.run([command], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stdout) == (1, "")
        return done.stderr

    carrier = project / f"node_modules/mainstay-server-{platform}"
    (carrier / "package.json").write_text('{"version": "0.2.0"}')
    assert refusal().startswith(f"mainstay needs the package {carrier.name} {VERSION}, got 0.2.0")
    shutil.rmtree(carrier)
    assert refusal().startswith(f"mainstay needs the package {carrier.name} {VERSION}, got none")

    on_windows = "Object.defineProperty(process, 'platform', { value: 'win32' }); require('mainstay-server')"
    done = subprocess.run(["node", "-e", on_windows], cwd=project, capture_output=True, text=True, check=False)
    assert "only for darwin-arm64, linux-arm64, linux-x64" in done.stderr
