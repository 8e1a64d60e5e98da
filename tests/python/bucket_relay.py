"""An HTTP relay in front of an object store, which throttles, refuses, slows down and cuts off on request."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

CODES = {400: "InvalidRequest", 403: "AccessDenied", 503: "SlowDown"}
PIECE_BYTES = 4096


@dataclass
class Request:
    method: str
    path: str
    headers: Message


class Relay(ThreadingHTTPServer):
    """Passes the `Host` header on, so signatures stay valid."""

    def __init__(self, store_port: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.store_port = store_port
        self.address = f"http://127.0.0.1:{self.server_port}"
        self.refusal: Callable[[Request], int | None] = lambda _: None
        """The status with which a request is refused. It may block."""
        self.cut_after: int | None = None
        """The connection is closed after so many bytes of an object."""
        self.bytes_per_s: float | None = None
        """Of each response."""


class Handler(BaseHTTPRequestHandler):
    server: Relay
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        with suppress(ConnectionError):
            super().handle()

    def relay(self) -> None:
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if status := self.server.refusal(Request(self.command, unquote(self.path), self.headers)):
            return self.respond(status, {}, f"<Error><Code>{CODES[status]}</Code></Error>".encode())
        store = HTTPConnection("127.0.0.1", self.server.store_port, timeout=60)
        try:
            store.request(self.command, self.path, sent or None, {name.title(): value for name, value in self.headers.items()})
            response = store.getresponse()
            headers = {name.title(): value for name, value in response.getheaders() if name.title() not in ("Connection", "Transfer-Encoding")}
            body = response.read()
        finally:
            store.close()
        self.respond(response.status, headers, body)

    do_GET = do_HEAD = do_PUT = do_DELETE = relay

    def respond(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "HEAD":
            return
        if (cut := self.server.cut_after) and len(body) > cut:
            body, self.close_connection = body[:cut], True
        for start in range(0, len(body), PIECE_BYTES):
            piece = body[start:start + PIECE_BYTES]
            self.wfile.write(piece)
            if rate := self.server.bytes_per_s:
                time.sleep(len(piece) / rate)


@contextmanager
def relay_to(store_port: int) -> Iterator[Relay]:
    with Relay(store_port) as relay:
        thread = threading.Thread(target=relay.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield relay
        finally:
            relay.shutdown()
            thread.join()
