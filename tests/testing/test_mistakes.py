"""`mainstay test` reaches error paths, and compares results whatever the ids are."""

import re
from pathlib import Path

import pytest
from programs import mainstay, python
from support.long_suite import LONG, long, rotating
from test_chaos import passes

MISTAKES = {
    "query_changes_state": ("forget|redo|restart", '"total":3'),
    "heartbeat_loses_sum": ("again", "either `add_up` is not idempotent"),
    "updates_without_lock": ("late|overlap", "differing result"),
    "update_charges_twice": ("again|overlap", "differing result of update pay #1: 40, without faults 20"),
    "compensation_registered_late": ("fail", "either `book` is not compensated"),
    "early_signal_overwritten": ("early", 'differing result: "none", without faults "yes"'),
    "set_order": ("restart", "in a new process the history replays to"),
}


@long
@pytest.mark.parametrize("ids", ["uuid", "nanoid", "short"])
@pytest.mark.parametrize("mistake", MISTAKES)
def test_mistake_is_found_within_twenty_seeds(tmp_path: Path, mistake: str, ids: str) -> None:
    is_found(tmp_path, mistake, ids, *["--fail-activities"] * (MISTAKES[mistake][0] == "fail"))


@pytest.mark.parametrize(
    ("mistake", "ids"), rotating([("update_charges_twice", "short"), ("compensation_registered_late", "uuid"), ("set_order", "nanoid")])
)
def test_mistake_is_found_by_its_fault(tmp_path: Path, mistake: str, ids: str) -> None:
    is_found(tmp_path, mistake, ids, "--only", MISTAKES[mistake][0].split("|")[0])


@long
@pytest.mark.parametrize(("kind", "text"), [("redo", "differing result"), ("restart", "a query that writes")])
def test_query_that_changes_state_is_explained_for_either_fault(tmp_path: Path, kind: str, text: str) -> None:
    ran = mainstay("test", "--repeats", 0, "--only", kind, "--", *python("mistakes"), "query_changes_state", "short", cwd=tmp_path)
    assert ran.returncode == 1 and text in ran.stdout, ran.stdout + ran.stderr


def is_found(directory: Path, mistake: str, ids: str, *flags: str) -> None:
    kinds, text = MISTAKES[mistake]
    ran = mainstay("test", "--repeats", 1, *flags, "--", *python("mistakes"), mistake, ids, cwd=directory)
    print(ran.stdout)
    assert ran.returncode == 1 and text in ran.stdout and re.search(rf"^  fault +({kinds}):", ran.stdout, re.M), ran.stdout + ran.stderr


def test_fixed_twins_pass(tmp_path: Path) -> None:
    passes([*python("mistakes"), "fixed", "nanoid"], tmp_path, seeds=100 if LONG else 3)


@long
def test_fixed_saga_passes_with_failing_activities(tmp_path: Path) -> None:
    passes([*python("mistakes"), "fixed", "short", "compensation_registered_late"], tmp_path, "--fail-activities", seeds=100)


def test_comparisons_are_counted_and_their_absence_is_a_warning(tmp_path: Path) -> None:
    command = ["--seeds", 1, "--", *python("mistakes"), "fixed", "short", "query_changes_state"]
    said = mainstay("test", *command, cwd=tmp_path).stdout
    assert "compared the results of 1 workflow and 1 update" in said and "no result" not in said, said
    assert "warning: no result was compared" in mainstay("test", "--may-differ", "Account", *command, cwd=tmp_path).stdout


def test_search_that_is_cut_short_says_so(tmp_path: Path) -> None:
    ran = mainstay("test", "--shrink-for", "0s", "--repeats", 0, "--", *python("mistakes"), "query_changes_state", "nanoid", cwd=tmp_path)
    assert ran.returncode == 1 and "cut short after 0 s" in ran.stdout, ran.stdout
