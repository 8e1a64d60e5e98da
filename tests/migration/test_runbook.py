"""The commands of docs/using/migrating.md move a namespace from Temporal's development server."""

import os
import re
import subprocess
from pathlib import Path

from by_hand import await_listed, decide, describe, is_open, start
from clusters import WITHIN_S
from plain_client import PlainClient
from support import Server, binary
from support.pages import Page


def test_runbook_aborts_and_then_moves_a_namespace(tmp_path: Path, source: Server, target: Server) -> None:
    old, new = PlainClient(source, "shop"), PlainClient(target, "shop")
    customer = {"indexed_fields": {"Customer": {"metadata": {"encoding": b"json/plain"}, "data": b'"Ada"'}}}
    run_id = start(old, "order 17/ü", search_attributes=customer)
    await_listed(old, 1)
    with Page("migrating.md") as page:
        *steps, abort = page
    # The abort is the page's last block, but possible only before the last step.
    script = "".join([*steps[:-2], abort, *steps]).replace("--watch 70s", "--watch 1s")
    script = script.replace("temporal.example.com:7233", source.address).replace("mainstay.example.com:7233", target.address)
    assert "example.com" not in script
    (tmp_path / "dynamic.yaml").write_text("limit.blobSize.error:\n  - value: 1000000\n")
    (tmp_path / "mainstay").symlink_to(Path(binary()).resolve())
    ended = subprocess.run(["bash", "-euc", script], cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)},
                           input="yes\n", capture_output=True, text=True, timeout=WITHIN_S)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert re.findall(r"phase: (\w+)", ended.stdout) == ["none", "copying", "aborted", "none", "copying", "open", "finished"]
    assert not is_open(old, "order 17/ü") and describe(new, "order 17/ü").workflow_execution_info.execution.run_id == run_id
    assert new.call("CountWorkflowExecutions", query="Customer = 'Ada'").count == 1
    decide(new, "order 17/ü", complete_workflow_execution={})
