"""What applications ask of their server through the SDK: `python application.py STEP WORDS…`, against 127.0.0.1:7233."""

import asyncio
import os
import sys

from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest, ListSearchAttributesRequest
from temporalio.client import Client
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.runtime import Runtime, TelemetryConfig


async def add_text_attributes(client: Client, *names: str) -> object:
    """Adds those that are missing, and returns how many that were."""
    listed = await client.operator_service.list_search_attributes(ListSearchAttributesRequest(namespace=client.namespace))
    missing = {name: IndexedValueType.INDEXED_VALUE_TYPE_TEXT for name in names if name not in listed.custom_attributes}
    await client.operator_service.add_search_attributes(AddSearchAttributesRequest(namespace=client.namespace, search_attributes=missing))
    return len(missing)


async def find_by_text(client: Client, name: str, wanted: str, *values: str) -> object:
    """Starts a workflow for each value of a Text attribute, and returns the values that the filter for `wanted` finds."""
    for value in values:
        attributes = TypedSearchAttributes([SearchAttributePair(SearchAttributeKey.for_text(name), value)])
        await client.start_workflow("Mirror", id=value, task_queue="unpolled", search_attributes=attributes)
    return " ".join(sorted([run.id async for run in client.list_workflows(f"{name} = '{wanted}'")]))


async def start_large(client: Client, size: str) -> object:
    """Starts a workflow with an input of so many bytes, and returns how many its history has."""
    handle = await client.start_workflow("Discover", b"x" * int(size), id="large", task_queue="unpolled")
    started, *_ = (await handle.fetch_history()).events
    return len(started.workflow_execution_started_event_attributes.input.payloads[0].data)


async def main(step: str, *words: str) -> None:
    steps = {function.__name__: function for function in (add_text_attributes, find_by_text, start_large)}
    print(await steps[step](await Client.connect("127.0.0.1:7233"), *words))


if __name__ == "__main__":
    Runtime.set_default(Runtime(telemetry=TelemetryConfig(logging=None)))
    asyncio.run(main(*sys.argv[1:]))
    sys.stdout.flush()
    os._exit(0)  # as in work.py
