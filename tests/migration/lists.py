"""Rules for a relay that make the source's lists and counts late or stale, as a visibility store can.

The relay cannot evaluate a query. It takes one with `ExecutionStatus = 'Running'` as asking for open runs, and one with `CloseTime` or another
condition on the status as asking for closed ones.
"""

import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime

from google.protobuf.message import Message
from grpc_relay import WORKFLOW_SERVICE, Call, Forward, Relay, Rule
from plain_client import PlainClient
from temporalio.api.enums.v1 import WorkflowExecutionStatus
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.api.workflowservice import v1 as api

RUNNING = "ExecutionStatus = 'Running'"
RUN_METHODS = "ListWorkflowExecutions|CountWorkflowExecutions"

Rows = list[WorkflowExecutionInfo]
Distortion = Callable[[str, Callable[[str], Rows]], Rows]
"""Gives the rows to show for a query. Its second argument gives the true rows for any query."""


def late_lists(relay: Relay, lag_s: float) -> Rule:
    """Lists and counts of runs show the state of `lag_s` ago: new runs are missing, and those that have just closed are still running."""
    def as_before(query: str, true_rows: Callable[[str], Rows]) -> Rows:
        shown_until = time.time() - lag_s
        rows = true_rows(query)
        if RUNNING in query:
            since = datetime.fromtimestamp(shown_until, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
            just_closed = true_rows(query.replace(RUNNING, f"(CloseTime > '{since}' AND ExecutionStatus != 'Running')"))
            rows = list({row.execution.run_id: row for row in [*rows, *just_closed]}.values())

        shown = []
        for row in rows:
            if row.start_time.ToNanoseconds() / 1e9 > shown_until:
                continue
            if row.close_time.ToNanoseconds() / 1e9 <= shown_until:
                shown.append(row)
            elif not _asks_for_closed(query):
                shown.append(_reopened(row))
        return shown

    return _distort(relay, as_before)


def late_schedules(relay: Relay, lag_s: float) -> Rule:
    """The list of schedules lacks those that are newer than `lag_s`."""
    def hide_new(call: Call, forward: Forward) -> bytes:
        def is_shown(entry: Message) -> bool:
            request = api.DescribeScheduleRequest(namespace=call.request.namespace, schedule_id=entry.schedule_id)
            described = api.DescribeScheduleResponse.FromString(forward(Call(f"{WORKFLOW_SERVICE}/DescribeSchedule", request.SerializeToString())))
            return described.info.create_time.ToNanoseconds() / 1e9 <= time.time() - lag_s

        page = call.parse_response(forward(call))
        return api.ListSchedulesResponse(schedules=filter(is_shown, page.schedules), next_page_token=page.next_page_token).SerializeToString()

    return relay.intercept("ListSchedules", hide_new)


def stale_row(relay: Relay, client: PlainClient, workflow_id: str) -> Rule:
    """The workflow's current run is listed and counted as running for ever, also after it has closed or was deleted."""
    stale = _reopened(client.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id}).workflow_execution_info)

    def keep_running(query: str, true_rows: Callable[[str], Rows]) -> Rows:
        rows = true_rows(query)
        others = [row for row in rows if row.execution.run_id != stale.execution.run_id]
        was_found = len(others) < len(rows)
        is_shown = query == RUNNING or (was_found and not _asks_for_closed(query))
        return [*others, stale] if is_shown else others

    return _distort(relay, keep_running)


def missing_row(relay: Relay, workflow_id: str) -> Rule:
    """No list or count shows the workflow's runs."""
    return _distort(relay, lambda query, true_rows: [row for row in true_rows(query) if row.execution.workflow_id != workflow_id])


def _distort(relay: Relay, distortion: Distortion) -> Rule:
    """All rows come in one page, so this is for small namespaces."""
    def answer(call: Call, forward: Forward) -> bytes:
        request = call.request
        rows = distortion(request.query, lambda query: list(_all_rows(forward, request.namespace, query)))
        if call.method == "CountWorkflowExecutions":
            return api.CountWorkflowExecutionsResponse(count=len(rows)).SerializeToString()
        return api.ListWorkflowExecutionsResponse(executions=rows).SerializeToString()

    return relay.intercept(RUN_METHODS, answer, when=lambda call: "GROUP BY" not in call.request.query)


def _all_rows(forward: Forward, namespace: str, query: str) -> Iterator[WorkflowExecutionInfo]:
    request = api.ListWorkflowExecutionsRequest(namespace=namespace, query=query)
    while True:
        page = api.ListWorkflowExecutionsResponse.FromString(forward(Call(f"{WORKFLOW_SERVICE}/ListWorkflowExecutions", request.SerializeToString())))
        yield from page.executions
        if not page.next_page_token:
            return
        request.next_page_token = page.next_page_token


def _asks_for_closed(query: str) -> bool:
    return RUNNING not in query and ("CloseTime" in query or "ExecutionStatus" in query)


def _reopened(row: WorkflowExecutionInfo) -> WorkflowExecutionInfo:
    row.status = WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_RUNNING
    for field in ("close_time", "execution_duration", "history_length", "history_size_bytes", "state_transition_count"):
        row.ClearField(field)
    return row
