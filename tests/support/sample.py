"""Which cases of a costly sweep run in the gate. The commit chooses them, so each case has its turn in some commits.

`cargo xtask test` names the commit in MAINSTAY_SAMPLE_COMMIT. Without that variable all cases run, as they do in `--long`.
"""

import os
import zlib

LONG = os.environ.get("MAINSTAY_CLUSTER_LONG") == "1"
COMMIT = os.environ.get("MAINSTAY_SAMPLE_COMMIT")


def has_turn(number: int, one_in: int) -> bool:
    """Whether the case with this number runs. Of any `one_in` consecutive numbers, the commit chooses exactly one."""
    if LONG or not COMMIT:
        return True
    return (zlib.crc32(COMMIT.encode()) + number) % one_in == 0
