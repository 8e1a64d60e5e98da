"""A server that asks for credentials, and a login system for it. Both run on 127.0.0.1 and end with their context."""

import os
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support import Server, binary, free_port, succeeds, until
from temporalio.client import Client

HERE = Path(__file__).parent / "login_system"

RULES = """
[[rule]]
when = { claim = "groups", has = "crew" }
grant = ["default:write"]
"""


@contextmanager
def login_system(back: str) -> Iterator[str]:
    """Where people log in by their names alone, and then go `back`."""
    if not (HERE / "node_modules").exists():
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=HERE, check=True, stdout=subprocess.DEVNULL, timeout=300)
    port = free_port()
    process = subprocess.Popen(["node", "provider.mjs", str(port), back], cwd=HERE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def discover() -> None:
        assert process.poll() is None, "the login system ended"
        urllib.request.urlopen(f"http://127.0.0.1:{port}/.well-known/openid-configuration", timeout=2).close()

    try:
        until(discover, succeeds, ignoring=OSError)
        yield f"http://127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


class Guarded:
    """The server, seen by its operator and by those who have keys."""

    def __init__(self, server: Server, data: Path, ui: str) -> None:
        self.server, self.data, self.ui = server, data, ui

    def command(self, *words: str, fails: bool = False) -> str:
        """What a command prints that runs on the server's own machine."""
        clean = {name: value for name, value in os.environ.items() if not name.startswith(("TEMPORAL_", "MAINSTAY_"))}
        ended = subprocess.run([binary(), *words, "--data-dir", str(self.data)], env=clean, capture_output=True, text=True, timeout=60)
        assert fails or ended.returncode == 0, ended.stderr
        return ended.stdout.strip()

    def key(self, name: str, *grants: str) -> str:
        """A new API key."""
        return self.command("auth", "key", "create", name, *(word for grant in grants for word in ("--grant", grant)), "--no-expiry")

    async def client(self, key: str) -> Client:
        return await Client.connect(self.server.address, api_key=key, tls=False)


@contextmanager
def guarded(scratch: Path) -> Iterator[Guarded]:
    port = free_port()
    ui = f"http://127.0.0.1:{port}"
    (scratch / "rules.toml").write_text(RULES)
    (scratch / "secret").write_text("hush: hush\n")
    with login_system(f"{ui}/login/return") as issuer:
        flags = {"--ui-port": port, "--access-rules": scratch / "rules.toml", "--oidc-issuer": issuer, "--oidc-client-id": "mainstay",
                 "--oidc-client-secret-file": scratch / "secret"}
        words = [str(word) for pair in flags.items() for word in pair]
        with Server(*words, data_dir=scratch / "data", log=scratch / "log", headless=False) as server:
            site = Guarded(server, scratch / "data", ui)
            site.command("auth", "enforce")
            yield site
