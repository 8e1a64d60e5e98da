"""Files that people start from: what they name is there."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from support import server
from tools import promtool

TOP = Path(__file__).resolve().parents[2]
SETTINGS = ["packages/debian/mainstay.toml", "deploy/kubernetes/mainstay.toml"]
OF_HISTOGRAMS = re.compile(r"_(bucket|sum|count)$")
NOT_OURS = {"up"}
WORDS = {"by", "le", "or", "and", "unless", "topk", "max", "min", "sum", "rate", "count", "absent", "vector", "changes", "increase", "histogram_quantile", "time", "delta", "last_over_time", "max_over_time"}


@pytest.mark.parametrize("path", SETTINGS)
def test_settings_can_be_used(path: str) -> None:
    checked = subprocess.run([server.binary(), "config", "check", TOP / path], capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_variables_are_settings() -> None:
    known = (TOP / "tests/surface/settings.txt").read_text().splitlines()
    for path in [*(TOP / "deploy").glob("compose*.yaml"), *(TOP / "deploy").rglob("nodes.yaml"), TOP / "packages/build/image.py"]:
        named = set(re.findall(r"MAINSTAY_[A-Z_]+", path.read_text()))
        assert named, path
        assert [name for name in sorted(named) if f"environment {name}" not in known] == [], path


@pytest.mark.parametrize("path", ["deploy/systemd/mainstay-backup.service", "deploy/kubernetes/backup/backup.yaml"])
def test_backups_are_made_with_flags_that_exist(path: str) -> None:
    text = (TOP / path).read_text()
    unit = re.search(r"exec /usr/bin/mainstay (.*)'$", text, re.MULTILINE)
    words = unit[1].split() if unit else re.findall(r"^ +- (backup|create|--\S+)$", text, re.MULTILINE)
    assert words[:2] == ["backup", "create"] and {"--into", "--keep"} <= {word.split("=")[0] for word in words}
    # Flags are read before the help is printed, and nothing is asked.
    read = subprocess.run([server.binary(), *words, "--help"], capture_output=True, text=True, check=False)
    assert read.returncode == 0, read.stderr


def test_dashboard_and_alerts_ask_for_metrics_that_exist() -> None:
    known = set(re.findall(r"^\| `(\w+)` \|", (TOP / "docs/using/metrics.md").read_text(), re.MULTILINE)) | NOT_OURS
    panels = json.loads((TOP / "deploy/grafana/dashboards/mainstay.json").read_text())["panels"]
    asked = [target["expr"] for panel in panels for target in panel["targets"]]
    asked += re.findall(r"expr: (.*)", (TOP / "deploy/prometheus/alerts.yml").read_text())
    assert len(asked) > 30
    for expression in asked:
        # Without what is in brackets of any kind that holds labels, and without numbers.
        bare = re.sub(r"\{[^}]*\}|\[[^]]*\]|(by|on) \([^)]*\)|offset \w+|mainstay:|\b[\d.]+\b", " ", expression)
        names = {OF_HISTOGRAMS.sub("", name) if OF_HISTOGRAMS.sub("", name) in known else name for name in re.findall(r"[a-z_]\w*", bare)}
        assert names - WORDS <= known, expression
        assert names - WORDS, expression


@pytest.mark.parametrize("path", sorted((TOP / "deploy/prometheus").glob("*.test.yml")), ids=lambda path: path.name)
def test_alerts_fire_when_they_should(path: Path) -> None:
    tested = subprocess.run([promtool(), "test", "rules", path], capture_output=True, text=True, check=False)
    assert tested.returncode == 0, tested.stdout + tested.stderr


def test_no_alert_mixes_clusters() -> None:
    for expression in re.findall(r"expr: (.*)", (TOP / "deploy/prometheus/alerts.yml").read_text()):
        assert not re.search(r"\b(sum|max|min|count)\b(?! by \(job\b)", expression), expression


def test_the_manual_lists_every_alert() -> None:
    listed = re.findall(r"^\| `(Mainstay\w+)` \| (\w+) ", (TOP / "docs/using/containers.md").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(re.findall(r"alert: (\w+).*?severity: (\w+)", (TOP / "deploy/prometheus/alerts.yml").read_text(), re.DOTALL))
