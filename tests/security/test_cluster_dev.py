"""A secure cluster by one command."""

import json
import re
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import work
from secured import Way, binary, mainstay
from support import dev_cluster_port
from temporalio.service import RPCError

READY_WITHIN_S = 90.0


class Cluster:
    """`mainstay cluster dev --secure`, and what it says until it serves."""

    def __init__(self, data: Path) -> None:
        self.port = dev_cluster_port()
        words = [binary(), "cluster", "dev", "--secure", "--headless", "--port", str(self.port), "--data-dir", str(data)]
        self._process = subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        late = threading.Timer(READY_WITHIN_S, self._process.kill)
        late.start()
        self.said = "".join(self._until_ready())
        late.cancel()

    def _until_ready(self) -> Iterator[str]:
        for line in self._process.stdout:
            yield line
            if line.startswith("Ctrl-C"):
                return

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.send_signal(signal.SIGINT)
        try:
            self._process.wait(30)
        finally:
            self._process.kill()
            self._process.wait()
            self._process.stdout.close()


async def test_one_command_makes_a_secure_cluster(tmp_path: Path, queue: str) -> None:
    with Cluster(tmp_path) as cluster:
        variables = dict(re.findall(r"(TEMPORAL_\w+)=(\S+)", cluster.said))
        assert variables.keys() == {"TEMPORAL_ADDRESS", "TEMPORAL_TLS_SERVER_CA_CERT_PATH", "TEMPORAL_API_KEY"}, cluster.said
        told = mainstay("auth", "whoami", "-o", "json", environment=variables)
        assert json.loads(told.stdout)["grants"] == ["cluster:admin"], told
        way = Way(variables["TEMPORAL_ADDRESS"], Path(variables["TEMPORAL_TLS_SERVER_CA_CERT_PATH"]), variables["TEMPORAL_API_KEY"])
        sdk = work.Python()
        async with sdk.worker(way, queue):
            assert await sdk.use(way, queue) == work.OUTCOME
        stranger = await Way(way.address, way.ca).connect()
        with pytest.raises(RPCError, match="unauthorized"):
            await stranger.count_workflows("")
    with Cluster(tmp_path) as again:
        assert way.key not in again.said, "it is shown once"
        there = Way(f"127.0.0.1:{again.port}", way.ca, way.key)
        assert json.loads(mainstay("auth", "whoami", "-o", "json", environment=there.environment()).stdout)["kind"] == "key"
