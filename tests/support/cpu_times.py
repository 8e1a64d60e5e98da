"""A plugin of pytest that names the tests with the most CPU time, for the budget in docs/internals/testing.md: `-p support.cpu_times`.

A test's time includes its fixtures, the processes that it starts, and what shared servers use while it runs. It lacks processes whose
parent has ended.
"""

import os
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest

SHOWN_FROM_S = 3.0
PROPERTY = "cpu_s"

_counted_s = 0.0
_by_test: Counter[str] = Counter()


def descendants_cpu_s(pid: str) -> float:
    """Of the descendants that still run, and of those that they have waited for. Without /proc it is 0."""
    total = 0.0
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        # Threads and processes may end at any time.
        with suppress(OSError):
            for child in children.read_text().split():
                ticks = Path(f"/proc/{child}/stat").read_text().rpartition(")")[2].split()[11:15]
                total += sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK") + descendants_cpu_s(child)
    return total


def cpu_s() -> float:
    return sum(os.times()[:4]) + descendants_cpu_s("self")


def pytest_collection_finish() -> None:
    global _counted_s
    _counted_s = cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """The report carries the time from a worker of pytest-xdist to the process that prints."""
    global _counted_s
    report = yield
    if call.when == "teardown":
        now_s = cpu_s()
        report.user_properties.append((PROPERTY, now_s - _counted_s))
        _counted_s = now_s
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    _by_test[report.nodeid] += dict(report.user_properties).get(PROPERTY, 0.0)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for test, spent_s in _by_test.most_common():
        if spent_s >= SHOWN_FROM_S:
            terminalreporter.write_line(f"CPU {spent_s:6.1f} s  {test}")
