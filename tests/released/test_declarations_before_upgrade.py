"""A declaration in a cluster whose feature level has not risen yet."""

from pathlib import Path

import grpc
import pytest
from plain_client import PlainClient
from recording import recordings
from support import until
from test_backups import done, mainstay

DAY = {"seconds": 86_400}


@pytest.mark.parametrize(("level", "key", "value"), [(2, "mainstay.lostWorkerTimeout", "30s"), (4, "mainstay.filterRules", "postgres")])
def test_a_key_of_a_later_level_is_added_when_the_level_rises(tmp_path: Path, level: int, key: str, value: str) -> None:
    (recording,) = (one for one in recordings() if one.level == level and not one.is_cluster)
    recording.unpack(tmp_path)
    (node,) = recording.servers(tmp_path, "-n", "declared", f"--namespace-data={key}={value}", "--namespace-data=declared:team=a")

    with node:
        declared, registered = PlainClient(node, "declared"), PlainClient(node, "registered")
        assert dict(declared.call("DescribeNamespace").namespace_info.data) == {"team": "a"}
        assert f"gets the data key {key} once all nodes" in mainstay("cluster", "check", "--address", node.address).stdout
        # Nothing would add the key to this one later.
        with pytest.raises(grpc.RpcError, match=f"this node declares the data key {key}"):
            registered.call("RegisterNamespace", workflow_execution_retention_period=DAY)

        done(mainstay("cluster", "upgrade", "--finalize", "--address", node.address))
        until(lambda: declared.call("DescribeNamespace").namespace_info.data.get(key) == value, what="the key is added")
        registered.call("RegisterNamespace", workflow_execution_retention_period=DAY)
        assert dict(registered.call("DescribeNamespace").namespace_info.data) == {key: value}
