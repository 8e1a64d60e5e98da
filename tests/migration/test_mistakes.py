"""Blockers, forgotten workers and clients, wrong use, and a source that lies."""

import asyncio
import json
import subprocess
import time
from pathlib import Path

from billing import create_endpoint
from by_hand import ACTIVITIES, await_listed, decide, describe, events, is_open, queue_config, refused, signal, start, start_child
from clusters import CUTOVER, Command
from grpc_relay import Relay
from load import connect
from plain_client import PlainClient, api, payloads
from support import Server, binary, free_port, until
from temporalio.api.operatorservice.v1 import ListNexusEndpointsRequest


def mainstay(*words: str | Path) -> str:
    return subprocess.run([binary(), *words], capture_output=True, text=True, check=True).stdout


async def test_blockers_are_named_before_the_fence_and_can_be_skipped(old: PlainClient, new: PlainClient, migrate: Command, source: Server) -> None:
    await create_endpoint(await connect(source.address), "staying", namespace="billing")
    for name in ["free", "parent", "large", "large and closed"]:
        start(old, name)
    start_child(old, "parent", "caller")
    decide(old, "caller", schedule_nexus_operation={"endpoint": "staying", "service": "s", "operation": "charge"})
    for name in ["large", "large and closed"] * 13:
        signal(old, name, input=payloads(2_000_000))
    old.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "large and closed"})
    old.schedule_activity("taken", payloads(1), standalone=True)
    token = old.poll_activity("taken").task_token
    await_listed(old, 5)
    until(lambda: old.call("CountActivityExecutions").count)
    for flags in [["--dry-run"], CUTOVER]:
        outcome = await migrate(*flags, code=1)
        blockers = outcome.findings("blockers")
        assert blockers.keys() == {"caller", "large", "taken"} and "The source is unchanged" in outcome.stderr
        assert "Nexus operation" in blockers["caller"] and "at most 25165824 bytes" in blockers["large"] and "--skip" in blockers["large"]
    assert not queue_config(old, "free").HasField("queue_rate_limit")
    with refused("is held"):
        start(new, "early")
    old.call("RespondActivityTaskCompleted", task_token=token)
    outcome = await migrate(*CUTOVER, "--skip=caller", "--skip=large")
    assert "is left out" in outcome.findings("warnings")["large and closed"] and new.count("Any") == 1
    await migrate("--finish")
    assert [is_open(old, name) for name in ["free", "parent", "caller", "large"]] == [False, True, True, True]
    assert not queue_config(old, "parent").queue_rate_limit.HasField("rate_limit")


async def test_dry_run_names_what_a_pause_would_hurt_or_wait_for(old: PlainClient, migrate: Command) -> None:
    for name, attempts in [("slow", 6), ("stuck", 9)]:
        start(old, name, workflow_task_timeout={"seconds": 120})
        for attempt in range(1, attempts + 1):
            token = old.call("PollWorkflowTaskQueue", task_queue={"name": name}).task_token
            if attempt < attempts:
                old.call("RespondWorkflowTaskFailed", task_token=token)
    start(old, "hasty")
    decide(old, "hasty", schedule_activity_task={"activity_id": "a", "activity_type": {"name": "Any"}, "task_queue": {"name": "hasty"},
                                                 "start_to_close_timeout": {"seconds": 5}, "retry_policy": {"maximum_attempts": 1}})
    await_listed(old, 3)
    outcome = await migrate("--dry-run", code=1)
    assert (outcome.findings("blockers").keys(), outcome.findings("warnings").keys()) == ({"stuck"}, {"slow", "hasty"})


async def test_namespaces_that_call_each_other_move_together(old: PlainClient, migrate: Command, source: Server, target: Server) -> None:
    await create_endpoint(await connect(source.address), "cards", namespace="billing", queue="cards")
    start(old, "caller")
    decide(old, "caller", schedule_nexus_operation={"endpoint": "cards", "service": "s", "operation": "o", "schedule_to_close_timeout": {"seconds": 1}})
    until(lambda: not describe(old, "caller").pending_nexus_operations)
    await_listed(old, 1)
    assert "add -n billing" in (await migrate("--prepare", code=1)).findings("blockers")["cards"]
    await migrate("--prepare", "-n", "billing")
    await migrate("--abort", "-n", "billing")
    await migrate(*CUTOVER, "-n", "billing")
    [endpoint] = (await (await connect(target.address)).operator_service.list_nexus_endpoints(ListNexusEndpointsRequest(name="cards"))).endpoints
    assert (endpoint.spec.target.worker.namespace, endpoint.spec.target.worker.task_queue) == ("billing", "cards")


async def test_forgotten_worker_is_fenced_and_forgotten_client_is_heard(old: PlainClient, new: PlainClient, migrate: Command) -> None:
    old.schedule_activity("waiting", payloads(1))
    start(old, "decided")
    await migrate(*CUTOVER)
    polls = [asyncio.to_thread(old.call, "PollActivityTaskQueue", 4, task_queue={"name": "waiting"}, identity="forgotten\x1b[2J") for _ in range(6)]
    outcome, *tasks = await asyncio.gather(migrate("--watch=5s"), *polls)
    assert not any(task.task_token for task in tasks)
    assert "forgotten\x1b[2J" in outcome.findings("warnings") and "forgotten" in outcome.stderr and "\x1b" not in outcome.stderr
    signal(old, "waiting")
    old.call("RequestCancelWorkflowExecution", workflow_execution={"workflow_id": "waiting"})
    start(old, "late", workflow_start_delay={"seconds": 999})
    signal(old, "late")
    old.schedule_activity("late with a worker", payloads(1))
    old.schedule_activity("late and standalone", payloads(1), standalone=True)
    decide(old, "decided")
    for _ in range(2):
        blockers = (await migrate("--finish", code=1)).findings("blockers")
        assert blockers.keys() == {"decided"} and 'WorkflowTaskCompleted by "by hand"' in blockers["decided"], str(blockers)
    assert events(new, "waiting")[5:] == ["workflow_execution_signaled", "workflow_task_scheduled", "workflow_execution_cancel_requested"]
    assert events(new, "late") == ["workflow_execution_started", "workflow_execution_signaled"]
    assert all(new.poll_activity(name).attempt == 1 for name in ["waiting", "late with a worker", "late and standalone"])
    assert "cannot be aborted" in (await migrate("--abort", "--accept-repeats", code=1)).stderr


async def test_client_during_the_final_pass_keeps_the_target_held(old: PlainClient, new: PlainClient, source: Server, target: Server) -> None:
    old.schedule_activity("a", payloads(1))
    old.call("UpdateTaskQueueConfig", task_queue="a", task_queue_type=ACTIVITIES, update_queue_rate_limit={"rate_limit": {"requests_per_second": 50}, "reason": "mine"})
    await_listed(old, 1)

    def signal_at_the_fence(method: str, response: bytes) -> bytes:
        if method == "UpdateTaskQueueConfig":
            signal(old, "a", identity="web-7")
        return response

    with Relay(source) as relay:
        relay.hook, migrate = signal_at_the_fence, Command(relay.address, target.address, "-n", old.namespace)
        outcome = await migrate(*CUTOVER, code=1)
        assert outcome.findings("blockers").keys() == {"web-7"} and "The source is fenced" in outcome.stderr
        assert not new.poll_activity("a", 3).task_token
        await migrate(*CUTOVER)
        assert "--accept-repeats" in (await migrate("--abort", code=1)).stderr
        await migrate("--abort", "--accept-repeats")
    limit = queue_config(old, "a").queue_rate_limit
    assert (limit.rate_limit.requests_per_second, limit.metadata.reason) == (50, "mine") and old.poll_activity("a").task_token
    with refused("its migration was aborted"):
        signal(new, "a")


async def test_damaged_description_blocks_its_run(old: PlainClient, source: Server, target: Server) -> None:
    old.schedule_activity("a", payloads(1))
    await_listed(old, 1)

    def damage(method: str, response: bytes) -> bytes:
        if method != "DescribeWorkflowExecution":
            return response
        description = api.DescribeWorkflowExecutionResponse.FromString(response)
        description.pending_activities[0].attempt = -1
        return description.SerializeToString()

    with Relay(source) as relay:
        relay.hook = damage
        for step in ["--dry-run", "--prepare"]:
            outcome = await Command(relay.address, target.address, "-n", old.namespace)(step, code=1)
            assert "attempt must be at least 1, got -1" in outcome.findings("blockers")["a"]


async def test_rate_limit_spaces_the_calls(old: PlainClient, source: Server, target: Server) -> None:
    calls, began = [], time.monotonic()
    with Relay(source) as relay:
        relay.hook = lambda method, response: calls.append(method) or response
        await Command(relay.address, target.address, "-n", old.namespace)("--dry-run", "--from-rate=10")
    assert 10 < len(calls) <= 2 + 10 * (time.monotonic() - began)


async def test_wrong_use_is_explained(migrate: Command, source: Server, target: Server) -> None:
    PlainClient(target).start()
    for command, flags, code, text in [
        (migrate, ["--finish"], 1, "the target has not been opened"),
        (migrate, ["--skip=typo"], 1, '--skip must name a workflow of the source, got "typo"'),
        (migrate, ["--closed-since=once"], 1, "--closed-since: "),
        (migrate, ["-n", "typo"], 1, "the source: DescribeNamespace: Namespace typo is not found"),
        (migrate, ["--abort", "--finish"], 2, "cannot be used with"),
        (migrate, ["--from-rate=0"], 2, "--from-rate"),
        (migrate, [], 1, 'expected yes, got "no"'),
        (Command(source.address, target.address), CUTOVER, 1, "must be empty"),
        (Command(target.address, target.address), CUTOVER, 1, "must be different clusters"),
        (Command(target.address, source.address), CUTOVER, 1, "is it a Mainstay server"),
        (Command(f"127.0.0.1:{free_port()}", target.address), CUTOVER, 1, "the source: "),
    ]:
        assert text in (await command(*flags, code=code)).stderr


async def test_credentials_of_the_source_are_its_own(tmp_path: Path) -> None:
    certs, data = tmp_path / "certs", ("--data-dir", tmp_path / "data")
    mainstay("certs", "create-ca", "--dir", certs)
    mainstay("certs", "create-node", "one", "--dir", certs, "--to", certs / "one")
    mainstay("certs", "create-client", "mover", "--dir", certs)
    (tmp_path / "rules").write_text('[[rule]]\nwhen = { common_name = "mover" }\ngrant = ["cluster:admin"]\n')
    source, trust = Server(log=tmp_path / "source.log"), f"--from-tls-ca-path={certs / 'one/ca.crt'}"
    source._command[2:] = ["start", *data, "--listen", source.address, "--certs-dir", certs / "one", "--access-rules", tmp_path / "rules"]
    try:
        source.spawn()
        key = until(lambda: mainstay("auth", "key", "create", "mover", "--grant", "cluster:admin", "--ttl", "1d", "-o", "json", *data), ignoring=subprocess.CalledProcessError)
        key = json.loads(key)["key"]
        mainstay("auth", "enforce", *data)
        mainstay("task-queue", "limit", "-t", "q", "--max-running", "3", "--allow-unknown", *data)
        with Server(log=tmp_path / "target.log") as target:
            migrate = Command(source.address, target.address, "--prepare", "--tls=false")
            assert "--from-tls" in (await migrate(code=1)).stderr
            assert "add --from-api-key" in (await migrate(trust, code=1, TEMPORAL_API_KEY=key)).stderr
            await migrate(trust, TEMPORAL_FROM_API_KEY=key)
            await migrate(trust, f"--from-tls-cert-path={certs / 'mover.crt'}", f"--from-tls-key-path={certs / 'mover.key'}")
            assert json.loads(mainstay("task-queue", "describe", "-t", "q", "-o", "json", "--address", target.address))["maxRunning"] == 3
    finally:
        source.kill()
