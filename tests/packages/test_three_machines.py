"""Three machines with the package for Debian, its settings file and certificates, and nothing else: a cluster."""

import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from machine import WITHIN_S, Machine, Root
from network import Network
from support import server, until
from support.long_suite import in_turn
from work import RESULT

DATA = "/var/lib/mainstay/cluster"
SETTINGS = """
data-dir = "{data}"
listen = "0.0.0.0:7233"
certs-dir = "/etc/mainstay/certs"
node-name = "{name}"
peer-listen = "0.0.0.0:7333"
advertise = "{name}"
join = ["a:7333", "b:7333", "c:7333"]
bootstrap-expect = 3
"""


def certificates(folder: Path, names: list[str]) -> None:
    """As the manual says it."""
    for words in [["create-ca"], *(["create-node", name, "--host", name, "--to", f"{name}-certs"] for name in names)]:
        subprocess.run([server.binary(), "certs", *words], cwd=folder, check=True, stdout=subprocess.DEVNULL)


def set_up(machine: Machine, name: str, deb: Path, certs: Path) -> None:
    machine.run("dpkg", "--install", machine.copy_in(deb))
    subprocess.run(["cp", "-r", certs, machine.root.path / "etc/mainstay/certs"], check=True)
    machine.run("chown", "-R", "root:mainstay", "/etc/mainstay/certs")
    machine.run("chmod", "-R", "g+rX", "/etc/mainstay/certs")
    (machine.root.path / "etc/mainstay/mainstay.toml").write_text(SETTINGS.format(name=name, data=DATA))
    # Comes back before the others are there.
    machine.run("systemctl", "restart", "mainstay")


@in_turn(2, one_in=4)
def test_a_cluster_by_the_service_files_alone(clean: Path, tmp_path: Path, the: Callable[[str], Path]) -> None:
    names = ["a", "b", "c"]
    certificates(tmp_path, names)
    with Network(*names) as network, ExitStack() as stack:
        machines = {}
        for name in names:
            root = stack.enter_context(Root(clean, tmp_path / name))
            network.tell_names(root.path)
            machines[name] = stack.enter_context(Machine(root, name, network.space(name)))
            set_up(machines[name], name, the("*.deb"), tmp_path / f"{name}-certs")
        for name, machine in machines.items():
            until(lambda machine=machine: machine.run("mainstay", "health", "--data-dir", DATA, check=False), lambda seen: "serves" in seen,
                  what=f"{name} serves", within_s=WITHIN_S)
        key = machines["a"].run("sh", "-c", f"mainstay auth key create test --grant cluster:admin --ttl 1d --data-dir {DATA} 2>/dev/null")
        way = {"TEMPORAL_API_KEY": key.strip(), "TEMPORAL_TLS_SERVER_CA_CERT_PATH": str(tmp_path / "certs" / "ca.crt")}
        # The SDK runs beside node a, and asks another one.
        address = f"{network.addresses['b']}:7233"
        way["TEMPORAL_TLS_SERVER_NAME"] = "b"
        assert machines["a"].work(address, "begin", "order", **way) == ""
        machines["c"].shut_down()
        assert machines["a"].work(address, "end", "order", **way) == RESULT
        machines["c"].boot()
        until(lambda: machines["c"].run("mainstay", "health", "--data-dir", DATA, check=False), lambda seen: "serves" in seen,
              what="c serves again", within_s=WITHIN_S)
