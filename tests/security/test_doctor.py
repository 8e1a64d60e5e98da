"""`mainstay doctor` and a server that asks who calls."""

import json
import shutil
import tarfile
from pathlib import Path

from secured import Site, mainstay


def remarks(*words: object, environment: dict[str, str] | None = None) -> dict[str, str]:
    told = json.loads(mainstay("doctor", *words, "-o", "json", environment=environment).stdout)
    return {remark["about"]: remark["text"] for remark in told["remarks"]}


def test_it_looks_at_a_secured_server(site: Site, tmp_path: Path) -> None:
    way = site.way("cluster:admin")
    # A single node of a cluster is a problem by itself, and this one's rules name no issuer.
    expected = {"cluster", "disk", "open files", "tokens"}
    assert set(remarks(environment=way.environment())) <= expected
    assert "requires authentication" in remarks(environment=site.way().environment())["server"]
    near = remarks("--data-dir", site.first.data)
    assert set(near) <= expected, near
    assert near["tokens"].startswith("no issuer is set")

    report = tmp_path / "report.tar.gz"
    mainstay("doctor", "--bundle", report, environment=way.environment())
    with tarfile.open(report) as archive:
        texts = [archive.extractfile(member).read().decode() for member in archive.getmembers()]
    assert texts and not any(way.key in text for text in texts)


def test_a_bundle_has_metrics_without_a_key(site: Site, tmp_path: Path) -> None:
    report = tmp_path / "report.tar.gz"
    ended = mainstay("doctor", "--data-dir", site.first.data, "--bundle", report)
    assert "no metrics" not in ended.stderr
    with tarfile.open(report) as archive:
        assert b"mainstay_raft_has_leader" in archive.extractfile("mainstay-report/metrics.txt").read()


def test_it_sees_that_a_key_is_another_ones(tmp_path: Path) -> None:
    certs = Site(tmp_path).first.certs
    shutil.copy(certs / "peer.key", certs / "node.key")
    settings = tmp_path / "mainstay.toml"
    settings.write_text(f"data-dir = '{tmp_path / 'data'}'\ncerts-dir = '{certs}'\n")
    assert "is not the key of" in remarks("--config", settings)["certificates"]


def test_it_wants_an_issuer_for_tokens(tmp_path: Path) -> None:
    settings = tmp_path / "mainstay.toml"
    text = f"data-dir = '{tmp_path / 'data'}'\njwt-key-source = ['file://{tmp_path}/keys.json']\njwt-audience = 'mainstay'\n"
    settings.write_text(text)
    assert "set --jwt-issuer" in remarks("--config", settings)["tokens"]
    settings.write_text(text + "jwt-issuer = 'https://login.example/acme'\n")
    told = json.loads(mainstay("doctor", "--config", settings, "-o", "json").stdout)
    assert {"about": "tokens", "text": "from https://login.example/acme, for mainstay"} in told["facts"], told
    assert not {"tokens", "settings"} & {remark["about"] for remark in told["remarks"]}, told
