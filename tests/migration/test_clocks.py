"""The machine that runs `mainstay migrate` has another time than the source, or an abort is cut short. No work is done twice, and none is lost unsaid."""

import os
import signal
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from by_hand import describe, start
from clusters import CUTOVER, Command
from grpc_relay import Relay
from lists import missing_row
from plain_client import PlainClient
from support import Server, until
from support.clocks import shifted_clock
from support.long_suite import long
from way_back import actions, create_schedule

SKEW_S = 600


@pytest.fixture
def relay(source: Server) -> Iterator[Relay]:
    with Relay(source) as relay:
        yield relay


@pytest.fixture
def migrate(old: PlainClient, relay: Relay, target: Server) -> Command:
    return Command(relay.address, target.address, "-n", old.namespace)


def run_id(client: PlainClient, name: str) -> str:
    return describe(client, name).workflow_execution_info.execution.run_id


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


async def test_an_abort_backfills_nothing_that_is_still_to_come(old: PlainClient, migrate: Command, tmp_path: Path) -> None:
    create_schedule(old, "all")
    until(lambda: old.call("ListSchedules").schedules)
    await migrate(*CUTOVER)

    await migrate("--abort", "--accept-repeats", **shifted_clock(tmp_path, SKEW_S))
    aborted_at = datetime.now(UTC)

    def times() -> list[datetime]:
        return [datetime.fromisoformat(name[-20:]) for name, _ in actions(old, "all")]

    until(lambda: any(at > aborted_at for at in times()))
    old.call("PatchSchedule", schedule_id="all", patch={"pause": "enough"})
    info = old.call("DescribeSchedule", schedule_id="all").info
    assert info.buffer_size == 0 and max(times()) <= datetime.now(UTC)


@long
async def test_an_abort_that_is_killed_behind_a_patch_is_not_forgotten(old: PlainClient, relay: Relay, migrate: Command) -> None:
    create_schedule(old, "all")
    until(lambda: old.call("ListSchedules").schedules)
    await migrate(*CUTOVER)

    with relay.then("PatchSchedule", lambda: os.kill(migrate.pid, signal.SIGKILL), times=1):
        await migrate("--abort", "--accept-repeats", code=-signal.SIGKILL)
    until(lambda: not old.call("DescribeSchedule", schedule_id="all").schedule.state.paused)

    repeated = await migrate("--abort", "--accept-repeats")
    old.call("DeleteSchedule", schedule_id="all")
    assert "may have missed an action" in problems(repeated.report)
