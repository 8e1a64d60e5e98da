"""The cluster page says why shards were split."""

import subprocess

from chromium import Page
from support import Server, binary, free_port


def test_split_is_listed_with_its_reason(page: Page) -> None:
    port = free_port()
    with Server("--ui-port", str(port), headless=False) as server:
        assert "Splits and moves" not in page.go(f"http://127.0.0.1:{port}/cluster").text()
        subprocess.run([binary(), "cluster", "split-shard", "2", "--address", server.address], check=True, timeout=90)
        listed = page.go(f"http://127.0.0.1:{port}/cluster").text("#map table.list:not(.map)")
        assert "into shard 5" in listed and "operator" in listed
        # The server ends before the tab does.
        page.go("about:blank")
