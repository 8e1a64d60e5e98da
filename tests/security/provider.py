"""An OpenID Connect provider and a forward proxy on loopback, which record their requests."""

import base64
import json
import select
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs

from tokens import Issuer, encode


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def serving[S: ThreadingHTTPServer](server: S) -> Iterator[S]:
    with server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class Provider(ThreadingHTTPServer):
    """The authorization code is the JSON of the ID token's claims, so a test can have any token issued."""

    def __init__(self, issuer: Issuer, folder: Path, certificate: Path | None = None) -> None:
        super().__init__(("127.0.0.1", 0), ProviderHandler)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate, certificate.with_suffix(".key"))
            self.socket = context.wrap_socket(self.socket, server_side=True)
        issuer.publish(folder / "keys.json")
        self.issuer, self.keys = issuer, json.loads((folder / "keys.json").read_text())
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}"
        self.userinfo: dict[str, object] | None = {}
        """None drops the connection."""
        self.agents: set[str | None] = set()

    def malform_keys(self) -> None:
        """Gives the modulus a sign byte, and the standard Base64 alphabet with padding."""
        key = self.keys["keys"][0]
        modulus = base64.urlsafe_b64decode(key["n"] + "==")
        assert encode(modulus) == key["n"]
        key["n"] = base64.b64encode(b"\0" + modulus).decode()


class ProviderHandler(Handler):
    server: Provider

    def do_GET(self) -> None:
        url = self.server.url
        if self.path == "/keys":
            self.answer(self.server.keys)
        elif self.path != "/userinfo":
            endpoints = {f"{name}_endpoint": f"{url}/{name}" for name in ("authorization", "token", "userinfo")}
            self.answer({"issuer": url, "jwks_uri": f"{url}/keys", **endpoints})
        elif self.server.userinfo is not None:
            self.answer({"sub": "ada", **self.server.userinfo})

    def do_POST(self) -> None:
        form = parse_qs(self.rfile.read(int(self.headers["content-length"])).decode())
        token = self.server.issuer.token("ada", iss=self.server.url, **json.loads(form["code"][0]))
        self.answer({"id_token": token, "access_token": "a"})

    def answer(self, document: object) -> None:
        self.server.agents.add(self.headers["user-agent"])
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Proxy(ThreadingHTTPServer):
    """Tunnels every CONNECT to one port on loopback."""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        self.port = port
        self.credentials: list[str | None] = []


class ProxyHandler(Handler):
    server: Proxy

    def do_CONNECT(self) -> None:
        self.server.credentials.append(self.headers["proxy-authorization"])
        with socket.create_connection(("127.0.0.1", self.server.port), timeout=20) as upstream, suppress(OSError):
            self.send_response(200)
            self.end_headers()
            other = {upstream: self.connection, self.connection: upstream}
            while (ready := select.select(list(other), [], [], 20)[0]) and (data := ready[0].recv(65_536)):
                other[ready[0]].sendall(data)
