"""The Helm chart and the manifests that are rendered from it, without Kubernetes."""

import json
import re
import runpy
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from chart import CHART, EVERYTHING, TOP, Object, helm, render
from support import server
from tools import promtool, tool


def leaves(values: Object, defaults: Object) -> Iterator[tuple[str, object, object]]:
    """Each value of the chart with its default."""
    for key, default in defaults.items():
        if isinstance(default, dict) and default and key != "resources":
            yield from ((f"{key}.{name}", *both) for name, *both in leaves(values[key], default))
        else:
            yield key, values[key], default


def texts(value: object) -> list[str]:
    if isinstance(value, dict | list):
        return [text for part in (value.values() if isinstance(value, dict) else value) for text in texts(part)]
    return value.splitlines() if isinstance(value, str) else []


@pytest.fixture(scope="module")
def everything() -> dict[str, Object]:
    return render(EVERYTHING, "flows")


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_helm_lint(values: Object) -> None:
    done = helm("lint", "--strict", CHART, values=values)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_plain_manifests_are_current() -> None:
    files = runpy.run_path(str(TOP / "deploy/helm/render.py"))["files"](tool("helm"))
    for path, text in files.items():
        assert path.read_text() == text, f"{path} is outdated; run: python3 deploy/helm/render.py {tool('helm')}"


def test_the_chart_has_the_version_of_the_server() -> None:
    about = yaml.safe_load((CHART / "Chart.yaml").read_text())
    version = subprocess.run([server.binary(), "--version"], capture_output=True, text=True, check=True).stdout.split()[1]
    assert (about["version"], about["appVersion"]) == (version, version)


def test_every_value_is_used(everything: dict[str, Object]) -> None:
    following = {"archive": "s3://dr/prod", "cluster": "5c1e"}
    promoted = EVERYTHING | {"standby": following | {"promote": "accept-loss"}}
    output = "\n".join(texts([everything, render(EVERYTHING | {"standby": following}), render(promoted)]))
    for name, value, default in leaves(promoted, yaml.safe_load((CHART / "values.yaml").read_text())):
        assert value != default, name
        assert all(text in output for text in texts(value)), name
    nodes = everything["StatefulSet/flows"]["spec"]
    assert nodes["replicas"] == 5 and "affinity" not in nodes["template"]["spec"]
    assert 'listen = "[::]:7233"' in output and "--keep=7" in output
    assert everything["Certificate/flows-peer"]["spec"]["issuerRef"] == {"name": "flows-peer-ca"}, "nodes never share the clients' CA"
    assert "Certificate/flows-server-ca" not in everything
    assert [name for name in everything if not name.split("/")[1].startswith("flows")] == [], "two releases fit into one namespace"


@pytest.mark.parametrize(("values", "budget"), [
    ({}, "1024MiB"),
    ({"resources": {"requests": {"memory": "1.5Gi"}}}, "1536MiB"),
    ({"resources": {"requests": {"memory": "4G"}}}, "3814MiB"),
    ({"resources": {"requests": {"memory": 2147483648}}}, "2048MiB"),
    ({"resources": {"requests": {"memory": "100Mi"}}}, "256MiB"),
    ({"resources": {"limits": {"memory": "8Gi"}}}, None),
    ({"resources": None}, None),
    ({"settings": 'memory-budget = "700MiB"'}, "700MiB"),
])
def test_a_node_without_a_limit_sizes_itself_for_its_request(values: Object, budget: str | None, tmp_path: Path) -> None:
    settings = render(values)["ConfigMap/mainstay"]["data"]["mainstay.toml"]
    assert re.findall(r'^memory-budget = "(.*)"$', settings, re.MULTILINE) == ([budget] if budget else [])
    (tmp_path / "mainstay.toml").write_text(settings)
    subprocess.run([server.binary(), "config", "check", tmp_path / "mainstay.toml"], check=True)


def test_the_server_accepts_the_settings(everything: dict[str, Object], tmp_path: Path) -> None:
    (tmp_path / "mainstay.toml").write_text(everything["ConfigMap/flows"]["data"]["mainstay.toml"])
    subprocess.run([server.binary(), "config", "check", tmp_path / "mainstay.toml"], check=True)


def test_kubernetes_neither_stops_two_nodes_nor_puts_them_together() -> None:
    nodes = render({})["StatefulSet/mainstay"]["spec"]
    assert nodes["updateStrategy"]["type"] == "OnDelete"
    (apart,) = nodes["template"]["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert apart == {"topologyKey": "kubernetes.io/hostname", "labelSelector": nodes["selector"]}


def test_changed_settings_outdate_the_pods() -> None:
    before, after = (render({"settings": text})["StatefulSet/mainstay"]["spec"]["template"] for text in ("", "log-slow-ms = 500"))
    assert before != after


def test_the_rules_of_a_release_see_only_its_own_nodes(everything: dict[str, Object], tmp_path: Path) -> None:
    (endpoint,) = everything["ServiceMonitor/flows"]["spec"]["endpoints"]
    assert {"targetLabel": "job", "replacement": "mainstay/prod/flows"} in endpoint["relabelings"]
    rules = everything["PrometheusRule/flows"]["spec"]
    for rule in rules["groups"][0]["rules"]:
        selectors = re.findall(r"\b(?:up|[a-z]+_\w+)\b(?![()=])(\{[^,}]*)?", rule["expr"])
        assert set(selectors) == {'{job="mainstay/prod/flows"'}, rule["expr"]
    (tmp_path / "rules.yml").write_text(json.dumps(rules))
    subprocess.run([promtool(), "check", "rules", tmp_path / "rules.yml"], check=True)


@pytest.mark.parametrize(("values", "named"), [
    ({"replica": 5}, "replica"),
    ({"settings": "metrics-port = 1"}, "must not have metrics-port"),
    ({"namespaces": [{"name": "a", "searchAttributes": {"A": "Word"}}]}, "searchAttributes"),
    ({"namespaces": [{"name": "a"}], "settings": 'namespace = ["b"]'}, "must not have namespace"),
    ({"replicas": 2}, "replicas"),
    ({"storage": {"size": "20 GB"}}, "size"),
    ({"image": {"tag": 1.1}}, "tag"),
    ({"hosts": ["https://flows.example"]}, "hosts"),
    ({"backup": {"keep": 0}}, "keep"),
    ({"certManager": {"enabled": True, "duration": "90d"}}, "duration"),
    ({"certManager": {"issuerRef": {"name": "vault"}}}, "certManager.issuerRef needs certManager.enabled"),
    ({"alerts": {"enabled": True}}, "alerts.enabled needs serviceMonitor.enabled"),
])
def test_a_wrong_value_is_named(values: Object, named: str) -> None:
    done = helm("template", "mainstay", CHART, values=values)
    assert done.returncode == 1 and named in done.stderr, done.stderr


def test_a_release_name_that_kubernetes_would_refuse() -> None:
    assert "at most 45" in helm("template", "a" * 46, CHART, values={}).stderr


def test_http_port_and_ip_addresses_reach_their_objects(everything: dict[str, Object]) -> None:
    assert 7243 in [port["port"] for port in everything["Service/flows"]["spec"]["ports"]]
    certificate = everything["Certificate/flows-server"]["spec"]
    assert certificate["ipAddresses"] == ["192.0.2.7"] and "192.0.2.7" not in certificate["dnsNames"]


def test_settings_replace_those_of_the_chart() -> None:
    text = render({"settings": 'log-format = "text"'})["ConfigMap/mainstay"]["data"]["mainstay.toml"]
    assert re.findall("log-format.*", text) == ['log-format = "text"']


def test_dependency_of_another_chart_has_its_own_names_and_pods(tmp_path: Path) -> None:
    subprocess.run([tool("helm"), "create", shop := tmp_path / "shop"], check=True)
    shutil.copytree(CHART, shop / "charts/mainstay")
    with (shop / "Chart.yaml").open("a") as about:
        about.write('dependencies: [{name: mainstay, version: "*", condition: mainstay.enabled}]\n')

    def objects(**values: object) -> list[Object]:
        done = helm("template", "shop", shop, values={"mainstay": values})
        assert done.returncode == 0, done.stderr
        return list(filter(None, yaml.safe_load_all(done.stdout)))

    own = objects(enabled=False)
    added = [it for it in objects(enabled=True, fullnameOverride="flows") if it not in own]
    assert len(added) == 5 and "shop" not in json.dumps(added)
