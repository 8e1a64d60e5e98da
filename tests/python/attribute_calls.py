"""A client and worker without an SDK, for workflows that do nothing but have search attributes."""

import json
import uuid
from pathlib import Path

from google.protobuf.json_format import MessageToJson
from google.protobuf.message import Message
from plain_client import PlainClient
from temporalio.api.history.v1 import History

TYPES = {"Color": "Keyword", "Size": "Int", "Price": "Double", "Urgent": "Bool", "Due": "Datetime", "Name": "Text", "Tags": "KeywordList"}
FLAGS = [f"--search-attribute={name}={kind}" for name, kind in TYPES.items()]

Values = dict[str, object]


def encoded(values: Values) -> dict:
    compact = {name: json.dumps(value, separators=(",", ":")).encode() for name, value in values.items()}
    return {"indexed_fields": {name: {"metadata": {"encoding": b"json/plain"}, "data": data} for name, data in compact.items()}}


def command(kind: str, **attributes: object) -> dict:
    return {"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": attributes}


def upsert(values: Values) -> dict:
    attributes = {"search_attributes": encoded(values)}
    return {"command_type": "COMMAND_TYPE_UPSERT_WORKFLOW_SEARCH_ATTRIBUTES", "upsert_workflow_search_attributes_command_attributes": attributes}


def continue_as_new(values: Values) -> dict:
    return command("continue_as_new_workflow_execution", search_attributes=encoded(values))


def start_child(values: Values, workflow_id: str = "") -> dict:
    return command("start_child_workflow_execution", workflow_id=workflow_id or str(uuid.uuid4()), workflow_type={"name": "Child"},
                   task_queue={"name": "nobody"}, parent_close_policy="PARENT_CLOSE_POLICY_ABANDON", search_attributes=encoded(values))


class AttributeClient(PlainClient):
    """The task queue of each workflow has the workflow's id as its name."""

    def start_with(self, workflow_id: str, values: Values, **options: object) -> str:
        return self.call("StartWorkflowExecution", workflow_id=workflow_id, workflow_type={"name": "Any"}, task_queue={"name": workflow_id},
                         search_attributes=encoded(values), **options).run_id

    def decide(self, workflow_id: str, *commands: dict, **options: object) -> None:
        """Completes a workflow task. A signal makes sure that there is one."""
        self.call("SignalWorkflowExecution", workflow_execution={"workflow_id": workflow_id}, signal_name="wake")
        token = self.call("PollWorkflowTaskQueue", task_queue={"name": workflow_id}).task_token
        self.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands, **options)

    def terminate(self, workflow_id: str) -> None:
        self.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": workflow_id})

    def describe(self, workflow_id: str) -> Message:
        return self.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id}).workflow_execution_info

    def values(self, workflow_id: str) -> Values:
        return {name: json.loads(value.data) for name, value in self.describe(workflow_id).search_attributes.indexed_fields.items()}

    def runs(self, query: str, page_size: int = 100) -> list[Message]:
        runs, token = [], b""
        while True:
            page = self.call("ListWorkflowExecutions", query=query, page_size=page_size, next_page_token=token)
            runs += [info.execution for info in page.executions]
            token = page.next_page_token
            if not token:
                return runs

    def ordered(self, query: str, page_size: int = 100) -> list[str]:
        return [run.workflow_id for run in self.runs(query, page_size)]

    def find(self, query: str) -> str:
        """The sorted ids that a filter finds, between spaces."""
        return " ".join(sorted(self.ordered(query)))

    def export(self, workflow_id: str, values: Values, file: Path, names_types: bool = True) -> Path:
        """Writes the history of a new workflow as another server could have it: started with `values`, whatever they are."""
        self.start_with(workflow_id, {})
        self.decide(workflow_id)
        history = History(events=self.history(workflow_id))
        self.terminate(workflow_id)

        attributes = history.events[0].workflow_execution_started_event_attributes.search_attributes
        attributes.CopyFrom(type(attributes)(**encoded(values)))
        if names_types:
            for name, value in attributes.indexed_fields.items():
                value.metadata["type"] = TYPES.get(name, "Keyword").encode()
        file.write_text(MessageToJson(history))
        return file
