"""Workers as the server knows them: what a heartbeat carries, lists, queries, pages, shut-down, and commands that are sent to workers.

Scenarios of the area `operate` cover the plain calls. Commands need a server whose dynamic config has
system.enableCancelActivityWorkerCommand=true."""
from collections.abc import Iterable

from conformance import commands as c
from conformance import scenario
from conformance.proto import message
from conformance.wire import Wire
from google.protobuf.message import Message
from temporalio.api.nexusservices.workerservice.v1 import request_response_pb2 as service

PAYLOAD = "temporal.api.common.v1.Payload"
COMMANDS = {"needs": ["worker_commands"]}


def beat(w: Wire, name: str = "k1", **kw: object) -> dict:
    return {"worker_instance_key": w.id(name), "worker_identity": "me@host", "task_queue": w.tq, "status": "RUNNING", **kw}


def record(w: Wire, *beats: object, **kw: object) -> Message:
    return w.call("RecordWorkerHeartbeat", worker_heartbeat=list(beats), may_fail=True, **kw)


def mine(w: Wire) -> str:
    return f"TaskQueue = '{w.tq}'"


@scenario
def everything_reported(w: Wire) -> None:
    """All that a worker can report comes back in descriptions; a list has less, in a form of its own."""
    slots = {"current_available_slots": 5, "current_used_slots": 2, "slot_supplier_kind": "Fixed", "total_processed_tasks": 7, "total_failed_tasks": 1,
             "last_interval_processed_tasks": 3, "last_interval_failure_tasks": 1}
    poller = {"current_pollers": 4, "last_successful_poll_time": 1299215167, "is_autoscaling": True}
    record(w, beat(w, host_info={"host_name": "h", "worker_grouping_key": "g", "process_id": "1"}, sdk_name="sdk", sdk_version="1.0",
                   deployment_version={"deployment_name": "d", "build_id": "b"}, start_time=1299215167, heartbeat_time=1299215168,
                   elapsed_since_last_heartbeat=60, workflow_task_slots_info=slots, activity_task_slots_info=slots, nexus_task_slots_info=slots,
                   local_activity_slots_info=slots, workflow_poller_info=poller, workflow_sticky_poller_info=poller, activity_poller_info=poller,
                   nexus_poller_info=poller, total_sticky_cache_hit=3, total_sticky_cache_miss=2, current_sticky_cache_size=1,
                   plugins=[{"name": "p", "version": "1"}], drivers=[{"type": "s3"}]))
    w.call("DescribeWorker", worker_instance_key=w.id("k1"))
    w.eventually("ListWorkers", lambda r: len(r.workers) == 1, query=mine(w))


@scenario
def bare_heartbeats(w: Wire) -> None:
    """A key is enough; even a heartbeat without one is taken."""
    record(w, {"worker_instance_key": w.id("k1")}, {"worker_identity": "nobody"})
    w.call("DescribeWorker", worker_instance_key=w.id("k1"))
    w.call("DescribeWorker", worker_instance_key="", may_fail=True)


@scenario
def status_shutdown(w: Wire) -> None:
    """A heartbeat with status SHUTDOWN takes the worker off the list; SHUTTING_DOWN does not."""
    record(w, beat(w), beat(w, "k2"))
    record(w, beat(w, status="SHUTTING_DOWN"), beat(w, "k2", status="SHUTDOWN"))
    w.call("DescribeWorker", worker_instance_key=w.id("k1"))
    w.call("DescribeWorker", worker_instance_key=w.id("k2"), may_fail=True)
    record(w, beat(w, "k2"))
    w.call("CountWorkers", query=mine(w))


def found(w: Wire, query: str) -> None:
    try:
        r = w.quiet("ListWorkers", query=f"{mine(w)} AND ({query})")
        w.note(query=w.norm.text(query), found=sorted(w.norm.text(x.worker_heartbeat.worker_instance_key) for x in r.workers_info))
    except Exception as e:
        w.note(query=w.norm.text(query), error=w.norm.text(str(e)))


@scenario
def queries_for_what_is_missing(w: Wire) -> None:
    """IS NULL asks for empty texts and for times that were not reported; operators that a field does not have find nothing."""
    record(w, beat(w, sdk_name="s", start_time=1299215167), beat(w, "k2"))
    for q in ("SdkName IS NULL", "SdkName IS NOT NULL", "StartTime IS NULL", "StartTime IS NOT NULL", "SdkName IS TRUE", "NoSuch IS NULL", "SdkName > 'a'",
              "SdkName = ''", "SdkName NOT STARTS_WITH 's'", "StartTime = '2011-03-04T05:06:07Z'", "StartTime != '2011-03-04T05:06:07Z'",
              "StartTime > 'no time'", "StartTime NOT BETWEEN '2000-01-01T00:00:00Z' AND '2020-01-01T00:00:00Z'", "StartTime = 5", "SdkName = 5",
              "sdkname = 's'", "SdkName = SdkVersion", "(SdkName = 's')", "SdkName = 's' AND NoSuch = 1", "SdkName = 'x' AND NoSuch = 1"):
        found(w, q)


@scenario
def query_errors(w: Wire) -> None:
    """Queries that are refused as a whole; an order is ignored."""
    record(w, beat(w))
    for q in ("SdkName =", f"{mine(w)} LIMIT 1", f"{mine(w)} ORDER BY SdkName"):
        w.call("ListWorkers", query=q, may_fail=True)


@scenario
def pages_by_key(w: Wire) -> None:
    """Pages are in the order of the keys; a token says where the next begins, also if that worker is gone."""
    record(w, *(beat(w, f"k{i}") for i in (3, 1, 4, 0, 2)))
    first = w.quiet("ListWorkers", query=mine(w), page_size=2)
    record(w, beat(w, "k1", status="SHUTDOWN"))
    second = w.quiet("ListWorkers", query=mine(w), page_size=2, next_page_token=first.next_page_token)
    third = w.quiet("ListWorkers", query=mine(w), page_size=2, next_page_token=second.next_page_token)
    w.note(pages=[[w.norm.text(x.worker_instance_key) for x in r.workers] for r in (first, second, third)], more=bool(third.next_page_token))
    w.expect_error("ListWorkers", query=mine(w), page_size=2, next_page_token=b"x")


@scenario
def system_workers(w: Wire) -> None:
    """Workers on the server's own task queues are listed only if asked for."""
    record(w, beat(w, task_queue="temporal-sys-" + w.tq))
    for more in (False, True):
        w.call("CountWorkers", query=f"WorkerInstanceKey = '{w.id('k1')}'", include_system_workers=more)
    w.call("DescribeWorker", worker_instance_key=w.id("k1"))


@scenario
def heartbeat_with_a_poll(w: Wire) -> None:
    """A poll for Nexus tasks may carry heartbeats."""
    w.no_nexus_task(worker_heartbeat=[beat(w)])
    w.call("DescribeWorker", worker_instance_key=w.id("k1"))


@scenario
def worker_config_is_off(w: Wire) -> None:
    """Worker configuration by the server is not offered."""
    w.call("FetchWorkerConfig", selector={"worker_instance_key": w.id("k1")}, may_fail=True)
    w.call("UpdateWorkerConfig", worker_config={"workflow_cache_size": 5}, update_mask={"paths": ["workflow_cache_size"]}, may_fail=True)


# -- commands ----------------------------------------------------------------------------------------------------
def control(w: Wire) -> object:
    return w.id("control")


def running(w: Wire, *ids: str) -> list[Message]:
    """Activities of a new workflow, taken by a worker that names its control queue. -> run, {id: task}"""
    run = w.start()
    w.turn(*(w.activity(id, start_to_close_timeout=60, task_queue=w.id(id)) for id in ids))
    return run, {id: w.poll_activity(w.id(id), worker_instance_key=w.id("k1"), worker_control_task_queue=control(w)) for id in ids}


def command(w: Wire, tasks: Iterable[Message], answer: bool = True) -> None:
    """Take the server's next request to the worker: what it asks for, with task tokens told by the activities that they are of."""
    task = w.quiet("PollNexusTaskQueue", task_queue={"name": control(w), "kind": "WORKER_COMMANDS"}, timeout=10)
    start = task.request.start_operation
    asked = service.ExecuteCommandsRequest.FromString(start.payload.data).commands
    by_token = {t.task_token: id for id, t in tasks.items()}
    w.note(service=start.service, operation=start.operation, encoding=start.payload.metadata["encoding"].decode(),
           cancel=sorted(by_token.get(a.cancel_activity.task_token, "unknown token") for a in asked))
    if answer:
        result = service.ExecuteCommandsResponse(results=[{"cancel_activity": {}} for _ in asked])
        w.quiet("RespondNexusTaskCompleted", task_token=task.task_token, response={"start_operation": {"sync_success": {
            "payload": message(PAYLOAD, data=result.SerializeToString(), metadata={"encoding": b"binary/protobuf"})}}})


@scenario(**COMMANDS)
def cancel_is_pushed(w: Wire) -> None:
    """When a workflow cancels activities, their worker is told over its control queue, with the token of each."""
    run, tasks = running(w, "a", "b")
    w.signal(run)
    w.turn(c.cancel_activity(5), c.cancel_activity(6))
    command(w, tasks)
    for t in tasks.values():
        w.cancel_activity(t)


@scenario(**COMMANDS)
def termination_is_pushed(w: Wire) -> None:
    """So is the end of a workflow whose activities still run."""
    run, tasks = running(w, "a", "b")
    w.terminate(run)
    command(w, tasks)


@scenario(**COMMANDS)
def completion_is_pushed(w: Wire) -> None:
    """A workflow that completes while an activity runs."""
    run, tasks = running(w, "a")
    w.signal(run)
    w.turn(c.complete())
    command(w, tasks)
