"""Nexus between two namespaces with unmodified SDKs, and what an operator does with endpoints. The conformance suite has the details."""

import asyncio
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import billing
import pytest
from billing import Bill, Charge, create_endpoint, outcomes, purchase, until_started
from support import Server, eventually, free_port
from support.long_suite import long
from temporalio.client import Client, WorkflowExecutionStatus, WorkflowFailureError
from temporalio.exceptions import ApplicationError, CancelledError, NexusOperationError
from test_backups import done, mainstay, refused

JAVA = Path(__file__).resolve().parents[1] / "java/secured"


@pytest.fixture(scope="module")
def teams(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server("--namespace", "money", "--namespace", "other", log=tmp_path_factory.mktemp("nexus") / "log") as server:
        yield server


@pytest.fixture(scope="module")
async def clients(teams: Server) -> AsyncIterator[tuple[Client, Client]]:
    """That of the caller and that of the handler, with their workers."""
    shop, money = [await Client.connect(teams.address, namespace=name) for name in ("default", "money")]
    await create_endpoint(shop, "billing", namespace="money")
    async with billing.caller(shop), billing.handler(money):
        yield shop, money


async def test_operations_of_another_namespace_need_no_setting(clients: tuple[Client, Client]) -> None:
    shop, money = clients
    handle = await purchase(shop, "billing", Bill("plain", 2))
    assert await handle.result() == "charged 6"
    assert await outcomes(handle) == [1, 1]
    assert await money.get_workflow_handle("charge-plain").result() == "charged 6"


async def test_a_failure_reaches_the_caller_with_its_type(clients: tuple[Client, Client]) -> None:
    with pytest.raises(WorkflowFailureError) as failed:
        await (await purchase(clients[0], "billing", Bill("refund", -1))).result()
    assert isinstance(failed.value.cause, NexusOperationError)
    assert isinstance(cause := failed.value.cause.__cause__, ApplicationError) and cause.type == "Refund"


async def test_a_cancellation_reaches_the_handler(clients: tuple[Client, Client]) -> None:
    shop, money = clients
    handle = await purchase(shop, "billing", Bill("canceled", 1, waits=True))
    await until_started(handle)
    await handle.cancel()
    with pytest.raises(WorkflowFailureError) as failed:
        await handle.result()
    assert isinstance(failed.value.cause, CancelledError)
    assert (await money.get_workflow_handle("charge-canceled").describe()).status == WorkflowExecutionStatus.CANCELED


async def test_an_endpoint_can_be_restricted_to_some_callers(teams: Server, clients: tuple[Client, Client]) -> None:
    shop, money = clients
    await create_endpoint(shop, "private", namespace="money")
    callers = ("nexus", "callers", "private", "--address", teams.address)
    assert done(mainstay(*callers)) == "endpoint private may be called by all namespaces\n"
    assert "nowhere" in refused(mainstay(*callers, "--only", "other,nowhere"))
    assert "missing" in refused(mainstay("nexus", "callers", "missing", "--address", teams.address))
    assert done(mainstay(*callers, "--only", "other")) == "endpoint private may be called by only: other\n"

    handle = await purchase(shop, "private", Bill("private", 1))

    async def refusals():
        events = (await handle.fetch_history()).events
        return [it.failure.message for event in events if (it := event.workflow_task_failed_event_attributes).cause]

    assert "private" in (await eventually(refusals))[0]
    assert (await money.count_workflows("WorkflowId = 'charge-private'")).count == 0
    done(mainstay(*callers, "--only", "other,default"))
    assert await handle.result() == "charged 3"


async def test_a_backup_carries_pending_operations(tmp_path: Path) -> None:
    port = free_port()
    old, new = (Server(data_dir=tmp_path / name, port=port, log=tmp_path / f"{name}.log") for name in ("old", "new"))
    address = ("--address", old.address)
    try:
        old.start()
        client = await Client.connect(old.address)
        await create_endpoint(client, "billing")
        async with billing.caller(client):
            async with billing.handler(client):
                started = await purchase(client, "billing", Bill("started", 1, waits=True))
                await until_started(started)
            scheduled = await purchase(client, "billing", Bill("scheduled", 2))

            async def is_scheduled():
                return (await scheduled.describe()).raw_description.pending_nexus_operations

            await eventually(is_scheduled)
            done(mainstay("backup", "create", tmp_path / "copy", *address))
            old.kill()
            done(mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "new"))
            new.start()
            async with billing.handler(client):
                await asyncio.sleep(1)
                assert await outcomes(scheduled) == [0], "a held cluster calls nobody"
                done(mainstay("cluster", "release", *address))
                await client.get_workflow_handle("charge-started").signal(Charge.approve)
                assert await asyncio.wait_for(asyncio.gather(started.result(), scheduled.result()), 60) == ["charged 3", "charged 6"]
            assert await outcomes(started) == await outcomes(scheduled) == [1, 1]
    finally:
        old.kill()
        new.kill()


@pytest.mark.skipif(not (shutil.which("java") and shutil.which("mvn")), reason="there is no Java or no Maven here")
@long
async def test_a_java_handler_serves_a_python_caller(teams: Server, clients: tuple[Client, Client], tmp_path: Path) -> None:
    # Not in the folder's own `target`, which the security suite may be writing.
    project, classpath = shutil.copytree(JAVA, tmp_path / "java", ignore=shutil.ignore_patterns("target")), tmp_path / "classpath"
    build = ["mvn", "-q", "-B", "compile", "dependency:build-classpath", f"-Dmdep.outputFile={classpath}"]
    await asyncio.to_thread(subprocess.run, build, cwd=project, check=True, timeout=600)
    await create_endpoint(clients[0], "java", namespace="other", queue="java")
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{project / 'target/classes'}:{classpath.read_text().strip()}"]
    worker = await asyncio.create_subprocess_exec(*java, "mainstay.BillingWorker", teams.address, "other", "java", stdin=subprocess.PIPE)
    try:
        handle = await purchase(clients[0], "java", Bill("java", 5))
        assert await asyncio.wait_for(handle.result(), 120) == "Java charged 15"
    finally:
        worker.kill()
        await worker.wait()
