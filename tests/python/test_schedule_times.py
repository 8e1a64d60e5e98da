"""Times of calendars over ten years in five zones, against the zone database of Python.

The expected times are found the other way round: every quarter of an hour of ten years is shown on the zone's clock, and counts if the
calendar has it. Hours in a range follow the clock, also while an hour repeats. A fixed hour comes once: where a clock goes back, in the
second pass east of Greenwich and in the first west of it; where it goes forward, when it would have come.
"""

from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
from support.long_suite import long
from google.protobuf.timestamp_pb2 import Timestamp
from temporalio.api.common.v1 import WorkflowType
from temporalio.api.schedule.v1 import CalendarSpec, Schedule, ScheduleAction, ScheduleSpec
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflow.v1 import NewWorkflowExecutionInfo
from temporalio.api.workflowservice.v1 import (CreateScheduleRequest, DeleteScheduleRequest,
                                               ListScheduleMatchingTimesRequest)
from temporalio.client import Client

ZONES = ["Europe/Berlin", *(pytest.param(name, marks=long) for name in ["America/New_York", "Asia/Kathmandu", "Australia/Lord_Howe", "America/Sao_Paulo"])]
BEGIN, YEARS = 2016, 10
STEP = timedelta(minutes=15)

FIXED, RANGE = "fixed", "range"
# Of hour and minute, day of the month, month, day of the week (0: Sunday): what the calendar's text says, what its hours are, and what it
# means.
CALENDARS = {
    "nightly": (dict(hour="2", minute="30"), FIXED, lambda t: (t.hour, t.minute) == (2, 30)),
    "first_of_month": (dict(hour="0", minute="0", day_of_month="1"), FIXED,
                       lambda t: (t.hour, t.minute, t.day) == (0, 0, 1)),
    "weekdays": (dict(hour="1", minute="15", day_of_week="1-5"), FIXED,
                 lambda t: (t.hour, t.minute) == (1, 15) and t.weekday() < 5),
    "leap_days": (dict(hour="23", minute="45", day_of_month="29", month="2"), FIXED,
                  lambda t: (t.hour, t.minute, t.day, t.month) == (23, 45, 29, 2)),
    "sundays_in_march_and_october": (dict(hour="0-3", minute="0-45/15", day_of_week="0", month="3,10"), RANGE,
                                     lambda t: t.hour <= 3 and t.weekday() == 6 and t.month in (3, 10)),
}


def clock(zone: ZoneInfo) -> list[tuple[datetime, datetime, str]]:
    """Every quarter of an hour, and the local time that it is for hours of each kind."""
    shown = []
    at = datetime(BEGIN, 1, 1, tzinfo=timezone.utc)
    end = datetime(BEGIN + YEARS, 1, 1, tzinfo=timezone.utc)
    while at < end:
        local = at.astimezone(zone)
        passes = [local.replace(fold=fold) for fold in (0, 1)]
        first, second = (p.astimezone(timezone.utc) for p in passes)
        shown.append((at, local, RANGE))
        if first == second or at == (second if passes[0].utcoffset() > timedelta(0) else first):
            shown.append((at, local, FIXED))
        unchanged = (at + (at - timedelta(hours=6)).astimezone(zone).utcoffset()).replace(tzinfo=zone)
        if unchanged.astimezone(timezone.utc).astimezone(zone).replace(tzinfo=None) != unchanged.replace(tzinfo=None):
            shown.append((at, unchanged, FIXED))  # the clock has just skipped this time
        at += STEP
    return shown


@pytest.mark.parametrize("name", ZONES)
async def test_ten_years(client: Client, task_queue, name):
    shown = clock(ZoneInfo(name))
    service, namespace = client.workflow_service, client.namespace
    for calendar, (fields, hours, means) in CALENDARS.items():
        schedule_id = f"{task_queue}-{calendar}"
        spec = ScheduleSpec(calendar=[CalendarSpec(**fields)], timezone_name=name)
        start = NewWorkflowExecutionInfo(workflow_id=schedule_id, workflow_type=WorkflowType(name="T"),
                                         task_queue=TaskQueue(name=task_queue))
        schedule = Schedule(spec=spec, action=ScheduleAction(start_workflow=start))
        await service.create_schedule(CreateScheduleRequest(
            namespace=namespace, schedule_id=schedule_id, schedule=schedule, request_id=schedule_id))
        found = []
        for year in range(BEGIN, BEGIN + YEARS):
            ends = [datetime(year, 1, 1, tzinfo=timezone.utc),
                    datetime(year + 1, 1, 1, tzinfo=timezone.utc) - timedelta(seconds=1)]
            start, end = (Timestamp(seconds=int(t.timestamp())) for t in ends)
            answer = await service.list_schedule_matching_times(ListScheduleMatchingTimesRequest(
                namespace=namespace, schedule_id=schedule_id, start_time=start, end_time=end))
            found += [t.ToDatetime(timezone.utc) for t in answer.start_time]
        assert found == sorted({at for at, local, kind in shown if kind == hours and means(local)}), calendar
        await service.delete_schedule(DeleteScheduleRequest(namespace=namespace, schedule_id=schedule_id))
