"""Fills a namespace with workflows, schedules and worker versions in many states. None of them changes within an hour."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
from by_hand import decide, describe, is_open, signal, start, start_child
from google.protobuf.any_pb2 import Any
from google.protobuf.message import Message
from plain_client import HOUR, PlainClient, payloads
from support import succeeds, until
from temporalio.api.enums.v1 import CallbackState, VersionDrainageStatus
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.update.v1 import Acceptance, Request, Response
from temporalio.api.workflowservice.v1 import UpdateWorkflowExecutionRequest
from versions_by_hand import DEPLOYMENT, activity_on, await_current, decide_as, describe_version, poll_as, register, route, start_on

LOOPBACK = [{"Pattern": "127.0.0.1:*", "AllowInsecure": True}]
SETTINGS = {
    "component.callbacks.allowedAddresses": LOOPBACK,
    "callback.allowedAddresses": LOOPBACK,
    "frontend.activityAPIsEnabled": True,
    "frontend.workflowRulesAPIsEnabled": True,
    "frontend.WorkflowPauseEnabled": True,
    "frontend.WorkflowTimeSkippingEnabled": True,
    "matching.numTaskqueueReadPartitions": 1,
    "matching.numTaskqueueWritePartitions": 1,
    "matching.wv.VersionDrainageStatusVisibilityGracePeriod": "1s",
    "matching.wv.VersionDrainageStatusRefreshInterval": "1h",
    "system.enableDeploymentVersions": True,
    "system.enableNexus": True,
}
"""What the server needs for all states."""

FAILURE = {"message": "no", "application_failure_info": {"type": "Refused"}}
SLOW_RETRIES = {"initial_interval": HOUR, "maximum_attempts": 5, "non_retryable_error_types": ["Fatal"]}


def value(data: object) -> dict:
    return {"metadata": {"encoding": b"json/plain"}, "data": json.dumps(data).encode()}


def fill(client: PlainClient, address: str, minor: int) -> None:
    """`minor` is 28 for Temporal 1.28. A state that this version lacks is left out. The server must have `SETTINGS`."""
    set_up_namespace(client, address, minor)
    parts = [open_runs, closed_runs, relatives, activities, callbacks, schedules]
    parts += [versions] if minor >= 27 else []

    # Each part mostly waits.
    with ThreadPoolExecutor(len(parts)) as threads:
        for filled in [threads.submit(part, client, minor) for part in parts]:
            filled.result()


def add_attribute(client: PlainClient, address: str, name: str) -> None:
    with grpc.insecure_channel(address) as channel:
        request = AddSearchAttributesRequest(namespace=client.namespace, search_attributes={name: "INDEXED_VALUE_TYPE_KEYWORD"})
        OperatorServiceStub(channel).AddSearchAttributes(request, timeout=60)
    until(lambda: client.call("CountWorkflowExecutions", query=f"{name} = 'a'"), succeeds, ignoring=grpc.RpcError)


def set_up_namespace(client: PlainClient, address: str, minor: int) -> None:
    client.call("UpdateNamespace", update_info={"description": "ours", "owner_email": "team@example.com", "data": {"team": "a"}},
                config={"bad_binaries": {"binaries": {"broken": {"reason": "it is", "operator": "operator"}}}})
    if minor >= 28:
        client.call("CreateWorkflowRule", identity="operator", description="why", spec={
            "id": "stop", "activity_start": {"predicate": "ActivityType = 'Ruled'"}, "actions": [{"activity_pause": {}}]})

    # This comes last, and so also waits until the server's cache has the changes above.
    add_attribute(client, address, "Color")


def open_runs(client: PlainClient, minor: int) -> None:
    start(client, "fresh", input=payloads(9), memo={"fields": {"m": value(1)}}, search_attributes={"indexed_fields": {"Color": value("red")}},
          workflow_execution_timeout={"seconds": 9_000}, workflow_run_timeout={"seconds": 8_000}, workflow_task_timeout={"seconds": 20},
          user_metadata={"summary": value("short"), "details": value("long")}, priority={"priority_key": 2}, identity="client")
    start(client, "delayed", workflow_start_delay=HOUR)
    start(client, "cron", cron_schedule="0 0 29 2 *")

    start(client, "sleeping", memo={"fields": {"m": value(1), "gone": value(2)}})
    decide(client, "sleeping", start_timer={"timer_id": "t", "start_to_fire_timeout": HOUR},
           upsert_workflow_search_attributes={"search_attributes": {"indexed_fields": {"Color": value("blue")}}},
           modify_workflow_properties={"upserted_memo": {"fields": {"m": value(3), "gone": value(None)}}})

    start(client, "asked to cancel")
    signal(client, "asked to cancel")
    client.call("RequestCancelWorkflowExecution", workflow_execution={"workflow_id": "asked to cancel"}, reason="why")

    start(client, "built")
    for build in ("1", "2"):
        signal(client, "built")
        client.call("RespondWorkflowTaskCompleted", task_token=poll(client, "built").task_token, binary_checksum=f"sum {build}",
                    worker_version_stamp={"build_id": build})

    # From the fifth failure on, the run has the search attribute `TemporalReportedProblems`.
    start(client, "failing")
    for _ in range(5):
        client.call("RespondWorkflowTaskFailed", task_token=poll(client, "failing").task_token, failure=FAILURE,
                    cause="WORKFLOW_TASK_FAILED_CAUSE_WORKFLOW_WORKER_UNHANDLED_FAILURE")

    start(client, "updating")
    decide(client, "updating")
    accept_update(client, "updating", "completed", is_completed=True)
    accept_update(client, "updating", "open")

    if minor >= 28:
        start(client, "attached")
        start(client, "attached", workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING", on_conflict_options={"attach_request_id": True})
    if minor >= 32:
        start(client, "paused")
        decide(client, "paused")
        client.call("PauseWorkflowExecution", workflow_id="paused", reason="why", identity="operator")
        start(client, "external", input={"payloads": [value("reference") | {"external_payloads": [{"size_bytes": 10**7}]}]})
        start(client, "skipping", time_skipping_config={"enabled": True})
        decide(client, "skipping", start_timer={"timer_id": "t", "start_to_fire_timeout": {"seconds": 10**6}})
        decide(client, "skipping", schedule_activity_task=activity_on("skipping"))
        client.poll_activity("skipping")


def poll(client: PlainClient, queue: str) -> Message:
    return client.call("PollWorkflowTaskQueue", task_queue={"name": queue})


def accept_update(client: PlainClient, name: str, update_id: str, *, is_completed: bool = False) -> None:
    """Sends an update to a workflow that has no pending task, and answers it as its worker."""
    meta = {"update_id": update_id}
    sent = client.stub.UpdateWorkflowExecution.future(timeout=60, request=UpdateWorkflowExecutionRequest(
        namespace=client.namespace, workflow_execution={"workflow_id": name}, request={"meta": meta, "input": {"name": "change"}},
        wait_policy={"lifecycle_stage": "UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_ACCEPTED"}))
    task = poll(client, name)
    [message] = task.messages

    answers = [Acceptance(accepted_request_message_id=message.id, accepted_request_sequencing_event_id=message.event_id,
                          accepted_request=Request.FromString(message.body.value))]
    answers += [Response(meta=meta, outcome={"success": payloads(1)})] if is_completed else []
    messages = [{"id": f"{update_id}/{number}", "protocol_instance_id": update_id,
                 "body": Any(type_url=f"type.googleapis.com/{answer.DESCRIPTOR.full_name}", value=answer.SerializeToString())}
                for number, answer in enumerate(answers)]
    commands = [{"command_type": "COMMAND_TYPE_PROTOCOL_MESSAGE", "protocol_message_command_attributes": {"message_id": it["id"]}} for it in messages]
    client.call("RespondWorkflowTaskCompleted", task_token=task.task_token, messages=messages, commands=commands)
    sent.result()


def closed_runs(client: PlainClient, _minor: int) -> None:
    start(client, "timed out", workflow_run_timeout={"seconds": 1})
    start(client, "completed", memo={"fields": {"m": value(1)}}, search_attributes={"indexed_fields": {"Color": value("red")}})
    decide(client, "completed", complete_workflow_execution={"result": payloads(9)})
    start(client, "retried", retry_policy=SLOW_RETRIES)
    decide(client, "retried", fail_workflow_execution={"failure": FAILURE})

    start(client, "cancelled")
    client.call("RequestCancelWorkflowExecution", workflow_execution={"workflow_id": "cancelled"})
    decide(client, "cancelled", cancel_workflow_execution={})

    start(client, "continued")
    client.call("RespondWorkflowTaskCompleted", task_token=poll(client, "continued").task_token, worker_version_stamp={"build_id": "1"},
                commands=[{"command_type": "COMMAND_TYPE_CONTINUE_AS_NEW_WORKFLOW_EXECUTION", "continue_as_new_workflow_execution_command_attributes": {}}])

    start(client, "terminated")
    decide(client, "terminated", schedule_activity_task=activity_on("terminated"))
    client.call("RespondActivityTaskFailed", task_token=client.poll_activity("terminated").task_token, last_heartbeat_details=payloads(2),
                failure={"message": "no", "application_failure_info": {"next_retry_delay": HOUR}})
    client.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "terminated"}, reason="why")
    until(lambda: not is_open(client, "timed out"))


def relatives(client: PlainClient, _minor: int) -> None:
    start(client, "parent")
    start_child(client, "parent", "child", parent_close_policy="PARENT_CLOSE_POLICY_REQUEST_CANCEL")
    start_child(client, "child", "grandchild")

    start(client, "abandoning")
    start_child(client, "abandoning", "abandoned", parent_close_policy="PARENT_CLOSE_POLICY_ABANDON")
    client.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": "abandoning"})

    start(client, "reset", workflow_run_timeout={"seconds": 8_000})
    decide(client, "reset", schedule_activity_task=activity_on("reset"))
    signal(client, "reset")
    decide(client, "reset")
    client.call("ResetWorkflowExecution", workflow_execution={"workflow_id": "reset"}, workflow_task_finish_event_id=9, reason="again")


def activities(client: PlainClient, minor: int) -> None:
    def schedule(name: str, **fields: object) -> None:
        start(client, name)
        decide(client, name, schedule_activity_task=activity_on(name) | {"retry_policy": SLOW_RETRIES} | fields)

    def take(name: str) -> bytes:
        return client.call("PollActivityTaskQueue", task_queue={"name": name}, identity="worker").task_token

    def operate(method: str, name: str, **fields: object) -> None:
        client.call(method, execution={"workflow_id": name}, id="a", identity="operator", **fields)

    schedule("waiting", schedule_to_close_timeout={"seconds": 9_000}, schedule_to_start_timeout={"seconds": 8_000}, priority={"priority_key": 1})
    schedule("beating", heartbeat_timeout=HOUR)
    client.call("RecordActivityTaskHeartbeat", task_token=take("beating"), details=payloads(3))
    schedule("backing off", schedule_to_close_timeout={"seconds": 90_000})
    client.call("RespondActivityTaskFailed", task_token=take("backing off"), failure=FAILURE, last_heartbeat_details=payloads(4), identity="worker")

    for name in ("due again", "started again"):
        schedule(name, retry_policy={"initial_interval": {"nanos": 10**7}})
        client.call("RespondActivityTaskFailed", task_token=take(name), failure=FAILURE, identity="worker")
    take("started again")

    schedule("told to cancel")
    take("told to cancel")
    signal(client, "told to cancel")
    decide(client, "told to cancel", request_cancel_activity_task={"scheduled_event_id": 5})
    if minor < 28:
        return

    for name in ("held", "told to pause"):
        schedule(name)
        if name == "told to pause":
            take(name)
        operate("PauseActivity", name, reason="why")
    schedule("changed")
    operate("UpdateActivityOptions", "changed", activity_options={"start_to_close_timeout": {"seconds": 77}}, update_mask={"paths": ["start_to_close_timeout"]})

    # The rule pauses the activity when a worker would get it.
    schedule("ruled", activity_type={"name": "Ruled"})
    until(lambda: not client.poll_activity("ruled", timeout_s=3).task_token and describe(client, "ruled").pending_activities[0].paused)


@contextmanager
def callback_receiver() -> Iterator[str]:
    """The URL of a server that answers a request with the status in its path."""
    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(int(self.path.strip("/")))
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def callbacks(client: PlainClient, _minor: int) -> None:
    """The first run passes two callbacks on. One is accepted, and the other is refused."""
    with callback_receiver() as url:
        start(client, "calling back", completion_callbacks=[{"nexus": {"url": f"{url}/{status}", "header": {"token": "t"}}} for status in (200, 400)])
        decide(client, "calling back", continue_as_new_workflow_execution={})
        decide(client, "calling back", complete_workflow_execution={})

        ended = {CallbackState.CALLBACK_STATE_SUCCEEDED, CallbackState.CALLBACK_STATE_FAILED}
        until(lambda: {it.state for it in describe(client, "calling back").callbacks} == ended)


def create_schedule(client: PlainClient, name: str, **fields: object) -> None:
    """Its workflows have a queue of its name. It acts only when it is triggered."""
    workflow = {"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": name}, "input": payloads(5), "workflow_run_timeout": HOUR}
    spec = {"structured_calendar": [{"year": [{"start": 2090}], "month": [{"start": 1}], "day_of_month": [{"start": 1, "end": 3}],
                                     "day_of_week": [{"end": 6}], "hour": [{}], "minute": [{}], "second": [{}]}], "timezone_name": "Europe/Berlin"}
    schedule = {"spec": spec, "action": {"start_workflow": workflow}} | fields
    client.call("CreateSchedule", schedule_id=name, schedule=schedule, memo={"fields": {"m": value(1)}})


def trigger(client: PlainClient, name: str) -> None:
    client.call("PatchSchedule", schedule_id=name, patch={"trigger_immediately": {}})


def schedules(client: PlainClient, minor: int) -> None:
    create_schedule(client, "resting", state={"paused": True, "notes": "mine", "limited_actions": True, "remaining_actions": 3},
                    policies={"overlap_policy": "SCHEDULE_OVERLAP_POLICY_BUFFER_ONE", "catchup_window": HOUR, "pause_on_failure": True})
    described = client.call("DescribeSchedule", schedule_id="resting")
    client.call("UpdateSchedule", schedule_id="resting", schedule=described.schedule, search_attributes={"indexed_fields": {"Color": value("red")}})

    create_schedule(client, "acting")
    trigger(client, "acting")
    until(lambda: client.call("DescribeSchedule", schedule_id="acting").info.running_workflows)
    if minor >= 28:
        trigger(client, "acting")
        until(lambda: client.call("DescribeSchedule", schedule_id="acting").info.overlap_skipped == 1)

    def are_listed() -> bool:
        rows = {row.schedule_id: row for row in client.call("ListSchedules").schedules}
        return len(rows) == 2 and "Color" in rows["resting"].search_attributes.indexed_fields and len(rows["acting"].info.recent_actions) == 1

    until(are_listed)


def versions(client: PlainClient, minor: int) -> None:
    """Leaves the versions `drained`, `old` (draining), `new` (current), `next` (ramping) and `idle` (inactive)."""
    queues = {("Workflow", "orders"), ("Workflow", "moving"), ("Activity", "mail")}
    register(client, {"old": queues, "new": queues, "next": {("Nexus" if minor >= 28 else "Activity", "other")}, "idle": {("Activity", "other")}})

    # The deployment's row shows the latest version, so that must be the same one in every run.
    register(client, {"drained": queues})
    client.call("UpdateWorkerDeploymentVersionMetadata", version=f"{DEPLOYMENT}.old", upsert_entries={"ticket": value(7)}, identity="operator")
    for build in ("drained", "old"):
        route(client, build)
    for queue in ("orders", "moving"):
        await_current(client, queue, "old")

    start_on(client, "orders", "pinned")
    decide_as(client, "old", "PINNED", "orders", schedule_activity_task=activity_on("mail"))
    poll_as(client, "old", "Activity", "mail")
    start_on(client, "orders", "upgrading")
    upgrade = {"initial_versioning_behavior": "CONTINUE_AS_NEW_VERSIONING_BEHAVIOR_AUTO_UPGRADE"} if minor >= 32 else {}
    decide_as(client, "old", "AUTO_UPGRADE", "orders", continue_as_new_workflow_execution=upgrade)
    decide_as(client, "old", "AUTO_UPGRADE", "orders")
    start_on(client, "moving", "moving")
    decide_as(client, "old", "AUTO_UPGRADE", "moving")
    start_on(client, "orders", "overridden", versioning_override={"behavior": "VERSIONING_BEHAVIOR_PINNED", "pinned_version": f"{DEPLOYMENT}.old"})
    until(lambda: client.call("CountWorkflowExecutions", query="TemporalWorkflowVersioningBehavior = 'Pinned'").count)

    # A task that fails on the new version leaves the run between the two.
    route(client, "new")
    await_current(client, "moving", "new")
    signal(client, "moving")
    client.call("RespondWorkflowTaskFailed", task_token=poll_as(client, "new", "Workflow", "moving").task_token, failure=FAILURE)

    route(client, "next", percentage=12.5)
    if minor >= 32:
        client.call("SetWorkerDeploymentManager", deployment_name=DEPLOYMENT, identity="operator", manager_identity="controller")
    until(lambda: describe_version(client, "drained").drainage_info.status == VersionDrainageStatus.VERSION_DRAINAGE_STATUS_DRAINED)
