"""The default audit level says who moved traffic or changed the cluster, and how."""

import json
from pathlib import Path

import grpc
from secured import done, mainstay
from support import Server
from temporalio.api.workflowservice.v1 import (
    DescribeWorkerDeploymentRequest,
    SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub


def test_routing_and_member_changes_are_audited(tmp_path: Path) -> None:
    log, near = tmp_path / "audit.jsonl", ("--data-dir", tmp_path / "data")
    with Server("--audit-log", str(log), data_dir=tmp_path / "data") as server, grpc.insecure_channel(server.address) as channel:
        key = done("auth", "key", "create", "deployer", "--grant", "default:write", "--ttl", "1h", *near).strip()
        service, call = WorkflowServiceStub(channel), {"timeout": 20, "metadata": [("authorization", f"Bearer {key}")]}
        billing = {"namespace": "default", "deployment_name": "billing"}
        new = {**billing, "allow_no_pollers": True, "identity": "test"}
        service.SetWorkerDeploymentCurrentVersion(SetWorkerDeploymentCurrentVersionRequest(build_id="1.0", **new), **call)
        service.SetWorkerDeploymentRampingVersion(SetWorkerDeploymentRampingVersionRequest(build_id="2.0", percentage=12.5, **new), **call)
        service.SetWorkerDeploymentRampingVersion(SetWorkerDeploymentRampingVersionRequest(identity="test", **billing), **call)
        service.DescribeWorkerDeployment(DescribeWorkerDeploymentRequest(**billing), **call)
        # A single server has no other members, but the attempts are audited.
        for change in ("add", "drain"):
            assert mainstay("cluster", change, "b", *near).returncode == 1
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    assert [(line["method"], line.get("subject"), line.get("change"), line["outcome"]) for line in lines] == [
        ("CreateKey", "deployer", "default:write", "done"),
        ("SetWorkerDeploymentCurrentVersion", "billing", "current version 1.0", "done"),
        ("SetWorkerDeploymentRampingVersion", "billing", "ramping version 2.0 at 12.5%", "done"),
        ("SetWorkerDeploymentRampingVersion", "billing", "no ramping version", "done"),
        ("ChangeMember", "b", "add", "failed"),
        ("ChangeMember", "b", "drain", "failed"),
    ]
    assert {line["caller"] for line in lines[1:4]} == {"deployer"}
