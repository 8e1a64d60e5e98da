"""A bucket that speaks like Google Cloud Storage, as far as archives need it."""

import base64
import json
import subprocess
import time
from pathlib import Path

from buckets import AnswersLikeS3, Bucket

ACCOUNT = "backups@prod.iam.gserviceaccount.com"


def decode(part: str) -> bytes:
    return base64.urlsafe_b64decode(part + "=" * (-len(part) % 4))


class AnswersOfGoogle(AnswersLikeS3):
    bucket: Gcs

    def refusal(self) -> tuple[int, str] | None:
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        return None if scheme == "Bearer" and self.bucket.believes(token) else (401, "AuthenticationRequired")

    def refused(self, name: str) -> tuple[int, str] | None:
        """An object can be written once in a second, whatever the condition."""
        return (429, "SlowDown") if time.monotonic() - self.bucket.written.get(name, -1) < 1 else None

    def is_new(self) -> bool:
        return self.headers.get("x-goog-if-generation-match") == "0"


class Gcs(Bucket):
    """Knows the key of one service account, which `openssl` makes."""

    place, answers = "gs://backups/prod", AnswersOfGoogle

    def __init__(self, scratch: Path) -> None:
        super().__init__()
        self.key_file, self.public, self.signature = (scratch / name for name in ("account.json", "public.pem", "signature"))
        make = ["openssl", "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"]
        self.secret = subprocess.run(make, check=True, capture_output=True, text=True).stdout
        subprocess.run(["openssl", "pkey", "-pubout", "-out", self.public], check=True, input=self.secret, text=True)
        key = {"type": "service_account", "client_email": ACCOUNT, "private_key_id": "1", "private_key": self.secret}
        self.key_file.write_text(json.dumps(key))
        self.believed: set[str] = set()

    def environment(self) -> dict[str, str]:
        return {"GOOGLE_APPLICATION_CREDENTIALS": str(self.key_file), "STORAGE_EMULATOR_HOST": self.address}

    def believes(self, token: str) -> bool:
        """Whether the service account signed it."""
        with self.lock:
            if token not in self.believed and token.count(".") == 2:
                signed, _, signature = token.rpartition(".")
                self.signature.write_bytes(decode(signature))
                look = ["openssl", "dgst", "-sha256", "-verify", self.public, "-signature", self.signature]
                claims = json.loads(decode(signed.partition(".")[2]))
                if (claims["iss"] == ACCOUNT and claims["exp"] > time.time()
                        and subprocess.run(look, input=signed.encode(), capture_output=True).returncode == 0):
                    self.believed.add(token)
            return token in self.believed
