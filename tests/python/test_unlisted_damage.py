"""A corrupt block that holds only what no list names."""

import json
import os
import re
from pathlib import Path

from plain_client import PlainClient
from support import Server
from test_backups import done, mainstay


def files_with_rows(data: Path) -> list[Path]:
    return [*data.glob("state/*.sst"), *data.glob("state/*.blob")]


def damage(data: Path, text: str) -> None:
    """Compression leaves most pieces of a random text as they are."""
    pieces = [text[at:at + 10].encode() for at in range(0, len(text), 10)]
    table, piece = next((table, piece) for piece in pieces for table in files_with_rows(data) if piece in table.read_bytes())
    table.write_bytes(table.read_bytes().replace(piece, bytes(len(piece))))


def test_repair_says_that_it_loses_damaged_settings_of_task_queues(tmp_path: Path) -> None:
    data, reasons = tmp_path / "data", [os.urandom(400).hex() for _ in range(90)]
    with Server(data_dir=data, log=tmp_path / "log") as server:
        client = PlainClient(server)
        client.start("kept")
        for number, reason in enumerate(reasons):
            client.call("UpdateTaskQueueConfig", task_queue=f"q{number:02}", task_queue_type="TASK_QUEUE_TYPE_ACTIVITY",
                        update_queue_rate_limit={"rate_limit": {"requests_per_second": 1}, "reason": reason})
        server.stop()
    damage(data, reasons[45])
    report = mainstay("data", "check", data).stdout
    repair = done(mainstay("data", "repair", data, "--rebuild-lists", "--yes"))
    for text in (report, repair):
        assert 'of task queues in the namespaces ["default"]' in " ".join(text.split()) and "nothing" not in text.lower(), text
    with Server(data_dir=data, log=tmp_path / "log") as server:
        assert PlainClient(server).history("kept")


def test_check_names_deleted_schedules_that_are_damaged(tmp_path: Path) -> None:
    data, inputs = tmp_path / "data", {f"s{number}": os.urandom(20_000).hex() for number in range(24)}
    with Server(data_dir=data, log=tmp_path / "log") as server:
        client = PlainClient(server)
        for name, text in inputs.items():
            workflow = {"workflow_id": name, "workflow_type": {"name": "Any"}, "task_queue": {"name": "q"}, "input": {"payloads": [{"data": text.encode()}]}}
            client.call("CreateSchedule", schedule_id=name, schedule={"spec": {}, "action": {"start_workflow": workflow}})
            client.call("DeleteSchedule", schedule_id=name)
        server.stop()
    sound = {table: table.read_bytes() for table in files_with_rows(data)}
    # The first schedule of a shard shares its block with rows that all need.
    for name in list(inputs)[:9]:
        damage(data, inputs[name])
        if named := re.findall(r"--drop-workflow (temporal\S+)", mainstay("data", "check", data).stdout):
            break
        for table, content in sound.items():
            table.write_bytes(content)
    assert f"temporal-sys-scheduler:{name}" in named
    done(mainstay("data", "repair", data, "--yes", *(f"--drop-workflow={each}" for each in named)))
    done(mainstay("data", "check", data))


def test_the_history_before_a_damaged_event_is_valid_json(tmp_path: Path) -> None:
    data, texts = tmp_path / "data", [os.urandom(40_000).hex() for _ in range(6)]
    inputs = [{"payloads": [{"data": text.encode()}]} for text in texts]
    with Server(data_dir=data, log=tmp_path / "log") as server:
        client = PlainClient(server)
        client.call("StartWorkflowExecution", workflow_id="order", workflow_type={"name": "Any"}, task_queue={"name": "q"}, input=inputs[0])
        for given in inputs[1:]:
            client.call("SignalWorkflowExecution", workflow_execution={"workflow_id": "order"}, signal_name="note", input=given)
        server.stop()
    whole = json.loads(done(mainstay("data", "history", data, "order")))["events"]

    # The second event is the first workflow task, so the third signal is the fifth event.
    for text, events_before in (texts[3], 4), (texts[0], 0):
        damage(data, text)
        printed = mainstay("data", "history", data, "order")
        assert printed.returncode != 0, printed.stderr
        assert json.loads(printed.stdout) == {"events": whole[:events_before], "namespace": "default"}, printed.stderr
