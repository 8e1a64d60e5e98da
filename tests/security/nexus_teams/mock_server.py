"""An HTTP server on loopback that stands for another team's handler, or for the target of a callback."""

import json
import threading
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support import until

OPERATION_TOKEN = "token-of-the-mock"


@dataclass(frozen=True)
class Request:
    path: str
    """With its query."""
    headers: Message
    body: bytes
    """As many bytes as `Content-Length` announced."""


class MockServer(ThreadingHTTPServer):
    """Starts every operation as an asynchronous one, and accepts everything else. It records a request before it responds."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.origin = f"http://{self.address}"
        self.requests: list[Request] = []
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def paths(self) -> list[str]:
        return [request.path.partition("?")[0] for request in self.requests]

    def first_request(self) -> Request:
        return until(lambda: self.requests)[0]


class Handler(BaseHTTPRequestHandler):
    server: MockServer

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(Request(self.path, self.headers, body))

        if "Nexus-Operation-State" in self.headers:
            self.respond(200)
        elif self.path.partition("?")[0].endswith("/cancel"):
            self.respond(202)
        else:
            self.respond(201, json.dumps({"token": OPERATION_TOKEN, "state": "running"}).encode())

    def respond(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
