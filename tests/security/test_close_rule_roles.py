"""Close notices and retention stay within their team, their secret within its admins, and their changes are audited."""

from pathlib import Path

import grpc
from audited import audited

URL, SECRET = "mainstay.onClose.url", "mainstay.onClose.secret"
KNOWN_SECRET = "whsec_" + "c2VjcmV0" * 4
DAY = "86400s"
DENIED = grpc.StatusCode.PERMISSION_DENIED


def test_roles_and_audit(tmp_path: Path) -> None:
    with audited(tmp_path) as server:
        for namespace in "shop", "billing":
            server.call("RegisterNamespace", namespace=namespace, workflow_execution_retention_period=DAY)
        # An external endpoint opens its origin to callbacks. No run closes here, so nothing is sent there.
        server.call("CreateNexusEndpoint", spec={"name": "hooks", "target": {"external": {"url": "http://127.0.0.1:1"}}})
        server.command("nexus", "callers", "hooks", "--only", "shop")
        server.start("order", namespace="shop")
        keys = {role: server.key(role, f"shop:{role}") for role in ("read", "worker", "write", "admin")}
        stranger = server.key("stranger", "billing:admin")
        server.command("auth", "enforce")

        rules = {URL: "http://127.0.0.1:1/hush", SECRET: KNOWN_SECRET, "mainstay.retention.Failed": "90d"}
        for key in keys["write"], stranger:
            assert server.fail("UpdateNamespace", by=key, namespace="shop", update_info={"data": rules}) == DENIED
        assert server.fail("UpdateNamespace", by=stranger, namespace="billing", update_info={"data": rules}) == grpc.StatusCode.INVALID_ARGUMENT
        server.call("UpdateNamespace", by=keys["admin"], namespace="shop", update_info={"data": rules})

        redacted = {**rules, URL: "http://127.0.0.1:1/[redacted]", SECRET: "[redacted]"}
        for role, key in keys.items():
            described = server.call("DescribeNamespace", by=key, namespace="shop")
            assert dict(described.namespace_info.data) == (rules if role == "admin" else redacted), role
        (listed,) = server.call("ListNamespaces", by=keys["read"]).namespaces
        assert dict(listed.namespace_info.data) == redacted

        run = {"namespace": "shop", "workflow_id": "order"}
        for key in keys["read"], stranger:
            assert server.fail("KeepRun", by=key, **run) == DENIED
        assert server.fail("GetRunRetention", by=stranger, **run) == DENIED
        kept = server.call("KeepRun", by=keys["write"], **run, keep_for="7776000s")
        assert server.call("GetRunRetention", by=keys["read"], **run).kept_until_time == kept.kept_until_time

    changes = {line["method"]: line for line in server.lines() if line.get("outcome") == "done"}
    assert changes["UpdateNamespace"]["after"] == {"close_notices": "url=http://127.0.0.1:1/[redacted]", "retention_rules": "Failed=90d"}
    assert (changes["KeepRun"]["workflow_id"], changes["KeepRun"]["change"], changes["KeepRun"]["details"]["for"]) == ("order", "keep", "90d")
    assert "hush" not in server.log.read_text() and KNOWN_SECRET not in server.log.read_text()
