"""A bucket that speaks like S3, as far as archives need it, and gives keys for the token of a role."""

import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

from buckets import AnswersLikeS3, Bucket


class AnswersOfS3(AnswersLikeS3):
    bucket: S3

    def refusal(self) -> tuple[int, str] | None:
        signed = f"Credential={self.bucket.key_id}/" in self.headers.get("Authorization", "")
        if not signed or self.headers.get("X-Amz-Security-Token", "") != self.bucket.session:
            return 403, "InvalidAccessKeyId"
        return None

    def is_new(self) -> bool:
        return self.headers.get("If-None-Match") == "*"

    def do_POST(self) -> None:
        """Gives a key for a token."""
        asked = self.query
        if asked.get("Action") != "AssumeRoleWithWebIdentity" or asked.get("WebIdentityToken") != self.bucket.identity:
            return self.refuse(400, "InvalidIdentityToken")
        ends = datetime.now(UTC) + timedelta(hours=1)
        key = {"AccessKeyId": self.bucket.key_id, "SecretAccessKey": self.bucket.secret, "SessionToken": self.bucket.session,
               "Expiration": f"{ends:%Y-%m-%dT%H:%M:%SZ}"}
        text = "".join(f"<{name}>{value}</{name}>" for name, value in key.items())
        for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            text = f"<{name}>{text}</{name}>"
        self.answer(200, text.encode())


class S3(Bucket):
    place, answers = "s3://backups/prod", AnswersOfS3
    key_id, secret, session, identity = "AKIDARCHIVE", "a-secret-that-nobody-may-log", "", ""

    def environment(self) -> dict[str, str]:
        return {"AWS_ACCESS_KEY_ID": self.key_id, "AWS_SECRET_ACCESS_KEY": self.secret, "AWS_ENDPOINT_URL": self.address}


class S3WithRole(S3):
    """Wants a key that somebody got for the token of a role, as Kubernetes gives it."""

    session, identity = "a-session", "a-token-of-kubernetes"

    def __init__(self, scratch: Path, certs: Path) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certs / "node.crt", certs / "node.key")
        super().__init__(tls)
        self.authority, self.token_file = certs / "ca.crt", scratch / "token"
        self.token_file.write_text(self.identity)

    def environment(self) -> dict[str, str]:
        return {"AWS_ROLE_ARN": "arn:aws:iam::1:role/backups", "AWS_WEB_IDENTITY_TOKEN_FILE": str(self.token_file),
                "AWS_ENDPOINT_URL": self.address, "SSL_CERT_FILE": str(self.authority)}
