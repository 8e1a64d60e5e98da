"""`mainstay test` finds planted bugs, and raises no alarm about correct code."""

import re
import shlex
from pathlib import Path
from xml.etree import ElementTree

import pytest
from programs import Programs, mainstay, python
from support.long_suite import LONG, long

SEEDS = 200 if LONG else 3

# Those that need a delay to show also fail without faults on a machine that is busy with other suites.
BUGS = [
    ("python", "activity_not_idempotent", "Order", "again|overlap"),
    ("go", "map_order", "Prices", "forget|redo"),
    pytest.param("python", "state_not_carried_over", "Squares", "suggest", marks=long),
    pytest.param("python", "signal_lost_at_continue_as_new", "Mailbox", "race|late", marks=long),
    pytest.param("go", "wall_clock", "Reminder", "forget|redo", marks=long),
    pytest.param("go", "signal_lost_at_close", "Poll", "race|late", marks=long),
    pytest.param("typescript", "local_activity_not_idempotent", "booking", "redo", marks=long),
    pytest.param("typescript", "unfinished_update_handler", "shop", "late", marks=long),
    pytest.param("typescript", "assumed_order", "quotes", "late", marks=long),
    pytest.param("java", "random_branch", "Campaign", "forget|redo", marks=long),
    pytest.param("java", "global_variable", "Visit", "forget|redo", marks=long),
    pytest.param("java", "attempts_overwrite", "Document", "overlap", marks=long),
]


@pytest.mark.parametrize(("language", "bug", "workflow", "kinds"), BUGS)
def test_a_planted_bug_is_found_shrunk_and_repeated(programs: Programs, tmp_path: Path, language: str, bug: str, workflow: str, kinds: str) -> None:
    repeats = 10 if LONG else 2
    ran = mainstay("test", "--repeats", repeats, "--junit", "report.xml", "--", *programs.command(language, "planted"), bug, cwd=tmp_path, within_s=900)
    print(ran.stdout)
    assert ran.returncode == 1 and ran.stdout.startswith("without faults: passed"), ran.stdout + ran.stderr
    assert re.search(rf"^  {workflow} \S+: ", ran.stdout, re.M)
    # An earlier seed may have shown it by a race that did not repeat.
    report = ran.stdout[ran.stdout.index("shrinking") :]
    faults = re.findall(r"^  fault +(\w+):", report, re.M)
    assert 1 <= len(faults) <= 2 and any(re.fullmatch(kinds, kind) for kind in faults)
    repeat, failed = re.search(r"^  repeat +mainstay (.*?) +# failed (\d+) of", report, re.M).groups()
    assert int(failed) >= repeats - 1
    failures = [case for case in ElementTree.parse(tmp_path / "report.xml").iter("testcase") if case.find("failure") is not None]
    assert workflow in failures[-1].get("name") and repeat in failures[-1].find("failure").text
    if bug == "activity_not_idempotent":
        assert 'differing result: {"charged":40}, without faults {"charged":20}' in ran.stdout
        again = mainstay(*shlex.split(repeat), cwd=tmp_path)
        assert again.returncode == 1 and "differing result" in again.stdout, again.stdout


def passes(command: list[str], directory: Path, *flags: object, seeds: int = SEEDS, jobs: int = 3) -> None:
    ran = mainstay("test", "--seeds", seeds, "--jobs", jobs, *flags, "--", *command, cwd=directory, within_s=3000)
    assert ran.returncode == 0 and re.search(rf"^{seeds} seeds passed, with [1-9]", ran.stdout, re.M), ran.stdout[-3000:] + ran.stderr
    print(ran.stdout.splitlines()[-1])
    assert not list(directory.iterdir())


@pytest.mark.parametrize("language", ["python", "go", pytest.param("typescript", marks=long), pytest.param("java", marks=long)])
def test_the_fixed_twins_pass(programs: Programs, tmp_path: Path, language: str) -> None:
    passes([*programs.command(language, "planted"), "fixed"], tmp_path)


@long
def test_the_fixed_twins_pass_with_lost_answers(tmp_path: Path) -> None:
    passes([*python("planted"), "fixed"], tmp_path, "--rough", seeds=20, jobs=20)


def test_a_failure_that_does_not_repeat_is_not_shrunk(programs: Programs, tmp_path: Path) -> None:
    third_run_fails = 'echo >> runs; "$@" && test $(wc -l < runs) != 3'
    ran = mainstay("test", "--seeds", 2, "--", "sh", "-c", third_run_fails, "sh", *programs.command("go", "planted"), "fixed", cwd=tmp_path)
    assert ran.returncode == 1 and "flaky" in ran.stdout and "failed 0 of 3 times" in ran.stdout and "shrinking" not in ran.stdout, ran.stdout
    assert "1 of 2 seeds failed" in ran.stdout, "the search goes on for a failure that repeats"


@long
def test_a_spared_activity_gets_no_faults(tmp_path: Path) -> None:
    command = [*python("planted"), "activity_not_idempotent"]
    assert mainstay("test", "--seeds", 4, "--only", "again", "--repeats", 0, "--", *command, cwd=tmp_path).returncode == 1
    assert mainstay("test", "--seeds", 4, "--only", "again", "--spare", "charge", "--", *command, cwd=tmp_path).returncode == 0


@pytest.mark.parametrize(("stalls", "code"), [(1, 0), (2, 1)])
def test_the_deadlock_detector_counts_from_its_second_alarm(tmp_path: Path, stalls: int, code: int) -> None:
    ran = mainstay("test", "--seeds", 1, "--", *python("stalled"), stalls, cwd=tmp_path)
    assert ran.returncode == code and ("deadlock" in ran.stdout) == bool(code), ran.stdout + ran.stderr
