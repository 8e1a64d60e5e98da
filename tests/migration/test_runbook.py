"""The commands of docs/using/migrating.md move a namespace from Temporal's development server, and those of migrating-back.md move it back."""

import os
import re
import subprocess
from pathlib import Path

from by_hand import await_listed, decide, describe, events, is_open, refused, signal, start
from clusters import WITHIN_S
from plain_client import PlainClient
from support import Server, binary, until
from support.pages import Page
from temporals import add_keyword, register

ORDER = "order 17/ü"


def follow(page: Page, folder: Path, mainstay: Server) -> list[str]:
    """Aborts once on the way, and returns the phases that were printed."""
    # The abort is a page's last block, but possible only before its last step.
    *steps, abort = page
    script = "".join([*steps[:-2], abort, *steps])
    assert "example.com" not in script and mainstay.address in script

    ended = subprocess.run(["bash", "-euc", script], cwd=folder, env={"PATH": f"{folder}:{os.environ['PATH']}", "HOME": str(folder)},
                           input="yes\n", capture_output=True, text=True, timeout=WITHIN_S)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return re.findall(r"phase: (\w+)", ended.stdout)


def test_runbooks_move_a_namespace_in_and_back(tmp_path: Path, importer: Server, target: Server) -> None:
    old, new = register(importer, "shop"), PlainClient(target, "shop")
    add_keyword(old, importer, "Customer")
    customer = {"indexed_fields": {"Customer": {"metadata": {"encoding": b"json/plain"}, "data": b'"Ada"'}}}
    run_id = start(old, ORDER, search_attributes=customer)
    await_listed(old, 1)

    (tmp_path / "dynamic.yaml").write_text("limit.blobSize.error:\n  - value: 1000000\n")
    (tmp_path / "mainstay").symlink_to(Path(binary()).resolve())
    instead = {"temporal.example.com:7233": importer.address, "mainstay.example.com:7233": target.address, "--watch 70s": "--watch 1s"}

    with Page("migrating.md", instead=instead) as page:
        assert follow(page, tmp_path, target) == ["none", "copying", "aborted", "none", "copying", "open", "finished"]
    assert not is_open(old, ORDER) and describe(new, ORDER).workflow_execution_info.execution.run_id == run_id
    assert new.call("CountWorkflowExecutions", query="Customer = 'Ada'").count == 1
    decide(new, ORDER)
    signal(new, ORDER)

    # The way in was finished, so the page asks for another name.
    with Page("migrating-back.md", instead=instead | {"-n shop": "-n shop --to-namespace shop-2"}) as page:
        assert follow(page, tmp_path, target) == ["none", "copying", "aborted", "aborted", "copying", "open", "finished"]
    with refused("is held"):
        signal(new, ORDER)

    again = PlainClient(importer, "shop-2")
    assert describe(again, ORDER).workflow_execution_info.execution.run_id == run_id
    assert events(again, ORDER) == events(new, ORDER)
    until(lambda: again.call("CountWorkflowExecutions", query="Customer = 'Ada'").count == 1)
    decide(again, ORDER, complete_workflow_execution={})
