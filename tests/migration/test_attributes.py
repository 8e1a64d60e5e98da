"""Search attributes in a migration: lists move, limits hold, and the command says which rules for filters to choose."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import grpc
from attribute_calls import FLAGS, AttributeClient, continue_as_new
from clusters import CUTOVER, SETTINGS_FLAGS, Command
from support import Server
from temporalio.api.workflowservice.v1 import GetClusterInfoResponse

LISTS = {"Color": ["gift", "express"], "Size": [7, 70]}
RAISED = "--dynamic-config-value=frontend.searchAttributesSizeOfValueLimit=4000"


@contextmanager
def naming_store(source: Server, store: str) -> Iterator[str]:
    """The address of a relay to `source` that gives another name for its visibility store."""
    class Relay(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
            def relay(request: bytes, context: grpc.ServicerContext) -> bytes:
                if details.method.endswith("/GetClusterInfo"):
                    return GetClusterInfoResponse(visibility_store=store).SerializeToString()
                try:
                    return channel.unary_unary(details.method)(request, timeout=60)
                except grpc.RpcError as error:
                    return context.abort(error.code(), error.details())
            return grpc.unary_unary_rpc_method_handler(relay)

    with grpc.insecure_channel(source.address) as channel, ThreadPoolExecutor(8) as threads:
        relay_server = grpc.server(threads, handlers=[Relay()])
        port = relay_server.add_insecure_port("127.0.0.1:0")
        relay_server.start()
        try:
            yield f"127.0.0.1:{port}"
        finally:
            relay_server.stop(None).wait()


async def test_lists_move_and_a_value_above_the_limit_blocks(tmp_path: Path) -> None:
    with Server(*FLAGS, *SETTINGS_FLAGS, RAISED, log=tmp_path / "source.log") as source, Server(*SETTINGS_FLAGS, log=tmp_path / "target.log") as target:
        old = AttributeClient(source)
        old.start_with("lists", LISTS)
        old.start_with("large", {"Color": "x" * 3_000})
        old.start_with("closed", {"Color": "x" * 3_000})
        old.terminate("closed")
        old.call("UpdateNamespace", update_info={"data": {"mainstay.filterRules": "postgres"}})
        migrate = Command(source.address, target.address)

        assert "frontend.searchAttributesSizeOfValueLimit" in (await migrate("--dry-run", code=1)).findings("blockers")["large"]
        blockers = (await migrate(*CUTOVER, code=1)).findings("blockers")
        assert blockers.keys() == {"large"} and "Color value size 3002 exceeds size limit 2048" in blockers["large"]
        assert (await migrate(*CUTOVER, "--skip=large")).report["filterRules"] == "postgres"

        new = AttributeClient(target)
        new.decide("lists", continue_as_new(LISTS))
        assert new.find("Color = 'express' AND Size = 70") == "lists lists"
        assert new.find("Color STARTS_WITH 'x'") == "closed"


async def test_the_command_says_which_rules_fit_the_source(tmp_path: Path) -> None:
    with Server(*SETTINGS_FLAGS, log=tmp_path / "source.log") as source, Server(*SETTINGS_FLAGS, log=tmp_path / "target.log") as target:
        async def advice(store: str) -> tuple[str | None, str]:
            with naming_store(source, store) as address:
                outcome = await Command(address, target.address)("--dry-run")
            return outcome.report["filterRules"], outcome.findings("warnings").get("default", "")

        for store in ("mysql8", "sqlite"):
            assert await advice(store) == ("default", "")
        assert await advice("") == (None, "")
        for store, fitting in {"postgres12": "postgres", "postgres12_pgx,elasticsearch": "postgres", "elasticsearch": "elasticsearch"}.items():
            rules, warning = await advice(store)
            assert rules == fitting and warning.endswith(f"--namespace default --data mainstay.filterRules={fitting}")

        # The target takes the choice while it is held.
        await Command(source.address, target.address)("--prepare")
        AttributeClient(target).call("UpdateNamespace", update_info={"data": {"mainstay.filterRules": "postgres"}})
        assert await advice("postgres12") == ("postgres", "")

        # The choice at the target outlasts the copy of the source's data.
        await Command(source.address, target.address)(*CUTOVER)
        assert AttributeClient(target).call("DescribeNamespace").namespace_info.data["mainstay.filterRules"] == "postgres"
