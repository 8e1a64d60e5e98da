"""The data directory of a node that was killed: looked at, damaged in every way that disks and people have, and repaired."""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from conftest import a_worker
from support import Server, binary
from support.schedules import never_due
from temporalio.client import Client, Schedule, ScheduleActionStartWorkflow, WorkflowHistory
from temporalio.service import RPCError
from temporalio.worker import Replayer
from workflows import Greeting

ENDS_WITHIN_S = 60.0
NOBODY = 65534


@pytest.fixture(scope="module")
async def killed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What a server leaves that was started twice and then killed amid open, closed and scheduled work."""
    folder = tmp_path_factory.mktemp("killed")
    data = folder / "data"
    with Server(data_dir=data, log=folder / "log") as server:
        client = await Client.connect(server.address)
        async with a_worker(client, "greetings"):
            for number in range(3):
                assert await client.execute_workflow(Greeting.run, "Ada", id=f"closed-{number}", task_queue="greetings") == "Hello, Ada!"
        every = never_due(hours=1)
        action = ScheduleActionStartWorkflow("Greeting", "Ada", id="scheduled", task_queue="nobody")
        await client.create_schedule("hourly", Schedule(action=action, spec=every))
    server = Server(data_dir=data, log=folder / "log").start()
    client = await Client.connect(server.address)
    for number in range(5):
        await client.start_workflow("Greeting", "Ada", id=f"open-{number}", task_queue="nobody")
    server.kill()
    return data


@pytest.fixture
def data(killed: Path, tmp_path: Path) -> Path:
    """A copy to damage."""
    return Path(shutil.copytree(killed, tmp_path / "data", ignore=shutil.ignore_patterns("*.sock")))


def tool(*words: str | Path, program: str | Path | None = None, **options: int) -> subprocess.CompletedProcess:
    return subprocess.run([program or binary(), "data", *map(str, words)], capture_output=True, text=True, timeout=ENDS_WITHIN_S,
                          stdin=subprocess.DEVNULL, **options)


@pytest.fixture
def public(data: Path) -> Iterator[tuple[Path, Path]]:
    """Copies of the directory and of the program that every user can reach. Home directories are often closed, and each run of pytest
    that starts closes the folder above `tmp_path` again."""
    with tempfile.TemporaryDirectory(prefix="mainstay-public-") as name:
        folder = Path(name)
        copy = Path(shutil.copytree(data, folder / "data"))
        for path in folder, copy:
            path.chmod(0o755)
        yield copy, Path(shutil.copy(binary(), folder / "mainstay"))


def content(folder: Path) -> dict[str, bytes]:
    return {str(file.relative_to(folder)): file.read_bytes() for file in sorted(folder.rglob("*")) if file.is_file()}


def sizes(folder: Path) -> dict[str, int]:
    return {file: len(bytes_) for file, bytes_ in content(folder).items()}


def refusal(data: Path) -> str:
    """The one line that a server says that does not start."""
    command = [binary(), "server", "start", "--data-dir", str(data), "--listen", "127.0.0.1:0", "--log-level", "never"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=ENDS_WITHIN_S, stdin=subprocess.DEVNULL)
    assert ended.returncode == 1 and ended.stderr.count("\n") == 1, ended
    return ended.stderr


def newest(data: Path) -> Path:
    return max((data / "log").glob("*.log"))


def test_a_sound_directory_is_fine_and_stays_as_it_was(data: Path) -> None:
    before = content(data)
    checked = tool("check", data)
    assert checked.returncode == 0 and "nothing is wrong" in checked.stdout, checked
    told = json.loads(tool("check", data, "-o", "json").stdout)
    assert told["damage"] == told["remarks"] == []
    shown = json.loads(tool("show", data, "-o", "json").stdout)
    default = next(space for space in shown["namespaces"] if space["name"] == "default")
    assert default == {"name": "default", "open": 5, "closed": 3, "schedules": 1}
    assert len(shown["groups"]) == 5 and shown["largest"][0]["workflow"].startswith("closed-")
    assert "closed-0" in tool("show", data).stdout
    assert content(data) == before


async def test_a_history_from_the_disk_is_the_servers_and_can_be_replayed(data: Path) -> None:
    printed = tool("history", data, "closed-1")
    assert printed.returncode == 0, printed.stderr
    history = WorkflowHistory.from_json("closed-1", printed.stdout)
    await Replayer(workflows=[Greeting]).replay_workflow(history)
    opened = WorkflowHistory.from_json("open-4", tool("history", data, "open-4").stdout)
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        assert (await client.get_workflow_handle("closed-1").fetch_history()).events == history.events
        assert (await client.get_workflow_handle("open-4").fetch_history()).events == opened.events


def test_what_is_not_there_is_named(data: Path, tmp_path: Path) -> None:
    for words, sentence in [
        (("history", data, "nobody"), "namespace default has no workflow nobody"),
        (("history", data, "open-1", "-n", "other"), "there is no namespace other; there are: "),
        (("history", data, "open-1", "--run-id", "7"), "--run-id 7 is not a run id"),
        (("history", data, "open-1", "-r", "00000000-0000-4000-8000-000000000000"), "has no run 0000"),
        (("check", tmp_path / "none"), "does not exist"),
        (("show", tmp_path), "holds other files"),
        (("repair", data, "--accept-loss", "--yes"), "there is nothing to accept"),
        (("repair", data, "--rebuild-shard", "1", "--yes"), "nobody else has its shards"),
        (("repair", data, "--drop-workflow", "nobody", "--yes"), "has no workflow nobody"),
        (("repair", data, "--rebuild-lists"), "add --yes"),
    ]:
        said = tool(*words)
        assert said.returncode == 1 and sentence in said.stderr and said.stderr.count("\n") == 1, said


def test_a_directory_in_use_is_refused(data: Path) -> None:
    with Server(data_dir=data):
        for command in [["check", data], ["show", data], ["history", data, "open-1"], ["repair", data, "--rebuild-lists", "--yes"]]:
            said = tool(*command)
            assert said.returncode == 1 and "in use by a server that runs (process" in said.stderr and said.stderr.count("\n") == 1, said


def test_files_of_another_user_are_named(public: tuple[Path, Path]) -> None:
    data, program = public
    (data / "identity").chmod(0)
    said = tool("check", data, program=program, user=NOBODY) if os.geteuid() == 0 else tool("check", data)
    assert said.returncode != 0 and "this user may not" in said.stderr + said.stdout, said


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can look as somebody else")
def test_who_may_only_read_can_look(public: tuple[Path, Path]) -> None:
    data, program = public
    for path in data.rglob("*"):
        path.chmod(path.stat().st_mode | (0o055 if path.is_dir() else 0o044))
    checked = tool("check", data, program=program, user=NOBODY)
    assert checked.returncode == 0, checked
    assert tool("history", data, "closed-0", program=program, user=NOBODY).returncode == 0


def flip(file: Path) -> None:
    content = bytearray(file.read_bytes())
    content[len(content) // 3] ^= 0x10
    file.write_bytes(content)


def halve(file: Path) -> None:
    os.truncate(file, file.stat().st_size // 2)


def empty(file: Path) -> None:
    os.truncate(file, 0)


DAMAGES = [
    # What, how, and words of the server's refusal and of the check.
    ("identity", halve, "identity is damaged", "identity is damaged"),
    ("log/*.log", Path.unlink, "changes that were acknowledged are lost", "log is missing"),
    ("log/*.log", halve, "changes that were acknowledged are lost", "ends too early"),
    ("log/*.log", empty, "changes that were acknowledged are lost", "is empty"),
    ("log/*.log", flip, "is damaged at byte", "is damaged at byte"),
    ("log/*.sst", flip, None, "damage: "),
    ("log/*.sst", Path.unlink, "damaged", ".sst"),
    ("log/MANIFEST-*", flip, "", "MANIFEST"),
    ("log/CURRENT", Path.unlink, "CURRENT is missing", "CURRENT"),
    ("log", shutil.rmtree, "log is missing or empty", "log is missing or empty"),
    ("state/*.sst", flip, None, "damage: "),
    ("state/*.sst", halve, "", ".sst"),
    ("state/*.sst", Path.unlink, "", ".sst"),
    ("state/MANIFEST-*", halve, "", "state"),
    ("state", shutil.rmtree, "state is missing or empty", "state is missing or empty"),
]


@pytest.mark.parametrize(("part", "damage", "refused", "found"), DAMAGES, ids=lambda value: getattr(value, "__name__", None))
def test_each_damage_is_named_and_the_check_changes_nothing(
    data: Path, part: str, damage: Callable[[Path], None], refused: str | None, found: str
) -> None:
    damage(max(file for file in data.glob(part) if file.is_dir() or file.stat().st_size))
    before = content(data)
    checked = tool("check", data)
    assert checked.returncode == 2 and found in checked.stdout and "what to do:\n- " in checked.stdout, checked
    assert content(data) == before
    if refused is not None:
        assert refused in refusal(data)


def test_a_damaged_guard_is_a_remark(data: Path) -> None:
    halve(data / "stores")
    checked = tool("check", data)
    assert checked.returncode == 1 and "remark: the file `stores` is damaged" in checked.stdout, checked
    with Server(data_dir=data):
        pass
    assert tool("check", data).returncode == 0


async def test_an_old_copy_of_the_state_catches_up(data: Path, tmp_path: Path) -> None:
    with Server(data_dir=data):
        pass
    old = shutil.copytree(data / "state", tmp_path / "state")
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        await client.start_workflow("Greeting", "Ada", id="later", task_queue="nobody")
    shutil.rmtree(data / "state")
    shutil.copytree(old, data / "state")
    assert tool("check", data).returncode == 0
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        assert (await client.get_workflow_handle("later").describe()).id == "later"


def test_a_log_that_ends_before_the_state_is_named_without_the_guard(data: Path) -> None:
    """As in a directory of an earlier release."""
    old = shutil.copytree(data / "log", data.parent / "log")
    with Server(data_dir=data):
        pass
    shutil.rmtree(data / "log")
    shutil.copytree(old, data / "log")
    newest(data).unlink()
    (data / "stores").unlink()
    assert "is the log lost or an old copy?" in refusal(data)
    checked = tool("check", data)
    assert checked.returncode == 2 and "ends before its rows" in checked.stdout, checked
    assert tool("repair", data, "--accept-loss", "--yes").returncode == 0
    with Server(data_dir=data):
        pass


def test_another_nodes_log_is_refused(data: Path, tmp_path: Path) -> None:
    with Server(data_dir=tmp_path / "other"):
        pass
    shutil.rmtree(data / "log")
    shutil.copytree(tmp_path / "other" / "log", data / "log")
    assert "log are of another node or another time" in refusal(data)
    assert "log are of another node or another time" in tool("check", data).stdout


async def test_a_node_goes_on_without_the_end_of_its_log_when_told_to(data: Path) -> None:
    lost = newest(data)
    lost.unlink()
    said = refusal(data)
    assert lost.name in said and "changes that were acknowledged are lost" in said and "mainstay data check" in said
    planned = tool("repair", data, "--accept-loss", "--dry-run")
    assert planned.returncode == 0 and "Activities may run again" in planned.stdout and "nothing was changed" in planned.stdout, planned
    assert refusal(data) == said
    repaired = tool("repair", data, "--accept-loss", "--yes")
    assert repaired.returncode == 0, repaired
    assert tool("check", data).returncode == 0, tool("check", data)
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        assert await client.get_workflow_handle("closed-2").result() == "Hello, Ada!"
        with pytest.raises(RPCError):
            await client.get_workflow_handle("open-1").describe()
        async with a_worker(client, "greetings"):
            assert await client.execute_workflow(Greeting.run, "Bo", id="after", task_queue="greetings") == "Hello, Bo!"
    undo(data)
    assert refusal(data) == said


async def test_a_node_goes_on_with_what_is_before_the_damage_of_its_log(data: Path) -> None:
    garbled = newest(data)
    flip(garbled)
    planned = tool("repair", data, "--accept-loss", "--dry-run")
    assert planned.returncode == 0 and f"{garbled.name} is damaged at byte" in planned.stdout, planned
    repaired = tool("repair", data, "--accept-loss", "--yes")
    assert repaired.returncode == 0, repaired
    for _ in range(2):
        assert tool("check", data).returncode == 0, tool("check", data)
        with Server(data_dir=data) as server:
            client = await Client.connect(server.address)
            assert await client.get_workflow_handle("closed-2").result() == "Hello, Ada!"


async def test_a_node_goes_on_without_its_whole_log_when_told_to(data: Path) -> None:
    with Server(data_dir=data):
        pass  # a clean stop, after which the state has everything
    shutil.rmtree(data / "log")
    assert "log is missing or empty" in refusal(data)
    repaired = tool("repair", data, "--accept-loss", "--yes")
    assert repaired.returncode == 0, repaired
    for _ in range(2):
        with Server(data_dir=data) as server:
            client = await Client.connect(server.address)
            assert await client.get_workflow_handle("closed-2").result() == "Hello, Ada!"
            await client.get_workflow_handle("open-1").signal("more")
    assert tool("check", data).returncode == 0, tool("check", data)


@pytest.mark.parametrize(("answer", "status", "kept"), [("no", 1, 0), ("yes", 0, 1)])
def test_a_person_is_asked(data: Path, answer: str, status: int, kept: int) -> None:
    controller, terminal = os.openpty()
    try:
        os.write(controller, f"{answer}\n".encode())
        asked = subprocess.run([binary(), "data", "repair", str(data), "--drop-workflow", "open-1"], stdin=terminal, capture_output=True,
                               text=True, timeout=ENDS_WITHIN_S)
    finally:
        os.close(controller)
        os.close(terminal)
    assert asked.returncode == status and "Go on? Type yes:" in asked.stderr, asked
    assert "open-1. A parent that waits" in asked.stdout and len(list(data.glob("before-repair-*"))) == kept


def undo(data: Path) -> None:
    """As the repair says."""
    kept = next(data.glob("before-repair-*"))
    for part in ["log", "state", "stores"]:
        (shutil.rmtree if (data / part).is_dir() else Path.unlink)(data / part)
        shutil.move(kept / part, data / part)


async def test_lists_are_made_again_and_a_workflow_is_dropped(data: Path) -> None:
    for repair in [["--rebuild-lists"], ["--drop-workflow", "open-2"]]:
        repaired = tool("repair", data, *repair, "--yes")
        assert repaired.returncode == 0, repaired
        assert tool("check", data).returncode == 0, tool("check", data)
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        ids = [run.id async for run in client.list_workflows()]
        assert sorted(ids) == ["closed-0", "closed-1", "closed-2", "open-0", "open-1", "open-3", "open-4"]
        assert (await client.count_workflows("ExecutionStatus = 'Running'")).count == 4


def garble(data: Path, at: int) -> None:
    """Changes a byte of the state's largest file."""
    table = max(data.glob("state/*.sst"), key=lambda file: file.stat().st_size)
    content = bytearray(table.read_bytes())
    content[at] ^= 0x10
    table.write_bytes(content)


async def test_a_node_goes_on_without_what_a_bad_disk_has_garbled(tmp_path: Path) -> None:
    data, count = tmp_path / "sound", 300
    with Server(data_dir=data) as server:
        client = await Client.connect(server.address)
        await asyncio.gather(*(client.start_workflow("Greeting", "x" * 900, id=f"order {n}", task_queue="nobody") for n in range(count)))
    size = max(size for file, size in sizes(data).items() if file.endswith(".sst") and file.startswith("state"))
    repaired = set()
    for step in range(1, 61):
        at = size * 5 // 6 * (step * 23 % 61) // 61  # all over its rows, until both kinds of damage were met
        if repaired == {True, False}:
            break
        garbled = Path(shutil.copytree(data, tmp_path / "garbled"))
        garble(garbled, at)
        checked = tool("check", garbled)
        assert checked.returncode == 2, checked
        advice = [line for line in checked.stdout.splitlines() if line.startswith("- if there is no copy")]
        if advice:  # else it hit what all workflows need, and only a copy helps
            command = shlex.split(advice[-1].partition("mainstay data ")[2])
            dropped = command.count("--drop-workflow")
            done = tool(*command, "--yes")
            assert done.returncode == 0 and dropped < 20, done
            assert tool("check", garbled).returncode == 0, tool("check", garbled)
            with Server(data_dir=garbled) as server:
                client = await Client.connect(server.address)
                assert (await client.count_workflows()).count == count - dropped
            repaired.add("--rebuild-lists" in command)
        shutil.rmtree(garbled)
    assert repaired == {True, False}
