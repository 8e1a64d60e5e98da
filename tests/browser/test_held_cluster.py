"""A cluster that was restored from a backup does not look healthy until it is released."""

import subprocess
from pathlib import Path

from chromium import Page
from support import Server, binary, free_port


def mainstay(*words: str | Path) -> None:
    ended = subprocess.run([binary(), *map(str, words)], capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stderr


def test_a_hold_is_shown_until_the_release(page: Page, server: Server, tmp_path: Path) -> None:
    mainstay("backup", "create", tmp_path / "copy", "--address", server.address)
    mainstay("backup", "restore", tmp_path / "copy", "--data-dir", tmp_path / "data")
    port = free_port()
    with Server("--ui-port", str(port), data_dir=tmp_path / "data", log=tmp_path / "log", headless=False) as restored:
        for path in ("/namespaces/default/workflows", "/namespaces", "/cluster"):
            assert "is held" in page.go(f"http://127.0.0.1:{port}{path}").text("#held"), path
        assert page.text("table.map .st") == "held"
        mainstay("cluster", "release", "--missed", "skip", "--address", restored.address)
        page.until("document.querySelector('table.map .st').innerText === 'serves' && !document.querySelector('p.held')")
        page.go("about:blank")
