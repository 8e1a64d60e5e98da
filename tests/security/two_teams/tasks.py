"""Fresh tasks of `billing`. A worker's response uses its task up, and most tasks expire soon, so each call needs its own."""

import base64

from google.protobuf.descriptor import MethodDescriptor
from wire_calls import Run, commands

from .calls import takes_a_task
from .cluster import BILLING, DAY_S, OPERATOR, OWNER, Cluster
from .planting import ACTIVITY_ID


def needs_task(method: MethodDescriptor) -> bool:
    return "task_token" in method.input_type.fields_by_name or method.name.endswith("ById") or takes_a_task(method)


class Tasks:
    def __init__(self, cluster: Cluster) -> None:
        self._owner = cluster.wire(OWNER)
        self._operator = cluster.wire(OPERATOR)

    def fresh(self, method: MethodDescriptor) -> dict[str, object]:
        """Makes a task of the kind that the method is about, and returns the values that name it in a request."""
        name = method.name
        owner = self._owner
        started = owner.quiet("StartWorkflowExecution", workflow_id=name, workflow_type="Any", task_queue=name, workflow_task_timeout=120)
        run = Run(name, started.run_id)

        if "ActivityTask" in name:
            poll = "PollActivityTaskQueue"
            owner.turn(owner.activity(ACTIVITY_ID, task_queue=name, start_to_close_timeout=DAY_S), task_queue=name)
        elif "NexusTask" in name:
            poll = "PollNexusTaskQueue"
            target = {"worker": {"namespace": BILLING, "task_queue": name}}
            self._operator.quiet("CreateNexusEndpoint", spec={"name": name, "target": target})
            owner.turn(owner.operation(endpoint=name), task_queue=name)
        elif "QueryTask" in name:
            poll = "PollWorkflowTaskQueue"
            owner.turn(commands.complete(), task_queue=name)
            owner.begin_query(run, timeout=60)
        else:
            assert "WorkflowTask" in name, f"{name} is about a new kind of task"
            poll = "PollWorkflowTaskQueue"

        values = {"workflow_id": run.workflow_id, "run_id": run.run_id, "task_queue": name}
        if name == poll:
            return values

        task = owner.quiet(poll, task_queue=name, timeout=60)
        if "Canceled" in name:
            self._request_cancellation(run)
        return values | {"task_token": base64.b64encode(task.task_token).decode()}

    def _request_cancellation(self, run: Run) -> None:
        """Only then may a worker report its activity as canceled."""
        events = self._owner.events(run)
        scheduled = next(event for event in events if event.HasField("activity_task_scheduled_event_attributes"))
        self._owner.signal(run)
        self._owner.turn(commands.cancel_activity(scheduled.event_id), task_queue=run.workflow_id)
