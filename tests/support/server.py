"""One real server process on 127.0.0.1.

It knows where cargo puts the binary, which flags start a quiet server, and how a process is ended and awaited by its own
pid. It knows no Temporal API: ready means that the port answers HTTP/2.
"""

import atexit
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import grpc

from .ports import free_port
from .waiting import WaitTimeoutError, until

READY_WITHIN_S = 30.0
"""Generous, since other suites share the machine. The SDKs' own limit of five seconds is tested through them, in `test_dev_server.py`."""

STOP_WITHIN_S = 10.0
"""How long a server may take to end after SIGTERM."""


KEEPS_CONNECTIONS = ["--dynamic-config-value", "frontend.keepAliveMaxConnectionAge=0"]
"""For a server that a whole session shares. After a GOAWAY the SDK fails the next call of `client.workflow_service`, which it does not retry."""


def binary(*profiles: str) -> str:
    """The server's binary: MAINSTAY_BIN, or cargo's build in the cache that `cargo xtask` uses.

    That is the debug build, or the first one of these profiles that was built.
    """
    chosen = os.environ.get("MAINSTAY_BIN")
    if not chosen:
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
        target = Path(os.environ.get("CARGO_TARGET_DIR") or cache / "mainstay" / "target")
        builds = [target / profile / "mainstay" for profile in profiles or ["debug"]]
        chosen = next(filter(Path.exists, builds), builds[-1])
    if not os.access(chosen, os.X_OK):
        raise SystemExit(f"no server binary at {chosen}: build it (`cargo xtask build`) or set MAINSTAY_BIN")
    return str(chosen)


class Server:
    """A `mainstay server start-dev` process; also a context manager that stops it.

    `data_dir` None keeps the state in memory or a directory of the server's own choice. `log` is a file that collects
    the output of all lives of this server; None passes it through to stderr.
    """

    # Variables for the process, beside those of the test.
    variables: tuple[tuple[str, str], ...] = ()

    def __init__(self, *flags: str, data_dir: str | Path | None = None, port: int | None = None,
                 log: str | Path | None = None, level: str = "warn", headless: bool = True):
        self.port = port or free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.log = log
        self.process: subprocess.Popen | None = None
        self._command = [binary(), "server", "start-dev", "--ip", "127.0.0.1", "--port", str(self.port),
                         "--log-level", level, *(["--headless"] if headless else []), *flags]
        if data_dir is not None:
            self._command += ["--db-filename", str(data_dir)]

    def spawn(self) -> None:
        """Starts the process and does not wait for it."""
        out = open(self.log, "ab") if self.log else sys.stderr.fileno()
        try:
            self.process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=os.environ | dict(self.variables))
        finally:
            if self.log:
                out.close()
        atexit.register(self.kill)

    def start(self, within_s: float = READY_WITHIN_S) -> "Server":
        """Starts the process and waits until it answers."""
        self.spawn()
        self.await_ready(within_s)
        return self

    def await_ready(self, within_s: float = READY_WITHIN_S) -> float:
        """Waits until the server answers; returns the seconds it took. Fails at once if the process ended."""
        began = time.monotonic()

        def answers() -> bool:
            if self.process.poll() is not None:
                raise RuntimeError(f"the server at {self.address} ended with {self.process.returncode} at its start{self._tail()}")
            self._connect()
            return True

        try:
            until(answers, within_s=within_s, ignoring=grpc.FutureTimeoutError, pause_max_s=0)
        except WaitTimeoutError:
            self.kill()
            raise RuntimeError(f"the server at {self.address} was not ready within {within_s} s{self._tail()}") from None
        return time.monotonic() - began

    def _connect(self) -> None:
        with grpc.insecure_channel(self.address, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            grpc.channel_ready_future(channel).result(timeout=0.2)

    def cpu_s(self) -> float:
        """The CPU time of the process so far. Unlike wall time, it does not depend on what else the machine does."""
        times = Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
        return sum(map(int, times)) / os.sysconf("SC_CLK_TCK")

    def peak_memory_mib(self) -> int:
        """The most resident memory that the process has had."""
        return self._counter("status", "VmHWM") >> 10

    def read_mib(self) -> float:
        """What the process has read from files, also from the page cache."""
        return self._counter("io", "rchar") / (1 << 20)

    def open_files(self) -> int:
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))

    def _counter(self, file: str, name: str) -> int:
        return int(Path(f"/proc/{self.process.pid}/{file}").read_text().split(f"{name}:")[1].split()[0])

    def kill(self) -> None:
        """SIGKILL, as a crash does it, and waits for the end."""
        atexit.unregister(self.kill)
        if self.process and self.process.poll() is None:
            self.process.kill()
            self.process.wait()

    def stop(self) -> int:
        """SIGTERM and a bounded wait; returns the exit status. A server that does not end in time is killed and an error."""
        atexit.unregister(self.kill)
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(STOP_WITHIN_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
                raise RuntimeError(f"the server did not end within {STOP_WITHIN_S} s of SIGTERM{self._tail()}") from None
        return self.process.returncode

    def __enter__(self) -> "Server":
        return self.start()

    def __exit__(self, kind, *_) -> None:
        if kind is None:
            self.stop()
        else:
            self.kill()

    def _tail(self) -> str:
        if not self.log or not Path(self.log).exists():
            return ""
        lines = Path(self.log).read_text(errors="replace").splitlines()[-20:]
        return "; its last lines:\n  " + "\n  ".join(lines)


class TimeSkippingServer(Server):
    """A `mainstay server start-test` process."""

    def __init__(self) -> None:
        super().__init__()
        self._command = [binary(), "server", "start-test", "--port", str(self.port)]
