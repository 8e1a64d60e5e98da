"""Certificates as Vault, cert-manager, OpenSSL and Windows make them."""

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from http.client import HTTPConnection
from pathlib import Path

import pytest
from openssl import CA, DAY, HOUR, LOCAL, NEW_KEY, Issued, for_hosts, openssl, root, self_signed
from secured import Node, Site, done, mainstay, refused, shown
from support import binary, until

NODE = for_hosts(f"{LOCAL},URI:mainstay:node:node-1")
ENCODINGS: dict[str, Callable[[str], bytes]] = {
    "utf-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "utf-16le": lambda text: ("\ufeff" + text.replace("\n", "\r\n")).encode("utf-16-le"),
}


@pytest.fixture
def stopped(tmp_path: Path) -> Site:
    """A node that was never started."""
    return Site(tmp_path)


@pytest.fixture
def ca(tmp_path: Path) -> Issued:
    return root(tmp_path / "issuer")


def install(node: Node, ca: Issued, leaf: Issued, name: str = "node") -> None:
    leaf.install(node.certs, name)
    shutil.copy(ca.certificate, node.certs / ("ca.crt" if name == "node" else "peer-ca.crt"))


def checked(node: Node) -> str:
    ended = mainstay("cluster", "check", "--data-dir", node.data)
    return ended.stdout + ended.stderr


def doctor(node: Node) -> dict[str, str]:
    """Its facts and remarks about the certificates."""
    settings = node.certs.parent / "mainstay.toml"
    settings.write_text(f"data-dir = '{node.certs.parent / 'data'}'\ncerts-dir = '{node.certs}'\n")
    told = json.loads(mainstay("doctor", "--config", settings, "-o", "json").stdout)
    return {kind: "\n".join(line["text"] for line in told[kind] if line["about"] == "certificates") for kind in ("facts", "remarks")}


def gauge(node: Node, name: str) -> float:
    text = node.way.get(node.metrics, "/metrics")[1]
    found = re.search(rf'^mainstay_certificate_{name}{{certificate="node"}} (\S+)$', text, re.MULTILINE)
    assert found, name
    return float(found[1])


def status(node: Node, port: int, host: str, path: str) -> int:
    """Of a request from a browser for which the name leads to this node."""
    context = ssl.create_default_context(cafile=str(node.way.ca))
    with socket.create_connection(("127.0.0.1", port), timeout=20) as plain, closing(HTTPConnection(host, port)) as connection:
        connection.sock = context.wrap_socket(plain, server_hostname="localhost")
        connection.request("GET", path)
        return connection.getresponse().status


def test_an_intermediate_that_ends_first_is_reported_everywhere(stopped: Site, ca: Issued) -> None:
    node = stopped.first
    install(node, ca, ca.sign("Issuing", CA, -99 * DAY, 36 * HOUR).sign("leaf", NODE))
    warning = f'the intermediate CA "Issuing" in {node.certs}/node.crt expires'
    look = shown(node.certs / "node.crt")["certificates"][0]
    assert look["days_left"] == 1 and warning in look["problems"][0], look
    assert warning in doctor(node)["remarks"]
    with stopped:
        assert warning in node.log.read_text().replace("\\", "") and warning in checked(node)
        assert '"Issuing"' in shown(node.address, "--dir", node.certs)["certificates"][0]["problems"][0]
        assert 35 * HOUR < timedelta(seconds=gauge(node, "seconds_left")) <= 36 * HOUR
        assert timedelta(seconds=gauge(node, "lifetime_seconds")) == 99 * DAY + 36 * HOUR

        install(node, ca, ca.sign("Gone", CA, -99 * DAY, -DAY).sign("orphan", NODE))
        stopped.reload()
        until(lambda: checked(node), lambda seen: '"Gone"' in seen, what="the new chain is loaded")
        assert 'the intermediate CA "Gone"' in refused("auth", "whoami", environment=node.way.environment())


def test_a_node_does_not_start_with_an_expired_intermediate_that_its_peers_need(stopped: Site, ca: Issued) -> None:
    install(stopped.first, ca, ca.sign("Gone", CA, -99 * DAY, -DAY).sign("leaf", NODE), "peer")
    told = stopped.first.refusal()
    assert "an intermediate CA in" in told and "peer.crt has expired" in told, told


def test_a_certificate_for_a_day_is_fine_until_its_renewal_is_late(stopped: Site, ca: Issued) -> None:
    node = stopped.first
    install(node, ca, ca.sign("fresh", NODE, -HOUR, 23 * HOUR))
    assert "22 hours" in done("certs", "show", node.certs)
    told = doctor(node)
    assert "node.crt is valid for 22 hours" in told["facts"] and not told["remarks"], told
    with stopped:
        assert "node.crt" not in node.log.read_text() + checked(node)
        assert timedelta(seconds=gauge(node, "lifetime_seconds")) == DAY
        for left, kind, words in [(4 * HOUR, "remarks", "in 3 hours"), (HOUR, "problems", "in less than 2 hours")]:
            install(node, ca, ca.sign(kind, NODE, left - DAY, left))
            look = shown(node.certs / "node.crt")["certificates"][0]
            assert len(look[kind]) == 1 == len(look["remarks"] + look["problems"]), look
            stopped.reload()
            until(lambda words=words: words in checked(node) and words in node.log.read_text(), what=words)


def with_wildcard(scratch: Path, ca: Issued, count: int) -> Site:
    """Nodes that share one certificate, as the pods of a StatefulSet do. Their names are in a hosts file of their own."""
    hosts = scratch / "hosts"
    hosts.write_text("127.0.0.1 localhost " + " ".join(f"node-{number + 1}.nodes.test" for number in range(count)) + "\n")
    private = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    if not shutil.which("unshare") or subprocess.run([*private, "true"], capture_output=True, timeout=60).returncode:
        pytest.skip("only root on Linux can give a process a hosts file of its own")
    site, shared = Site(scratch, count), ca.sign("nodes", for_hosts("DNS:*.nodes.test"))
    for node in site.nodes:
        install(node, ca, shared, "peer")
        node._command = [*private, *node._command, "--advertise", f"{node.name}.nodes.test"]
    return site


def test_nodes_share_a_wildcard_certificate(tmp_path: Path, ca: Issued) -> None:
    with with_wildcard(tmp_path, ca, 3) as site:
        listed = site.first.command("cluster", "nodes")
        assert all(f"{node.name}.nodes.test" in listed for node in site.nodes), listed
        assert status(site.first, site.first.ui, "node-1.nodes.test", "/namespaces/default/workflows") == 200


def test_a_wildcard_stands_for_one_label(tmp_path: Path, ca: Issued) -> None:
    node = Site(tmp_path, 1, "--advertise", "a.deeper.nodes.test").first
    install(node, ca, ca.sign("nodes", for_hosts("DNS:*.nodes.test")), "peer")
    assert "node node-1 at a.deeper.nodes.test shows a certificate of *.nodes.test" in node.refusal()


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_files_that_windows_saved(stopped: Site, ca: Issued, tmp_path: Path, encoding: str) -> None:
    """The CA's own files, a chain and a bundle; for the server, the commands that issue, and a client."""
    node, encode = stopped.first, ENCODINGS[encoding]
    for path in [*stopped.certs.glob("*.crt"), *stopped.certs.glob("*.key")]:
        path.write_bytes(encode(path.read_text()))
    stopped.certify("create-node", node.name, "--renew", "--to", node.certs)
    client = stopped.client("billing")
    install(node, ca, ca.sign("Issuing", CA).sign("leaf", NODE))
    bundle = tmp_path / "bundle.crt"
    bundle.write_bytes(encode(ca.certificate.read_text()) + (stopped.certs / "ca.crt").read_bytes())
    for path in [client, client.with_suffix(".key"), *node.certs.iterdir()]:
        path.write_bytes(encode(path.read_text()))
    done("certs", "show", node.certs)
    node.way = replace(node.way, ca=ca.certificate)
    with stopped:
        done("auth", "whoami", environment=replace(node.way, ca=bundle, certificate=client).environment())
        done("auth", "whoami", environment={"TEMPORAL_ADDRESS": node.address, "TEMPORAL_TLS": "true", "SSL_CERT_FILE": str(bundle)})


def test_version_1_is_explained_on_both_sides_and_the_cure_works(stopped: Site, tmp_path: Path) -> None:
    node, old = stopped.first, Issued(tmp_path / "old.crt")
    openssl("req", "-new", *NEW_KEY, "-subj", "/CN=old", "-keyout", old.key, "-out", tmp_path / "old.csr")
    sign = ["x509", "-req", "-in", tmp_path / "old.csr", "-CA", stopped.certs / "ca.crt", "-CAkey", stopped.certs / "ca.key"]
    openssl(*sign, "-set_serial", 7, "-out", old.certificate)
    if b"\xa0\x03\x02\x01\x02" in ssl.PEM_cert_to_DER_cert(old.certificate.read_text())[:16]:
        pytest.skip("this `openssl` makes version 3 without being asked")
    way = replace(node.way, certificate=old.certificate)
    with stopped:
        told = refused("auth", "whoami", environment=way.environment())
        assert "old.crt is an X.509 version 1 certificate" in told and "-extfile" in told, told
        context = ssl.create_default_context(cafile=str(way.ca))
        context.load_cert_chain(old.certificate, old.key)
        with socket.create_connection(("127.0.0.1", node.port), timeout=20) as plain, pytest.raises((ssl.SSLError, ConnectionError)):
            context.wrap_socket(plain, server_hostname="localhost", suppress_ragged_eofs=False).recv(1)
        until(node.log.read_text, lambda seen: "its certificate is an X.509 version 1" in seen, what="the log says why")
        old.install(node.certs, "node")
        (tmp_path / "extensions").write_text("subjectAltName=DNS:old.example\n")
        openssl(*sign, "-set_serial", 8, "-extfile", tmp_path / "extensions", "-out", old.certificate)
        done("auth", "whoami", environment=way.environment())
    assert "node.crt is an X.509 version 1 certificate" in node.refusal()


def test_a_self_signed_ca_as_the_server_certificate_is_explained_and_the_cure_works(stopped: Site, tmp_path: Path) -> None:
    node, names = stopped.first, ["-addext", f"subjectAltName={LOCAL}"]
    cure = "basicConstraints=critical,CA:FALSE"
    own = self_signed(tmp_path / "own.crt", *names)
    install(node, own, own)
    assert cure in shown(node.certs / "node.crt")["certificates"][0]["problems"][0]
    with stopped:
        assert cure in node.log.read_text()
        assert cure in refused("health", environment=node.way.environment())
        assert cure in shown(node.address, "--dir", node.certs)["certificates"][0]["problems"][0]
        cured = self_signed(tmp_path / "cured.crt", *names, "-addext", cure)
        install(node, cured, cured)
        stopped.reload()
        until(lambda: mainstay("health", environment=node.way.environment()), lambda ended: ended.returncode == 0,
              what="the node is healthy again")


@pytest.mark.parametrize("form", [[], ["-traditional"]])
def test_an_encrypted_key(stopped: Site, tmp_path: Path, form: list[str]) -> None:
    key = stopped.first.certs / "node.key"
    openssl("pkey", "-in", key, *form, "-aes256", "-passout", "pass:secret", "-out", tmp_path / "encrypted")
    shutil.copy(tmp_path / "encrypted", key)
    told = stopped.first.refusal()
    assert "node.key is encrypted" in told and "openssl pkey -in" in told, told


def test_a_binary_certificate(stopped: Site, tmp_path: Path) -> None:
    openssl("x509", "-in", stopped.certs / "ca.crt", "-outform", "DER", "-out", tmp_path / "ca.cer")
    assert "openssl x509 -inform DER" in refused("certs", "show", tmp_path / "ca.cer")


@pytest.mark.parametrize("closed", [".", "node.key"])
def test_files_that_this_user_may_not_read_are_not_called_absent(stopped: Site, closed: str) -> None:
    node = stopped.first
    # Without these capabilities, modes bind root too.
    capabilities = "-dac_override,-dac_read_search"
    bound = ["setpriv", f"--bounding-set={capabilities}", f"--inh-caps={capabilities}"] if os.geteuid() == 0 else []
    node._command = [*bound, *node._command]
    (node.certs / closed).chmod(0)
    try:
        show = subprocess.run([*bound, binary(), "certs", "show", node.certs / "node.crt"], capture_output=True, text=True, timeout=60)
        for told in (node.refusal(), show.stdout + show.stderr):
            assert "this user lacks permission" in told and "g+rX" in told, told
    finally:
        (node.certs / closed).chmod(0o700)


def test_browsers_may_use_the_names_of_the_certificate(stopped: Site) -> None:
    node = stopped.first
    stopped.certify("create-node", node.name, "--renew", "--host", "flow.example,*.shared.example", "--to", node.certs)
    with stopped:
        for port, path in [(node.ui, "/namespaces/default/workflows"), (node.http, "/api/v1/namespaces")]:
            answers = [status(node, port, host, path) for host in ("flow.example", "other.example", "a.shared.example")]
            assert answers == [200, 403, 403], path


def test_the_connection_code_names_the_namespace(stopped: Site) -> None:
    certs = stopped.first.certs
    assert all("default" in code for code in shown(certs)["connect"].values())
    of_environment = json.loads(done("certs", "show", certs, "-o", "json", environment={"TEMPORAL_NAMESPACE": "billing"}))
    assert of_environment["connect"] == shown(certs, "--namespace", "billing")["connect"]
    assert all("billing" in code for code in of_environment["connect"].values())
    assert "--namespace 'my team'" in shown(certs, "-n", "my team")["connect"]["temporal"]


def test_removing_a_node_does_not_revoke_the_renewed_wildcard_of_the_others(tmp_path: Path, ca: Issued) -> None:
    """Open connections keep the old certificate, so only a node that joined later has been seen with the new one."""
    site = with_wildcard(tmp_path, ca, 4)
    last = site.nodes.pop()
    for node in [*site.nodes, last]:
        at = node._command.index("--bootstrap-expect")
        node._command[at : at + 2] = [] if node is last else ["--bootstrap-expect", "3"]
    with site:
        renewed = ca.sign("renewed", for_hosts("DNS:*.nodes.test"))
        for node in [*site.nodes, last]:
            renewed.install(node.certs, "peer")
        site.reload()
        site.nodes.append(last)
        last.spawn()
        last.await_ready()
        until(lambda: mainstay("cluster", "remove", last.name, "--data-dir", site.first.data), lambda ended: ended.returncode == 0,
              what="it is removed")
        site.nodes[1].kill()
        site.nodes[1].spawn()
        site.nodes[1].await_ready()
