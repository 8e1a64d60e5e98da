"""An HTTP server on 127.0.0.1 that stands for a webhook or an external Nexus endpoint, and records what it is sent."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

REJECT = "reject"
"""A request with this word in its path gets a status that ends the attempts."""
HANG_UP = "hang-up"
"""A request with this word in its path gets no response. HTTP clients tend to quote the URL in such an error."""
START = "start"
"""A request with this word in its path starts an asynchronous operation, which never ends."""


class Outside(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.origin = f"http://{self.address}"
        self.received: list[bytes] = []
        """The URL and the headers of each request."""


class Handler(BaseHTTPRequestHandler):
    server: Outside

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.received.append(f"{self.path}\n{self.headers}".encode())

        if HANG_UP in self.path:
            return
        if REJECT in self.path:
            self.respond(400, b'{"message":"rejected"}')
        elif START in self.path:
            self.respond(201, b'{"token":"started-outside","state":"running"}')
        else:
            self.respond(200, b"{}")

    def respond(self, status: int, body: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """The default writes a line to stderr for each request."""


@contextmanager
def outside() -> Iterator[Outside]:
    with Outside() as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
