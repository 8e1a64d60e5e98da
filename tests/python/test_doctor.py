"""`mainstay doctor` as an operator uses it: with a running server, with a stopped one, and for a bug report."""

import json
import subprocess
import tarfile
from pathlib import Path

from support import Server, binary, free_port
from temporalio.client import Client

PLANTED = "planted-payload"
PASSWORD = "planted-password"


def doctor(*words: object) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), "doctor", *map(str, words)], capture_output=True, text=True, timeout=60, env={"PATH": "/usr/bin:/bin"})


def about(*words: object) -> dict[str, str]:
    """The remarks, by what they are about."""
    ended = doctor(*words, "-o", "json")
    remarks = json.loads(ended.stdout)["remarks"]
    assert ended.returncode == (1 if remarks else 0), ended
    return {remark["about"]: remark["text"] for remark in remarks}


async def test_a_running_server_and_a_stopped_one(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with Server(data_dir=data, log=tmp_path / "log") as server:
        # The disk of a test machine may be anything.
        for way in [("--address", server.address), ("--data-dir", data)]:
            assert set(about(*way)) <= {"disk", "open files"}, way
        assert "at feature level" in doctor("--data-dir", data).stdout
    assert set(about("--data-dir", data)) <= {"disk", "open files"}
    assert "no server is listening" in about("--address", server.address)["server"]


def test_settings_and_a_directory_of_something_else(tmp_path: Path) -> None:
    data, settings = tmp_path / "data", tmp_path / "mainstay.toml"
    data.mkdir()
    (data / "temporal.db").write_text("x")
    with Server(log=tmp_path / "log") as server:
        settings.write_text(f"data-dir = '{data}'\nlisten = '{server.address}'\nhttp-prot = 1\n")
        remarks = about("--config", settings)
    assert "did you mean http.port?" in remarks["settings"]
    assert "temporal.db" in remarks["data"]


async def test_a_report_has_no_payloads_and_no_secrets(tmp_path: Path) -> None:
    settings, log, report = tmp_path / "mainstay.toml", tmp_path / "log", tmp_path / "report.tar.gz"
    settings.write_text(f"otlp-endpoint = 'http://me:{PASSWORD}@127.0.0.1:{free_port()}'\n")
    with Server("--config", str(settings), data_dir=tmp_path / "data", log=log, level="debug") as server:
        client = await Client.connect(server.address)
        workflow = await client.start_workflow("Nothing", PLANTED, id="w", task_queue="q", memo={"m": PLANTED})
        await workflow.signal("s", PLANTED)
        with log.open("a") as file:
            file.write("authorization: Bearer planted-token\n")
        ended = doctor("--data-dir", tmp_path / "data", "--bundle", report)
    assert "wrote" in ended.stderr, ended
    with tarfile.open(report) as archive:
        files = {member.name.split("/")[-1]: archive.extractfile(member).read().decode() for member in archive.getmembers()}
    assert set(files) == {"doctor.txt", "doctor.json", "versions.txt", "settings.txt", "status.json", "metrics.txt", "log.txt"}
    assert "me:" not in files["settings.txt"] and "otlp.endpoint" in files["settings.txt"]
    assert "mainstay_" in files["metrics.txt"] and "[removed]" in files["log.txt"]
    for name, text in files.items():
        assert "planted" not in text, name
