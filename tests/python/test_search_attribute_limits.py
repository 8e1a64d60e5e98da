"""A namespace has far more custom search attributes than Temporal's SQL stores allow."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from support import Server
from temporalio.api.enums.v1 import IndexedValueType as Type
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, RemoveSearchAttributesRequest
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest, UpdateNamespaceRequest
from temporalio.client import Client
from temporalio.common import SearchAttributeKey as Key
from temporalio.common import SearchAttributePair, TypedSearchAttributes
from temporalio.service import RPCError
from test_backups import done, mainstay

# The last attribute of each type, a value, and a filter that finds it.
LAST = [
    (Key.for_keyword("MyKeyword99"), "k", "= 'k'"),
    (Key.for_text("MyText99"), "some words", "= 'words'"),
    (Key.for_int("MyInt99"), 7, "> 6"),
    (Key.for_float("MyDouble99"), 0.5, "< 1"),
    (Key.for_bool("MyBool99"), True, "= true"),
    (Key.for_datetime("MyDatetime99"), datetime(2020, 1, 2, tzinfo=UTC), "> '2020-01-01T00:00:00Z'"),
    (Key.for_keyword_list("MyKeywordList99"), ["a", "b"], "= 'b'"),
]


async def add(client: Client, attributes: dict[str, int]) -> None:
    await client.operator_service.add_search_attributes(AddSearchAttributesRequest(namespace="default", search_attributes=attributes))


async def aliases(client: Client) -> dict[str, str]:
    described = await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace="default"))
    return dict(described.config.custom_search_attribute_aliases)


async def test_a_namespace_has_a_hundred_of_each_type(tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log") as server:
        client = await Client.connect(server.address)
        await add(client, {f"{key.name[:-2]}{n:02}": int(key.indexed_value_type) for key, _, _ in LAST for n in range(100)})
        assert len(await aliases(client)) == 700
        for key, _, _ in LAST:
            with pytest.raises(RPCError, match=f"cannot have more than 100 search attribute of type {key.name[2:-2]}\\."):
                await add(client, {"OneMore": int(key.indexed_value_type)})
        values = TypedSearchAttributes([SearchAttributePair(key, value) for key, value, _ in LAST])
        await client.start_workflow("T", id="with", task_queue="nobody", search_attributes=values)
        await client.start_workflow("T", id="without", task_queue="nobody")
        for key, _, condition in LAST:
            assert [run.id async for run in client.list_workflows(f"{key.name} {condition}")] == ["with"], key.name

        # A column that is free again can be given by its name, as Temporal's tools do.
        await client.operator_service.remove_search_attributes(RemoveSearchAttributesRequest(namespace="default", search_attributes=["MyInt49"]))
        config = {"custom_search_attribute_aliases": {"Int50": "Amount"}}
        await client.workflow_service.update_namespace(UpdateNamespaceRequest(namespace="default", config=config))
        assert (await client.count_workflows("Amount = 1")).count == 0
    assert "nothing is wrong" in done(mainstay("data", "check", tmp_path / "data"))


async def test_what_temporal_refuses_for_other_reasons_is_refused(client: Client) -> None:
    """The conformance scenario of these refusals also meets Temporal's limit, so it is excused."""
    for attributes, words in [
        ({}, "SearchAttributes are not set on request."),
        *(({name: Type.INDEXED_VALUE_TYPE_KEYWORD}, f"Search attribute {name} is reserved by system.")
          for name in ("WorkflowId", "TemporalMine", "BuildIds", "NamespaceId", "VisibilityTaskKey")),
        ({"X": 0}, "cannot have more than 0 search attribute of type Unspecified."),
        ({"X": 99}, "Unknown search attribute type: 99."),
    ]:
        with pytest.raises(RPCError, match=words):
            await add(client, attributes)
