"""What operators do wrong, and the sentence that names the cure."""

import json
import os
import shutil
import subprocess
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from secured import Site, Way, mainstay, refused, shown
from support import Server, binary, until


@pytest.fixture
def stopped(tmp_path: Path) -> Site:
    """A node that was never started."""
    return Site(tmp_path)


def test_the_key_of_another_certificate(stopped: Site) -> None:
    shutil.copy(stopped.first.certs / "peer.key", stopped.first.certs / "node.key")
    told = stopped.first.refusal()
    assert "node.key is not the key of" in told and "was only one of the two files replaced?" in told


def test_the_authority_of_clients_given_for_nodes(stopped: Site) -> None:
    certs = stopped.first.certs
    shutil.copy(certs / "client-ca.crt", certs / "peer-ca.crt")
    told = stopped.first.refusal()
    assert "peer-ca.crt" in told, told
    problems = [problem for look in shown(certs)["certificates"] for problem in look["problems"]]
    assert any("could impersonate nodes" in problem for problem in problems)


def test_a_certificate_without_the_advertised_name(tmp_path: Path) -> None:
    site = Site(tmp_path, 1, "--advertise", "elsewhere.example")
    site.first.spawn()
    try:
        until(site.first.log.read_text, lambda text: "--host elsewhere.example" in text)
    finally:
        site.first.kill()


def test_an_expired_certificate(stopped: Site) -> None:
    node = stopped.first
    stopped.certify("create-node", node.name, "--renew", "--ttl", "1s", "--to", node.certs)
    time.sleep(1.5)
    told = node.refusal()
    assert "peer.crt" in told and "expired" in told and "mainstay certs create-node node-1 --renew" in told


def test_a_clock_that_is_a_year_off(stopped: Site, tmp_path: Path) -> None:
    """Seen from the server: its certificate begins in a year."""
    if not shutil.which("openssl"):
        pytest.skip("there is no `openssl` here to make such a certificate")
    begin = datetime.now(UTC) + timedelta(days=365)
    certify_from(begin, stopped, tmp_path)
    told = stopped.first.refusal()
    assert "peer.crt" in told and "clock" in told, told


def certify_from(begin: datetime, site: Site, scratch: Path) -> None:
    """Signs the node's certificate once more, good from a day on."""
    certs = site.first.certs
    (scratch / "index.txt").touch()
    (scratch / "openssl.cnf").write_text(
        f"[ca]\ndefault_ca = it\n[it]\ndatabase = {scratch}/index.txt\nrand_serial = yes\nnew_certs_dir = {scratch}\ndefault_md = sha256\n"
        "policy = any\n[any]\ncommonName = supplied\n[more]\nsubjectAltName = URI:mainstay:node:node-1,DNS:localhost,IP:127.0.0.1\n"
        "extendedKeyUsage = serverAuth,clientAuth\n"
    )
    request = ["openssl", "req", "-new", "-key", certs / "peer.key", "-subj", "/CN=node-1", "-out", scratch / "peer.csr"]
    subprocess.run(request, check=True, capture_output=True)
    dates = [f"{at:%Y%m%d%H%M%SZ}" for at in (begin, begin + timedelta(days=30))]
    sign = ["openssl", "ca", "-batch", "-notext", "-config", scratch / "openssl.cnf", "-extensions", "more", "-startdate", dates[0]]
    sign += ["-enddate", dates[1], "-cert", site.certs / "peer-ca.crt", "-keyfile", site.certs / "peer-ca.key"]
    subprocess.run([*sign, "-in", scratch / "peer.csr", "-out", certs / "peer.crt"], check=True, capture_output=True)


def test_a_key_that_everybody_can_read(stopped: Site) -> None:
    os.chmod(stopped.first.certs / "node.key", 0o644)
    ended = mainstay("certs", "show", stopped.first.certs)
    assert ended.returncode == 1 and "chmod 600" in ended.stdout


def test_rules_with_a_typo(tmp_path: Path) -> None:
    rules = tmp_path / "rules.toml"
    rules.write_text('[[rule]]\nwhen = { claim = "groups", has = "oncall" }\ngrant = ["payments:wirte"]\n')
    told = Site(tmp_path, 1, "--access-rules", rules).first.refusal()
    assert "rules.toml" in told and "line 3" in told and "wirte" in told


def test_rules_that_are_broken_while_they_are_in_use(site: Site) -> None:
    """Those from before go on, and the log says what is wrong."""
    rules, way = site.scratch / "rules.toml", replace(site.way(), certificate=site.client("shop-in-default"))
    before, said = rules.read_text(), len(site.first.log.read_text())
    rules.write_text(before.replace("default:write", "default:wirte"))
    try:
        site.reload()
        told = until(lambda: site.first.log.read_text()[said:], lambda text: "wirte" in text, within_s=20)
        assert "rules.toml, line" in told and "stay as they are" in told
        assert "default:write" in mainstay("auth", "whoami", environment=way.environment()).stdout
    finally:
        rules.write_text(before)
        site.reload()


def test_an_address_that_others_reach_without_certificates(tmp_path: Path) -> None:
    """The address is none of this machine, so nothing could listen there."""
    told = refused("server", "start", "--data-dir", tmp_path / "data", "--listen", "192.0.2.1:7233")
    assert "mainstay certs create-node" in told and "--insecure" in told


def test_a_key_pasted_with_a_blank_or_without_its_end(site: Site) -> None:
    way = site.way("default:read")
    with_blank = way.environment() | {"TEMPORAL_API_KEY": f" {way.key} "}
    assert json.loads(mainstay("auth", "whoami", "-o", "json", environment=with_blank).stdout)["kind"] == "key"
    cut = way.environment() | {"TEMPORAL_API_KEY": way.key[:-1]}
    assert "copy it again" in refused("auth", "whoami", environment=cut)


def test_tls_against_a_plain_port_and_the_reverse(site: Site, tmp_path: Path) -> None:
    plain = {"TEMPORAL_ADDRESS": site.first.address, "TEMPORAL_TLS": "false"}
    assert "TLS" in refused("cluster", "nodes", environment=plain)
    with Server(log=tmp_path / "plain.log") as server:
        told = refused("cluster", "nodes", environment=Way(server.address, site.certs / "ca.crt", site.first.way.key).environment())
        assert "TLS" in told, told
        # A key turns TLS on.
        key = {"TEMPORAL_ADDRESS": server.address, "TEMPORAL_API_KEY": site.key("to-a-plain-port", "default:read")}
        assert "TLS" in refused("auth", "whoami", environment=key)
        until((tmp_path / "plain.log").read_text, lambda text: "speaks TLS, this port does not" in text)


@pytest.mark.parametrize("words", ["certs show", "auth key list", "cluster nodes", "cluster check", "config example"])
def test_output_that_nobody_reads(site: Site, words: str) -> None:
    """As with `| head`, which goes away early; also if it has the errors."""
    own, (read, write) = {"MAINSTAY_DATA_DIR": str(site.first.data)}, os.pipe()
    os.close(read)
    words = [binary(), *words.split(), *([site.first.certs] if words == "certs show" else [])]
    try:
        told = subprocess.run(words, capture_output=True, env=os.environ | own, timeout=60)
        for errors in (subprocess.PIPE, write):
            ended = subprocess.run(words, stdout=write, stderr=errors, env=os.environ | own, timeout=60)
            assert ended.returncode == told.returncode, ended
    finally:
        os.close(write)


def test_all_administrators_keys_are_lost(site: Site) -> None:
    """The administrator of the machine makes another, through the socket in the data directory."""
    way = site.way("cluster:admin")
    assert json.loads(mainstay("auth", "whoami", "-o", "json", environment=way.environment()).stdout)["grants"] == ["cluster:admin"]
    socket = site.first.data / "admin.sock"
    assert socket.stat().st_mode & 0o077 == 0, "its owner's alone"
