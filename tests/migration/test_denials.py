"""Whichever call is denied for good, and from whichever moment on, the migration can be finished or aborted."""

import asyncio
import json
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import grpc
import pytest
from by_hand import await_listed, events, is_open, queue_config, signal, start
from clusters import CUTOVER, WITHIN_S, Command
from grpc_relay import Call, Relay
from lists import missing_row
from plain_client import PlainClient, payloads
from support import Server, succeeds, until
from support.long_suite import long

MOMENTS = ["prepare", "cutover", "fenced", "finish", "finishing", "abort"]
"""`fenced` and `finishing` are in the middle of their steps. `abort` follows a cutover that has fenced the source, and was blocked."""
RECORD = {"GetMigration", "PutMigration"}
"""The migration's own state at the target. Nothing may change without it, and all goes on when it is back."""
CASES_AT_ONCE = 8


@dataclass(frozen=True, order=True)
class Denial:
    moment: str
    side: str
    method: str


class Trial:
    """A namespace with one of each thing that moves, and a relay before either cluster."""

    def __init__(self, source: Server, target: Server, relays: dict[str, Relay], denial: Denial) -> None:
        self.relays, self.denial = relays, denial
        self.old = PlainClient(source, str(uuid.uuid4()))
        self.new = PlainClient(target, self.old.namespace)
        self.words = Command(relays["source"].address, relays["target"].address, "-n", self.old.namespace).words
        self.moment = MOMENTS[0]
        self.calls: set[Denial] = set()
        self.report: dict = {}
        self.is_signalled = False

        self.rules = [relay.deny(".*", when=lambda call, side=side: self._is_denied(side, call)) for side, relay in relays.items()]
        relays["source"].then("UpdateTaskQueueConfig", lambda: self._reach("fenced"), when=lambda call: call.request.task_queue == "working")
        relays["source"].then("DeprecateNamespace", lambda: self._reach("finishing"), when=lambda call: call.request.namespace == self.old.namespace)

    def _reach(self, moment: str) -> None:
        self.moment = max(self.moment, moment, key=MOMENTS.index)

    def _is_denied(self, side: str, call: Call) -> bool:
        self.calls.add(Denial(self.moment, side, call.method))
        has_begun = MOMENTS.index(self.moment) >= MOMENTS.index(self.denial.moment)
        return has_begun and (side, call.method) == (self.denial.side, self.denial.method)

    def fill(self) -> None:
        old = self.old
        old.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 172_800})
        until(lambda: old.count("Any"), succeeds, ignoring=grpc.RpcError)

        old.schedule_activity("working", payloads(1))
        old.schedule_activity("standalone", payloads(1), standalone=True)
        start(old, "missed")
        start(old, "closed")
        old.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "closed"})
        action = {"start_workflow": {"workflow_id": "yearly", "workflow_type": {"name": "Yearly"}, "task_queue": {"name": "working"}}}
        old.call("CreateSchedule", schedule_id="yearly", schedule={"spec": {"cron_string": ["0 0 29 2 *"]}, "action": action})

        await_listed(old, 3)
        until(lambda: old.call("ListSchedules").schedules and old.call("CountActivityExecutions").count)

    async def succeeds(self, *flags: str) -> bool:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*self.words, *flags, stdout=pipe, stderr=pipe)
        try:
            stdout, stderr = await asyncio.wait_for(process.communicate(), WITHIN_S)
        finally:
            if process.returncode is None:
                process.kill()

        assert process.returncode in {0, 1}, stderr.decode()
        self.report = json.loads(stdout)["namespaces"][0] if stdout else {}
        self.complaint = (stderr + stdout).decode()
        return process.returncode == 0

    async def go_forward(self) -> None:
        """Takes the steps before the last one, until one fails."""
        with missing_row(self.relays["source"], "missed"):
            if not await self.succeeds("--prepare"):
                return

            self._reach("cutover")
            if self.denial.moment == "abort":
                with self.relays["source"].then("PatchSchedule", lambda: signal(self.old, "working", identity="forgotten"), when=_is_real_patch):
                    assert not await self.succeeds(*CUTOVER)
                assert self.report["phase"] == "fenced", self.complaint
                self._reach("abort")
                return
            if not await self.succeeds(*CUTOVER):
                return

        signal(self.old, "working")
        start(self.old, "late")
        self.is_signalled = True
        self._reach("finish")

    async def end(self) -> str:
        """Returns the flags that have worked."""
        if self.denial.method in RECORD:
            await self.succeeds("--finish" if self.is_signalled else "--abort")
            for rule in self.rules:
                rule.remove()
        elif self.denial == Denial("prepare", "source", "DescribeNamespace"):
            # This is the first call. No migration has begun that could be ended, and the command says what it lacks.
            assert "DescribeNamespace" in self.complaint
            with pytest.raises(grpc.RpcError, match="NOT_FOUND"):
                self.new.call("DescribeNamespace")
            for rule in self.rules:
                rule.remove()

        for flags in ["--finish", "--abort --accept-repeats", "--finish --accept-leftovers", "--abort --accept-leftovers"]:
            if await self.succeeds(*flags.split()):
                return flags
        raise AssertionError(f"{self.denial} is a dead end: {self.complaint}")

    def check(self, flags: str) -> None:
        old, new = self.old, self.new
        if "--accept-leftovers" in flags:
            assert self.denial.method in str(self.report["warnings"]), f"{self.denial}: the failure is not named: {self.report}"

        if flags.startswith("--abort"):
            assert is_open(old, "working") and is_open(old, "missed")
        else:
            assert self.report["phase"] == "finished" and is_open(new, "working")
            assert is_open(old, "missed") or is_open(new, "missed")

        if flags == "--abort --accept-repeats":
            assert not queue_config(old, "working").queue_rate_limit.HasField("rate_limit")
            assert not old.call("DescribeSchedule", schedule_id="yearly").schedule.state.paused
        elif flags == "--finish":
            for name in ["working", "missed", "late"]:
                assert is_open(new, name) and not is_open(old, name)
            assert events(new, "working").count("workflow_execution_signaled") == 1 and not is_open(new, "closed")
            assert new.poll_activity("standalone").attempt == 1 and not new.call("DescribeSchedule", schedule_id="yearly").schedule.state.paused


def _is_real_patch(call: Call) -> bool:
    return call.request.schedule_id == "yearly"


@contextmanager
def trial_of(source: Server, target: Server, denial: Denial) -> Iterator[Trial]:
    with Relay(source) as before_source, Relay(target) as before_target:
        yield Trial(source, target, {"source": before_source, "target": before_target}, denial)


async def play(source: Server, target: Server, denial: Denial) -> tuple[str, Trial]:
    with trial_of(source, target, denial) as trial:
        await asyncio.to_thread(trial.fill)
        await trial.go_forward()
        flags = await trial.end()
        try:
            await asyncio.to_thread(trial.check, flags)
        except (AssertionError, grpc.RpcError) as error:
            raise AssertionError(f"{denial}, after {flags}: {trial.complaint}") from error
        return flags, trial


SAMPLE = {
    Denial("cutover", "source", "PatchSchedule"): "--abort --accept-repeats",
    Denial("finish", "source", "TerminateWorkflowExecution"): "--abort --accept-repeats",
    Denial("finishing", "source", "ListWorkflowExecutions"): "--finish --accept-leftovers",
    Denial("abort", "source", "UpdateTaskQueueConfig"): "--abort --accept-leftovers",
    Denial("abort", "target", "DeleteNamespace"): "--abort --accept-repeats",
}


async def test_sample_of_denials(source: Server, target: Server) -> None:
    played = await asyncio.gather(*(play(source, target, denial) for denial in SAMPLE))
    assert all(any(rule.hits for rule in trial.rules) for _, trial in played)
    assert {trial.denial: flags for flags, trial in played} == SAMPLE


@long
@pytest.mark.parametrize("moment", MOMENTS)
async def test_every_denial(source: Server, target: Server, moment: str) -> None:
    flags, undisturbed = await play(source, target, Denial(moment, "source", "Nothing"))
    assert flags == ("--abort --accept-repeats" if moment == "abort" else "--finish")
    denials = sorted(call for call in undisturbed.calls if call.moment == moment)
    assert len(denials) > 5

    turns = asyncio.Semaphore(CASES_AT_ONCE)

    async def play_in_turn(denial: Denial) -> None:
        async with turns:
            flags, trial = await play(source, target, denial)
        print(f"{denial.moment:10} {denial.side:7} {denial.method:36} {flags}")
        assert any(rule.hits for rule in trial.rules), denial
        # Before anything has changed at the source, the operator has nothing to accept.
        assert moment != "prepare" or "--accept-leftovers" not in flags, denial

    failures = await asyncio.gather(*map(play_in_turn, denials), return_exceptions=True)
    assert not [f"{failure}: {failure.__cause__}" for failure in failures if failure]
