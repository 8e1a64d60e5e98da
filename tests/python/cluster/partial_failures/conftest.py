"""A new cluster for each test that asks for one."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from .nodes import NamespacedNodes


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[NamespacedNodes]:
    with NamespacedNodes(tmp_path).running() as nodes:
        yield nodes
