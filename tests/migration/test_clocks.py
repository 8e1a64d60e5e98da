"""The machine that runs `mainstay migrate` has another time than the source, or an abort is cut short. No work is done twice, and none is lost unsaid."""

import os
import signal
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from by_hand import run_id, start
from clusters import CUTOVER, Command
from grpc_relay import Relay, about
from lists import missing_row
from plain_client import PlainClient
from support import Server, until
from support.clocks import shifted_clock
from support.long_suite import long
from way_back import actions, create_schedule

SKEW_S = 600


@pytest.fixture
def migrate(old: PlainClient, relay: Relay, target: Server) -> Command:
    return Command(relay.address, target.address, "-n", old.namespace)


def problems(report: dict) -> str:
    return "\n".join(warning["problem"] for warning in report["warnings"]["listed"])


@pytest.mark.parametrize("ahead_s", [-SKEW_S, pytest.param(SKEW_S, marks=long)])
async def test_a_missed_run_is_told_from_a_late_start(
    old: PlainClient, new: PlainClient, relay: Relay, migrate: Command, tmp_path: Path, ahead_s: int
) -> None:
    clock = shifted_clock(tmp_path, ahead_s)
    start(old, "missed")
    with missing_row(relay, "missed"):
        cutover = await migrate(*CUTOVER, **clock)
    start(old, "late")
    await migrate("--finish", **clock)

    assert run_id(new, "missed") == run_id(old, "missed")
    assert run_id(new, "late")
    assert f"s {'ahead of' if ahead_s > 0 else 'behind'} the source's" in problems(cutover.report)


def action_times(old: PlainClient) -> list[datetime]:
    return [datetime.fromisoformat(name[-20:]) for name, _ in actions(old, "all")]


@pytest.mark.parametrize("shows_clock", [True, pytest.param(False, marks=long)])
async def test_an_abort_backfills_nothing_that_is_still_to_come(old: PlainClient, relay: Relay, migrate: Command, tmp_path: Path, shows_clock: bool) -> None:
    create_schedule(old, "all")
    until(lambda: old.call("ListSchedules").schedules)
    await migrate(*CUTOVER)

    if not shows_clock:
        relay.deny("StartWorkflowExecution")
    abort = await migrate("--abort", "--accept-repeats", **shifted_clock(tmp_path, SKEW_S))
    aborted_at = datetime.now(UTC)

    until(lambda: any(at > aborted_at for at in action_times(old)))
    old.call("PatchSchedule", schedule_id="all", patch={"pause": "enough"})
    info = old.call("DescribeSchedule", schedule_id="all").info
    assert info.buffer_size == 0 and max(action_times(old)) <= datetime.now(UTC)
    assert ("s ahead of the source's" in problems(abort.report)) == shows_clock


async def test_an_abort_that_is_killed_behind_a_patch_has_made_up_the_pause(old: PlainClient, relay: Relay, migrate: Command) -> None:
    async def kill_behind_patch(*flags: str) -> None:
        with relay.then("PatchSchedule", lambda: os.kill(migrate.pid, signal.SIGKILL), when=about("all"), times=1):
            await migrate(*flags, code=-signal.SIGKILL)

    create_schedule(old, "all")
    until(lambda: old.call("ListSchedules").schedules)
    await kill_behind_patch(*CUTOVER)

    # The description of a paused schedule goes on naming the action that was next at the pause.
    until(lambda: old.call("DescribeSchedule", schedule_id="all").schedule.state.paused)
    paused_at = datetime.now(UTC).replace(microsecond=0)
    missed = {paused_at + timedelta(seconds=second) for second in (1, 2, 3)}
    until(lambda: datetime.now(UTC) > max(missed))

    await kill_behind_patch("--abort")
    until(lambda: missed <= set(action_times(old)))

    # Only an action that fell due while the patch was on its way may be missing.
    repeated = await migrate("--abort")
    old.call("DeleteSchedule", schedule_id="all")
    assert "may have missed an action" in problems(repeated.report)
