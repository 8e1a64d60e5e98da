"""Runs the container of a rendered pod as a process, with the variables and files that a kubelet would give it."""

import datetime
import subprocess
from pathlib import Path

from chart import Object
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

Secrets = dict[str, dict[str, bytes]]
USAGES = {"server auth": ExtendedKeyUsageOID.SERVER_AUTH, "client auth": ExtendedKeyUsageOID.CLIENT_AUTH}


class Pod:
    def __init__(self, spec: Object, name: str, sources: Secrets, root: Path) -> None:
        """`sources` has the Secrets and ConfigMaps by name. Volumes appear below `root`."""
        (container,) = spec["containers"]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        mounts = tuple(mount["mountPath"] for mount in container["volumeMounts"])
        for mount in container["volumeMounts"]:
            folder = root / mount["mountPath"].lstrip("/")
            folder.mkdir(parents=True, exist_ok=True)
            for path, data in _files(volumes.get(mount["name"], {}), sources).items():
                (folder / path).unlink(missing_ok=True)
                (folder / path).write_bytes(data)
                (folder / path).chmod(0o440)

        def placed(text: str) -> str:
            flag, sign, value = text.replace("$(POD_NAME)", name).rpartition("=")
            return flag + sign + (f"{root}{value}" if value.startswith(mounts) else value)

        # The first two are the image's.
        variables = {"MAINSTAY_CONFIG": "/etc/mainstay/mainstay.toml", "MAINSTAY_DATA_DIR": "/data"}
        variables |= {variable["name"]: variable["value"] for variable in container["env"] if "value" in variable}
        self.variables = {key: placed(value) for key, value in variables.items()}
        self.words = [placed(word) for word in container["args"]]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """As `kubectl exec`."""
        return subprocess.run(command, env=self.variables, capture_output=True, text=True, timeout=120, check=False)


def _files(volume: Object, sources: Secrets) -> dict[str, bytes]:
    if "projected" in volume:
        return {path: data for part in volume["projected"]["sources"] for path, data in _files(part, sources).items()}
    source = volume.get("secret") or volume.get("configMap")
    if not source:
        return {}
    entries = sources[source.get("secretName") or source["name"]]
    return {item["path"]: entries[item["key"]] for item in source["items"]} if "items" in source else entries


def issued(objects: dict[str, Object]) -> Secrets:
    """The Secrets that the chart's Certificates ask cert-manager for."""
    secrets: Secrets = {}
    asked = [it["spec"] for it in objects.values() if it["kind"] == "Certificate"]
    for spec in sorted(asked, key=lambda spec: not spec.get("isCA")):
        issuer = objects[f"Issuer/{spec['issuerRef']['name']}"]["spec"]
        secrets[spec["secretName"]] = _issue(spec, secrets[issuer["ca"]["secretName"]] if "ca" in issuer else None)
    return secrets


def _issue(spec: Object, authority: dict[str, bytes] | None) -> dict[str, bytes]:
    pem, now = serialization.Encoding.PEM, datetime.datetime.now(datetime.UTC)
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, spec["commonName"])])
    issuer = x509.load_pem_x509_certificate(authority["tls.crt"]).subject if authority else subject
    end = now + datetime.timedelta(hours=int(spec["duration"].removesuffix("h")))
    made = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), now, end)
    made = made.add_extension(x509.BasicConstraints(spec.get("isCA", False), None), critical=True)
    if authority:
        names = [*map(x509.DNSName, spec.get("dnsNames", [])), *map(x509.UniformResourceIdentifier, spec.get("uris", []))]
        made = made.add_extension(x509.SubjectAlternativeName(names), critical=False)
        made = made.add_extension(x509.ExtendedKeyUsage([USAGES[usage] for usage in spec["usages"] if usage in USAGES]), critical=False)
    signer = serialization.load_pem_private_key(authority["tls.key"], None) if authority else key
    certificate = made.sign(signer, hashes.SHA256()).public_bytes(pem)
    private = key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
    return {"tls.crt": certificate, "tls.key": private, "ca.crt": authority["tls.crt"] if authority else certificate}
