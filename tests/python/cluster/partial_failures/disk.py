"""A file system in an image of the test's own, whose writes can be made to block as on a stuck network volume, and which can be filled."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from .network import needs

SIZE = 4 << 30
"""The image is sparse."""
LEFT = 180 << 20
"""Less than a server keeps free, and more than the half of it that a follower may use."""


class Disk:
    def __init__(self, place: Path) -> None:
        self.place = place

    @contextmanager
    def mounted(self) -> Iterator[Disk]:
        needs("mkfs.ext4", "fsfreeze")
        image = self.place.with_suffix(".img")
        self.place.mkdir()
        try:
            with image.open("wb") as file:
                file.truncate(SIZE)
            subprocess.run(["mkfs.ext4", "-q", "-E", "lazy_journal_init=1", image], check=True)
            mounted = subprocess.run(["mount", "-o", "loop,noinit_itable", image, self.place], capture_output=True, text=True)
            if mounted.returncode:
                pytest.skip(f"this machine lets nobody mount an image: {mounted.stderr.strip()}")
            try:
                yield self
            finally:
                subprocess.run(["umount", "--lazy", self.place], check=True)
        finally:
            image.unlink()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        assert self.place.is_mount(), "fsfreeze would freeze the file system around it"
        # A process that waits for a frozen disk cannot be killed. So a shell in its own session thaws the disk when its input is
        # closed, which also happens if the test is killed.
        script = 'trap "" PIPE TERM; fsfreeze --freeze "$0" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$0"'
        shell = subprocess.Popen(["sh", "-c", script, self.place], stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        try:
            assert shell.stdout.readline(), "the disk was not frozen"
            yield
        finally:
            shell.communicate()
        assert shell.returncode == 0, "the disk was not thawed"

    @contextmanager
    def filled(self) -> Iterator[None]:
        filler = self.place / "filler"
        try:
            with filler.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.place).free - LEFT)
            yield
        finally:
            filler.unlink()
