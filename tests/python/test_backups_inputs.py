"""What people give to `backup`: directories that are not quite empty, local times, durations, and keys that an editor has saved."""

import shutil
import time
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from support import Server, until
from test_archive import status
from test_backups import done, mainstay, refused, start

KEY = "00112233445566778899aabbccddeeff" * 2
SPELLINGS = {
    "plain": f"{KEY}\n".encode(),
    "capitals": KEY.upper().encode(),
    "notepad": f"{KEY}\r\n".encode("utf-8-sig"),
    "powershell": f"\ufeff{KEY}\r\n".encode("utf-16-le"),
    "big-endian": f"\ufeff{KEY}\n".encode("utf-16-be"),
}
KEY_NAMES = {"plain": "fb54fd72", "notepad": "52f829ac", "powershell": "8c8b723b"}


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    scratch = tmp_path_factory.mktemp("source")
    with Server(data_dir=scratch / "data", log=scratch / "log") as server:
        start(server.address, "first")
        yield server


def archive(server: Server, place: Path, *flags: object) -> None:
    """Archives until there is a full copy."""
    done(mainstay("backup", "start", place, *flags, "--address", server.address))
    until(lambda: status(server.address)["spans"])
    done(mainstay("backup", "stop", "--address", server.address))


def test_what_file_systems_create_does_not_count(source: Server, tmp_path: Path) -> None:
    single, share = tmp_path / "single", tmp_path / "share"
    for place in single, share:
        for name in "lost+found", ".snapshot", "#recycle", "@eaDir":
            (place / name).mkdir(parents=True)
    done(mainstay("backup", "create", single, "--address", source.address))
    assert "is not empty" in refused(mainstay("backup", "create", single, "--address", source.address))
    archive(source, share)
    (next(share.glob("*/copies")) / ".DS_Store").write_text("of a file manager")
    for place in single, share:
        assert "is intact" in done(mainstay("backup", "verify", place))
    # For a moment after `backup stop`, the archiver would write the marker again.
    source.stop()
    try:
        (share / "mainstay-archive").unlink()
        done(mainstay("backup", "restore", share, "--data-dir", tmp_path / "new"))
    finally:
        source.start()


def test_a_time_in_the_future_is_refused(source: Server, tmp_path: Path) -> None:
    place, new = tmp_path / "archive", tmp_path / "new"
    place.mkdir()
    archive(source, place)
    restore = ("backup", "restore", place, "--data-dir", new, "--at")
    in_berlin = datetime.now(timezone(timedelta(hours=1)))
    for future in f"{in_berlin:%Y-%m-%dT%H:%M}", f"{in_berlin.year + 2}-01-01":
        told = refused(mainstay(*restore, future))
        assert "is in the future: it is now 2" in told and "time zone" in told and not new.exists(), told
    assert "the archive begins at" in refused(mainstay(*restore, "1h ago"))
    for past in f"{in_berlin:%Y-%m-%d %H:%M:%S.%f %z}", "now":
        assert "the archive's newest restore point" in done(mainstay(*restore, past))
        shutil.rmtree(new)


def test_a_key_is_the_same_however_its_file_was_saved(source: Server, tmp_path: Path) -> None:
    for name, content in {**SPELLINGS, "other": KEY.replace("0", "1").encode("utf-16")}.items():
        (tmp_path / name).write_bytes(content)
    # Each backup names the key that the bytes of its file are, as earlier releases do.
    for written, key_name in KEY_NAMES.items():
        backup = tmp_path / f"with-{written}"
        assert f"with the key {key_name}" in done(mainstay("backup", "create", backup, "--key-file", tmp_path / written, "--address", source.address))
        for read in SPELLINGS:
            done(mainstay("backup", "verify", backup, "--key-file", tmp_path / read))
        assert "and this is the key" in refused(mainstay("backup", "verify", backup, "--key-file", tmp_path / "other"))
    place = tmp_path / "archive"
    place.mkdir()
    for name in "plain", "powershell":
        archive(source, place, "--key-file", tmp_path / name)
    done(mainstay("backup", "restore", place, "--key-file", tmp_path / "notepad", "--data-dir", tmp_path / "new"))


def test_keep_takes_a_duration_as_well_as_a_count(source: Server, tmp_path: Path) -> None:
    create = ("backup", "create", "--into", tmp_path, "--address", source.address, "--keep")
    for keep, left in ("14d", 1), ("14d", 2), ("1s", 1):
        time.sleep(1.1 if any(tmp_path.iterdir()) else 0)  # They are named by the second.
        newest = Path(done(mainstay(*create, keep)).split(" has cluster")[0])
        assert len(list(tmp_path.iterdir())) == left and newest.exists()
    for wrong, sentence in ("0", "from 1 to"), ("0d", "greater than zero"), ("many", "neither a number of backups nor"):
        told = mainstay(*create, wrong)
        assert told.returncode == 2 and sentence in told.stderr, told.stderr
