"""All nodes come back at other addresses at once, as containers do. What they have stored of each other is then wrong."""

import time
from pathlib import Path

from support import until

from .nodes import Nodes

ROUNDS = 4
# A node that comes later greets those that run, and then reads their old addresses from its disk.
ONE_AFTER_THE_OTHER_S = 0.4


def test_nodes_find_each_other_at_new_addresses(tmp_path: Path) -> None:
    for _ in range(ROUNDS):
        nodes = Nodes(3, tmp_path)
        try:
            for server in nodes.servers:
                server.spawn()
                time.sleep(ONE_AFTER_THE_OTHER_S)
            for asked, server in enumerate(nodes.servers):
                server.await_ready(15)
                until(lambda nodes=nodes, asked=asked: nodes.command("check", asked=asked), lambda ended: ended.returncode == 0,
                      within_s=15)
        finally:
            nodes.kill()
