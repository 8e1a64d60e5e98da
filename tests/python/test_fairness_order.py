"""The tasks of a fairness key start oldest first, and a key at its limit delays no other."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster.nodes import OneShard
from support import Server
from test_backups import done, mainstay
from wire_calls import Wire, wire_to

KEY = {"fairness_key": "customer"}
ACTIVITIES_PER_RUN = 50


def taken(w: Wire, queue: str, count: int) -> list[str]:
    return [w.quiet("PollActivityTaskQueue", task_queue=queue).activity_id for _ in range(count)]


def test_order_survives_a_restart(tmp_path: Path) -> None:
    ids = [str(number) for number in range(30)]
    with Server(data_dir=tmp_path / "data") as server, wire_to(server) as w:
        for name in ids:
            w.quiet("StartActivityExecution", **w.activity_request(activity_id=name, task_queue="jobs", priority=KEY))
    with server, wire_to(server) as w:
        assert taken(w, "jobs", 30) == ids


def test_order_holds_beyond_the_window_of_a_shard(server: Server) -> None:
    batches = [range(800), *([number] for number in range(800, 820))]
    with wire_to(server) as w:
        for batch in batches:
            w.start(f"wf{batch[0]}")
            w.turn(*[w.activity(str(number), priority=KEY, start_to_close_timeout=600) for number in batch])
        assert taken(w, w.tq, 820) == [str(number) for number in range(820)]


@pytest.fixture
def with_one_shard(tmp_path: Path) -> Iterator[Server]:
    with OneShard(1, tmp_path).servers[0] as server:
        yield server


def test_full_key_delays_none_of_many_others(with_one_shard: Server) -> None:
    keys = [*map(str, range(1_024)), *["hog"] * 300, *map(str, range(1_024, 1_424))]
    activities = list(enumerate(keys))

    # One shard must have all tasks. They belong to many runs, since each change of a run costs in proportion to its pending activities.
    with wire_to(with_one_shard) as w:
        for first in range(0, len(keys), ACTIVITIES_PER_RUN):
            w.start(f"wf{first}")
            of_run = activities[first : first + ACTIVITIES_PER_RUN]
            w.turn(*[w.activity(str(at), priority={"fairness_key": key}, start_to_close_timeout=600) for at, key in of_run])

        done(mainstay("task-queue", "limit", "--task-queue", w.tq, "--max-running-per-key", "1", "--address", with_one_shard.address))
        assert {keys[int(at)] for at in taken(w, w.tq, 1_425)} == set(keys)
