"""What is built into the server, by cargo's own account: the licences that go with it, and a list of parts for whoever looks for known
vulnerabilities (CycloneDX)."""

import hashlib
import json
import re
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from binary import Binary
from release import DESCRIPTION, NAME, run

LICENCE = re.compile(r"^(licen[cs]e|copying|notice|copyright|unlicense)([.\-_].*)?$", re.IGNORECASE)
NOT_BUILT_IN = {"contrib", "docs", "examples", "fuzz", "java", "programs", "test", "tests", "third-party"}
"""Folders of C libraries that hold what is not compiled."""
NOT_CHOSEN = re.compile(r"GNU (AFFERO )?GENERAL PUBLIC LICENSE")
"""Some libraries come under the GPL or another licence; it is always the other one here."""
# The API is generated from its files, so its licence applies although none of its code is linked.
PROTO_PACKAGE = "temporalio-protos"
PROTO_FEATURE = "mainstay-api/proto-files"


@dataclass(frozen=True)
class Part:
    """A package that is linked into the binary."""

    id: str
    name: str
    version: str
    licence: str
    authors: tuple[str, ...]
    folder: Path
    has_c: bool
    is_ours: bool
    checksum: str
    uses: tuple[str, ...]

    @property
    def url(self) -> str:
        return f"pkg:cargo/{self.name}@{self.version}".replace("+", "%2B")

    def licences(self) -> Iterator[str]:
        """The texts in its folder; of C libraries also those further down."""
        paths = self.folder.rglob("*") if self.has_c else self.folder.iterdir()
        for path in sorted(paths):
            inside = path.relative_to(self.folder)
            if LICENCE.match(path.name) and NOT_BUILT_IN.isdisjoint(inside.parts) and path.is_file():
                text = path.read_text(errors="replace").strip().replace("\r\n", "\n")
                if path.suffix not in {".rs", ".h"} and not NOT_CHOSEN.search(text[:200]):
                    yield text


@dataclass(frozen=True)
class Dependencies:
    parts: dict[str, Part]

    @classmethod
    def read(cls, top: Path, target: str) -> Dependencies:
        asked = ["--locked", "--features", PROTO_FEATURE, "--filter-platform", target, "--format-version", "1"]
        answer = json.loads(run("cargo", "metadata", *asked, cwd=top))
        packages = {package["id"]: package for package in answer["packages"]}
        nodes = {node["id"]: node for node in answer["resolve"]["nodes"]}
        checksums = read_checksums((top / "Cargo.lock").read_text())
        (server,) = [package["id"] for package in packages.values() if package["name"] == NAME]
        linked = read_linked(top, target)
        parts: dict[str, Part] = {}
        todo = [server]
        while todo:
            package = packages[todo.pop()]
            if package["id"] in parts:
                continue
            uses = [dep for dep in nodes[package["id"]]["dependencies"] if (packages[dep]["name"], packages[dep]["version"]) in linked]
            uses += [dep for dep in nodes[package["id"]]["dependencies"] if packages[dep]["name"] == PROTO_PACKAGE]
            if package["name"] == PROTO_PACKAGE:
                uses = []
            parts[package["id"]] = part_of(package, uses, checksums)
            todo += uses
        return cls(dict(sorted(parts.items(), key=lambda pair: (pair[1].name, pair[1].version))))

    def notices(self) -> bytes:
        """Each text once, below the packages that it belongs to."""
        texts: dict[str, tuple[list[Part], str]] = {}
        without = []
        for part in self.parts.values():
            if part.is_ours:
                continue
            found = list(part.licences())
            for text in found:
                # Copies of a text differ in how their lines are broken.
                parts, _ = texts.setdefault(" ".join(text.split()).lower(), ([], text))
                if part not in parts:
                    parts.append(part)
            if not found:
                without.append(part)
        lines = [f"{NAME} is built with the packages below. Each licence is printed once, after the packages that it belongs to.", ""]
        if without:
            lines += ["These come without a text of their own, under the licences that they name:", ""]
            lines += [f"  {part.name} {part.version}: {part.licence}{by(part)}" for part in without]
        for parts, text in texts.values():
            lines += ["", "=" * 80, "", *(f"  {part.name} {part.version}{under(part)}" for part in parts), "", text]
        return ("\n".join(lines) + "\n").encode()

    def parts_list(self, binary: Binary) -> bytes:
        """The same as CycloneDX 1.5."""
        own = next(part for part in self.parts.values() if part.name == NAME)
        digest = hashlib.sha256(binary.path.read_bytes()).hexdigest()
        whole = component(own) | {"type": "application", "description": DESCRIPTION}
        document = {
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_OID, digest)}",
            "version": 1,
            "metadata": {"component": whole},
            "components": [component(part) for part in self.parts.values() if part is not own],
            "dependencies": [
                {"ref": part.url, "dependsOn": sorted(self.parts[used].url for used in part.uses)} for part in self.parts.values()
            ],
        }
        return json.dumps(document, indent=1).encode()


def by(part: Part) -> str:
    return f", by {', '.join(part.authors)}" if part.authors else ""


def under(part: Part) -> str:
    return f" ({part.licence})" if part.licence else ""


def component(part: Part) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "type": "library",
        "bom-ref": part.url,
        "name": part.name,
        "version": part.version,
        "purl": part.url,
        "licenses": [{"expression": part.licence} if part.licence else {"license": {"name": "a text of its own"}}],
    }
    if part.checksum:
        shown["hashes"] = [{"alg": "SHA-256", "content": part.checksum}]
    return shown


def part_of(package: dict[str, Any], uses: list[str], checksums: dict[tuple[str, str], str]) -> Part:
    name, version = package["name"], package["version"]
    return Part(
        id=package["id"],
        name=name,
        version=version,
        # An old way to write that there is a choice.
        licence=(package["license"] or "").replace("/", " OR "),
        authors=tuple(package["authors"]),
        folder=Path(package["manifest_path"]).parent,
        has_c=bool(package["links"]),
        is_ours=package["source"] is None,
        checksum=checksums.get((name, version), ""),
        uses=tuple(uses),
    )


def read_linked(top: Path, target: str) -> set[tuple[str, str]]:
    """Names and versions of what is in the binary: not what only builds or tests it, or writes code for the compiler. The other answer of
    cargo's, which has licences and folders, also tells of what features could switch on."""
    listing = run("cargo", "tree", "--locked", "-p", NAME, "--target", target, "-e", "normal,no-proc-macro", "--prefix", "none", cwd=top)
    lines = [line.split() for line in listing.splitlines() if line]
    return {(words[0], words[1].removeprefix("v")) for words in lines}


def read_checksums(lock: str) -> dict[tuple[str, str], str]:
    pattern = re.compile(r'name = "([^"]+)"\nversion = "([^"]+)"\nsource = "[^"]+"\nchecksum = "([0-9a-f]+)"')
    return {(name, version): checksum for name, version, checksum in pattern.findall(lock)}
