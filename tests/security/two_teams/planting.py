"""Gives the team `billing` one of everything that the API can show, with a canary in each place that can hold a secret."""

import asyncio
import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import billing
from google.protobuf import json_format
from google.protobuf.message import Message
from support import succeeds, until
from wire_calls import Run, WireError, commands

from .canaries import Audience
from .cluster import BILLING, DAY_S, OPERATOR, OWNER, OWNING_ADMIN, SHOP, SHOP_WRITER, Cluster
from .grpc_api import GrpcApi
from .outside import HANG_UP, REJECT, START, Outside

QUEUE = "orders"
"""Has a workflow task and an activity task that wait for a worker."""
ATTRIBUTE = "Customer"
UPDATE_ID = "update"
ACTIVITY_ID = "activity"
SCHEDULE_ID = "nightly"
JOB_ID = "job"
RULE_ID = "rule"
WORKER_KEY = "worker-1"
DEPLOYMENT = "invoices"
BUILD_ID = "1.0"

HANDLER_ENDPOINT = "billing"
"""Leads to an SDK's handler in `billing`. Every namespace may call it."""
HANDLER_QUEUE = billing.QUEUE
EXTERNAL_ENDPOINT = "tax"
"""Only `billing` may call it."""
BROKEN_ENDPOINT = "broken"

REPRESENTATIVES = {"", "order", "archived", "open", EXTERNAL_ENDPOINT}
"""One subject for each way in which the server looks something up. The empty one is the namespace itself."""

# The first task of a workflow is completed in this event.
FIRST_TASK_COMPLETED = 4
SHUTDOWN_TIMEOUT_S = 15


@dataclass
class Planted:
    """The ids that the server has chosen. Runs, activities and operations are keyed by what they are there for."""

    namespace_id: str = ""
    runs: dict[str, Run] = field(default_factory=dict)
    activities: dict[str, str] = field(default_factory=dict)
    """The run ids of standalone activities, by activity id."""
    operations: dict[str, str] = field(default_factory=dict)
    """The run ids of standalone Nexus operations, by operation id."""
    endpoints: dict[str, str] = field(default_factory=dict)
    """Ids by name."""
    activity_token: bytes = b""
    """The task token of the activity that runs in the workflow `order`."""
    importable_history: dict = field(default_factory=dict)
    """A history without secrets, as JSON."""


@contextmanager
def sdk_handler(cluster: Cluster) -> Iterator[None]:
    """Runs the Python SDK's unchanged Nexus handler for `billing`. It also answers the queries of its workflow."""
    stop = threading.Event()

    async def serve() -> None:
        async with billing.handler(await cluster.way(OWNER).connect(BILLING)):
            while not stop.is_set():  # noqa: ASYNC110 (another thread sets it)
                await asyncio.sleep(0.1)

    # A worker that has lost its server or its key never ends its shutdown, and must not keep the test from ending.
    thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(SHUTDOWN_TIMEOUT_S)


class Planter:
    def __init__(self, cluster: Cluster, api: GrpcApi) -> None:
        self.cluster = cluster
        self.api = api
        self.owner = cluster.wire(OWNER)
        self.operator = cluster.wire(OPERATOR)
        self.planted = Planted()

    def plant(self) -> Planted:
        self.namespace()
        self.endpoints()
        self.archived_workflow()

        self.open_workflow()
        self.reset_update()
        self.continued_workflow()
        self.imported_workflow()
        self.failed_deliveries()
        self.handler_workflow()
        self.standalone_activities()
        self.standalone_operations()
        self.waiting_tasks()
        self.other_entities()
        return self.planted

    # Secrets.

    def payload(self, place: str) -> str:
        return self.cluster.canaries.new(place, Audience.READERS)

    def credential(self, place: str) -> str:
        return self.cluster.canaries.new(place, Audience.WORKERS)

    def callback(self, place: str, webhook: Outside | None = None, behaviour: str = "accept") -> dict:
        path = self.credential(f"{place}: path")
        query = self.credential(f"{place}: query")
        url = f"{(webhook or self.cluster.webhook).origin}/{behaviour}/{path}?code={query}"
        return {"nexus": {"url": url, "header": self.headers(place)}}

    def headers(self, place: str) -> dict[str, str]:
        """A header whose name says that it is secret, and one whose name does not."""
        bearer = self.credential(f"{place}: authorization header")
        return {"authorization": f"Bearer {bearer}", "x-tenant": self.credential(f"{place}: custom header")}

    # Steps that several workflows share. Each workflow has a task queue of its own name.

    def start(self, name: str, **fields: object) -> Run:
        started = self.owner.quiet("StartWorkflowExecution", workflow_id=name, workflow_type="Any", task_queue=name, **fields)
        self.planted.runs[name] = Run(name, started.run_id)
        return self.planted.runs[name]

    def turn(self, run: Run, *decided: Message) -> None:
        self.owner.turn(*decided, task_queue=run.workflow_id)

    def complete_update(self, run: Run, callback: dict, result: str) -> None:
        request = self.owner.update_request(run, UPDATE_ID)
        request["request"] |= {"request_id": "first", "completion_callbacks": [callback]}
        pending = self.owner.begin("UpdateWorkflowExecution", timeout=60, **request)

        task = self.owner.poll_workflow(run.workflow_id, timeout=60)
        (message,) = task.messages
        self.owner.complete(task, messages=[commands.accept(message), commands.respond(message, result)])
        assert not isinstance(outcome := pending.result(), WireError), outcome

    # What is planted.

    def namespace(self) -> None:
        info = {"description": self.payload("namespace: description"), "data": {"owner": self.payload("namespace: data")}}
        updated = self.operator.quiet("UpdateNamespace", namespace=BILLING, update_info=info)
        self.planted.namespace_id = updated.namespace_info.id
        self.operator.quiet("AddSearchAttributes", search_attributes={ATTRIBUTE: "KEYWORD"})

    def endpoints(self) -> None:
        targets = {HANDLER_ENDPOINT: {"worker": {"namespace": BILLING, "task_queue": HANDLER_QUEUE}}}
        for name, server in [(EXTERNAL_ENDPOINT, self.cluster.endpoint), (BROKEN_ENDPOINT, self.cluster.broken_endpoint)]:
            path = self.cluster.canaries.new(f"endpoint {name}: path", Audience.CLUSTER_ADMINS)
            query = self.cluster.canaries.new(f"endpoint {name}: query", Audience.CLUSTER_ADMINS)
            targets[name] = {"external": {"url": f"{server.origin}/{path}?code={query}"}}

        for name, target in targets.items():
            created = self.operator.quiet("CreateNexusEndpoint", spec={"name": name, "target": target})
            self.planted.endpoints[name] = created.endpoint.id
        self.api.call(OPERATOR, "SetNexusCallers", endpoint=EXTERNAL_ENDPOINT, namespaces=[BILLING])

    def archived_workflow(self) -> None:
        """Comes first, because the retention is one second meanwhile."""
        store = self.cluster.scratch / "archival"
        store.mkdir()
        key_file = self.cluster.scratch / "archival.key"
        key_file.write_text(secrets.token_hex(32))
        self.cluster.site.first.command("archival", "start", store, "--key-file", key_file, "--every", "1s")
        self.set_retention(1)

        run = self.start(
            "archived",
            input=[self.payload("archived workflow: input")],
            memo={"note": self.payload("archived workflow: memo")},
            completion_callbacks=[self.callback("callback of an archived workflow")],
        )
        self.turn(run, commands.complete())

        # Without a run id, only the cluster is asked.
        latest = Run(run.workflow_id, "")
        until(lambda: self.owner.describe(latest, may_fail=True), lambda seen: isinstance(seen, WireError) and seen.code == "NOT_FOUND")
        self.set_retention(DAY_S)

    def set_retention(self, seconds: int) -> None:
        config = {"workflow_execution_retention_ttl": seconds, "history_archival_state": "ENABLED"}
        self.operator.quiet("UpdateNamespace", namespace=BILLING, config=config)

        for node in self.cluster.site.nodes:
            wire = self.cluster.wire(OWNER, node=node)
            until(
                lambda wire=wire: wire.quiet("DescribeNamespace", namespace=BILLING).config,
                lambda config: config.workflow_execution_retention_ttl.seconds == seconds,
            )

    def open_workflow(self) -> None:
        """The workflow at which requests are aimed by default. It has a running activity and a started operation."""
        run = self.start(
            "order",
            input=[self.payload("workflow: input")],
            memo={"note": self.payload("workflow: memo")},
            header={"trace": self.payload("workflow: header")},
            search_attributes={ATTRIBUTE: self.payload("workflow: search attribute")},
            user_metadata={"summary": self.payload("workflow: summary")},
            completion_callbacks=[self.callback("callback of a start")],
        )
        self.owner.quiet(
            "StartWorkflowExecution",
            workflow_id=run.workflow_id,
            workflow_type="Any",
            task_queue=run.workflow_id,
            workflow_id_conflict_policy="USE_EXISTING",
            on_conflict_options={"attach_request_id": True, "attach_completion_callbacks": True},
            completion_callbacks=[self.callback("callback attached on a conflict")],
        )
        self.owner.signal(run, "note", self.payload("signal: input"))

        activity = self.owner.activity(
            ACTIVITY_ID, task_queue="order", start_to_close_timeout=DAY_S, input=[self.payload("activity: input")]
        )
        operation = self.owner.operation(
            self.payload("operation: input"), START, EXTERNAL_ENDPOINT, nexus_header=self.headers("operation of a workflow")
        )
        self.turn(run, activity, operation)
        task = self.owner.poll_activity("order")
        self.owner.heartbeat(task, self.payload("activity: heartbeat"))
        self.planted.activity_token = task.task_token

        # The start of the operation causes a workflow task.
        self.turn(run)

        self.complete_update(run, self.callback("callback of an update"), self.payload("update: result"))
        repeated = self.owner.update_request(run, UPDATE_ID)
        repeated["request"] |= {"request_id": "second", "completion_callbacks": [self.callback("callback attached to an update")]}
        self.owner.quiet("UpdateWorkflowExecution", **repeated)
        until(lambda: self.owner.describe(run).callbacks, lambda callbacks: sum(callback.attempt > 0 for callback in callbacks) == 2)

    def reset_update(self) -> None:
        """A reset to before an update puts its request into the event WorkflowExecutionUpdateAdmitted."""
        run = self.start("reset", completion_callbacks=[self.callback("callback that a reset passes on")])
        self.turn(run)
        self.complete_update(run, self.callback("callback of an update that a reset admits"), "done")

        reset = self.owner.quiet("ResetWorkflowExecution", workflow_execution=run, workflow_task_finish_event_id=FIRST_TASK_COMPLETED)
        self.planted.runs["after the reset"] = Run(run.workflow_id, reset.run_id)

    def continued_workflow(self) -> None:
        run = self.start("continued", completion_callbacks=[self.callback("callback that continue-as-new passes on")])
        self.turn(run, commands.continue_as_new(input=[self.payload("continue-as-new: input")]))

        latest = self.owner.describe(run.any).workflow_execution_info.execution
        self.planted.runs["after continue-as-new"] = Run(run.workflow_id, latest.run_id)

    def imported_workflow(self) -> None:
        """Has a callback in a field that only Temporal's server fills."""
        template = self.start("template")
        self.turn(template)
        events = [json_format.MessageToDict(event, preserving_proto_field_name=True) for event in self.owner.events(template)]
        events[0]["workflow_execution_started_event_attributes"]["workflow_id"] = "imported"
        self.planted.importable_history = {"events": list(events)}

        update_options = {"update_id": UPDATE_ID, "attached_completion_callbacks": [self.callback("callback in imported update options")]}
        events.append(
            {
                "event_id": len(events) + 1,
                "event_time": events[-1]["event_time"],
                "event_type": "EVENT_TYPE_WORKFLOW_EXECUTION_OPTIONS_UPDATED",
                "workflow_execution_options_updated_event_attributes": {"workflow_update_options": [update_options]},
            }
        )

        imported = self.api.call(OWNING_ADMIN, "ImportWorkflow", namespace=BILLING, workflow_id="imported", history={"events": events})
        self.planted.runs["imported"] = Run("imported", imported.run_id)

    def failed_deliveries(self) -> None:
        """Failures of attempts are shown to readers and logged, so they must not quote a URL or a header."""
        banned = self.callback("callback that the allowlist refuses later", self.cluster.banned_webhook)
        failed = self.start("failed", completion_callbacks=[self.callback("callback that is rejected", behaviour=REJECT), banned])

        # These starts are refused for their callback or, until the node has the new allowlist, as duplicates.
        self.cluster.ban_webhook()
        for node in self.cluster.site.nodes:
            wire = self.cluster.wire(OWNER, node=node)
            start = {"workflow_id": "failed", "workflow_type": "Any", "task_queue": "failed", "completion_callbacks": [banned]}
            until(lambda wire=wire, start=start: wire.expect_error("StartWorkflowExecution", **start).code, "INVALID_ARGUMENT".__eq__)
        self.turn(failed, commands.complete(self.payload("workflow: result")))

        unanswered = self.callback("callback that gets no response", self.cluster.broken_webhook, HANG_UP)
        retrying = self.start("retrying-callback", completion_callbacks=[unanswered])
        self.turn(retrying, commands.fail(self.payload("workflow: failure")))

        calling = self.start("retrying-operation")
        self.turn(calling, self.owner.operation("in", HANG_UP, BROKEN_ENDPOINT, nexus_header=self.headers("operation without a response")))

        for run, pending in [(failed, "callbacks"), (retrying, "callbacks"), (calling, "pending_nexus_operations")]:
            until(
                lambda run=run, pending=pending: getattr(self.owner.describe(run), pending),
                lambda infos: infos and all(info.HasField("last_attempt_failure") for info in infos),
            )

        # The server adds `--nexus-callback-credentials` only on a completion route.
        completing = self.start("completing", completion_callbacks=[{"nexus": {"url": f"{self.cluster.webhook.origin}/nexus/callback"}}])
        self.turn(completing, commands.complete())
        until(lambda: self.owner.describe(completing).callbacks[0].attempt)

    def handler_workflow(self) -> None:
        """`shop` calls `billing`, whose handler starts a workflow with the operation's real completion token."""
        shop = self.cluster.wire(SHOP_WRITER, SHOP)
        bill = {"name": "shop", "amount": 1, "waits": True}
        shop.quiet("StartWorkflowExecution", workflow_id="purchase", workflow_type="Any", task_queue="purchase")
        shop.turn(shop.operation(bill, "charge", HANDLER_ENDPOINT, service="Billing"), task_queue="purchase")

        described = until(
            lambda: self.owner.describe(Run("charge-shop")),
            lambda described: described.workflow_execution_info.history_length >= FIRST_TASK_COMPLETED,
            ignoring=WireError,
        )
        self.planted.runs["handler"] = Run("charge-shop", described.workflow_execution_info.execution.run_id)

        # The token is JSON, whose quotes are escaped in many ways. Its signed part is not.
        token = described.callbacks[0].callback.nexus.header["temporal-callback-token"]
        self.cluster.canaries.add("completion token", Audience.WORKERS, max(re.findall(r"[\w-]+", token), key=len))

    def standalone_activities(self) -> None:
        for name, behaviour in [("open", "accept"), ("closed", REJECT)]:
            started = self.owner.quiet(
                "StartActivityExecution",
                activity_id=name,
                activity_type="Any",
                task_queue=f"{name}-activity",
                start_to_close_timeout=DAY_S,
                input=[self.payload(f"{name} standalone activity: input")],
                completion_callbacks=[self.callback(f"callback of the {name} standalone activity", behaviour=behaviour)],
            )
            self.planted.activities[name] = started.run_id

        self.owner.complete_activity(self.owner.poll_activity("closed-activity"), self.payload("standalone activity: result"))
        until(lambda: self.owner.quiet("DescribeActivityExecution", activity_id="closed").callbacks[0].info.attempt)

    def standalone_operations(self) -> None:
        for name, operation, stage in [("open", START, "STARTED"), ("closed", REJECT, "CLOSED")]:
            started = self.owner.quiet(
                "StartNexusOperationExecution",
                operation_id=name,
                endpoint=EXTERNAL_ENDPOINT,
                service="svc",
                operation=operation,
                input=self.payload(f"{name} standalone operation: input"),
                nexus_header=self.headers(f"{name} standalone operation"),
            )
            self.planted.operations[name] = started.run_id
            self.owner.quiet("PollNexusOperationExecution", operation_id=name, wait_stage=stage, timeout=60)

    def waiting_tasks(self) -> None:
        """A worker of `shop` polls a queue of the same name."""
        started = self.owner.quiet(
            "StartWorkflowExecution",
            workflow_id="waiting",
            workflow_type="Any",
            task_queue=QUEUE,
            input=[self.payload("waiting workflow task: input")],
        )
        self.planted.runs["waiting"] = Run("waiting", started.run_id)

        started = self.owner.quiet(
            "StartActivityExecution",
            activity_id="waiting",
            activity_type="Any",
            task_queue=QUEUE,
            start_to_close_timeout=DAY_S,
            input=[self.payload("waiting activity task: input")],
        )
        self.planted.activities["waiting"] = started.run_id

    def other_entities(self) -> None:
        action = {"workflow_id": "scheduled", "workflow_type": "Any", "task_queue": QUEUE, "input": [self.payload("schedule: input")]}
        schedule = {"action": {"start_workflow": action}, "state": {"paused": True, "notes": self.payload("schedule: notes")}}
        self.owner.quiet("CreateSchedule", schedule_id=SCHEDULE_ID, schedule=schedule, memo={"note": self.payload("schedule: memo")})

        batch = {"visibility_query": "WorkflowId = 'absent'", "termination_operation": {}, "reason": self.payload("batch job: reason")}
        self.owner.quiet("StartBatchOperation", job_id=JOB_ID, **batch)
        until(lambda: self.owner.quiet("DescribeBatchOperation", job_id=JOB_ID).HasField("close_time"))

        rule = {"id": RULE_ID, "activity_start": {"predicate": "ActivityType = 'absent'"}, "actions": [{"activity_pause": {}}]}
        self.owner.quiet("CreateWorkflowRule", spec=rule, description=self.payload("workflow rule: description"))

        version = {"deployment_name": DEPLOYMENT, "build_id": BUILD_ID}
        self.owner.quiet("CreateWorkerDeployment", deployment_name=DEPLOYMENT)
        self.owner.quiet("CreateWorkerDeploymentVersion", deployment_version=version)
        metadata = {"note": self.payload("deployment version: metadata")}
        self.owner.quiet("UpdateWorkerDeploymentVersionMetadata", deployment_version=version, upsert_entries=metadata)

        heartbeat = {"worker_instance_key": WORKER_KEY, "task_queue": QUEUE, "worker_identity": self.payload("worker: identity")}
        self.owner.quiet("RecordWorkerHeartbeat", worker_heartbeat=[heartbeat])

        limits = {"task_queue": QUEUE, "max_running": 100, "reason": self.payload("task queue limits: reason"), "allow_unknown": True}
        self.api.call(OWNER, "SetTaskQueueLimits", namespace=BILLING, **limits)

        # A node that has not heard of the rule yet would tell its callers that there is none.
        for node in self.cluster.site.nodes:
            wire = self.cluster.wire(OWNER, node=node)
            until(lambda wire=wire: wire.quiet("DescribeWorkflowRule", rule_id=RULE_ID), succeeds, ignoring=WireError)
