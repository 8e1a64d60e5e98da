"""A network namespace for each node, and one for the router between them. None has a route to anything else.

The router drops packets silently, as a firewall or a broken link does: connections stay open, and nobody gets an error.
"""

import ctypes
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

PEER_PORT = 7333
CLONE_NEWNET = 0x40000000
DELAY_TABLE = "100"


def address(number: int) -> str:
    return f"10.78.{number}.2"


def needs(*programs: str) -> None:
    """Skips the test unless root runs it and has these programs."""
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("only root on Linux can make network namespaces and mount disks; `sudo -E` does")
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"there is no {', '.join(missing)} here; on Debian: apt-get install iproute2 util-linux e2fsprogs")


def ip(namespace: str, words: str) -> None:
    subprocess.run(["ip", "-n", namespace, *words.split()], check=True)


def inside(namespace: str) -> list[str]:
    """What to put before a command. Unlike `ip netns exec`, it copies no mounts, which would keep the disks of other tests busy."""
    return ["nsenter", f"--net=/run/netns/{namespace}"]


def enter(namespace: str) -> None:
    """Moves the calling thread, and no other, into a namespace."""
    with open(f"/run/netns/{namespace}") as file:
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")


class Network:
    """Nodes are numbered from 0. Each fault lasts for its `with` block."""

    def __init__(self, count: int) -> None:
        self._router = f"mainstay-{os.getpid()}-router"
        self.namespaces = [f"mainstay-{os.getpid()}-node-{number + 1}" for number in range(count)]

    @contextmanager
    def created(self) -> Iterator[Network]:
        needs("ip", "nsenter")
        with ExitStack() as stack:
            for namespace in (self._router, *self.namespaces):
                added = subprocess.run(["ip", "netns", "add", namespace], capture_output=True, text=True)
                if added.returncode:
                    pytest.skip(f"this machine lets nobody make a network namespace: {added.stderr.strip()}")
                stack.callback(subprocess.run, ["ip", "netns", "delete", namespace], check=True)
            # Delayed packets come back on another interface than their sender's, which reverse path filtering would drop.
            settings = "cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 > conf/all/rp_filter; echo 0 > conf/default/rp_filter"
            subprocess.run([*inside(self._router), "sh", "-ec", settings], check=True)
            for number, namespace in enumerate(self.namespaces):
                ip(self._router, f"link add to-{number} up type veth peer name eth0 netns {namespace}")
                ip(self._router, f"address add 10.78.{number}.1/24 dev to-{number}")
                ip(namespace, f"address add {address(number)}/24 dev eth0")
                ip(namespace, "link set eth0 up")
                ip(namespace, "link set lo up")
                ip(namespace, f"route add 10.78.0.0/16 via 10.78.{number}.1")
            yield self

    @contextmanager
    def lost_link(self, one: int, other: int) -> Iterator[None]:
        with self._rule(f"iif to-{one} to {address(other)} blackhole"), self._rule(f"iif to-{other} to {address(one)} blackhole"):
            yield

    @contextmanager
    def cut_off(self, *numbers: int) -> Iterator[None]:
        """Each of these nodes reaches no other, and no other reaches it."""
        with ExitStack() as stack:
            for number in numbers:
                stack.enter_context(self._rule(f"iif to-{number} blackhole"))
                stack.enter_context(self._rule(f"to {address(number)} blackhole"))
            yield

    @contextmanager
    def closed_inbound(self, number: int) -> Iterator[None]:
        """Nothing reaches the node's peer port. The connections that it opens itself work."""
        with self._rule(f"to {address(number)} ipproto tcp dport {PEER_PORT} blackhole"):
            yield

    @contextmanager
    def closed_outbound(self, number: int) -> Iterator[None]:
        """The node reaches no peer port. The connections that others open to it work."""
        with self._rule(f"iif to-{number} ipproto tcp dport {PEER_PORT} blackhole"):
            yield

    @contextmanager
    def flapping(self, number: int, every_s: float) -> Iterator[None]:
        """The connections that others have opened to the node's peer port are reset again and again."""
        needs("ss")
        command = [*inside(self.namespaces[number]), "ss", "--kill", "--tcp", "state", "established", f"sport = :{PEER_PORT}"]
        is_over = threading.Event()

        def reset() -> None:
            while not is_over.wait(every_s):
                subprocess.run(command, capture_output=True, check=True)

        if not subprocess.run([*command, "--no-header"], capture_output=True).stdout:
            pytest.skip("this kernel cannot close sockets for `ss --kill`")
        with ThreadPoolExecutor(1) as pool:
            resetting = pool.submit(reset)
            try:
                yield
            finally:
                is_over.set()
                resetting.result()

    @contextmanager
    def delayed(self, number: int, each_way_s: float) -> Iterator[None]:
        """Packets from and to the node go through `delay.py`, since many kernels are built without netem."""
        if not os.path.exists("/dev/net/tun"):
            pytest.skip("this machine has no /dev/net/tun")
        command = [*inside(self._router), sys.executable, Path(__file__).with_name("delay.py"), "delay", str(each_way_s)]
        with ExitStack() as stack:
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            assert process.stdout.readline(), "the TUN device was not made"
            ip(self._router, "link set delay up")
            ip(self._router, f"route add 10.78.0.0/16 dev delay table {DELAY_TABLE}")
            for other in set(range(len(self.namespaces))) - {number}:
                stack.enter_context(self._rule(f"iif to-{number} to {address(other)} lookup {DELAY_TABLE}"))
                stack.enter_context(self._rule(f"iif to-{other} to {address(number)} lookup {DELAY_TABLE}"))
            yield

    @contextmanager
    def _rule(self, rule: str) -> Iterator[None]:
        ip(self._router, f"rule add {rule}")
        try:
            yield
        finally:
            ip(self._router, f"rule delete {rule}")
