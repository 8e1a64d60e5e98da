"""The service, and a disk that has no room any more because something else has taken it."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from machine import WITHIN_S, Machine, Root
from support import until
from support.disks import small_disk
from support.long_suite import in_turn
from test_service import ADDRESS, DATA, show
from work import RESULT

DISK_MIB = 640
"""More than the server keeps free for what it has accepted."""

FILLER = f"{DATA}/filler"


@pytest.fixture
def machine(root: Root) -> Iterator[Machine]:
    """A system whose disk for the service's data is small, and memory. It is there before the first process is, and outlives the service."""
    with small_disk(root.path / DATA.lstrip("/"), DISK_MIB), Machine(root) as machine:
        yield machine


def fill(machine: Machine, mib: int) -> None:
    """Takes so much of the disk, or what there is."""
    machine.run("sh", "-c", f"head --bytes={mib}M /dev/zero > {FILLER}", check=False)


@in_turn(3, one_in=4)
def test_work_is_refused_and_goes_on_when_there_is_room(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("dpkg", "--install", machine.copy_in(the("*.deb")))
    for order in ("waits", "crash"):
        machine.work(ADDRESS, "begin", order)
    process = show(machine, "MainPID")

    fill(machine, DISK_MIB - 100)
    until(lambda: machine.work(ADDRESS, "begin", "refused", check=False), lambda seen: "disk is full" in seen, what="work is refused",
          within_s=WITHIN_S)
    machine.run("rm", FILLER)
    until(lambda: "disk is full" not in machine.work(ADDRESS, "begin", "late", check=False), what="work is taken again", within_s=WITHIN_S)
    assert machine.work(ADDRESS, "end", "waits") == RESULT
    assert show(machine, "MainPID") == process, "all of that was one process"

    # Not even what the server keeps free is left, and it begins anew.
    fill(machine, DISK_MIB)
    machine.run("systemctl", "kill", "--signal=KILL", "mainstay")
    until(lambda: int(show(machine, "NRestarts")), lambda seen: seen > 1, what="systemd tries again", within_s=WITHIN_S)
    machine.run("rm", FILLER)
    until(lambda: show(machine, "ActiveState"), lambda seen: seen == "active", what="the service is back", within_s=WITHIN_S)
    for order in ("crash", "late"):
        assert machine.work(ADDRESS, "end", order) == RESULT
