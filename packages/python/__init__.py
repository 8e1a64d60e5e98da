"""Finds the Mainstay server that was installed with this package."""

import os
import sysconfig
from collections.abc import Iterator
from importlib import metadata

__all__ = ["path"]


def path() -> str:
    """The server's program, for `WorkflowEnvironment.start_local(dev_server_existing_path=mainstay_server.path())`."""
    places = list(_places())
    for program in places:
        if os.path.isfile(program):
            return program
    raise FileNotFoundError(f"there is no mainstay at {', '.join(places)}; install mainstay-server again")


def _places() -> "Iterator[str]":
    site = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    # `pip install --target` puts programs here, and records another place.
    yield os.path.join(site, "bin", "mainstay")
    # Under `uv run --with` and `pip install --prefix`, the package is outside the interpreter's environment.
    for distribution in metadata.distributions(name="mainstay_server", path=[site]):
        for file in distribution.files or []:
            if file.name == "mainstay":
                yield os.path.realpath(os.path.join(site, file))
    # System package managers remove the record.
    yield os.path.join(sysconfig.get_path("scripts"), "mainstay")
    yield os.path.join(sysconfig.get_path("scripts", f"{os.name}_user"), "mainstay")
