"""Other people's programs. Each is installed on first use and kept for later runs, as the Python environment of the tests.

Without an installer, the program on PATH is used. Without either, the test is skipped; with `CI` set, it fails.
"""

import fcntl
import functools
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import pytest

CONDA_FORGE = {
    "helm": "kubernetes-helm=3.19.0",
    "etcd": "etcd=3.4.16",
    "kubectl": "kubernetes-client=1.34.3",
    **dict.fromkeys(("kube-apiserver", "kube-controller-manager", "kube-scheduler"), "kubernetes-server=1.34.3"),
}
INSTALLERS = ("micromamba", "mamba", "conda")
INSTALLED_WITHIN_S = 900.0


@functools.cache
def tool(name: str) -> str:
    """The path of a program from conda-forge."""
    package = CONDA_FORGE[name]
    installer = next(filter(None, map(shutil.which, INSTALLERS)), None)

    def install(prefix: Path) -> None:
        _run(installer, "create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix", prefix, package)

    prefix = _kept(package.replace("=", "-"), install if installer else None)
    if prefix:
        return str(prefix / "bin" / name)
    return shutil.which(name) or _missing(f"there is no {name} here; install it, or one of {', '.join(INSTALLERS)} to get {package}")


@functools.cache
def promtool() -> str:
    """conda-forge has none. Debian's package is only unpacked: installing it would start a Prometheus."""

    def install(prefix: Path) -> None:
        prefix.mkdir()
        # After Debian 12 it has a package of its own.
        has_own = subprocess.run(["apt-cache", "show", "promtool"], capture_output=True, check=False).stdout
        _run("apt-get", "download", "promtool" if has_own else "prometheus", cwd=prefix)
        (package,) = prefix.glob("*.deb")
        _run("dpkg-deb", "--extract", package, prefix)
        package.unlink()

    if own := shutil.which("promtool"):
        return own
    prefix = _kept("promtool", install if shutil.which("apt-get") else None)
    return str(prefix / "usr/bin/promtool") if prefix else _missing("there is no promtool here; install Prometheus")


def _kept(name: str, install: Callable[[Path], None] | None) -> Path | None:
    """A folder of the cache, if it is complete or can be made so."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "mainstay" / "tools"
    cache.mkdir(parents=True, exist_ok=True)
    prefix = cache / name
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "installed").exists():
            if not install:
                return None
            shutil.rmtree(prefix, ignore_errors=True)
            install(prefix)
            (prefix / "installed").touch()
    return prefix


def _run(*command: str | Path, cwd: Path | None = None) -> None:
    subprocess.run(command, cwd=cwd, check=True, stdin=subprocess.DEVNULL, timeout=INSTALLED_WITHIN_S)


def _missing(reason: str) -> NoReturn:
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)
