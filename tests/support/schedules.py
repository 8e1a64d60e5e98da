"""Schedule specs for tests that must pass at any time of day."""

from datetime import UTC, datetime, timedelta

from temporalio.client import ScheduleIntervalSpec, ScheduleSpec


def never_due(hours: int = 1) -> ScheduleSpec:
    """An interval that begins in the far future. Intervals count from the epoch, so a plain hourly one fires in a test that spans a full hour."""
    return ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(hours=hours))], start_at=datetime(2090, 1, 1, tzinfo=UTC))
