"""Certificates that the real `openssl` makes, as other people's CAs do."""

import shutil
import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

DAY, HOUR = timedelta(days=1), timedelta(hours=1)
NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
CA = "basicConstraints = critical,CA:TRUE\nkeyUsage = keyCertSign"
LOCAL = "DNS:localhost,IP:127.0.0.1"


def openssl(*words: object) -> None:
    if not shutil.which("openssl"):
        pytest.skip("there is no `openssl` here")
    ended = subprocess.run(["openssl", *map(str, words)], capture_output=True, text=True, timeout=60, stdin=subprocess.DEVNULL)
    assert ended.returncode == 0, ended


def for_hosts(names: str) -> str:
    """The extensions of a certificate that both ends of a connection can use."""
    return f"subjectAltName = {names}\nextendedKeyUsage = serverAuth,clientAuth"


@dataclass(frozen=True)
class Issued:
    certificate: Path
    intermediates: tuple[Path, ...] = ()

    @property
    def key(self) -> Path:
        return self.certificate.with_suffix(".key")

    def sign(self, name: str, extensions: str, begins: timedelta = -HOUR, ends: timedelta = 365 * DAY) -> Issued:
        """A certificate of this CA, whose times count from now."""
        folder, now = self.certificate.parent, datetime.now(UTC)
        made, request, config, index = (folder / f"{name}.{ending}" for ending in ("crt", "csr", "cnf", "txt"))
        index.touch()
        config.write_text(
            f"[ca]\ndefault_ca = it\n[it]\ndatabase = {index}\nrand_serial = yes\nnew_certs_dir = {folder}\ndefault_md = sha256\n"
            f"policy = any\n[any]\ncommonName = supplied\n[more]\n{extensions}\n"
        )
        openssl("req", "-new", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", made.with_suffix(".key"), "-out", request)
        dates = ["-startdate", f"{now + begins:%Y%m%d%H%M%SZ}", "-enddate", f"{now + ends:%Y%m%d%H%M%SZ}"]
        signer = ["-cert", self.certificate, "-keyfile", self.key]
        openssl("ca", "-batch", "-notext", "-config", config, "-extensions", "more", *dates, *signer, "-in", request, "-out", made)
        is_root = self.certificate.stem == "root"
        return Issued(made, () if is_root else (self.certificate, *self.intermediates))

    def install(self, folder: Path, name: str) -> None:
        """As NAME.crt, with its intermediates, and NAME.key."""
        (folder / f"{name}.crt").write_text("".join(path.read_text() for path in (self.certificate, *self.intermediates)))
        shutil.copy(self.key, folder / f"{name}.key")


def self_signed(certificate: Path, *words: str) -> Issued:
    certificate.parent.mkdir(exist_ok=True)
    made = Issued(certificate)
    openssl("req", "-x509", *NEW_KEY, "-days", 3650, "-subj", f"/CN={certificate.stem}", "-keyout", made.key, "-out", certificate, *words)
    return made


def root(folder: Path) -> Issued:
    return self_signed(folder / "root.crt", "-addext", "keyUsage=keyCertSign")
