"""The tasks of a fairness key keep their order when their queue and their shards change nodes."""

from pathlib import Path

from wire_calls import wire_to

from .nodes import Nodes


def test_order_survives_a_stop_and_a_crash(tmp_path: Path) -> None:
    nodes, queues, ids = Nodes(3, tmp_path), [f"jobs-{number}" for number in range(6)], [str(number) for number in range(20)]
    try:
        nodes.start()
        asked, stopped, killed = nodes.servers
        with wire_to(asked) as w:
            for name in ids:
                for queue in queues:
                    w.quiet("StartActivityExecution", **w.activity_request(activity_id=queue + name, task_queue=queue, priority={"fairness_key": "a"}))
            stopped.stop()
            stopped.start()
            killed.kill()
            killed.start()
            for queue in queues:
                assert [w.quiet("PollActivityTaskQueue", task_queue=queue).activity_id.removeprefix(queue) for _ in ids] == ids
    finally:
        nodes.kill()
