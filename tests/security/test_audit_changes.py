"""The line of a change says what was changed, from which value to which, whether it was a dry run, and how it ended."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest
from audited import Audited, audited
from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from secured import mainstay

SECRET = "hush-hush-7431"

# Methods with these words in their names end, pause, resume or throttle work.
STOPPING = (
    "Terminate",
    "Cancel",
    "Pause",
    "Unpause",
    "Delete",
    "Stop",
    "Reset",
    "Batch",
    "WorkflowRule",
    "TaskQueueLimits",
    "TaskQueueConfig",
)
READS_AND_WORK = ("Describe", "List", "Get", "Respond", "ResetStickyTaskQueue")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Audited]:
    with audited(tmp_path) as server:
        yield server


def fill(message: Message, depth: int = 0) -> None:
    """Gives each text its field's name as a value, and each payload a secret. Of a choice, the first field is set."""
    for field in message.DESCRIPTOR.fields:
        choice = field.containing_oneof
        if choice and message.WhichOneof(choice.name):
            continue

        if field.message_type and field.message_type.GetOptions().map_entry:
            if field.name == "search_attributes":
                getattr(message, field.name)["the-attribute"] = 1
        elif field.type == FieldDescriptor.TYPE_MESSAGE:
            if depth < 4:
                inner = getattr(message, field.name)
                fill(inner.add() if hasattr(inner, "add") else inner, depth + 1)
        elif hasattr(getattr(message, field.name), "append"):
            if field.type == FieldDescriptor.TYPE_STRING:
                getattr(message, field.name).append(f"the-{field.name}")
        elif field.type == FieldDescriptor.TYPE_STRING:
            setattr(message, field.name, f"the-{field.name}")
        elif field.type == FieldDescriptor.TYPE_BYTES:
            setattr(message, field.name, SECRET.encode())
        elif field.name == "dry_run":
            message.dry_run = True


def test_every_change_of_every_service_has_a_subject(server: Audited) -> None:
    """The server decides which methods are changes: they are those with a line at the default level."""
    unserved = set()
    for name, method in server.methods.items():
        request = message_factory.GetMessageClass(method.input_type)()
        fill(request)
        try:
            server.send(name, request)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.UNIMPLEMENTED and "is not implemented" in error.details():
                unserved.add(name)
    server.server.stop()

    lines = {line["method"]: line for line in server.lines()}
    assert len(lines) > 60
    assert [name for name, line in lines.items() if "subject" not in line and "workflow_id" not in line] == []

    stopping = {name for name in server.methods if any(word in name for word in STOPPING) and not name.startswith(READS_AND_WORK)}
    assert (stopping | {"PatchSchedule", "UpdateSchedule"}) - unserved - set(lines) == set()

    can_run_dry = {name for name, method in server.methods.items() if "dry_run" in method.input_type.fields_by_name}
    assert {name for name, line in lines.items() if line.get("dry_run")} == can_run_dry != set()
    assert SECRET not in server.log.read_text()


def test_a_namespace_from_its_registration_to_its_deletion(server: Audited) -> None:
    server.call("RegisterNamespace", namespace="shop", workflow_execution_retention_period="2592000s")
    registered = server.expect("RegisterNamespace", before=None)
    assert registered["after"] == {"name": "shop", "state": "registered", "retention": "30d", "archival": "disabled"}

    server.call("UpdateNamespace", namespace="shop", config={"workflow_execution_retention_ttl": "3600s"})
    server.expect(
        "UpdateNamespace", namespace="shop", change="retention 1h", before={"retention": "30d"}, after={"retention": "1h"}, outcome="done"
    )

    # A change that fails says what was asked for, and has no new value.
    server.fail("UpdateNamespace", namespace="shop", config={"workflow_execution_retention_ttl": "60s"})
    server.expect("UpdateNamespace", change="retention 1m", before=None, after=None, outcome="failed")

    server.call("UpdateNamespace", namespace="shop", update_info={"data": {"password": SECRET}})
    assert server.next("UpdateNamespace")["details"]["data_keys"] == "password"

    server.call("AddSearchAttributes", namespace="shop", search_attributes={"Customer": "INDEXED_VALUE_TYPE_KEYWORD"})
    server.expect("AddSearchAttributes", subject="Customer", after={"search_attributes": "Customer:Keyword"})
    server.call("RemoveSearchAttributes", namespace="shop", search_attributes=["Customer"])
    server.expect("RemoveSearchAttributes", before={"search_attributes": "Customer:Keyword"}, after=None)

    namespace_id = registered["details"]["namespace_id"]
    server.call("DeleteNamespace", namespace_id=namespace_id)
    deleted = server.expect("DeleteNamespace", namespace="shop", subject=namespace_id, outcome="done")
    assert (deleted["before"]["state"], deleted["after"]["state"]) == ("registered", "deleted")
    assert SECRET not in server.log.read_text()


def test_archival_and_backups_name_their_location(server: Audited, tmp_path: Path) -> None:
    histories, missing = tmp_path / "histories", tmp_path / "missing"
    histories.mkdir()

    server.command("archival", "start", histories)
    server.expect("PutArchival", change="start", details={"location": str(histories)}, after={"location": str(histories), "every": "10m"})
    server.call("UpdateNamespace", namespace="default", config={"history_archival_state": "ARCHIVAL_STATE_ENABLED"})
    server.expect("UpdateNamespace", before={"archival": "disabled"}, after={"archival": "enabled"})
    server.command("archival", "stop")
    server.expect("PutArchival", change="stop", before={"location": str(histories), "every": "10m"}, after=None)

    # The command stops the backup again when the archive cannot be opened.
    assert mainstay("backup", "start", missing, "--data-dir", server.data).returncode == 1
    server.expect("PutArchive", change="start", details={"location": str(missing)})
    server.expect("PutArchive", change="stop", before={"location": str(missing), "opened": "false"}, after=None)


def test_a_batch_job_names_its_operation_and_filter(server: Audited) -> None:
    job = {"namespace": "default", "job_id": "cleanup", "reason": "a bad release"}
    server.call("StartBatchOperation", visibility_query="WorkflowType = 'Order'", termination_operation={}, **job)
    details = {"filter": "WorkflowType = 'Order'", "given_reason": "a bad release"}
    server.expect("StartBatchOperation", subject="cleanup", change="terminate", details=details, outcome="done")


def test_what_stops_work_has_a_line_at_the_default_level(server: Audited) -> None:
    server.command("task-queue", "pause", "-t", "orders", "--allow-unknown")
    server.expect("SetTaskQueueLimits", subject="orders", before={"paused": "false"}, after={"paused": "true"})
    for most, before in ((5, None), (2, {"max_running": "5"})):
        server.call("SetTaskQueueLimits", namespace="default", task_queue="orders", max_running=most)
        server.expect("SetTaskQueueLimits", before=before, after={"max_running": str(most)})

    queue = {"namespace": "default", "task_queue": "orders", "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY"}
    for rate, before in ((10, None), (0, {"rate_limit": "10"})):
        server.call("UpdateTaskQueueConfig", update_queue_rate_limit={"rate_limit": {"requests_per_second": rate}}, **queue)
        server.expect("UpdateTaskQueueConfig", before=before, after={"rate_limit": str(rate)})
    concurrency = {"concurrency_limit": {"concurrent_tasks": 3}}
    server.call("UpdateTaskQueueConfig", update_queue_rate_limit={}, update_queue_concurrency_limit=concurrency, **queue)
    server.expect("UpdateTaskQueueConfig", before={"rate_limit": "0", "max_running": "2"}, after={"max_running": "3"})

    rule = {"id": "no-mail", "activity_start": {"predicate": "ActivityType = 'Mail'"}, "actions": [{"activity_pause": {}}]}
    server.call("CreateWorkflowRule", namespace="default", spec=rule)
    created = server.expect("CreateWorkflowRule", subject="no-mail", after={"workflow_rules": "no-mail"})
    assert created["details"]["activity_filter"] == "ActivityType = 'Mail'"

    # Only the second start can end a workflow.
    server.start("order-1")
    server.start("order-1", workflow_id_conflict_policy="WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING")
    server.expect("StartWorkflowExecution", workflow_id="order-1", change="terminate if running")

    server.call("RequestCancelWorkflowExecution", namespace="default", workflow_execution={"workflow_id": "order-1"})
    server.expect("RequestCancelWorkflowExecution", workflow_id="order-1", outcome="done")


def test_routing_and_enforcement_have_old_and_new_values(server: Audited) -> None:
    billing = {"namespace": "default", "deployment_name": "billing", "allow_no_pollers": True, "identity": "test"}
    for old, new in (("unversioned", "1.0"), ("1.0", "2.0")):
        server.call("SetWorkerDeploymentCurrentVersion", build_id=new, **billing)
        server.expect("SetWorkerDeploymentCurrentVersion", before={"current_version": old}, after={"current_version": new})

    server.call("SetWorkerDeploymentRampingVersion", build_id="3.0", percentage=10, **billing)
    server.expect("SetWorkerDeploymentRampingVersion", before=None, after={"ramping_version": "3.0", "ramp_percentage": "10"})
    server.call("SetWorkerDeploymentRampingVersion", build_id="3.0", percentage=50, **billing)
    server.expect("SetWorkerDeploymentRampingVersion", before={"ramp_percentage": "10"}, after={"ramp_percentage": "50"})

    server.command("auth", "enforce", "--dry-run")
    server.expect("EnforceAccess", subject="on, dry run", dry_run=True, after=None)
    server.command("auth", "enforce")
    server.expect("EnforceAccess", subject="on", dry_run=None, before={"enforced": "false"}, after={"enforced": "true"})


def test_an_endpoint_shows_only_the_origin_of_its_url(server: Audited) -> None:
    def spec(origin: str) -> dict[str, object]:
        return {"name": "tax", "target": {"external": {"url": f"{origin}/{SECRET}?code={SECRET}"}}}

    # No workflow uses the endpoint, so nothing is sent to these ports of the test's own server.
    first, second = f"http://127.0.0.1:{server.http}", f"http://127.0.0.1:{server.ui}"
    endpoint = server.call("CreateNexusEndpoint", spec=spec(first)).endpoint
    server.call("UpdateNexusEndpoint", id=endpoint.id, version=endpoint.version, spec=spec(second))
    updated = server.next("UpdateNexusEndpoint")
    assert (updated["before"]["target"], updated["after"]["target"]) == (first, second)

    server.command("nexus", "callers", "tax", "--only", "default")
    restricted = server.next("SetNexusCallers")
    assert (restricted["before"]["callers"], restricted["after"]["callers"]) == ("all", "only: default")

    server.call("DeleteNexusEndpoint", id=endpoint.id, version=1)
    assert server.expect("DeleteNexusEndpoint", after=None)["before"]["name"] == "tax"
    assert SECRET not in server.log.read_text()


def test_a_key_is_named_and_never_shown(server: Audited) -> None:
    key = server.key("deployer", "default:write")
    _, key_id, secret = key.split("_")
    assert server.next("CreateKey")["details"] == {"lifetime": "1h", "key_id": key_id, "key_name": "deployer"}

    # The whole key is pasted in place of its name.
    server.fail("RevokeKey", key=key)
    server.expect("RevokeKey", outcome="failed")
    assert secret not in server.log.read_text()

    server.call("RevokeKey", key=key_id)
    server.expect("RevokeKey", details={"key_id": key_id, "key_name": "deployer"}, outcome="done")


def test_a_change_cannot_hide_behind_a_short_deadline(server: Audited) -> None:
    names = [f"hurried-{number}" for number in range(100)]
    for number, name in enumerate(names):
        with contextlib.suppress(grpc.RpcError):
            server.call(
                "RegisterNamespace", namespace=name, workflow_execution_retention_period="86400s", timeout_s=0.001 + number / 10_000
            )
    registered = {it.namespace_info.name for it in server.call("ListNamespaces").namespaces} & set(names)
    server.server.stop()

    outcomes = {line["namespace"]: line["outcome"] for line in server.lines()}
    assert registered - set(outcomes) == set()
    assert "unknown" in outcomes.values()


def test_a_line_is_bounded(server: Audited) -> None:
    huge = "é" * 100_000
    server.fail("StartBatchOperation", namespace=huge, job_id=huge, visibility_query=huge, reason="short", termination_operation={})
    line = server.next("StartBatchOperation")
    assert len(json.dumps(line, ensure_ascii=False).encode()) < 10_000
    assert line["details"]["filter"].endswith("é…")
    assert line["details"]["given_reason"] == "short"
