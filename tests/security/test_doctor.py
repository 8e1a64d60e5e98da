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
    # A single node of a cluster is a problem by itself.
    assert set(remarks(environment=way.environment())) <= {"cluster", "disk", "open files"}
    assert "requires authentication" in remarks(environment=site.way().environment())["server"]
    near = remarks("--data-dir", site.first.data)
    assert set(near) <= {"cluster", "disk", "open files"}, near

    report = tmp_path / "report.tar.gz"
    mainstay("doctor", "--bundle", report, environment=way.environment())
    with tarfile.open(report) as archive:
        texts = [archive.extractfile(member).read().decode() for member in archive.getmembers()]
    assert texts and not any(way.key in text for text in texts)


def test_it_sees_that_a_key_is_another_ones(tmp_path: Path) -> None:
    certs = Site(tmp_path).first.certs
    shutil.copy(certs / "peer.key", certs / "node.key")
    settings = tmp_path / "mainstay.toml"
    settings.write_text(f"data-dir = '{tmp_path / 'data'}'\ncerts-dir = '{certs}'\n")
    assert "is not the key of" in remarks("--config", settings)["certificates"]
