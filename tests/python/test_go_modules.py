"""Go compiles each version of a module once for all programs. A second version of a large one costs a new machine minutes of CPU time."""

import re
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]
FOLDERS = ("benches/compare", "examples/go", "tests/go", "tests/webserver")
# Temporal's API, and what it imports.
LARGE = (
    "go.temporal.io/api",
    "golang.org/x/net",
    "golang.org/x/sys",
    "golang.org/x/text",
    "google.golang.org/genproto/googleapis/api",
    "google.golang.org/genproto/googleapis/rpc",
    "google.golang.org/grpc",
    "google.golang.org/protobuf",
)


@pytest.mark.parametrize("module", LARGE)
def test_all_programs_use_one_version(module: str) -> None:
    required = re.compile(rf"{re.escape(module)} (v\S+)")
    versions = {folder: tuple(required.findall((TOP / folder / "go.mod").read_text())) for folder in FOLDERS}
    assert all(versions.values()) and len(set(versions.values())) == 1, versions
