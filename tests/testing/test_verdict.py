"""`mainstay test` ends with a verdict, and its search keeps its time, also if the tests never end."""

import re
from pathlib import Path

from programs import mainstay, python, start_workflow
from support.long_suite import long

# This seed repeats every activity.
ALL_AGAIN = ["--only", "again", "--first-seed", 4, "--seeds", 1, "--repeats", 0]


def test_the_last_line_is_the_verdict(tmp_path: Path) -> None:
    passed = mainstay("test", "--seeds", 1, "--", "sh", "-c", start_workflow(), cwd=tmp_path)
    assert passed.returncode == 0 and passed.stdout.endswith("\nverdict: passed, with 1 warning\n"), passed.stdout + passed.stderr

    failed = mainstay("test", "--", "false", cwd=tmp_path)
    assert failed.returncode == 1 and failed.stdout.endswith("\nverdict: failed; see .mainstay/without-faults\n"), failed.stdout

    unused = mainstay("test", "--", "true", cwd=tmp_path)
    assert unused.returncode == 2 and unused.stdout == "verdict: none\n", unused.stdout


def test_a_trial_is_stopped_when_the_time_of_the_search_is_over(tmp_path: Path) -> None:
    script = f"echo >> runs; case $(wc -l < runs) in *[12]) {start_workflow()};; *3) exit 1;; *) sleep 600;; esac"
    ran = mainstay("test", "--timeout", "10m", "--shrink-for", "1s", "--", "sh", "-c", script, cwd=tmp_path, within_s=60)

    assert ran.returncode == 1 and ran.stdout.endswith("verdict: failed; see .mainstay/seed-1\n"), ran.stdout + ran.stderr
    assert "  the command failed (exit status: 1)" in ran.stdout, "the trial that was stopped is not the failure"
    assert "did not repeat" not in ran.stdout
    assert len((tmp_path / "runs").read_text()) <= 4


@long
def test_the_search_goes_on_after_a_trial_that_never_ends(tmp_path: Path) -> None:
    ran = mainstay("test", *ALL_AGAIN, "--timeout", "10m", "--shrink-for", "3m", "--", *python("endless"), "counts", cwd=tmp_path)

    assert ran.returncode == 1 and "4 faults" in ran.stdout and "1 trial did not end" in ran.stdout, ran.stdout + ran.stderr
    assert len(re.findall(r"^  fault ", ran.stdout, re.M)) == 1 and "  Order order-3: " in ran.stdout, ran.stdout
    assert "either `reserve` is not idempotent" in ran.stdout


@long
def test_an_activity_that_is_retried_without_end_is_named(tmp_path: Path) -> None:
    ran = mainstay("test", *ALL_AGAIN, "--timeout", "15s", "--", *python("endless"), "retries", cwd=tmp_path)

    headline = r"^  Order order-3: did not end: activity reserve is still retried; attempt \d+ failed with: seat 3 is taken$"
    assert ran.returncode == 1 and re.search(headline, ran.stdout, re.M), ran.stdout + ran.stderr
    assert len(re.findall(r"^  fault ", ran.stdout, re.M)) == 1 and "either `reserve` is not idempotent" in ran.stdout, ran.stdout
