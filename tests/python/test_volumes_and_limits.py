"""A server as a container has it: on a volume of its own, and within the limits of a control group."""

import json
import os
import re
import shlex
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from plain_client import metric
from support import Server, free_port, until
from test_backups import done, mainstay, refused, start

MIB = 1 << 20
NOBODY = 65534


@pytest.fixture(params=["ext4", "a directory"])
def volume(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A fresh ext4 file system, and what it looks like for machines that cannot mount one."""
    place, image = tmp_path / "volume", tmp_path / "image"
    place.mkdir()
    if request.param != "ext4":
        (place / "lost+found").mkdir(mode=0o700)
        yield place
        return
    if not shutil.which("mkfs.ext4"):
        pytest.skip("mkfs.ext4 is not installed")
    with image.open("wb") as file:
        file.truncate(1024 * MIB)
    subprocess.run(["mkfs.ext4", "-q", image], check=True)
    mounted = subprocess.run(["mount", "-o", "loop", image, place], capture_output=True, text=True, check=False)
    if mounted.returncode != 0:
        pytest.skip(f"this machine lets nobody mount an image: {mounted.stderr.strip()}")
    try:
        yield place
    finally:
        subprocess.run(["umount", "--lazy", place], check=True)
        image.unlink()


def doctor(*words: object) -> dict[str, list[dict[str, str]]]:
    return json.loads(mainstay("doctor", *words, "-o", "json").stdout)


def texts(lines: list[dict[str, str]], about: str) -> list[str]:
    return [line["text"] for line in lines if line["about"] == about]


def test_a_fresh_volume_is_empty(volume: Path, tmp_path: Path) -> None:
    assert [entry.name for entry in volume.iterdir()] == ["lost+found"]
    if os.geteuid() == 0:
        # As Kubernetes or an administrator hands it over: `lost+found` stays root's.
        os.chown(volume, NOBODY, NOBODY)
    assert texts(doctor("--data-dir", volume)["remarks"], "data") == []
    assert "is empty" in refused(mainstay("data", "show", volume))
    assert "is empty" in refused(mainstay("cluster", "recover", "--data-dir", volume))

    with Server(data_dir=volume, log=tmp_path / "log") as server:
        start(server.address, "kept")
        done(mainstay("backup", "create", tmp_path / "backup", "--address", server.address))
    done(mainstay("data", "repair", volume, "--rebuild-lists", "--yes"))

    for entry in volume.iterdir():
        if entry.name != "lost+found":
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    done(mainstay("backup", "restore", tmp_path / "backup", "--data-dir", volume))
    assert "kept" in done(mainstay("data", "show", volume))
    assert (volume / "lost+found").is_dir()


def with_limits(command: list[str], limits: Path) -> list[str]:
    """The command in a mount namespace of its own, in which this directory stands for every tree of control groups."""
    lines = [line.split() for line in Path("/proc/self/mountinfo").read_text().splitlines()]
    points = [fields[4] for fields in lines if fields[fields.index("-") + 1] in ("cgroup", "cgroup2")]
    script = "".join(f"mount --bind {shlex.quote(str(limits))} {shlex.quote(point)} && " for point in points) + 'exec "$@"'
    wrapper = ["unshare", "--mount", "sh", "-c", script, "sh"]
    if not points or not shutil.which("unshare") or subprocess.run([*wrapper, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("this machine has no control groups, or lets nobody make a mount namespace")
    return wrapper + command


@pytest.mark.parametrize(("files", "cache_mib", "found"), [
    ({"memory.max": 256 * MIB, "cpu.max": "50000 100000"}, 8, "a limit of 0.50 CPUs, a memory limit of 256.0 MiB"),
    ({"memory.limit_in_bytes": 512 * MIB, "cpu.cfs_quota_us": -1, "cpu.cfs_period_us": 100000}, 16, "no CPU limit, a memory limit of 512.0 MiB"),
    ({"memory.max": "max", "cpu.max": "max 100000"}, 32, "no CPU limit, no memory limit"),
], ids=["v2", "v1", "none"])
def test_caches_fit_the_memory_limit(tmp_path: Path, files: dict[str, object], cache_mib: int, found: str) -> None:
    limits, data, log, port = tmp_path / "limits", tmp_path / "data", tmp_path / "log", free_port()
    limits.mkdir()
    for name, value in files.items():
        (limits / name).write_text(f"{value}\n")
    server = Server("--metrics-port", str(port), data_dir=data, log=log, level="info")
    look = with_limits([server._command[0], "doctor", "--data-dir", str(data), "-o", "json"], limits)
    server._command = with_limits(server._command, limits)
    with server:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=20) as answer:
            capacity = re.search(r'block_cache_capacity_bytes\{store="state"\} (\d+)', answer.read().decode())
        told = json.loads(subprocess.run(look, capture_output=True, text=True, timeout=60, check=False).stdout)
    assert capacity and int(capacity[1]) == cache_mib * MIB
    assert found in log.read_text() and texts(told["facts"], "resources") == [f"the server has {found}"]
    is_too_little = cache_mib == 8
    assert ("may be killed" in log.read_text()) == bool(texts(told["remarks"], "resources")) == is_too_little


def budget_mib(port: int) -> float:
    """Requests have an eighth of it."""
    return 8 * metric(port, "mainstay_memory_share_bytes", 'part="requests"') / MIB


@pytest.mark.parametrize("flags", [(), ("--memory-budget", "1GiB")])
def test_a_limit_that_is_changed_in_place_is_followed(tmp_path: Path, flags: tuple[str, ...]) -> None:
    limits, log, port = tmp_path / "limits", tmp_path / "log", free_port()
    limits.mkdir()
    (limits / "memory.max").write_text(f"{1024 * MIB}\n")
    server = Server("--metrics-port", str(port), *flags, data_dir=tmp_path / "data", log=log, level="warn")
    server._command = with_limits(server._command, limits)
    with server:
        assert budget_mib(port) == 1024
        for limit in 600, 800:
            (limits / "memory.max").write_text(f"{limit * MIB}\n")
            until(lambda limit=limit: budget_mib(port) == limit, within_s=20)
    assert "the budget is 600.0 MiB instead of 1.0 GiB" in log.read_text()


def test_a_small_machine_gets_half_of_its_memory(tmp_path: Path) -> None:
    limits, port = tmp_path / "limits", free_port()
    limits.mkdir()
    (tmp_path / "meminfo").write_text(f"MemTotal: {1024 * 1024} kB\n")
    server = Server("--metrics-port", str(port), data_dir=tmp_path / "data", log=tmp_path / "log")
    on_small_machine = ["sh", "-c", 'mount --bind "$0" /proc/meminfo && exec "$@"', str(tmp_path / "meminfo")]
    server._command = with_limits(on_small_machine + server._command, limits)
    with server:
        assert budget_mib(port) == 512
