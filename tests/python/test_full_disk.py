"""A full disk: new work is refused, what was acknowledged is there, and when space is back so is the server."""

import os
import uuid

import grpc
import pytest
from temporalio.api.batch.v1 import BatchOperationSignal
from temporalio.api.common.v1 import Payload, Payloads, WorkflowExecution, WorkflowType
from temporalio.api.errordetails.v1 import ResourceExhaustedFailure
from temporalio.api.enums.v1 import ResourceExhaustedCause
from temporalio.api.schedule.v1 import Schedule, SchedulePatch
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from google.rpc.status_pb2 import Status

from support import Server, until

BUDGET_MIB = 96
INPUT_BYTES = 1 << 20
STARTS_MAX = 2 * BUDGET_MIB
SPACE_WITHIN_S = 60.0
EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED


def start(stub, workflow_id: str, data: bytes) -> str:
    request = api.StartWorkflowExecutionRequest(namespace="default", workflow_id=workflow_id, request_id=str(uuid.uuid4()),
                                                workflow_type=WorkflowType(name="Any"), task_queue=TaskQueue(name="nobody"),
                                                input=Payloads(payloads=[Payload(data=data)]))
    return stub.StartWorkflowExecution(request, timeout=30).run_id


def fill(stub) -> tuple[dict[str, bytes], grpc.RpcError]:
    """Starts workflows until one is refused; answers the beginnings of the accepted inputs, and the refusal."""
    accepted = {}
    for number in range(STARTS_MAX):
        data = os.urandom(INPUT_BYTES)
        try:
            start(stub, f"full-{number}", data)
        except grpc.RpcError as error:
            return accepted, error
        accepted[f"full-{number}"] = data[:64]
    raise AssertionError(f"{STARTS_MAX} MiB fit into {BUDGET_MIB} MiB")


def cause(error: grpc.RpcError) -> int:
    status = Status.FromString(dict(error.trailing_metadata())["grpc-status-details-bin"])
    failure = ResourceExhaustedFailure()
    assert status.details[0].Unpack(failure)
    return failure.cause


def check_kept(stub, accepted: dict[str, bytes]) -> None:
    for workflow_id, beginning in accepted.items():
        execution = WorkflowExecution(workflow_id=workflow_id)
        page = stub.GetWorkflowExecutionHistory(
            api.GetWorkflowExecutionHistoryRequest(namespace="default", execution=execution), timeout=30)
        stored = page.history.events[0].workflow_execution_started_event_attributes.input.payloads[0].data
        assert stored.startswith(beginning), workflow_id


def await_space(stub) -> None:
    def refusal() -> grpc.RpcError | None:
        try:
            start(stub, str(uuid.uuid4()), b"small")
        except grpc.RpcError as error:
            assert error.code() == EXHAUSTED, error
            return error
        return None

    until(refusal, lambda error: error is None, what="a start is accepted", within_s=SPACE_WITHIN_S)


def test_a_full_disk_refuses_work_and_loses_nothing(tmp_path):
    server = Server("--disk-budget", f"{BUDGET_MIB}MiB", data_dir=tmp_path / "data", log=tmp_path / "log")
    try:
        server.start()
        with grpc.insecure_channel(server.address, [("grpc.max_receive_message_length", -1)]) as channel:
            stub = WorkflowServiceStub(channel)
            accepted, error = fill(stub)
            assert error.code() == EXHAUSTED and "disk is full" in error.details()
            assert cause(error) == ResourceExhaustedCause.RESOURCE_EXHAUSTED_CAUSE_PERSISTENCE_STORAGE_LIMIT
            check_kept(stub, accepted)
            server.kill()
            server.start(within_s=20)
            check_kept(stub, accepted)
            for workflow_id in list(accepted)[: len(accepted) * 3 // 4]:
                execution = WorkflowExecution(workflow_id=workflow_id)
                stub.DeleteWorkflowExecution(
                    api.DeleteWorkflowExecutionRequest(namespace="default", workflow_execution=execution), timeout=30)
                del accepted[workflow_id]
            await_space(stub)
            check_kept(stub, accepted)
    finally:
        server.kill()
    assert (tmp_path / "log").read_text().count("\n") < 20, "a full disk must not flood the log"


def test_a_full_disk_lets_schedules_and_batch_jobs_be_stopped(tmp_path):
    with Server("--disk-budget", "48MiB", data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        with grpc.insecure_channel(server.address) as channel:
            stub = WorkflowServiceStub(channel)
            action = {"start_workflow": {"workflow_id": "w", "workflow_type": {"name": "Any"}, "task_queue": {"name": "nobody"}}}
            named = {"namespace": "default", "schedule_id": "s"}
            stub.CreateSchedule(api.CreateScheduleRequest(**named, request_id="r", schedule=Schedule(spec={}, action=action)), timeout=30)
            targets = [WorkflowExecution(workflow_id=f"target-{n}", run_id=start(stub, f"target-{n}", b"")) for n in range(3)]
            job = {"namespace": "default", "job_id": "j", "reason": "test"}
            stub.StartBatchOperation(api.StartBatchOperationRequest(
                **job, executions=targets, max_operations_per_second=0.001, signal_operation=BatchOperationSignal(signal="s")), timeout=30)

            def patch(**fields):
                stub.PatchSchedule(api.PatchScheduleRequest(**named, request_id=str(uuid.uuid4()), patch=SchedulePatch(**fields)), timeout=30)

            assert "disk is full" in fill(stub)[1].details()
            stub.StopBatchOperation(api.StopBatchOperationRequest(**job), timeout=30)
            patch(pause="the disk is full")
            stub.DeleteSchedule(api.DeleteScheduleRequest(**named), timeout=30)
            with pytest.raises(grpc.RpcError) as gone:
                stub.DescribeSchedule(api.DescribeScheduleRequest(**named), timeout=30)
            assert gone.value.code() == grpc.StatusCode.NOT_FOUND


def test_a_budget_that_is_none_is_refused():
    with pytest.raises(RuntimeError, match="ended with 1"):
        Server("--disk-budget", "1MiB").start()
