"""The clients and workers of one namespace in the soak test. Each method is one step, with payloads of a drawn size."""

import contextlib
import os
import random
import uuid
import zlib
from collections.abc import Callable

import grpc
from google.protobuf.any_pb2 import Any
from google.protobuf.message import Message
from plain_client import HOUR, PlainClient
from support import until
from temporalio.api.update.v1 import Acceptance, Response

TRANSIENT = {"UNAVAILABLE", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED", "CANCELLED"}
NOISE = os.urandom(17_000_000)
SERVED = {"workflow_type": {"name": "Served"}, "task_queue": {"name": "work"}}
ACTIVITY = {"activity_type": {"name": "Any"}, "task_queue": {"name": "work"}, "start_to_close_timeout": {"seconds": 120}}


def new_id() -> str:
    return str(uuid.uuid4())


def checksum(given: Message) -> int:
    return zlib.crc32(given.payloads[0].data)


def packed(message: Message) -> Any:
    body = Any()
    body.Pack(message)
    return body


class Tenant:
    def __init__(self, client: Callable[[], PlainClient], sizes: list[int], hung_url: str) -> None:
        self.client, self.sizes, self.hung_url = client, sizes, hung_url
        # What was acknowledged and not deleted, with the checksums of its payloads.
        self.workflows, self.activities, self.operations = {}, {}, {}
        self.served, self.reported = {"workflow_id": "none yet"}, set()
        self.sources = [*[self.start_and_signal, self.start_activity, self.start_served] * 4, *[self.start_operation, self.read_history] * 2,
                        self.signal_with_start, self.update, self.query, self.reset, self.pause, self.end, self.backfill, self.list_in_order]

    def call(self, method: str, timeout_s: float = 15, **fields: object) -> Message:
        return self.client().call(method, timeout_s, **fields)

    def insist(self, method: str, **fields: object) -> Message | None:
        """Retries as an SDK does. None if the target is gone."""
        def attempt() -> list[Message | None]:
            try:
                return [self.call(method, **fields)]
            except grpc.RpcError as error:
                assert error.code().name in {*TRANSIENT, "NOT_FOUND"}, error
                return [] if error.code().name in TRANSIENT else [None]

        return until(attempt, what=f"{method} is accepted", within_s=180)[0]

    def payload(self, most: int = len(NOISE)) -> dict:
        first = random.randrange(1_000_000)
        return {"data": NOISE[first:first + min(random.choice(self.sizes), most)]}

    def payloads(self, most: int = len(NOISE)) -> dict:
        return {"payloads": [self.payload(most)]}

    def start_and_signal(self) -> None:
        name, first, second = new_id(), self.payload(), self.payload(200_000)
        self.call("StartWorkflowExecution", workflow_id=name, workflow_type={"name": "Kept"}, task_queue={"name": f"nobody-{random.randrange(300)}"},
                  input={"payloads": [first]}, memo={"fields": {"m": self.payload(50_000)}}, priority={"fairness_key": name})
        checksums = [zlib.crc32(first["data"])]
        try:
            self.call("SignalWorkflowExecution", workflow_execution={"workflow_id": name}, signal_name="s", input={"payloads": [second]})
            checksums.append(zlib.crc32(second["data"]))
        finally:
            self.workflows[name] = checksums

    def start_activity(self) -> None:
        name, given = new_id(), self.payload()
        self.call("StartActivityExecution", activity_id=name, input={"payloads": [given]}, **ACTIVITY)
        self.activities[name] = zlib.crc32(given["data"])

    def operation(self) -> dict:
        return {"endpoint": random.choice(["hung", "unserved"]), "service": "s", "operation": "o", "input": self.payload(), "schedule_to_close_timeout": HOUR}

    def start_operation(self) -> None:
        name, operation = new_id(), self.operation()
        self.call("StartNexusOperationExecution", operation_id=name, **operation)
        self.operations[name] = zlib.crc32(operation["input"]["data"])

    def start_served(self) -> None:
        name = new_id()
        options = random.choice([{}, {"completion_callbacks": [{"nexus": {"url": self.hung_url}}]}, {"cron_schedule": "@every 5s"},
                                 {"workflow_start_delay": {"seconds": 1}}, {"retry_policy": {"maximum_attempts": 2}, "workflow_run_timeout": {"seconds": 5}}])
        self.call("StartWorkflowExecution", workflow_id=name, input=self.payloads(), **SERVED, **options)
        self.served = {"workflow_id": name}

    def signal_with_start(self) -> None:
        self.call("SignalWithStartWorkflowExecution", signal_name="s", signal_input=self.payloads(), **self.served, **SERVED)

    def update(self) -> None:
        request = {"meta": {"update_id": new_id()}, "input": {"name": "u", "args": self.payloads(1_000_000)}}
        self.call("UpdateWorkflowExecution", 3, workflow_execution=self.served, request=request)

    def query(self) -> None:
        self.call("QueryWorkflow", 3, execution=self.served, query={"query_type": "q", "query_args": self.payloads()})

    def reset(self) -> None:
        for event in self.call("GetWorkflowExecutionHistory", execution=(served := self.served)).history.events[:4]:
            if event.HasField("workflow_task_completed_event_attributes"):
                self.call("ResetWorkflowExecution", workflow_execution=served, reason="r", workflow_task_finish_event_id=event.event_id)

    def pause(self) -> None:
        for method in ("PauseWorkflowExecution", "UnpauseWorkflowExecution"):
            self.call(method, **self.served)

    def end(self) -> None:
        self.call(random.choice(["RequestCancelWorkflowExecution", "TerminateWorkflowExecution"]), workflow_execution=self.served)

    def backfill(self) -> None:
        self.client().create_schedule(new_id(), min(random.choice(self.sizes), 1_500_000), backfilled=40)

    def list_in_order(self) -> None:
        self.call("ListWorkflowExecutions", query="ORDER BY HistoryLength")
        self.call("CountWorkflowExecutions", query="HistoryLength > 2")

    def read_history(self) -> None:
        self.call("GetWorkflowExecutionHistory", execution={"workflow_id": random.choice([*self.workflows, "none"])})

    def command(self) -> dict:
        kind, attributes = random.choice([
            ("schedule_activity_task", lambda: {"activity_id": new_id(), "input": self.payloads(), **ACTIVITY}),
            ("start_timer", lambda: {"timer_id": new_id(), "start_to_fire_timeout": {"seconds": 3}}),
            ("start_child_workflow_execution", lambda: {"workflow_id": new_id(), "input": self.payloads(), **SERVED}),
            ("signal_external_workflow_execution", lambda: {"execution": self.served, "signal_name": "s", "input": self.payloads()}),
            ("schedule_nexus_operation", self.operation),
            ("record_marker", lambda: {"marker_name": "m", "details": {"d": self.payloads()}}),
            ("modify_workflow_properties", lambda: {"upserted_memo": {"fields": {"m": self.payload(200_000)}}}),
            ("continue_as_new_workflow_execution", lambda: {"input": self.payloads()}),
            *[("complete_workflow_execution", lambda: {"result": self.payloads()})] * 3,
        ])
        return {"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": attributes()}

    def run_workflow_task(self) -> None:
        task = self.call("PollWorkflowTaskQueue", 5, task_queue={"name": "work"})
        if task.HasField("query"):
            self.call("RespondQueryTaskCompleted", task_token=task.task_token, completed_type=1, query_result=self.payloads())
        elif task.task_token:
            messages = [{"id": new_id(), "protocol_instance_id": update.protocol_instance_id, "body": packed(body)} for update in task.messages for body in (
                Acceptance(accepted_request_message_id=update.id, accepted_request_sequencing_event_id=update.event_id),
                Response(meta={"update_id": update.protocol_instance_id}, outcome={"success": self.payloads(200_000)}))]
            self.call("RespondWorkflowTaskCompleted", task_token=task.task_token, messages=messages, commands=[] if messages else [self.command()],
                      query_results={name: {"result_type": 1} for name in task.queries})

    def run_activity(self) -> None:
        task = self.call("PollActivityTaskQueue", 5, task_queue={"name": "work"})
        if not task.task_token:
            return
        key = (task.workflow_execution.workflow_id and task.workflow_execution.run_id, task.activity_id)
        assert key not in self.reported, "it runs again after its worker has reported success"
        with contextlib.suppress(grpc.RpcError):
            self.call("RecordActivityTaskHeartbeat", task_token=task.task_token, details=self.payloads(200_000))
        if random.random() < 0.1:
            self.call("RespondActivityTaskFailed", task_token=task.task_token, failure={"message": "again", "application_failure_info": {}})
        else:
            self.insist("RespondActivityTaskCompleted", task_token=task.task_token, result=self.payloads())
            self.reported.add(key)

    def verify_and_delete(self, fraction: float) -> None:
        """The oldest of what was acknowledged."""
        def oldest(names: dict) -> list[str]:
            return list(names)[:round(len(names) * fraction)]

        for name in oldest(self.workflows):
            events, token, expected = [], None, self.workflows.pop(name)
            while token != b"":
                page = self.insist("GetWorkflowExecutionHistory", execution={"workflow_id": name}, next_page_token=token)
                assert page, f"workflow {name} is lost"
                events, token = events + [getattr(event, event.WhichOneof("attributes")) for event in page.history.events], page.next_page_token
            assert [checksum(event.input) for event in events if hasattr(event, "input")][:len(expected)] == expected
            self.insist("DeleteWorkflowExecution", workflow_execution={"workflow_id": name})
        for name in oldest(self.activities):
            is_reported = ("", name) in self.reported
            found = self.insist("DescribeActivityExecution", activity_id=name, include_input=True)
            assert found and checksum(found.input) == self.activities.pop(name) and found.info.HasField("close_time") >= is_reported, name
            self.insist("DeleteActivityExecution", activity_id=name)
        for name in oldest(self.operations):
            found = self.insist("DescribeNexusOperationExecution", operation_id=name, include_input=True)
            assert found and zlib.crc32(found.input.data) == self.operations.pop(name), name
            self.insist("DeleteNexusOperationExecution", operation_id=name)

    def delete_others(self) -> None:
        for schedule in self.call("ListSchedules").schedules[2:]:
            self.call("DeleteSchedule", schedule_id=schedule.schedule_id)
        self.call("StartBatchOperation", job_id=new_id(), reason="space", visibility_query="WorkflowType != 'Kept'", deletion_operation={})
