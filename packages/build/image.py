"""An image for containers, made without a daemon: some of Debian's packages below the server, as a tar archive that `docker load` and
`podman load` take (OCI layout, with the list that older Docker reads)."""

import hashlib
import json
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from archive import Entry, folder, program, read_folder, tar, zipped
from binary import is_cross
from release import DESCRIPTION, NAME, Release, Trouble, run

BASE = ("libc6", "libgcc-s1", "libstdc++6", "ca-certificates")
KEPT = re.compile(r"(ld-linux[^/]*\.so\.\d|lib(c|m|gcc_s|stdc\+\+)\.so\.[\d.]+|share/doc/[^/]+/copyright)$")
"""What the server uses of them, a third."""
STATUS = "var/lib/dpkg/status.d"
"""Has the description of each package. Programs that look for known vulnerabilities read it."""
USER = 1000
DATA = "data"
SETTINGS = f"etc/{NAME}/{NAME}.toml"
FOR_START_DEV = ("MAINSTAY_IP=0.0.0.0", f"MAINSTAY_DB_FILENAME=/{DATA}")
"""It has names of its own. With the same directory, `mainstay health` and other commands in the container find either server."""
PORTS = {"api": 7233, "web interface": 8233, "metrics": 9233}
Layers = dict[str, list[Entry]]
"""The files of each layer, by what the image's history calls it."""


def make(release: Release) -> Path:
    settings_file = Entry(SETTINGS, release.file(f"packages/image/{NAME}.toml"))
    layers = {"Debian's packages": base(release), f"{NAME} {release.version}": [*server(release), settings_file]}
    return write(release, NAME, "image", layers, container(release))


def write(release: Release, name: str, suffix: str, layers: Layers, defaults: dict[str, Any]) -> Path:
    """Writes the archive of the image `name`, whose file name ends with `suffix`. `defaults` says how its containers start."""
    tars = [tar(layer, release.time) for layer in layers.values()]
    blobs = {name_of(packed): packed for packed in (zipped(data, release.level) for data in tars)}
    media = "application/vnd.oci.image"
    described = [{"mediaType": f"{media}.layer.v1.tar+gzip", **about} for about in map(describe, blobs.values())]
    config = encode({
        "architecture": release.machine.image,
        "os": "linux",
        "created": datetime.fromtimestamp(release.time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "config": defaults,
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{name_of(data)}" for data in tars]},
        "history": [{"created_by": origin} for origin in layers],
    })
    manifest = encode({
        "schemaVersion": 2,
        "mediaType": f"{media}.manifest.v1+json",
        "config": {"mediaType": f"{media}.config.v1+json", **describe(config)},
        "layers": described,
    })
    tags = [release.version, "latest"]
    index = {"schemaVersion": 2, "manifests": [
        {"mediaType": f"{media}.manifest.v1+json", **describe(manifest), "annotations": {
            "io.containerd.image.name": f"docker.io/library/{name}:{tag}",
            "org.opencontainers.image.ref.name": tag,
        }} for tag in tags
    ]}
    older = [{"Config": blob(config), "RepoTags": [f"{name}:{tag}" for tag in tags], "Layers": [blob(data) for data in blobs.values()]}]
    files = [
        Entry("oci-layout", encode({"imageLayoutVersion": "1.0.0"})),
        Entry("index.json", encode(index)),
        Entry("manifest.json", encode(older)),
        *(Entry(blob(data), data) for data in (config, manifest, *blobs.values())),
    ]
    path = release.output / f"{NAME}-{release.version}-{release.machine.linux}-{suffix}.tar"
    path.write_bytes(tar(files, release.time))
    return path


def base(release: Release) -> list[Entry]:
    """The libraries that the server needs, and the authorities that it believes when it calls others."""
    files = unpacked(release, BASE)
    # The licence of both libraries of GCC's is in a package of its own.
    (libgcc,) = (entry.data or b"" for entry in files if entry.path == f"{STATUS}/libgcc-s1")
    files += unpacked(release, sorted(set(re.findall(r"gcc-\d+-base", libgcc.decode()))))

    authorities = [entry.data or b"" for entry in files if entry.path.endswith(".crt")]
    return [
        *(entry for entry in files if KEPT.search(entry.path) or entry.path.startswith(f"{STATUS}/")),
        Entry("etc/ssl/certs/ca-certificates.crt", b"".join(sorted(authorities))),
        Entry("etc/os-release", Path("/etc/os-release").read_bytes()),
        Entry("etc/nsswitch.conf", b"hosts: files dns\n"),
        Entry("etc/passwd", f"root:x:0:0:root:/root:/\n{NAME}:x:{USER}:{USER}::/{DATA}:/\n".encode()),
        Entry("etc/group", f"root:x:0:\n{NAME}:x:{USER}:\n".encode()),
        folder("tmp", 0o1777),
    ]


def unpacked(release: Release, names: Iterable[str]) -> list[Entry]:
    """All files of these Debian packages, and their descriptions below `STATUS`. A package is downloaded once for all images."""
    files = []
    for name in names:
        place = release.scratch / "packages" / name
        if not place.exists():
            place.mkdir(parents=True)
            download(release, [name], place)
            run("dpkg-deb", "-x", *place.glob("*.deb"), place / "tree")

        (package,) = place.glob("*.deb")
        files.append(Entry(f"{STATUS}/{name}", run("dpkg-deb", "-f", package).encode()))
        files += read_folder(place / "tree")
    return files


def download(release: Release, names: Iterable[str], to: Path) -> None:
    options = []
    try:
        if is_cross(release.machine):
            # Lists of its own, so that the system's stay as they are.
            state = release.scratch / "apt"
            settings = [f"APT::Architecture={release.machine.debian}", "Dir::State::status=/dev/null", f"Dir::State::Lists={state}", f"Dir::Cache={state}"]
            options = [f"--option={setting}" for setting in settings]
            if not state.exists():
                (state / "partial").mkdir(parents=True)
                run("apt-get", *options, "update")
        run("apt-get", *options, "download", *(f"{name}:{release.machine.debian}" for name in names), cwd=to)
    except Trouble as trouble:
        raise Trouble(f"{trouble} (the image begins with Debian's packages; `apt-get update` may help)") from None


def server(release: Release) -> list[Entry]:
    return [
        program(f"usr/bin/{NAME}", release.stripped),
        Entry(f"usr/share/doc/{NAME}/LICENSE", release.file("LICENSE")),
        Entry(f"usr/share/doc/{NAME}/THIRD-PARTY-NOTICES", release.notices),
        Entry(f"usr/share/doc/{NAME}/sbom.cdx.json", release.parts_list),
        folder(DATA, 0o700, USER),
    ]


def container(release: Release) -> dict[str, Any]:
    """How a container is started if nobody says more."""
    second = 10**9
    return {
        "User": f"{USER}:{USER}",
        "WorkingDir": f"/{DATA}",
        "Env": ["PATH=/usr/bin", f"MAINSTAY_CONFIG=/{SETTINGS}", f"MAINSTAY_DATA_DIR=/{DATA}", *FOR_START_DEV],
        "Entrypoint": [f"/usr/bin/{NAME}"],
        "Cmd": ["server", "start"],
        "ExposedPorts": {f"{port}/tcp": {} for port in PORTS.values()},
        "Volumes": {f"/{DATA}": {}},
        # Docker's own; others pass it over.
        "Healthcheck": {"Test": ["CMD", f"/usr/bin/{NAME}", "health"], "Interval": 10 * second, "Timeout": 6 * second,
                        "StartPeriod": 60 * second, "Retries": 3},
        "Labels": {
            "org.opencontainers.image.title": NAME,
            "org.opencontainers.image.description": DESCRIPTION,
            "org.opencontainers.image.version": release.version,
            "org.opencontainers.image.licenses": "Apache-2.0",
        },
    }


def encode(value: object) -> bytes:
    return json.dumps(value, indent=1).encode()


def name_of(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def blob(data: bytes) -> str:
    return f"blobs/sha256/{name_of(data)}"


def describe(data: bytes) -> dict[str, str | int]:
    return {"digest": f"sha256:{name_of(data)}", "size": len(data)}
