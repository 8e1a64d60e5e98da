"""The server for ARM Linux and its packages, under qemu-user. `cargo xtask platforms arm` builds it and runs this."""

import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from binary import ARM, EMULATOR, read_target
from smoke import check_sums, demo, the
from support import Server
from temporalio.client import Client

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("dist")
    subprocess.run(["python3", "packages/build", "--quick", "--binary", os.environ["MAINSTAY_ARM_BIN"], "--output", folder], cwd=TOP, check=True)
    return folder


def emulated(program: Path, *, libraries: Path | None = None, data_dir: Path | None = None) -> Server:
    assert read_target(program)[0] == ARM
    server = Server(data_dir=data_dir)
    server._command[:1] = [*EMULATOR[:2], str(libraries or EMULATOR[2]), str(program)]
    return server


def unpack(archive: Path, to: Path) -> None:
    with tarfile.open(archive) as packed:
        packed.extractall(to, filter="tar")


def test_tarball_runs_the_demo(packages: Path, tmp_path: Path) -> None:
    unpack(the(packages, "mainstay-*-aarch64-linux.tar.gz"), tmp_path)
    with emulated(the(tmp_path, "*/bin/mainstay")) as server:
        demo(server)


def test_wheel_runs_the_demo_and_installs_only_on_arm(packages: Path, tmp_path: Path) -> None:
    install = [sys.executable, "-m", "pip", "install", "--no-index", "--target", tmp_path, the(packages, "*.whl")]
    assert "not a supported wheel" in subprocess.run(install, capture_output=True, text=True, check=False).stderr
    subprocess.run([*install, "--platform", "manylinux_2_35_aarch64", "--only-binary", ":all:"], check=True)
    ask = [sys.executable, "-c", "import mainstay_server; print(mainstay_server.path())"]
    with emulated(Path(subprocess.check_output(ask, env={"PYTHONPATH": str(tmp_path)}, text=True).strip())) as server:
        demo(server)


def test_image_runs_the_demo_with_its_own_libraries(packages: Path, tmp_path: Path) -> None:
    unpack(the(packages, "*-aarch64-image.tar"), tmp_path)
    (image,) = json.loads((tmp_path / "manifest.json").read_text())
    assert json.loads((tmp_path / image["Config"]).read_text())["architecture"] == "arm64"
    for layer in image["Layers"]:
        unpack(tmp_path / layer, tmp_path / "root")
    with emulated(tmp_path / "root/usr/bin/mainstay", libraries=tmp_path / "root") as server:
        demo(server)


def test_other_packages_name_their_processor_and_have_checksums(packages: Path, tmp_path: Path) -> None:
    assert subprocess.check_output(["dpkg-deb", "--field", the(packages, "*.deb"), "Architecture"], text=True) == "arm64\n"
    unpack(the(packages, "*-aarch64-linux.tgz"), tmp_path)
    assert json.loads((tmp_path / "package/package.json").read_text())["cpu"] == ["arm64"]
    assert "rocksdb" in {part["name"] for part in json.loads(the(packages, "*.cdx.json").read_text())["components"]}
    check_sums(packages)


async def test_directory_goes_from_x86_to_arm_and_back_after_kills(tmp_path: Path) -> None:
    async def histories(server: Server) -> dict[str, str]:
        client = await Client.connect(server.address)
        return {run.id: (await client.get_workflow_handle(run.id).fetch_history()).to_json() async for run in client.list_workflows()}

    data, written = tmp_path / "data", {}
    arm = emulated(Path(os.environ["MAINSTAY_ARM_BIN"]), data_dir=data)
    for server in Server(data_dir=data), arm, Server(data_dir=data):
        try:
            assert await histories(server.start()) == written
            demo(server)
            written = await histories(server)
        finally:
            server.kill()
    assert len(written) == 3
