"""An hourly schedule with jitter, between the nominal time of an action and the time at which it is due: the jitter window."""

import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from google.protobuf.message import Message
from support import Server, until
from test_backups import done, mainstay
from wire_calls import Wire, wire_to

HOUR_S = 3600
JITTER_S, WINDOW_AT_LEAST_S = 6, 4
ATTEMPTS = 8


class WindowMissedError(Exception):
    """The machine was too slow to act inside the jitter window, so the attempt shows nothing."""


def within_window(attempt: Callable[[int], None]) -> None:
    for number in range(ATTEMPTS):
        with suppress(WindowMissedError):
            return attempt(number)
    pytest.fail(f"{ATTEMPTS} attempts missed the jitter window")


@dataclass
class JitteredSchedule:
    w: Wire
    id: str
    definition: dict
    nominal_s: int
    due_s: float

    def describe(self) -> Message:
        return self.w.quiet("DescribeSchedule", schedule_id=self.id).info

    def patch(self, **patch: object) -> None:
        self.w.quiet("PatchSchedule", schedule_id=self.id, patch=patch)

    def update(self) -> None:
        self.w.quiet("UpdateSchedule", schedule_id=self.id, schedule=self.definition)

    def enter_window(self) -> None:
        """After the nominal second, in which a trigger's workflow would get the same id as the action's."""
        time.sleep(max(0, self.nominal_s + 1.05 - time.time()))

    def require_window(self) -> None:
        """For steps whose right result is another one after the window."""
        if time.time() >= self.due_s:
            raise WindowMissedError

    def await_due(self, after_s: float = 0) -> None:
        time.sleep(max(0, self.due_s + after_s - time.time()))

    def assert_acts_once(self, others: int = 0) -> None:
        self.await_due()
        until(lambda: self.describe().action_count, lambda seen: seen > others, what="the action", within_s=10)
        info = self.describe()
        assert (info.action_count, info.missed_catchup_window) == (others + 1, 0)
        assert max(seconds(action.actual_time) for action in info.recent_actions) >= self.due_s


def seconds(timestamp: Message) -> float:
    return timestamp.ToMilliseconds() / 1000


def jittered_schedule(w: Wire, with_earlier_action: bool = False, slack_s: int = 0) -> JitteredSchedule:
    """The jitter is drawn for each schedule, so this creates schedules until one has a long window.

    The earlier action is due in the second before the nominal time.
    """
    offsets_s = [-1, 0] if with_earlier_action else [0]
    for n in itertools.count():
        assert n < 100, "no schedule has a long jitter window"
        name, nominal_s = w.id(f"schedule{n}"), int(time.time()) + 2 + slack_s - offsets_s[0]
        intervals = [{"interval": HOUR_S, "phase": (nominal_s + offset_s) % HOUR_S} for offset_s in offsets_s]
        definition = {"spec": {"interval": intervals, "jitter": JITTER_S},
                      "action": {"start_workflow": w.start_request(workflow_execution_timeout=60)},
                      "policies": {"overlap_policy": "ALLOW_ALL"}}
        w.quiet("CreateSchedule", schedule_id=name, schedule=definition)
        due_s = seconds(w.quiet("DescribeSchedule", schedule_id=name).info.future_action_times[len(offsets_s) - 1])
        if WINDOW_AT_LEAST_S <= due_s - nominal_s <= JITTER_S and time.time() < nominal_s:
            w.at_end("DeleteSchedule", schedule_id=name)
            return JitteredSchedule(w, name, definition, nominal_s, due_s)
        w.quiet("DeleteSchedule", schedule_id=name)


def describe_lists_the_pending_action(s: JitteredSchedule) -> None:
    s.enter_window()
    info = s.describe()
    s.require_window()
    assert seconds(info.future_action_times[0]) == s.due_s


def describe_shows_the_scheduled_time_with_its_jitter(s: JitteredSchedule) -> None:
    s.assert_acts_once()
    assert [seconds(action.schedule_time) for action in s.describe().recent_actions] == [s.due_s]


def an_update_keeps_the_action(s: JitteredSchedule) -> None:
    s.enter_window()
    s.update()
    s.assert_acts_once()


def an_update_after_the_action_does_not_repeat_it(s: JitteredSchedule) -> None:
    s.assert_acts_once()
    s.update()
    s.await_due(after_s=1)
    info = s.describe()
    assert info.action_count == 1 and seconds(info.future_action_times[0]) >= s.nominal_s + HOUR_S


def a_pause_drops_the_action(s: JitteredSchedule) -> None:
    s.enter_window()
    s.patch(pause="hold")
    s.require_window()
    s.await_due(after_s=0.5)
    s.patch(unpause="go")
    time.sleep(1)
    assert s.describe().action_count == 0


def a_pause_that_ends_in_the_window_keeps_the_action(s: JitteredSchedule) -> None:
    s.enter_window()
    s.patch(pause="hold")
    s.patch(unpause="go")
    s.require_window()
    s.assert_acts_once()


def an_earlier_pause_that_ends_in_the_window_keeps_the_action(s: JitteredSchedule) -> None:
    s.patch(pause="hold")
    s.enter_window()
    s.patch(unpause="go")
    s.require_window()
    s.assert_acts_once()


def a_trigger_keeps_the_action(s: JitteredSchedule) -> None:
    s.enter_window()
    s.patch(trigger_immediately={})
    s.assert_acts_once(others=1)


CASES = [
    describe_lists_the_pending_action,
    describe_shows_the_scheduled_time_with_its_jitter,
    an_update_keeps_the_action,
    an_update_after_the_action_does_not_repeat_it,
    a_pause_drops_the_action,
    a_pause_that_ends_in_the_window_keeps_the_action,
    an_earlier_pause_that_ends_in_the_window_keeps_the_action,
    a_trigger_keeps_the_action,
]
Case = Callable[[JitteredSchedule], None]


@pytest.fixture(scope="module")
def outcomes(server: Server) -> Iterator[dict[Case, Future]]:
    """The cases mostly wait, so all run at once."""
    def run(case: Case) -> None:
        with wire_to(server) as w:
            case(jittered_schedule(w))

    with ThreadPoolExecutor(len(CASES)) as threads:
        yield {case: threads.submit(within_window, lambda _, case=case: run(case)) for case in CASES}


@pytest.mark.parametrize("case", CASES)
def test_in_the_window(outcomes: dict[Case, Future], case: Case) -> None:
    outcomes[case].result()


def test_a_restart_in_the_window_keeps_the_action(tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "server.log") as server:
        with wire_to(server) as w:
            s = jittered_schedule(w)
            s.enter_window()
            server.kill()
        server.start()
        with wire_to(server) as s.w:
            s.assert_acts_once()


def test_a_restore_in_the_window_keeps_the_action(tmp_path: Path) -> None:
    """The action is not due yet when the cluster is released, so it is not skipped with the earlier one that was missed."""
    within_window(lambda number: restore_in_the_window(tmp_path / str(number), slack_s=3 * number))


def restore_in_the_window(tmp_path: Path, slack_s: int) -> None:
    tmp_path.mkdir()
    with Server(data_dir=tmp_path / "old", log=tmp_path / "old.log") as old, wire_to(old) as w:
        s = jittered_schedule(w, with_earlier_action=True, slack_s=slack_s)
        done(mainstay("backup", "create", tmp_path / "copy", "--address", old.address))
    done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "new"))
    with Server(data_dir=tmp_path / "new", log=tmp_path / "new.log") as new, wire_to(new) as s.w:
        before_backup = s.describe().action_count  # 1 if the machine was so slow that the earlier action was not missed
        s.enter_window()
        done(mainstay("cluster", "release", "--missed", "skip", "--address", new.address))
        s.require_window()
        s.assert_acts_once(others=before_backup)
