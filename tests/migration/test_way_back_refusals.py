"""What blocks the way back, and what it refuses."""

import subprocess
import threading
import time

import grpc
import pytest
from billing import create_endpoint
from by_hand import ACTIVITIES, decide, describe, events, is_open, refused, signal, start, start_child
from clusters import CUTOVER, Command
from grpc_relay import Call, Forward, Relay, about
from load import connect
from plain_client import HOUR, PlainClient, payloads
from support import Server, binary, free_port, succeeds, until
from support.long_suite import long
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest, RemoveSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.workflowservice.v1 import ListNexusOperationExecutionsResponse
from temporals import register
from way_back import RETENTION, Ends, activity, create_schedule, has_run

FAILURE = {"message": "no", "application_failure_info": {"next_retry_delay": {"seconds": 1_000}}}
NAMESPACE_CACHE_REFRESH_S = 10
"""The longest default of any release of Temporal."""
YEARLY = {"interval": [{"interval": {"seconds": 365 * 86_400}}]}


def cluster(version: str, *, imports: bool = True) -> bytes:
    """A response of DescribeCluster, whose fields 2 and 12 are the version and `enableGlobalNamespace`."""
    return bytes([2 << 3 | 2, len(version)]) + version.encode() + bytes([12 << 3, imports])


def mainstay(*words: str) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), *words], capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize(("flags", "complaint"), [
    ("--to=127.0.0.1:1 --from=127.0.0.1:2", "cannot be used with"),
    ("--to=127.0.0.1:1 --skip=a", "cannot be used with"),
    ("--to=127.0.0.1:1 --replace --abort", "cannot be used with"),
    ("--from=127.0.0.1:1 --replace", "--replace"),
    ("--from=127.0.0.1:1 --yes --accept-repeats", "--abort"),
    ("--to=127.0.0.1:1 --to-namespace=c -n b", "--to-namespace needs exactly one --namespace, got 2"),
    ("--dry-run", "--to"),
])
def test_flags_that_do_not_fit_are_refused(flags: str, complaint: str) -> None:
    outcome = mainstay("migrate", "-n", "a", "--address=127.0.0.1:1", *flags.split())
    assert outcome.returncode and complaint in outcome.stderr, outcome.stderr


async def test_an_unfit_target_blocks_before_anything_changes(ends: Ends, source: Server) -> None:
    old = ends.mainstay
    old.schedule_activity("retried", payloads(1))
    old.call("RespondActivityTaskFailed", task_token=old.poll_activity("retried").task_token, failure=FAILURE)

    # The development server is as Temporal is by default. The dry run still says what would be lost.
    default = Command(ends.source.address, source.address, "-n", old.namespace, is_way_back=True)
    for flags in [["--dry-run"], CUTOVER]:
        outcome = await default(*flags, code=1)
        assert "enableGlobalNamespace: true" in outcome.findings("blockers")["Temporal"] and "retried" in outcome.findings("losses")
        assert outcome.report["phase"] == "none"

    with ends.relay.deny("DescribeCluster"):
        assert "system admin" in (await ends.back("--prepare", code=1)).findings("blockers")["Temporal"]
    with ends.relay.intercept("DescribeCluster", lambda *_: cluster("1.27.3")):
        assert "1.28 or later" in (await ends.back("--prepare", code=1)).findings("blockers")["Temporal"]
    with ends.relay.intercept("DescribeCluster", lambda *_: cluster("2.0.0")):
        assert "not tried" in (await ends.back("--dry-run")).findings("warnings")["Temporal"]
    assert not ends.relay.count("Register.*|Import.*")
    assert "has not been opened" in (await ends.back("--finish", code=1)).stderr


async def test_the_remedy_for_a_deprecated_namespace_deletes_the_one_at_temporal(ends: Ends) -> None:
    name = ends.mainstay.namespace
    ends.temporal.call("RegisterNamespace", workflow_execution_retention_period=RETENTION)
    ends.temporal.call("DeprecateNamespace")

    blockers = (await ends.back("--dry-run", code=1)).findings("blockers")
    assert f"`temporal operator namespace delete --address {ends.relay.address} --namespace {name}`" in blockers[name]


async def test_no_run_goes_into_a_namespace_that_was_just_deleted(ends: Ends) -> None:
    """Until a frontend has refreshed its cache, it takes the name for the deleted namespace. When it does that is chance."""
    name = ends.mainstay.namespace
    start(ends.mainstay, "open")
    register(ends.target, name)
    with grpc.insecure_channel(ends.target.address) as channel:
        OperatorServiceStub(channel).DeleteNamespace(DeleteNamespaceRequest(namespace=name), timeout=60)
    cache_is_refreshed_at = time.monotonic() + NAMESPACE_CACHE_REFRESH_S
    early_imports = []

    def note_if_early(call: Call, forward: Forward) -> bytes:
        if time.monotonic() < cache_is_refreshed_at:
            early_imports.append(call)
        return forward(call)

    with ends.relay.intercept("ImportWorkflowExecution", note_if_early):
        await ends.back(*CUTOVER)

    assert not early_imports
    assert has_run(ends.temporal, "open")
    assert (await ends.back("--finish")).report["phase"] == "finished"


@long
async def test_a_deprecated_namespace_needs_another_name(ends: Ends) -> None:
    old = ends.mainstay
    start(old, "parent")
    start_child(old, "parent", "child")
    ends.temporal.call("RegisterNamespace", workflow_execution_retention_period=RETENTION)
    with ends.relay.rewrite("DescribeNamespace", lambda response: setattr(response, "is_global_namespace", True)):
        assert "must be local" in (await ends.back("--dry-run", code=1)).stderr
    ends.temporal.call("DeprecateNamespace")
    assert "--to-namespace" in (await ends.back(*CUTOVER, code=1)).findings("blockers")[old.namespace]

    new = PlainClient(ends.target, f"{old.namespace}-2")
    await ends.back(*CUTOVER, f"--to-namespace={new.namespace}")
    decide(new, "child", complete_workflow_execution={})
    until(lambda: "child_workflow_execution_completed" in events(new, "parent"))

    assert "is not the one that this way back began with" in (await ends.back("--finish", code=1)).stderr
    assert "open already" in (await ends.back("--prepare", f"--to-namespace={new.namespace}", code=1)).stderr
    new.delete("parent")
    until(lambda: not has_run(new, "parent"))
    assert "does not have its run" in (await ends.back("--finish", f"--to-namespace={new.namespace}", code=1)).findings("blockers")["parent"]
    outcome = await ends.back("--finish", "--accept-leftovers", f"--to-namespace={new.namespace}")
    assert outcome.report["phase"] == "finished" and "does not have its run" in outcome.findings("warnings")["parent"]


async def test_what_cannot_be_carried_blocks(ends: Ends) -> None:
    old = ends.mainstay
    endpoint = f"e{old.namespace[:8]}"
    await create_endpoint(await connect(ends.source.address), endpoint, namespace="default")
    for name in ["caller", "impatient", "abroad"]:
        start(old, name)
    decide(old, "caller", schedule_nexus_operation={"endpoint": endpoint, "service": "s", "operation": "charge"})
    start(old, "called", completion_callbacks=[{"nexus": {"url": "temporal://system"}}])
    start(old, "skipping", time_skipping_config={"enabled": True})
    decide(old, "impatient", schedule_activity_task=activity("impatient", schedule_to_start_timeout=HOUR))
    old.call("RespondActivityTaskFailed", task_token=old.poll_activity("impatient").task_token, failure=FAILURE)
    for name in ["paused", "changed"]:
        old.schedule_activity(name, payloads(1))
    old.call("PauseActivity", execution={"workflow_id": "paused"}, id="paused")
    old.call("UpdateActivityOptions", execution={"workflow_id": "changed"}, id="changed", activity_options={"start_to_close_timeout": {"seconds": 77}},
             update_mask={"paths": ["start_to_close_timeout"]})
    old.schedule_activity("standalone", payloads(1), standalone=True)
    create_schedule(old, "triggered", "BUFFER_ALL", spec=YEARLY)
    for _ in range(2):
        old.call("PatchSchedule", schedule_id="triggered", patch={"trigger_immediately": {}})
        until(lambda: old.call("DescribeSchedule", schedule_id="triggered").info.recent_actions)
    assert not mainstay("task-queue", "limit", "-t", "limited", "--max-running", "3", "--allow-unknown", "-n", old.namespace, "--address", ends.source.address).returncode
    old.call("UpdateTaskQueueConfig", task_queue="abroad", task_queue_type=ACTIVITIES, update_queue_rate_limit={"rate_limit": {"requests_per_second": 2}})
    start(old, "once paused")
    old.call("PauseWorkflowExecution", workflow_id="once paused")
    old.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "once paused"})
    ends.add_attribute("Gone")
    start(old, "tagged", search_attributes={"indexed_fields": {"Gone": {"metadata": {"encoding": b"json/plain"}, "data": b'"a"'}}})
    with grpc.insecure_channel(ends.source.address) as channel:
        OperatorServiceStub(channel).RemoveSearchAttributes(RemoveSearchAttributesRequest(namespace=old.namespace, search_attributes=["Gone"]), timeout=60)

    expected = {
        "caller": "Nexus operation", "called": "callback", "skipping": "skips time", "impatient": "schedule-to-start", "paused": "is paused",
        "changed": "--restore-original-options", "standalone": "cannot import", "limited": "limit of running", "abroad": "rate limit",
        "once paused": "needs Temporal 1.30; leave it out with --closed-since", "tagged": "was removed", "triggered": "buffered actions",
    }
    with ends.relay.intercept("DescribeCluster", lambda *_: cluster("1.28.1")):
        for flags in [["--dry-run"], CUTOVER]:
            outcome = await ends.back(*flags, code=1)
            blockers = outcome.findings("blockers")
            assert blockers.keys() == expected.keys() and all(text in blockers[name] for name, text in expected.items()), blockers
    assert "The source is unchanged" in outcome.stderr and not ends.relay.count("Import.*")
    signal(old, "caller")


@long
async def test_what_only_a_description_shows_blocks(ends: Ends) -> None:
    """These states are costly to make, or need settings, so a proxy in front of Mainstay claims them."""
    old = ends.mainstay
    start(old, "parent")
    start_child(old, "parent", "child")

    def claim_size(response: object) -> None:
        response.workflow_execution_info.history_length = 51_201

    def claim_other_namespace(response: object) -> None:
        response.workflow_execution_info.parent_namespace_id = "another"

    def claim_unknown_event(response: object) -> None:
        response.history.events[1].event_type = 999

    def claim_large_event(response: object) -> None:
        response.history.events[1].user_metadata.details.data = bytes(3 << 20)

    def claim_child_abroad(response: object) -> None:
        response.history.events[4].start_child_workflow_execution_initiated_event_attributes.namespace = "another"

    with Relay(ends.source) as relay:
        back = Command(relay.address, ends.target.address, "-n", old.namespace, is_way_back=True)
        for method, name, claim, text in [
            ("DescribeWorkflowExecution", "parent", claim_size, "at most 51200 events"),
            ("DescribeWorkflowExecution", "child", claim_other_namespace, "parent is in another namespace"),
            ("GetWorkflowExecutionHistory", "parent", claim_unknown_event, "unknown type 999"),
            ("GetWorkflowExecutionHistory", "parent", claim_large_event, "at most 3145728 bytes"),
            ("GetWorkflowExecutionHistory", "parent", claim_child_abroad, "is in namespace another"),
            ("GetWorkflowExecutionHistory", "parent", lambda response: response.history.events.pop(), "events can be read"),
        ]:
            with relay.rewrite(method, claim, when=about(name)):
                assert text in (await back("--dry-run", code=1)).findings("blockers")[name]

        # A node that does not know the way back leaves out the field that says so.
        with relay.intercept("GetMigration", lambda *_: b""):
            assert "all nodes of the cluster are upgraded" in (await back("--dry-run", code=1)).stderr


@long
async def test_a_pending_notice_blocks_and_close_rules_are_losses(ends: Ends) -> None:
    old = ends.mainstay
    secret = "whsec_" + "c2VjcmV0" * 4
    rules = {"mainstay.onClose.taskQueue": "notices", "mainstay.onClose.secret": secret, "mainstay.retention.Failed": "90d"}
    old.call("UpdateNamespace", update_info={"data": rules})
    start(old, "told")
    old.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "told"})
    assert not mainstay("workflow", "keep", "-w", "told", "-n", old.namespace, "--address", ends.source.address).returncode

    outcome = await ends.back("--dry-run", code=1)
    assert "close notice is not delivered yet" in outcome.findings("blockers")["told"]
    losses = str(outcome.report["losses"])
    assert all(text in losses for text in ["no close notices", "retention by status and type", "kept runs"]), losses

    task = until(lambda: old.call("PollNexusTaskQueue", task_queue={"name": "notices"}).task_token)
    old.call("RespondNexusTaskCompleted", task_token=task, response={"start_operation": {"sync_success": {}}})
    until(lambda: not old.call("CountWorkflowExecutions", query="MainstayNotice = 'Pending'").count)
    await ends.back(*CUTOVER)
    assert has_run(ends.temporal, "told") and secret not in str(ends.temporal.call("DescribeNamespace"))


async def test_the_targets_own_work_is_never_replaced(ends: Ends) -> None:
    old, new = ends.mainstay, register(ends.target, ends.mainstay.namespace)
    for client in (old, new):
        start(client, "same")
        create_schedule(client, "hourly", spec={"interval": [{"interval": HOUR}]})
    old.call("CreateWorkflowRule", spec={"id": "rule", "activity_start": {"predicate": "ActivityType = 'x'"}, "actions": [{"activity_pause": {}}]})
    until(lambda: new.count("Any") == 1)

    with ends.relay.deny("ListWorkflowRules", grpc.StatusCode.UNIMPLEMENTED):
        blockers = (await ends.back(*CUTOVER, "--replace", code=1)).findings("blockers")
    assert "another open run" in blockers["same"] and "a schedule with its id" in blockers["hourly"] and "turned off" in blockers["rule"]
    with ends.relay.deny("DescribeSchedule", grpc.StatusCode.UNIMPLEMENTED):
        assert "frontend.enableSchedules" in (await ends.back("--dry-run", code=1)).findings("blockers")["hourly"]

    # The target's lists may lack the run. The import would terminate it.
    old.call("DeleteSchedule", schedule_id="hourly")
    with ends.relay.rewrite("ListWorkflowExecutions", lambda response: response.ClearField("executions")):
        assert "is in its way" in (await ends.back(*CUTOVER, "--replace", code=1)).findings("blockers")["same"]
    await ends.back("--abort")
    assert is_open(new, "same") and not ends.relay.count("Delete.*|Import.*")
    assert [rule.spec.id for rule in new.call("ListWorkflowRules").rules] == ["rule"]


async def test_an_import_that_changes_nothing_or_something_else_is_found(ends: Ends) -> None:
    old = ends.mainstay
    old.schedule_activity("order", payloads(1))

    with ends.relay.intercept("ImportWorkflowExecution", lambda *_: b""):
        assert "does not have it" in (await ends.back(*CUTOVER, code=1)).findings("blockers")["order"]

    def change_event(response: object) -> None:
        response.history.events[4].activity_task_scheduled_event_attributes.ClearField("input")

    for method, change, text in [
        ("GetWorkflowExecutionHistory", change_event, "event 5 of its copy differs"),
        ("DescribeWorkflowExecution", lambda response: response.ClearField("pending_activities"), "pending activities"),
    ]:
        with ends.relay.rewrite(method, change):
            outcome = await ends.back(*CUTOVER, code=1)
        assert text in outcome.findings("blockers")["order"] and outcome.report["phase"] == "fenced"

    # A worker has been at the target too early. Its work would be repeated.
    token = ends.temporal.call("PollActivityTaskQueue", task_queue={"name": "order"}, identity="early").task_token
    assert '"early" has used workflow "order"' in (await ends.back("--abort", code=1)).stderr
    ends.temporal.call("RespondActivityTaskCompleted", task_token=token, identity="early")
    outcome = await ends.back(*CUTOVER)
    assert outcome.report["copiedRuns"] == 0 and "before that is open" in outcome.findings("warnings")["early"]


async def test_an_abort_releases_the_source_without_the_target(ends: Ends) -> None:
    old = ends.mainstay
    start(old, "order")
    with ends.relay.deny("ImportWorkflowExecution"):
        await ends.back(*CUTOVER, code=1)

    gone = Command(ends.source.address, f"127.0.0.1:{free_port()}", "-n", old.namespace, is_way_back=True)
    assert "cannot say whether it has worked" in (await gone("--abort", code=1)).stderr
    outcome = await gone("--abort", "--accept-repeats", code=1)
    assert outcome.report["phase"] == "aborted" and "The source serves again" in outcome.stderr
    signal(old, "order")
    assert "still at the target" in (await gone("--abort", "--accept-leftovers")).findings("warnings")[old.namespace]
    await ends.back("--abort")


@long
async def test_a_started_attempt_is_awaited_or_repeated_when_told(ends: Ends) -> None:
    old, new = ends.mainstay, ends.temporal
    old.schedule_activity("slow", payloads(1))
    token = old.poll_activity("slow").task_token
    assert "its started attempt" in (await ends.back("--prepare")).findings("losses")["slow"]

    # The command reads the record for the second time when it holds the source. It must lift the hold for the attempt to end.
    def complete() -> None:
        until(lambda: old.call("RespondActivityTaskCompleted", task_token=token), succeeds, ignoring=grpc.RpcError)

    with Relay(ends.source) as relay:
        worker = threading.Thread(target=complete)
        relay.then("GetMigration", worker.start, after=1, times=1)
        await Command(relay.address, ends.target.address, "-n", old.namespace, is_way_back=True)(*CUTOVER)
        worker.join()
    assert "activity_task_completed" in events(new, "slow")

    await ends.back("--abort", "--accept-repeats")
    old.schedule_activity("lost", payloads(1))
    old.poll_activity("lost")
    await ends.back(*CUTOVER, "--accept-repeats", f"--to-namespace={old.namespace}-2")
    assert PlainClient(ends.target, f"{old.namespace}-2").poll_activity("lost").task_token


async def test_the_hold_is_lifted_for_a_message_under_way(ends: Ends) -> None:
    """A message is under way for milliseconds, so a proxy claims one. The simulator catches real ones."""
    start(ends.mainstay, "sender")

    def claim_message(call: Call, forward: Forward) -> bytes:
        assert not has_run(ends.temporal, "sender")
        return forward(call) + bytes([5 << 3 | 2, len("sender")]) + b"sender"

    with Relay(ends.source) as relay:
        rule = relay.intercept("GetMigration", claim_message, after=1, times=2)
        await Command(relay.address, ends.target.address, "-n", ends.mainstay.namespace, is_way_back=True)(*CUTOVER)
        assert (rule.hits, relay.count("GetMigration")) == (2, 5), "one to load the record, one for each hold, and one before the import"
    assert is_open(ends.temporal, "sender")


async def test_a_held_namespace_of_the_way_in_cannot_leave(ends: Ends) -> None:
    name = f"{ends.mainstay.namespace}-in"
    register(ends.target, name)
    ends.way_in.words[-1] = ends.back.words[-1] = name
    await ends.way_in("--prepare")
    assert "was not opened" in (await ends.back("--dry-run", code=1)).stderr


@long
async def test_work_that_does_not_come_to_rest_blocks_and_leaves_the_source_serving(ends: Ends) -> None:
    ends.mainstay.schedule_activity("slow", payloads(1))
    ends.mainstay.poll_activity("slow")
    outcome = await ends.back(*CUTOVER, code=1)
    assert "--accept-repeats" in outcome.findings("blockers")["slow"] and outcome.report["phase"] == "copying"
    signal(ends.mainstay, "slow")


@long
async def test_a_refused_import_blocks(ends: Ends) -> None:
    start(ends.mainstay, "order")
    with ends.relay.deny("ImportWorkflowExecution", grpc.StatusCode.INVALID_ARGUMENT, "Unknown event type"):
        assert "refuses it: Unknown event type" in (await ends.back(*CUTOVER, code=1)).findings("blockers")["order"]
    with refused("is held"):
        signal(ends.mainstay, "order")
    await ends.back("--abort")
    signal(ends.mainstay, "order")


@long
async def test_batch_jobs_and_standalone_nexus_operations_block(ends: Ends) -> None:
    old = ends.mainstay
    for index in range(5):
        start(old, f"order {index}")
    old.call("StartBatchOperation", job_id="job", reason="why", visibility_query="WorkflowType = 'Any'", signal_operation={"signal": "note"},
             max_operations_per_second=0.01)

    # A standalone operation needs a setting, so a proxy claims one.
    def claim_operation(*_: object) -> bytes:
        return ListNexusOperationExecutionsResponse(operations=[{"operation_id": "charge"}]).SerializeToString()

    with Relay(ends.source) as relay, relay.intercept("ListNexusOperationExecutions", claim_operation):
        outcome = await Command(relay.address, ends.relay.address, "-n", old.namespace, is_way_back=True)(*CUTOVER, code=1)
    assert outcome.findings("blockers").keys() == {"job", "charge"} and not ends.relay.count("Import.*")

    old.call("StopBatchOperation", job_id="job", reason="enough")
    await ends.back("--dry-run")


@long
async def test_a_copy_that_is_not_the_current_run_blocks(ends: Ends) -> None:
    start(ends.mainstay, "order")

    def claim_other_chain(response: object) -> None:
        response.workflow_execution_info.first_run_id = "another"

    run_id = describe(ends.mainstay, "order").workflow_execution_info.execution.run_id
    with ends.relay.rewrite("DescribeWorkflowExecution", claim_other_chain, when=lambda call: not about(run_id)(call)):
        outcome = await ends.back(*CUTOVER, code=1)
    assert "not the workflow's current run" in outcome.findings("blockers")["order"] and outcome.report["phase"] == "fenced"


@long
async def test_an_open_run_without_a_history_blocks(ends: Ends) -> None:
    start(ends.mainstay, "order")
    with Relay(ends.source) as relay, relay.deny("GetWorkflowExecutionHistory", grpc.StatusCode.NOT_FOUND, "no history"):
        outcome = await Command(relay.address, ends.target.address, "-n", ends.mainstay.namespace, is_way_back=True)(*CUTOVER, code=1)
    assert "only 0 of its 2 events" in outcome.findings("blockers")["order"]


@long
async def test_a_refused_schedule_blocks_until_the_target_has_it(ends: Ends) -> None:
    create_schedule(ends.mainstay, "yearly", spec=YEARLY)
    with ends.relay.deny("ImportWorkflowExecution", grpc.StatusCode.INVALID_ARGUMENT, "no schedulers"):
        for flags in [CUTOVER, ["--finish"]]:
            outcome = await ends.back(*flags, code=1)
            assert "refuses it: no schedulers" in outcome.findings("blockers")["yearly"] and outcome.report["phase"] == "open"

        create_schedule(ends.temporal, "yearly", spec=YEARLY)
        outcome = await ends.back("--finish")
    assert "left as it is" in outcome.findings("warnings")["yearly"] and outcome.report["phase"] == "finished"


@long
async def test_an_unfinished_abort_rules_out_all_else_and_can_be_completed(ends: Ends) -> None:
    old = ends.mainstay
    ends.add_attribute("Gone")
    create_schedule(old, "plain", spec=YEARLY)
    create_schedule(old, "deleted", spec=YEARLY)
    workflow = {"workflow_id": "tagged", "workflow_type": {"name": "Any"}, "task_queue": {"name": "tagged"}}
    old.call("CreateSchedule", schedule_id="tagged", schedule={"spec": YEARLY, "action": {"start_workflow": workflow}},
             search_attributes={"indexed_fields": {"Gone": {"metadata": {"encoding": b"json/plain"}, "data": b'"a"'}}})
    new = PlainClient(ends.target, f"{old.namespace}-2")
    renamed = f"--to-namespace={new.namespace}"
    await ends.back(*CUTOVER, renamed)
    new.call("DeleteSchedule", schedule_id="deleted")

    # Without the target's name its schedules would go on beside the source's.
    outcome = await ends.back("--abort", "--accept-repeats", code=1)
    assert "Repeat --to and --to-namespace" in outcome.stderr and outcome.report["phase"] == "open"

    with Relay(ends.source) as relay, relay.deny("ImportCopy"):
        await Command(relay.address, ends.target.address, "-n", old.namespace, is_way_back=True)("--abort", "--accept-repeats", renamed, code=1)
    for flags in [CUTOVER, ["--finish"]]:
        assert "an abort has begun" in (await ends.back(*flags, renamed, code=1)).stderr

    # The source no longer takes one of its own schedules.
    with grpc.insecure_channel(ends.source.address) as channel:
        OperatorServiceStub(channel).RemoveSearchAttributes(RemoveSearchAttributesRequest(namespace=old.namespace, search_attributes=["Gone"]), timeout=60)
    outcome = await ends.back("--abort", "--accept-repeats", renamed)
    warnings = outcome.findings("warnings")
    assert "all actions since the hold" in warnings["tagged"] and "deleted there" in warnings["deleted"] and "plain" not in warnings
    assert new.call("DescribeSchedule", schedule_id="plain").schedule.state.paused
    start(old, "served")


@long
async def test_replace_names_a_run_that_is_listed_late_and_keeps_a_workflows_signal(ends: Ends) -> None:
    name = f"{ends.mainstay.namespace}-in"
    temporal = register(ends.target, name)
    ends.way_in.words[-1] = ends.back.words[-1] = name
    for workflow in ["early", "late", "signalled"]:
        start(temporal, workflow)
    until(lambda: temporal.count("Any") == 3)
    await ends.way_in(*CUTOVER)

    # The sender is the target's own, so only the receiver's history has the signal.
    start(temporal, "sender")
    decide(temporal, "sender", signal_external_workflow_execution={"execution": {"workflow_id": "signalled"}, "signal_name": "paid"})
    until(lambda: "workflow_execution_signaled" in events(temporal, "signalled"))
    assert '"sender" has added events' in (await ends.back("--prepare", "--replace", code=1)).findings("blockers")["signalled"]
    temporal.delete("signalled")
    until(lambda: not has_run(temporal, "signalled"))

    def leave_out_late(response: object) -> None:
        listed = [it for it in response.executions if it.execution.workflow_id != "late"]
        del response.executions[:]
        response.executions.extend(listed)

    with ends.relay.rewrite("ListWorkflowExecutions", leave_out_late, times=1):
        outcome = await ends.back("--prepare", "--replace")
    assert outcome.findings("inTheWay").keys() == {"early", "late"} and outcome.stderr.count("in the way: ") == 2
    assert not has_run(temporal, "late") and is_open(temporal, "sender")
