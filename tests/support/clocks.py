"""Gives a program a wrong wall clock."""

import subprocess
from pathlib import Path


def shifted_clock(folder: Path, ahead_s: int) -> dict[str, str]:
    """The environment of a process whose clock is so far ahead, or behind if that is negative. A library is built in `folder`."""
    library = folder / "clock_shift.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("clock_shift.c")], check=True)
    return {"LD_PRELOAD": str(library), "CLOCK_SHIFT_S": str(ahead_s)}
