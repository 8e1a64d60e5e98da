"""A real Prometheus that scrapes the nodes and evaluates alerting rules: by default the shipped ones, unchanged."""

import json
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import eventually, free_port

from .nodes import REPORTED_WITHIN_S

RULES = Path(__file__).resolve().parents[4] / "deploy/prometheus/alerts.yml"
FIRES_WITHIN_S = 90.0
"""The rules that are tested wait for a minute at most."""


class Prometheus:
    def __init__(self, scratch: Path) -> None:
        self._program = shutil.which("prometheus")
        if not self._program:
            pytest.skip("there is no prometheus here; on Debian: apt-get install prometheus")
        self._scratch, self._address = scratch, f"127.0.0.1:{free_port()}"

    @contextmanager
    def scraping(self, ports: list[int], key: str | None = None, rules: Path = RULES) -> Iterator[Prometheus]:
        job = {"job_name": "mainstay", "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in ports]}]}
        if key:
            job["authorization"] = {"credentials": key}
        settings = self._scratch / "prometheus.yml"
        # JSON is YAML.
        settings.write_text(json.dumps({"global": {"scrape_interval": "2s", "evaluation_interval": "1s"}, "rule_files": [str(rules)],
                                        "scrape_configs": [job]}))
        command = [self._program, f"--config.file={settings}", f"--storage.tsdb.path={self._scratch / 'prometheus'}",
                   f"--web.listen-address={self._address}"]
        with (self._scratch / "prometheus.log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
            try:
                yield self
            finally:
                process.kill()

    def _get(self, path: str) -> dict:
        with urllib.request.urlopen(f"http://{self._address}/api/v1/{path}", timeout=10) as answer:
            return json.load(answer)["data"]

    def alerts(self, severity: str = "critical") -> set[tuple[str, str]]:
        """The name and state, pending or firing, of each active alert."""
        return {(alert["labels"]["alertname"], alert["state"]) for alert in self._get("alerts")["alerts"] if alert["labels"]["severity"] == severity}

    def has_fired(self) -> set[str]:
        """The critical alerts that have fired at any time."""
        series = self._get('query?query=count_over_time(ALERTS{severity="critical",alertstate="firing"}[1h])')["result"]
        return {it["metric"]["alertname"] for it in series}

    def _scraped(self) -> list[str]:
        try:
            return [target["health"] for target in self._get("targets")["activeTargets"]]
        except OSError as error:
            return [str(error)]

    async def await_scrapes(self) -> None:
        await eventually(self._scraped, lambda health: set(health) == {"up"}, what="Prometheus scrapes every node", within_s=FIRES_WITHIN_S)

    async def await_firing(self, name: str, fault: str, severity: str = "critical") -> None:
        began = time.monotonic()
        await eventually(lambda: self.alerts(severity), lambda alerts: (name, "firing") in alerts, what=f"{fault}: {name} fires",
                         within_s=FIRES_WITHIN_S)
        print(f"\n{fault}: {name} fired after {time.monotonic() - began:.0f} s", flush=True)

    async def await_resolved(self, *names: str) -> None:
        await eventually(self.alerts, lambda alerts: not any(name in names for name, _ in alerts), what=f"none of {names} is active",
                         within_s=REPORTED_WITHIN_S)
