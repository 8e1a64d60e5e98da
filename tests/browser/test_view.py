"""`mainstay view`: reports and history files."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from chromium import Chromium, Page
from support import binary
from test_timeline import assert_readable


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, tests = tmp_path_factory.mktemp("report"), [sys.executable, Path(__file__).parents[1] / "testing/planted.py", "activity_not_idempotent"]
    subprocess.run([binary(), "test", "--only", "again", "--repeats", "0", "--", *tests], cwd=folder, check=False, timeout=300)
    return next((folder / ".mainstay").iterdir())


@contextmanager
def viewed(path: Path) -> Iterator[str]:
    with subprocess.Popen([binary(), "view", path], stdout=subprocess.PIPE, text=True) as viewer:
        try:
            yield viewer.stdout.readline().split()[0]
        finally:
            viewer.terminate()
    assert viewer.returncode == 0


def test_report_shows_both_timelines_and_marks_the_fault(report: Path, page: Page, browser: Chromium) -> None:
    with viewed(report) as address:
        calm, faulty = (page.go(address).text(f".compared > :nth-child({column})") for column in (1, 2))
        assert '"charged": 20' in calm and '"charged": 40' in faulty and "not idempotent" in page.text(".summary")
        assert page.count(".fault") == page.count(".compared > :last-child th.activity + td .fault") == 1
        assert_readable(browser, address, "report")
        assert "charge" in page.leaves(lambda: page.click(".compared > :last-child th.activity a")).text("#e5")


def test_history_file_is_paged_and_its_idle_time_folded(report: Path, page: Page, tmp_path: Path) -> None:
    events = json.loads((report / "history.json").read_text())["events"][:-1]
    signal = {"eventType": "WorkflowExecutionSignaled", "eventTime": "2100-01-01T00:00:00Z", "workflowExecutionSignaledEventAttributes": {"signalName": "<b>"}}
    events += [signal | {"eventId": number} for number in range(len(events) + 1, 504)]
    (tmp_path / "long.json").write_text(json.dumps({"events": events}))
    width = "document.querySelector('.timeline rect.worker').getBoundingClientRect().width"
    with viewed(tmp_path / "long.json") as address:
        assert page.go(address).count(".timeline .fold") and page.js(width) > 0
        assert not page.leaves(lambda: page.click(".legend a")).count(".timeline .fold") and page.js(width) == 0
        assert page.leaves(lambda: page.click("a[rel=next]")).count(".events li") == 3 and "<b>" in page.text("#e503")


@pytest.mark.parametrize(("name", "message"), [("output.txt", "invalid JSON"), ("..", "must be a history file or a report"), ("none", "No such file")])
def test_other_files_are_refused(report: Path, name: str, message: str) -> None:
    ran = subprocess.run([binary(), "view", report / name], capture_output=True, text=True, check=False, timeout=60)
    assert ran.returncode == 1 and message in ran.stderr, ran.stderr


def test_history_file_with_an_unnumbered_event_is_refused(report: Path, tmp_path: Path) -> None:
    history = json.loads((report / "history.json").read_text())
    del history["events"][4]["eventId"]
    (tmp_path / "gap.json").write_text(json.dumps(history))
    ran = subprocess.run([binary(), "view", tmp_path / "gap.json"], capture_output=True, text=True, check=False, timeout=20)
    assert ran.returncode == 1 and "event 5 must have an eventId" in ran.stderr, ran.stderr
