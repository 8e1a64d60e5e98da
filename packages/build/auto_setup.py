"""The image that replaces `temporalio/auto-setup`: the minimal image's libraries and server, with a shell, an entrypoint that reads that
image's variables, and stand-ins for `temporal` and `tctl`."""

import re
from pathlib import Path
from typing import Any

import image
from archive import Entry, folder, program
from release import NAME, Release

IMAGE = f"{NAME}-auto-setup"
HOME = "etc/temporal"
"""The working directory of the image that this one replaces. Applications mount files below it, and name them by relative paths."""
PACKAGES = ("bash", "busybox", "libtinfo6", "tini", "libc6", "base-files")
PROGRAMS = re.compile(r"(usr/)?bin/(bash|busybox|tini)")
KEPT = re.compile(rf"(lib(tinfo|resolv)\.so\.[\d.]+|share/doc/[^/]+/copyright|share/common-licenses/[^/]+|{image.STATUS}/[^/]+)$")
"""The libraries of those programs, and the licences. Debian's copyright files refer to the full texts in `common-licenses`."""
APPLETS = """
    [ awk basename cat chmod chown cp cut date df dirname du echo env expr false find grep gzip head hostname id kill ln ls mkdir mktemp mv nc
    netstat nslookup pidof printf ps pwd readlink rm sed seq sh sleep sort stat tail tar tee test timeout touch tr true uname uniq wc wget which
    whoami xargs
"""
"""The commands of BusyBox that get a name of their own."""
PORTS = {"api": 7233, "HTTP API": 7243}


def make(release: Release) -> Path:
    layers = {
        "Debian's packages": image.base(release),
        "Debian's shells": shells(release),
        f"{NAME} {release.version}": [*image.server(release), *scripts(release)],
    }
    return image.write(release, IMAGE, "auto-setup", layers, container(release))


def shells(release: Release) -> list[Entry]:
    """Bash, BusyBox and tini, unchanged. They are in `/bin` whether or not the system that builds them has merged that into `/usr`."""
    entries = []
    for entry in image.unpacked(release, PACKAGES):
        if entry.data and PROGRAMS.fullmatch(entry.path):
            entries.append(program(f"bin/{Path(entry.path).name}", entry.data))
        elif KEPT.search(entry.path):
            entries.append(entry)

    return [
        *entries,
        *(Entry(f"bin/{applet}", target="busybox") for applet in APPLETS.split()),
        Entry("usr/bin/env", target="../../bin/busybox"),
        # Compose files and pods may name the user of the image that this one replaces.
        Entry("etc/passwd", f"root:x:0:0:root:/root:/bin/sh\ntemporal:x:{image.USER}:{image.USER}::/tmp:/bin/sh\n".encode()),
        Entry("etc/group", f"root:x:0:\ntemporal:x:{image.USER}:\n".encode()),
    ]


def scripts(release: Release) -> list[Entry]:
    def source(name: str) -> bytes:
        return release.file(f"packages/auto-setup/{name}")

    return [
        program(f"{HOME}/entrypoint.sh", source("entrypoint.sh")),
        program("usr/local/bin/temporal", source("temporal.sh")),
        program("usr/local/bin/tctl", source("tctl.sh")),
        folder(f"{HOME}/config", owner=image.USER),
        folder(f"{HOME}/config/dynamicconfig", owner=image.USER),
        # That image has this file too, and DYNAMIC_CONFIG_FILE_PATH may name it without mounting one.
        Entry(f"{HOME}/config/dynamicconfig/docker.yaml", b"# The dynamic configuration, unless DYNAMIC_CONFIG_FILE_PATH names another file.\n"),
        Entry(f"usr/share/doc/{NAME}/OTHER-PROGRAMS", source("OTHER-PROGRAMS")),
    ]


def container(release: Release) -> dict[str, Any]:
    minimal = image.container(release)
    # That image has no health check, and this one also runs as a side container, without a server.
    del minimal["Healthcheck"]
    return minimal | {
        "WorkingDir": f"/{HOME}",
        "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", f"TEMPORAL_HOME=/{HOME}", f"MAINSTAY_DATA_DIR=/{image.DATA}"],
        "Entrypoint": [f"/{HOME}/entrypoint.sh"],
        "Cmd": ["autosetup"],
        "ExposedPorts": {f"{port}/tcp": {} for port in PORTS.values()},
        "Labels": minimal["Labels"] | {
            "org.opencontainers.image.title": IMAGE,
            "org.opencontainers.image.licenses": "Apache-2.0 AND GPL-2.0-only AND GPL-3.0-or-later AND LGPL-2.1-or-later AND MIT",
        },
    }
