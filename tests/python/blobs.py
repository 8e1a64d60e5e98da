"""A container that speaks like Azure Blob Storage, as far as archives need it. Its address is that of an emulator."""

import re
from urllib.parse import quote, unquote
from xml.sax.saxutils import escape

from buckets import MODIFIED, Answers, Bucket


class AnswersOfAzure(Answers):
    bucket: Blobs
    cold = 409, "BlobArchived"

    def refusal(self) -> tuple[int, str] | None:
        if self.bucket.signature:
            is_signed = self.query.get("sig") == self.bucket.signature
        else:
            is_signed = self.headers.get("Authorization", "").startswith(f"SharedKey {self.bucket.account}:")
        return None if is_signed and self.headers.get("x-ms-version") else (403, "AuthenticationFailed")

    def do_PUT(self) -> None:
        if not (begun := self.begins()):
            return
        if self.headers.get("x-ms-blob-type") != "BlockBlob":
            self.refuse(400, "MissingRequiredHeader")
        elif self.bucket.create(*begun, self.headers.get("If-None-Match") == "*"):
            self.answer(201, ETag='"1"')
        else:
            self.refuse(409, "BlobAlreadyExists")

    def do_POST(self) -> None:
        """Removes several objects."""
        if not (begun := self.begins()):
            return
        if self.query.get("comp") != "batch":
            return self.refuse(400, "UnsupportedHttpVerb")
        parts = re.findall(r"Content-ID: (\d+)\r\n.*?DELETE \S*?/backups/([^ ?]+)", begun[1].decode(), re.S)
        text = ""
        with self.bucket.lock:
            for number, name in parts:
                status = "404 Not Found" if self.bucket.objects.pop(unquote(name), None) is None else "202 Accepted"
                text += f"--b\r\nContent-Type: application/http\r\nContent-ID: {number}\r\n\r\nHTTP/1.1 {status}\r\n\r\n\r\n"
        self.answer(202, (text + "--b--\r\n").encode(), Content_Type="multipart/mixed; boundary=b")

    def do_GET(self) -> None:
        if not (begun := self.begins()):
            return
        if self.query.get("comp") != "list":
            return self.give(begun[0])
        names, marker = self.bucket.page(self.query.get("prefix", ""), self.query.get("marker", ""))
        text = "".join(
            f"<BlobPrefix><Name>{escape(name)}</Name></BlobPrefix>" if size is None else
            f"<Blob><Name>{escape(name)}</Name><Properties><Last-Modified>{MODIFIED}</Last-Modified><Etag>1</Etag>"
            f"<Content-Length>{size}</Content-Length><Content-Type>application/octet-stream</Content-Type></Properties></Blob>"
            for name, size in names)
        text = f"<EnumerationResults><Blobs>{text}</Blobs><NextMarker>{escape(marker)}</NextMarker></EnumerationResults>"
        self.answer(200, f'<?xml version="1.0" encoding="utf-8"?>{text}'.encode(), Content_Type="application/xml")


class Blobs(Bucket):
    """Wants the key of the account, or a signature if it has one."""

    place, answers = "az://backups/prod", AnswersOfAzure
    account, secret = "archives", "YS1zZWNyZXQtdGhhdC1ub2JvZHktbWF5LWxvZw=="

    def __init__(self, signature: str = "") -> None:
        super().__init__()
        self.signature = signature

    def environment(self) -> dict[str, str]:
        credentials = {"AZURE_STORAGE_KEY": self.secret}
        if self.signature:
            credentials = {"AZURE_STORAGE_SAS_TOKEN": f"sv=2023-11-03&sp=rcwdl&sig={quote(self.signature, safe='')}"}
        return {"AZURE_STORAGE_ACCOUNT": self.account, "AZURE_STORAGE_SERVICE_ENDPOINT": f"{self.address}/{self.account}", **credentials}
