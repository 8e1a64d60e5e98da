"""A package for Debian and Ubuntu, with a service."""

from pathlib import Path

from archive import Entry, lay_out, program, zipped
from binary import dotted
from release import DESCRIPTION, NAME, Release, run

OURS = "packages/debian"
SCRIPTS = ("postinst", "prerm", "postrm")
SETTINGS = f"etc/{NAME}/{NAME}.toml"


def standby_unit(release: Release) -> bytes:
    """With the limits and the sandbox of the server's unit."""
    server = release.file(f"{OURS}/{NAME}.service")
    return release.file(f"{OURS}/{NAME}-standby.service") + server[server.index(b"LimitNOFILE="):]


def debian_version(version: str) -> str:
    """With a hyphen, dpkg would take `0.3.0-rc.1` for newer than `0.3.0`."""
    return version.replace("-", "~")


def control(release: Release, installed: int) -> str:
    return f"""\
Package: {NAME}
Version: {debian_version(release.version)}
Architecture: {release.machine.debian}
Maintainer: The Mainstay project <maintainers@mainstay.invalid>
Installed-Size: {installed // 1024}
Depends: libc6 (>= {dotted(release.needs.glibc)}), libstdc++6 (>= 12), libgcc-s1 (>= 3.3), adduser
Recommends: ca-certificates
Section: net
Priority: optional
Description: {DESCRIPTION}
 One program, no external database. It speaks Temporal's gRPC API, so SDKs,
 workers and tools made for Temporal work with it. The package has a service,
 {NAME}.service, which keeps its data in /var/lib/{NAME}.
"""


def make(release: Release) -> Path:
    doc = f"usr/share/doc/{NAME}"
    files = [
        program(f"usr/bin/{NAME}", release.stripped),
        Entry(f"usr/lib/systemd/system/{NAME}.service", release.file(f"{OURS}/{NAME}.service")),
        Entry(f"usr/lib/systemd/system/{NAME}-standby.service", standby_unit(release)),
        Entry(SETTINGS, release.file(f"{OURS}/{NAME}.toml")),
        Entry(f"{doc}/copyright", release.file(f"{OURS}/copyright")),
        Entry(f"{doc}/THIRD-PARTY-NOTICES.gz", zipped(release.notices, 9)),
        Entry(f"{doc}/sbom.cdx.json", release.parts_list),
        *(Entry(f"usr/share/{path}", data) for path, data in release.shared_files.items()),
    ]
    size = sum(len(file.data or b"") for file in files)
    about = [
        Entry("DEBIAN/control", control(release, size).encode()),
        Entry("DEBIAN/conffiles", f"/{SETTINGS}\n".encode()),
        *(program(f"DEBIAN/{script}", release.file(f"{OURS}/{script}")) for script in SCRIPTS),
    ]
    tree = release.scratch / "deb"
    lay_out([*files, *about], tree)
    # The name keeps the hyphen, since GitHub would turn a tilde into a dot. dpkg reads the version from the package itself.
    path = release.output / f"{NAME}_{release.version}_{release.machine.debian}.deb"
    packed = ["-Znone"] if release.quick else ["-Zxz"]
    run("dpkg-deb", "--root-owner-group", *packed, "--build", tree, path, SOURCE_DATE_EPOCH=str(release.time))
    return path
