"""Runs that were imported below feature level 5, with lists or with values above a limit, work and are found once it has risen."""

from pathlib import Path

import grpc
import pytest
from attribute_calls import AttributeClient, continue_as_new, upsert
from recording import ALL, Recording, kill, start
from support import until
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from test_backups import done, mainstay

TYPES = {"Color": "KEYWORD", "Size": "INT", "Tags": "KEYWORD_LIST"}
VALUES = {"Color": ["gift", "express"], "Size": [7, 70], "Tags": [f"tag-{number}" for number in range(500)]}


@pytest.mark.parametrize("shape", ["one-node", "three-nodes"])
def test_imported_lists_are_indexed_when_the_level_rises(tmp_path: Path, shape: str) -> None:
    recording = Recording(ALL / "level-4" / shape)
    recording.unpack(tmp_path)
    nodes = recording.servers(tmp_path)
    try:
        start(nodes)
        address = ("--address", nodes[0].address, "--namespace", "lists")
        plain = AttributeClient(nodes[0], "lists")
        plain.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
        with grpc.insecure_channel(nodes[0].address) as channel:
            types = {name: f"INDEXED_VALUE_TYPE_{kind}" for name, kind in TYPES.items()}
            OperatorServiceStub(channel).AddSearchAttributes(AddSearchAttributesRequest(namespace="lists", search_attributes=types), timeout=60)

        for name in ("closed", "idle", "continued"):
            done(mainstay("workflow", "import", plain.export(name, VALUES, tmp_path / "history.json"), *address))
        plain.terminate("closed")
        assert plain.find("Color = 'gift'") == ""
        with pytest.raises(grpc.RpcError, match="invalid value for search attribute Size"):
            plain.start_with("early", {"Size": [1, 2]})
        for rules in ("postgres", "elasticsearch"):
            with pytest.raises(grpc.RpcError, match="once all nodes of the cluster are upgraded"):
                plain.call("UpdateNamespace", update_info={"data": {"mainstay.filterRules": rules}})

        done(mainstay("cluster", "upgrade", "--finalize", "--address", nodes[0].address))
        until(lambda: any("lists in search attributes are indexed" in log.read_text() for log in tmp_path.glob("*.log")))
        assert plain.find("Color = 'gift' AND Size > 50") == "closed continued idle"

        plain.decide("continued", upsert({"Size": [8, 9]}))
        plain.decide("continued", continue_as_new(VALUES))
        assert plain.find("Color = 'express' AND ExecutionStatus = 'Running'") == "continued idle"
        assert plain.ordered("Size IS NOT NULL ORDER BY Size")[-1] == "continued"
        assert all(node.stop() == 0 for node in nodes)
    finally:
        kill(nodes)
    done(mainstay("data", "check", tmp_path / "node-1"))
