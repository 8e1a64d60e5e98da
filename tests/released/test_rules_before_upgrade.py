"""A released server takes any value for the keys of rules about filters and closing runs, and ignores them. So does today's below their level."""

import os
from pathlib import Path

import grpc
import pytest
from attribute_calls import AttributeClient
from close_rules import RuledClient
from recording import level_of, servers, version_of
from support import Server
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from test_backups import done, mainstay

OLD = os.environ.get("MAINSTAY_RELEASED_BIN", "")
LAST_LEVEL_WITHOUT_RULES = 4

pytestmark = pytest.mark.skipif(
    not OLD or level_of(version_of(OLD)) != LAST_LEVEL_WITHOUT_RULES,
    reason="MAINSTAY_RELEASED_BIN does not name the last release without rules for filters",
)

TYPES = {"Name": "INDEXED_VALUE_TYPE_TEXT", "Due": "INDEXED_VALUE_TYPE_DATETIME"}
RUNS = {"exact": {"Name": "orders", "Due": "2026-01-31T09:30:07Z"}, "near": {"Name": "orders_eu", "Due": "2026-01-31T09:30:07.5Z"}}
QUERIES = ["Name = 'orders'", "Due = '2026-01-31T09:30:07Z'", "Due != '2026-01-31T09:30:07Z'"]
BY_DEFAULT = ["exact near", "exact", "near"]
ONCE_UPGRADED = {"unchosen": BY_DEFAULT, "postgres": ["exact", "exact", "near"], "elasticsearch": ["exact near", "exact near", ""]}


def answers(node: Server) -> dict[str, list[str]]:
    return {name: [AttributeClient(node, name).find(query) for query in QUERIES] for name in ONCE_UPGRADED}


def test_rules_in_the_data_hold_only_once_the_level_has_risen(tmp_path: Path) -> None:
    (old,) = servers(tmp_path, False, program=OLD)
    with old, grpc.insecure_channel(old.address) as channel:
        for name in ONCE_UPGRADED:
            plain = AttributeClient(old, name)
            data = {} if name == "unchosen" else {"mainstay.filterRules": name}
            plain.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400}, data=data)
            OperatorServiceStub(channel).AddSearchAttributes(AddSearchAttributesRequest(namespace=name, search_attributes=TYPES), timeout=60)
            for workflow_id, values in RUNS.items():
                plain.start_with(workflow_id, values)
        released = answers(old)
        assert released == dict.fromkeys(ONCE_UPGRADED, BY_DEFAULT)

    (new,) = servers(tmp_path, False)
    with new:
        assert answers(new) == released
        done(mainstay("cluster", "upgrade", "--finalize", "--address", new.address))
        assert answers(new) == ONCE_UPGRADED


def test_rules_about_closing_runs_hold_only_once_the_level_has_risen(tmp_path: Path) -> None:
    data = {"mainstay.onClose.taskQueue": "notices", "mainstay.retention.Terminated": "1h", "mainstay.retention.unknown": "soon"}
    (old,) = servers(tmp_path, False, program=OLD)
    with old:
        RuledClient(old, "shop").register(data).close("released")

    (new,) = servers(tmp_path, False)
    with new:
        shop = RuledClient(new, "shop")
        shop.close("before")
        done(mainstay("cluster", "upgrade", "--finalize", "--address", new.address))
        shop.close("after")

        assert shop.find("MainstayNotice = 'Pending'") == ["after"]
        assert [shop.retention_s(name) for name in ("released", "before")] == [86_400, 86_400]

        # A tool may send back what the release has accepted.
        shop.set({**data, "mainstay.onClose.taskQueue": ""})
        shop.close("untold")
        assert shop.retention_s("untold") == 3_600
