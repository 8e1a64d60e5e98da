"""What the buckets of all makers share: they keep objects, and fail on request."""

import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import ClassVar
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape

MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"
PAGE = 100


class Bucket:
    """Serves on 127.0.0.1 while the block runs."""

    place: ClassVar[str]
    """Where its archive is."""
    answers: ClassVar[type[Answers]]

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.objects: dict[str, bytes] = {}
        self.written: dict[str, float] = {}
        """When an object was written last."""
        self.lock = threading.Lock()
        self.is_away = False
        self.is_full_for = "nothing"
        """Objects with this in their names are not taken."""
        self.replaces = False
        self.loses = 0
        """So many objects are not kept, though the answer says so."""
        self.cold: set[str] = set()
        """The objects that a lifecycle rule has moved to a tier that cannot be read."""
        self.has_expired_key = False
        self.is_replica = False
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), type("Answers", (self.answers,), {"bucket": self}))
        if tls:
            self.server.socket = tls.wrap_socket(self.server.socket, server_side=True)
        self.address = f"{'https' if tls else 'http'}://127.0.0.1:{self.server.server_port}"
        self.thread = threading.Thread(target=self.server.serve_forever)

    def __enter__(self) -> Bucket:
        self.thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.server.shutdown()
        self.server.server_close()
        self.thread.join()

    def environment(self) -> dict[str, str]:
        """With this, a process finds it."""
        raise NotImplementedError

    def create(self, name: str, body: bytes, is_new: bool) -> bool:
        """Keeps an object. False: there is one, and it was to be a new one."""
        with self.lock:
            if name in self.objects and is_new and not self.replaces:
                return False
            if self.loses and "/log/" in name:
                self.loses -= 1
            else:
                self.objects[name] = body
                self.written[name] = time.monotonic()
        return True

    def page(self, prefix: str, after: str) -> tuple[list[tuple[str, int | None]], str]:
        """Names directly below a prefix with their sizes, which folders do not have; and after which name the next page begins, if there is one."""
        with self.lock:
            sizes = {name: len(body) for name, body in self.objects.items() if name.startswith(prefix)}
        first = {name: name[len(prefix):].partition("/") for name in sizes}
        found = sorted({prefix + folder + slash for folder, slash, _ in first.values()})
        rest = [(name, sizes.get(name)) for name in found if name > after]
        return rest[:PAGE], rest[PAGE - 1][0] if len(rest) > PAGE else ""


class Answers(BaseHTTPRequestHandler):
    """Answers one connection."""

    bucket: Bucket
    protocol_version = "HTTP/1.1"
    cold = 403, "InvalidObjectState"
    """The answer to the download of an object in a cold tier."""

    def log_message(self, *_: object) -> None:
        pass

    def refusal(self) -> tuple[int, str] | None:
        """What a real store would answer to a request that is not authorized as it should be."""
        raise NotImplementedError

    def answer(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def refuse(self, status: int, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    @property
    def query(self) -> dict[str, str]:
        return {name: values[0] for name, values in parse_qs(urlsplit(self.path).query).items()}

    def begins(self) -> tuple[str, bytes] | None:
        """The name of the object, and the body; none if the request was answered."""
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.bucket.is_away or (self.command == "PUT" and self.bucket.is_full_for in unquote(self.path)):
            self.refuse(503, "SlowDown")
        elif self.bucket.has_expired_key:
            self.refuse(400, "ExpiredToken")
        elif refusal := self.refusal():
            self.refuse(*refusal)
        else:
            return unquote(urlsplit(self.path).path).partition("/backups/")[2], body
        return None

    def do_HEAD(self) -> None:
        self.do_GET()

    def give(self, name: str) -> None:
        """Answers with an object."""
        with self.bucket.lock:
            body = self.bucket.objects.get(name)
        if body is None:
            return self.refuse(404, "NoSuchKey")
        if name in self.bucket.cold and self.command == "GET":
            return self.refuse(*self.cold)
        replication = {"x_amz_replication_status": "REPLICA"} if self.bucket.is_replica else {}
        self.answer(200, body, ETag='"1"', Last_Modified=MODIFIED, **replication)


class AnswersLikeS3(Answers):
    """Google's XML interface is nearly that of S3."""

    def refused(self, name: str) -> tuple[int, str] | None:
        """What a real store would answer to this change of an object."""

    def is_new(self) -> bool:
        """Whether an object is to be created, and not replaced."""
        raise NotImplementedError

    def do_PUT(self) -> None:
        if not (begun := self.begins()):
            return
        name, body = begun
        if refused := self.refused(name):
            self.refuse(*refused)
        elif self.bucket.create(name, body, self.is_new()):
            self.answer(200, ETag='"1"')
        else:
            self.refuse(412, "PreconditionFailed")

    def do_DELETE(self) -> None:
        if begun := self.begins():
            with self.bucket.lock:
                self.bucket.objects.pop(begun[0], None)
            self.answer(204)

    def do_GET(self) -> None:
        if not (begun := self.begins()):
            return
        if self.query.get("list-type") != "2":
            return self.give(begun[0])
        names, token = self.bucket.page(self.query.get("prefix", ""), self.query.get("continuation-token", ""))
        text = "".join(
            f"<CommonPrefixes><Prefix>{escape(name)}</Prefix></CommonPrefixes>" if size is None else
            f"<Contents><Key>{escape(name)}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>"
            for name, size in names)
        if token:
            text += f"<NextContinuationToken>{escape(token)}</NextContinuationToken>"
        self.answer(200, f'<?xml version="1.0"?><ListBucketResult>{text}</ListBucketResult>'.encode(), Content_Type="application/xml")
