"""What runs only with MAINSTAY_CLUSTER_LONG=1, or in the gate only in its turn. `xtask/src/long/steps.rs` must name each file that uses this."""

from collections.abc import Iterable

import pytest

from .sample import LONG, has_turn

__all__ = ["LONG", "has_turn", "in_turn", "long", "rotating"]

long = pytest.mark.skipif(not LONG, reason="runs in `cargo xtask test --long`")


def in_turn(number: int, one_in: int) -> pytest.MarkDecorator:
    """Marks a test that the gate runs in one of so many commits. Tests with consecutive numbers take turns."""
    return pytest.mark.skipif(not has_turn(number, one_in), reason="has its turn in other commits, and in `cargo xtask test --long`")


def rotating(cases: Iterable[object]) -> list[object]:
    """Parameters of which the gate runs one. A tuple has the values of several parameters."""
    rows = [case if isinstance(case, tuple) else (case,) for case in cases]
    return [pytest.param(*row, marks=in_turn(number, len(rows))) for number, row in enumerate(rows)]
