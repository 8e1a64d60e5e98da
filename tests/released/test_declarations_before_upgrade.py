"""A declaration in a cluster whose feature level has not risen yet."""

from pathlib import Path

from plain_client import PlainClient
from recording import recordings
from support import until
from test_backups import done, mainstay

KEY = "mainstay.lostWorkerTimeout"


def test_a_key_of_a_later_level_is_added_when_the_level_rises(tmp_path: Path) -> None:
    (recording,) = (one for one in recordings() if one.level == 2 and not one.is_cluster)
    recording.unpack(tmp_path)
    (node,) = recording.servers(tmp_path, "-n", "declared", f"--namespace-data=declared:{KEY}=30s", "--namespace-data=declared:team=a")

    with node:
        client = PlainClient(node, "declared")
        assert dict(client.call("DescribeNamespace").namespace_info.data) == {"team": "a"}
        assert f"gets the data key {KEY} once all nodes" in done(mainstay("cluster", "status", "--address", node.address))

        done(mainstay("cluster", "upgrade", "--finalize", "--address", node.address))
        until(lambda: client.call("DescribeNamespace").namespace_info.data.get(KEY) == "30s", what="the key is added")
