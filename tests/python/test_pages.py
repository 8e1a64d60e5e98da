"""Runs the commands of pages of the manual, in their order."""

import re
from collections import defaultdict
from pathlib import Path

import pytest
from support import Server, free_port
from support.long_suite import long
from support.pages import Page, shell


@pytest.mark.parametrize(("page", "printed"), [
    ("list-filters.md", r"(?s)Running +order-1.*Running +order-1.*Total: 1"),
    ("search-attributes.md", r"Running +order-2"),
    ("schedules.md", r"report-2026-01-02T01:30:00Z"),
    ("priority.md", r"workflow +3"),
    ("activities.md", r"(?s)the mail server is down.*bank-down"),
])
def test_page_runs_against_a_new_server(tmp_path: Path, page: str, printed: str) -> None:
    port = str(free_port())
    with Server("--http-port", port, "--dynamic-config-value", "frontend.workflowRulesAPIsEnabled=true") as server, shell(tmp_path, TEMPORAL_ADDRESS=server.address) as terminal:
        output = "".join(terminal.run(block.replace("7243", port)) for block in Page(page))
    assert re.search(printed, output), output


@long
def test_tutorial_survives_its_kills(tmp_path: Path) -> None:
    ports = defaultdict(free_port)
    with shell(tmp_path) as terminal:
        output = "".join(terminal.run(re.sub(r"7[23]3\d", lambda port: str(ports[port[0]]), block)) for block in Page("tutorial.md"))
    assert '"shipped"' in output and (tmp_path / "steps.txt").read_text() == "pack\nship\n"
