"""Tokens and logins as identity providers really send them, and the ways in which providers are reached."""

import base64
import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPResponse
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urlsplit

import pytest
from provider import Provider, Proxy, serving
from secured import Site, done, mainstay
from support import Server, free_port
from tokens import Issuer

RULES = """
[[rule]]
when = { claim = "groups", has = "Admins" }
grant = ["cluster:admin"]

[[rule]]
when = { claim = "groups", has = "Payments Team" }
grant = ["default:worker, Default:read"]

[[rule]]
when = { claim = "scp", has = "read" }
grant = ["default:read"]

[[rule]]
when = { claim = "email", equals = "ada@example.com" }
grant = ["default:write"]
"""
ADA = "ada@example.com"


def roles(server: Server, token: str) -> list[str] | None:
    """None if the token is not accepted."""
    ended = mainstay("auth", "whoami", "--address", server.address, "--tls=false", "--api-key", token, "-o", "json")
    return json.loads(ended.stdout)["grants"] if ended.returncode == 0 else None


class NoRedirect(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: object) -> None:
        return None


def get(url: str, cookie: str = "") -> HTTPResponse | urllib.error.HTTPError:
    opener = urllib.request.build_opener(NoRedirect, urllib.request.ProxyHandler({}))
    try:
        return opener.open(urllib.request.Request(url, headers={"cookie": cookie}), timeout=20)
    except urllib.error.HTTPError as error:
        return error


@dataclass
class Setup:
    server: Server
    provider: Provider
    folder: Path
    ui: str

    def roles(self, **claims: object) -> list[str] | None:
        return roles(self.server, self.provider.issuer.token("ada", **claims))

    def logs_in(self, userinfo: dict[str, object] | None, **claims: object) -> bool:
        """Whether the web interface starts a session for these claims."""
        self.provider.userinfo = userinfo
        with get(f"{self.ui}/login/open-id") as left:
            asked, cookie = parse_qs(urlsplit(left.headers["location"]).query), left.headers["set-cookie"].split(";")[0]
        query = urlencode({"state": asked["state"][0], "code": json.dumps({"nonce": asked["nonce"][0], **claims})})
        with get(f"{self.ui}/login/return?{query}", cookie) as back:
            return back.status < 400

    def log(self) -> str:
        return (self.folder / "log").read_text()


@pytest.fixture(scope="module")
def setup(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[Setup]:
    folder, port = tmp_path_factory.mktemp("claims"), free_port()
    (folder / "rules.toml").write_text(RULES)
    with serving(Provider(issuer, folder)) as provider:
        flags = ["--access-rules", folder / "rules.toml", "--jwt-key-source", f"{provider.url}/keys", "--jwt-audience", "mainstay"]
        flags += ["--ui-port", port, "--oidc-issuer", provider.url, "--oidc-client-id", "mainstay"]
        with Server(*map(str, flags), data_dir=folder / "data", log=folder / "log", headless=False) as server:
            done("auth", "enforce", "--data-dir", folder / "data")
            yield Setup(server, provider, folder, f"http://127.0.0.1:{port}")


def test_a_group_that_comes_as_a_string_is_one_group(setup: Setup) -> None:
    assert setup.roles(groups="Former Admins") == []
    assert setup.roles(groups="Admins") == ["cluster:admin"]
    assert setup.roles(scp="openid read") == ["default:read"]
    assert not setup.logs_in({}, groups="Former Admins") and not setup.logs_in({"groups": "Former Admins"})
    assert setup.logs_in({"groups": "Payments Team"})


def test_a_rule_may_list_its_grants_with_commas(setup: Setup) -> None:
    assert setup.roles(groups=["Payments Team"]) == ["default:worker", "Default:read"]
    told = mainstay("doctor", "--data-dir", setup.folder / "data").stdout
    assert 'line 7: there is no namespace "Default"' in told and 'did you mean "default"?' in told, told


@pytest.mark.parametrize("unverified", [False, "false"])
def test_an_unverified_address_does_not_count(setup: Setup, unverified: object) -> None:
    assert setup.roles(email=ADA) == setup.roles(email=ADA, email_verified=True) == ["default:write"]
    assert setup.roles(email=ADA, email_verified=unverified) == []
    assert setup.logs_in({"email": ADA, "email_verified": True})
    assert not setup.logs_in({}, email=ADA, email_verified=unverified)
    assert not setup.logs_in({"email": ADA, "email_verified": unverified})
    assert not setup.logs_in({"email": ADA, "email_verified": unverified}, email_verified=True)
    assert "the claim email is ignored because email_verified is false" in setup.log()


def test_a_login_does_not_need_userinfo(setup: Setup) -> None:
    assert setup.logs_in(None, groups=["Admins"])
    assert "using only the ID token's claims" in setup.log()


def test_the_log_names_a_group_overage(setup: Setup) -> None:
    assert not setup.logs_in({}, _claim_names={"groups": "src1"})
    assert "no permission does; the identity provider left the claim groups out of the token" in setup.log()


def test_requests_have_a_user_agent(setup: Setup) -> None:
    assert setup.logs_in({}, groups=["Admins"])
    assert {str(agent).split("/")[0] for agent in setup.provider.agents} == {"mainstay"}


def test_a_start_without_an_issuer_warns(setup: Setup) -> None:
    assert setup.log().count("no issuer is set") == 1


def test_only_the_named_issuers_are_accepted(tmp_path: Path, issuer: Issuer) -> None:
    issuer.publish(tmp_path / "keys.json")
    rules = tmp_path / "rules.toml"
    rules.write_text(f"[jwt]\nkey_sources = ['file://{tmp_path}/keys.json']\nissuer = 'urn:file'\nrefresh = '1.5 h'\n")
    flags = ["--access-rules", str(rules), "--jwt-issuer", "urn:acme", "--jwt-issuer", "urn:partner"]
    with Server(*flags, log=tmp_path / "log") as server:
        for name in ("urn:acme", "urn:partner"):
            assert roles(server, issuer.token("ada", "default:read", iss=name)) == ["default:read"]
        for claims in ({"iss": "urn:acme2"}, {"iss": "urn:file"}, {"iss": ["urn:acme"]}, {}):
            assert roles(server, issuer.token("eve", "temporal-system:admin", **claims)) is None, claims
    log = (tmp_path / "log").read_text()
    assert "wrong issuer" in log and "urn:acme2" in log and "no issuer is set" not in log
    for name, verdict in (("urn:file", "is valid until"), ("urn:acme", "wrong issuer")):
        assert verdict in mainstay("auth", "try", "--rules", rules, "--token", "-", text=issuer.token("ada", iss=name)).stdout


def test_a_modulus_with_a_sign_byte_and_padding_is_read(tmp_path: Path, issuer: Issuer) -> None:
    with serving(Provider(issuer, tmp_path)) as provider:
        provider.malform_keys()
        with Server("--jwt-key-source", f"{provider.url}/keys", log=tmp_path / "log") as server:
            assert roles(server, issuer.token("ada", "default:read")) == ["default:read"]


# 127.1 leads to loopback too, but is not recognised as such, so it stands for a remote host.
@pytest.mark.parametrize(("host", "no_proxy", "is_proxied"), [("127.1", "", True), ("127.1", "127.0.0.0/8", False), ("127.0.0.1", "", False),
                                                              ("127.1", "refusing", False)])
def test_the_proxy_of_the_environment_is_used(
    tmp_path: Path, site: Site, issuer: Issuer, monkeypatch: pytest.MonkeyPatch, host: str, no_proxy: str, is_proxied: bool
) -> None:
    certs = site.first.certs
    with serving(Provider(issuer, tmp_path, certs / "node.crt")) as provider, serving(Proxy(provider.server_port)) as proxy:
        server = Server("--jwt-key-source", f"https://{host}:{provider.server_port}/keys", "--jwt-ca", str(certs / "ca.crt"), log=tmp_path / "log")
        try:
            with monkeypatch.context() as environment:
                for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
                    environment.delenv(name)
                environment.setenv("HTTPS_PROXY", f"http://me:hush@127.0.0.1:{free_port() if no_proxy == 'refusing' else proxy.server_port}")
                environment.setenv("NO_PROXY", no_proxy)
                server.spawn()
            server.await_ready()
            assert roles(server, issuer.token("ada", "default:read")) == ["default:read"]
        finally:
            server.kill()
    assert set(proxy.credentials) == ({f"Basic {base64.b64encode(b'me:hush').decode()}"} if is_proxied else set())
