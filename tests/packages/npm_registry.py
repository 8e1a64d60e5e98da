"""An npm registry on loopback, with what `npm publish`, `npm install` and `npm ci` need of one."""

import base64
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Registry(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.published: dict[str, bytes] = {}
        """The description and the tarball of each package's last version, by their path."""


class Handler(BaseHTTPRequestHandler):
    server: Registry

    def do_PUT(self) -> None:
        package = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        for name, attachment in package.pop("_attachments").items():
            self.server.published[f"{self.path}/-/{name}"] = base64.b64decode(attachment["data"])
        self.server.published[self.path] = json.dumps(package).encode()
        self.answer(HTTPStatus.CREATED, b"{}")

    def do_GET(self) -> None:
        if self.path in self.server.published:
            self.answer(HTTPStatus.OK, self.server.published[self.path])
        else:
            self.answer(HTTPStatus.NOT_FOUND, b"{}")

    def answer(self, status: HTTPStatus, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def serving() -> Iterator[Registry]:
    with Registry() as registry:
        threading.Thread(target=registry.serve_forever, daemon=True).start()
        try:
            yield registry
        finally:
            registry.shutdown()
