"""Nexus between two clusters that both have TLS and authenticate their callers."""

import asyncio
import json
import socket
import ssl
import sys
import urllib.error
import urllib.request
from pathlib import Path

from secured import Site
from support import Server

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "python"))

import billing
from billing import Bill, create_endpoint, purchase
from wire_calls import commands, wire_to


def post(url: str, ca: str, key: str = "") -> tuple[int, object]:
    headers = {"Content-Type": "application/json", **({"Authorization": f"Bearer {key}"} if key else {})}
    try:
        with urllib.request.urlopen(urllib.request.Request(url, b"2", headers), timeout=20, context=ssl.create_default_context(cafile=ca)) as it:
            return it.status, json.load(it)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)["details"]["type"]


async def test_a_caller_needs_a_key_and_a_completion_only_its_token(tmp_path: Path) -> None:
    cas, key_file = tmp_path / "cas.pem", tmp_path / "billing.key"
    shop, money = Site(tmp_path / "shop", 1, "--nexus-ca", cas), Site(tmp_path / "money", 1, "--nexus-ca", cas)
    cas.write_text("".join(site.first.way.ca.read_text() for site in (shop, money)))
    origin = f"https://127.0.0.1:{money.first.http}"
    key_file.write_text("expired\n")
    shop.first._command += ["--nexus-credentials", f"{origin}={key_file}"]
    money.first._command += ["--dynamic-config-value", f'callback.allowedAddresses=[{{"Pattern":"127.0.0.1:{shop.first.http}"}}]']
    with shop, money:
        of_shop, of_money = [await site.way("temporal-system:admin").connect() for site in (shop, money)]
        shop.first.command("auth", "enforce")
        money.first.command("auth", "enforce")
        url = origin + await create_endpoint(of_money, "billing")
        await create_endpoint(of_shop, "billing", url=url)
        writer, reader = money.key("shop", "default:write"), money.key("auditor", "default:read")
        async with billing.caller(of_shop), billing.handler(await money.way("default:write", "default:worker").connect()):
            answers = [await asyncio.to_thread(post, f"{url}/Billing/price", str(cas), key) for key in ("", "wrong", reader, writer)]
            assert answers == [(401, "UNAUTHENTICATED"), (401, "UNAUTHENTICATED"), (403, "UNAUTHORIZED"), (200, 6)]
            key_file.write_text(f"{writer}\n")
            handle = await purchase(of_shop, "billing", Bill("secured", 2))
            assert await asyncio.wait_for(handle.result(), 60) == "charged 6"
        assert writer not in (await handle.fetch_history()).to_json() + shop.first.log.read_text()


def test_client_certificate_and_credentials_go_to_endpoints_and_completion_routes_only(tmp_path: Path) -> None:
    site, token = Site(tmp_path / "site"), tmp_path / "token"
    own, ca = site.client("caller"), site.first.way.ca
    token.write_text("secret\n")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.load_cert_chain(site.first.certs / "node.crt", site.first.certs / "node.key")
    context.verify_mode = ssl.CERT_OPTIONAL

    def presented() -> tuple[bool, bool]:
        with context.wrap_socket(listener.accept()[0], server_side=True) as call:
            found = bool(call.getpeercert()), b"Bearer secret" in call.recv(65_536)
            call.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            while call.recv(65_536):
                pass
            return found

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        origin = f"https://127.0.0.1:{listener.getsockname()[1]}"
        flags = ["--nexus-ca", ca, "--nexus-cert", own, "--nexus-key", own.with_suffix(".key"), "--nexus-callback-credentials", f"{origin}={token}"]
        flags += ["--dynamic-config-value", 'callback.allowedAddresses=[{"Pattern":"127.0.0.1:*"}]']
        flags += ["--dynamic-config-value", f'component.nexusoperations.callback.endpoint.template="{origin}/nexus/callback"']
        with Server(*map(str, flags)) as server, wire_to(server) as w:
            for path, is_trusted in [("/nexus/callback", True), ("/api/v1/namespaces", False), ("/namespaces/a/nexus/callback", True)]:
                w.start(completion_callbacks=[{"nexus": {"url": origin + path}}])
                w.turn(commands.complete())
                assert presented() == (is_trusted, is_trusted), path
            w.call("CreateNexusEndpoint", spec={"name": "outside", "target": {"external": {"url": origin}}})
            w.start()
            w.turn(w.operation(endpoint="outside"))
            assert presented() == (True, False)
