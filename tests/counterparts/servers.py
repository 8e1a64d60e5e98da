"""Mainstay and Temporal's development server, started alike."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support import Server, free_port, succeeds, until
from wire_calls import WireError, wire_to

KINDS = ("mainstay", "temporal")
SETTINGS = {
    "callback.allowedAddresses": [{"Pattern": "127.0.0.1:*", "AllowInsecure": True}],
    "history.enableUpdateCallbacks": True,
    "history.enableCHASMSignalBacklinks": True,
    "history.enableStandaloneActivityOperatorCommands": True,
    "nexusoperation.enableStandalone": True,
    "frontend.WorkerCommandsEnabled": True,
    "system.enableCancelActivityWorkerCommand": True,
    "system.forceNexusEndpointRefreshOnRead": True,
    "matching.numTaskqueueReadPartitions": 1,
    "matching.numTaskqueueWritePartitions": 1,
}


class Counterpart(Server):
    def __init__(self, kind: str, folder: Path, settings: dict[str, object]) -> None:
        port = free_port()
        self.kind, self.http_address = kind, f"127.0.0.1:{port}"
        template = {"component.nexusoperations.callback.endpoint.template": f"http://{self.http_address}/nexus/callback"}
        pairs = [f"--dynamic-config-value={key}={json.dumps(value)}" for key, value in {**SETTINGS, **template, **settings}.items()]
        super().__init__("--http-port", str(port), "--search-attribute", "Note=Text", *pairs, log=folder / f"{kind}.log")
        if kind == "temporal":
            self._command[0] = "temporal"
            self._command.append("--dynamic-config-value=frontend.enableServerVersionCheck=false")


@contextmanager
def running(kind: str, folder: Path, settings: dict[str, object]) -> Iterator[Counterpart]:
    server = Counterpart(kind, folder, settings)
    try:
        with wire_to(server.start(within_s=120)) as w:
            until(lambda: w.quiet("ListWorkflowExecutions", query="Note = 'a'"), succeeds, ignoring=WireError)
        yield server
    finally:
        server.kill()
