"""Rate limits of task queues, and what DescribeTaskQueue reports.

Durations have lower bounds only. Unlike on Temporal, rate limits also hold for eager activities.
"""

import time
from collections.abc import Callable, Iterator

import pytest
from google.protobuf.message import Message
from support import Server, until
from wire_calls import WITHIN_S, Wire, wire_to

RATE, COUNT = 4.0, 12
AT_LEAST_S = 1.5
"""For COUNT tasks at RATE, if one task and a second's worth may go at once."""

ALMOST_NEVER = 0.01
"""A rate at which no second task is due during a test."""


@pytest.fixture
def w(server: Server) -> Iterator[Wire]:
    with wire_to(server) as wire:
        yield wire


def limit_queue(w: Wire, rate: float) -> None:
    w.call("UpdateTaskQueueConfig", task_queue=w.tq, task_queue_type="ACTIVITY",
           update_queue_rate_limit={"rate_limit": {"requests_per_second": rate}})


def limit_keys(w: Wire, rate: float) -> None:
    w.call("UpdateTaskQueueConfig", task_queue=w.tq, task_queue_type="ACTIVITY",
           update_fairness_key_rate_limit_default={"rate_limit": {"requests_per_second": rate}})


def schedule(w: Wire, priorities: list[dict | None], eager: bool = False, workflow: str = "wf") -> list[Message]:
    """Starts a workflow with one activity for each priority. Returns the tasks that are handed out eagerly."""
    w.start(workflow)
    activities = [w.activity(f"a{n}", start_to_close_timeout=3600, priority=priority, request_eager_execution=eager)
                  for n, priority in enumerate(priorities)]
    return list(w.complete(w.poll_workflow(), *activities).activity_tasks)


def seconds_to_start_all(w: Wire, priority: dict | None = None, eager: bool = False, **poll: object) -> float:
    began = time.monotonic()
    for _ in range(COUNT - len(schedule(w, [priority] * COUNT, eager))):
        w.poll_activity(timeout=WITHIN_S, **poll)
    return time.monotonic() - began


def describe(w: Wire, kind: str = "ACTIVITY") -> Message:
    return w.quiet("DescribeTaskQueue", task_queue=w.tq, task_queue_type=kind, report_stats=True)


def test_eager_activities_obey_the_configured_rate(w: Wire) -> None:
    limit_queue(w, RATE)
    assert seconds_to_start_all(w, eager=True) >= AT_LEAST_S


def test_eager_activities_obey_the_rate_that_a_poller_sets(w: Wire) -> None:
    poll = {"task_queue_metadata": {"max_tasks_per_second": {"value": RATE}}}
    schedule(w, [None], workflow="earlier")
    w.poll_activity(**poll)
    assert seconds_to_start_all(w, eager=True, **poll) >= AT_LEAST_S


def test_a_rate_of_zero_stops_eager_activities(w: Wire) -> None:
    limit_queue(w, 0)
    assert len(schedule(w, [None], eager=True)) == 0
    limit_queue(w, 100)
    assert w.poll_activity(timeout=WITHIN_S).activity_id == "a0"


@pytest.mark.parametrize("eager", [False, True], ids=["polled", "eager"])
def test_a_fairness_key_obeys_its_rate(w: Wire, eager: bool) -> None:
    limit_keys(w, RATE)
    assert seconds_to_start_all(w, {"fairness_key": "tenant"}, eager) >= AT_LEAST_S


def test_the_rate_of_a_fairness_key_is_multiplied_by_its_weight(w: Wire) -> None:
    limit_keys(w, 4 * RATE)
    assert seconds_to_start_all(w, {"fairness_key": "tenant", "fairness_weight": 0.25}) >= AT_LEAST_S


def test_a_fairness_key_at_its_limit_does_not_hold_up_another(w: Wire) -> None:
    limit_keys(w, ALMOST_NEVER)
    schedule(w, [{"fairness_key": "busy"}] * 5)
    assert w.poll_activity().priority.fairness_key == "busy"
    schedule(w, [{"fairness_key": "quiet"}], workflow="later")
    keys = []
    while task := w.no_activity_task():
        keys.append(task.priority.fairness_key)
    if "quiet" not in keys:
        keys.append(w.poll_activity(timeout=WITHIN_S).priority.fairness_key)
    assert "quiet" in keys and keys.count("busy") <= 1


@pytest.mark.parametrize("limit", [limit_queue, limit_keys])
def test_a_queue_that_holds_tasks_back_reports_rate_limiting(w: Wire, limit: Callable[[Wire, float], None]) -> None:
    limit(w, ALMOST_NEVER)
    schedule(w, [{"fairness_key": "tenant"}] * 5)
    for _ in range(4):
        w.begin("PollActivityTaskQueue", task_queue=w.tq, timeout=WITHIN_S)
    until(lambda: describe(w).stats.rate_limiting_active, what="rate_limiting_active", within_s=15)
    assert [stats.rate_limiting_active for stats in describe(w).stats_by_priority_key.values()] == [True]


def test_a_backlog_without_workers_is_not_reported_as_rate_limiting(w: Wire) -> None:
    limit_queue(w, RATE)
    schedule(w, [None] * 5)
    until(lambda: describe(w).stats.approximate_backlog_count, lambda seen: seen == 5, what="the backlog")
    assert not describe(w).stats.rate_limiting_active


@pytest.mark.parametrize("newcomer", [{"fairness_key": "other", "fairness_weight": 5}, {"priority_key": 1}], ids=["weight", "priority"])
def test_the_backlog_age_is_that_of_the_oldest_task(w: Wire, newcomer: dict) -> None:
    schedule(w, [{"fairness_key": "tenant"}] * 5)
    scheduled = time.monotonic()
    time.sleep(1.5)
    schedule(w, [newcomer], workflow="later")

    def with_all_tasks():
        waited_s = time.monotonic() - scheduled
        answer = describe(w)
        return answer.stats.approximate_backlog_count == 6 and (answer, waited_s)
    answer, waited_s = until(with_all_tasks, what="the backlog")
    for stats in (answer.stats, answer.stats_by_priority_key[3]):
        assert stats.approximate_backlog_age.ToMilliseconds() / 1000 >= waited_s - 0.5


@pytest.mark.parametrize("kind", ["WORKFLOW", "ACTIVITY"])
def test_a_worker_that_shut_down_is_no_longer_listed_as_a_poller(w: Wire, kind: str) -> None:
    def pollers():
        return sorted(poller.identity for poller in describe(w, kind).pollers)

    polls = {name: w.begin(f"Poll{kind.title()}TaskQueue", task_queue=w.tq, identity=name, worker_instance_key=w.id(name), timeout=WITHIN_S)
             for name in ("leaving", "staying")}
    until(pollers, lambda seen: seen == ["leaving", "staying"], what="both workers poll")
    w.call("ShutdownWorker", identity="leaving", worker_instance_key=w.id("leaving"), task_queue=w.tq, sticky_task_queue=w.id("sticky"))
    assert not polls["leaving"].result().task_token
    until(pollers, lambda seen: seen == ["staying"], what="only the other worker is listed", within_s=10)
