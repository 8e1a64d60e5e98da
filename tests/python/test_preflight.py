"""`config preflight`, by which a service manager tells settings that cannot work from failures that pass."""

import socket
from pathlib import Path

import pytest
from support import Server, free_port
from test_settings import mainstay


def preflight(directory: Path, text: str, **variables: str) -> tuple[int, str]:
    (directory / "mainstay.toml").write_text(text)
    ended = mainstay(directory, "config", "preflight", "--config", "mainstay.toml", **variables)
    return ended.returncode, ended.stdout + ended.stderr


@pytest.mark.parametrize(("text", "words"), [
    ('data-dir = "new"\nshards = "many"', "shards cannot be"),
    ("", "--data-dir"),
    ('data-dir = "new"\nui-port = 7233\nlisten = "127.0.0.1:7233"', "--ui-port"),
    ('data-dir = "new"\nui-port = 8233\nui-codec-include-credentials = true', "needs --ui-codec-endpoint"),
    ('data-dir = "new"\ntls-cert = "/missing/server.pem"\ntls-key = "/missing/server.key"', "/missing/server."),
    ('data-dir = "new"\naccess-rules = "missing.toml"', "missing.toml"),
    ('data-dir = "new"\ndynamic-config-file = "missing.yaml"', "missing.yaml"),
    ('data-dir = "mainstay.toml"', "is a file"),
    ('data-dir = "."', "holds other files"),
])
def test_what_cannot_work_exits_with_2(tmp_path: Path, text: str, words: str) -> None:
    status, said = preflight(tmp_path, text)
    assert status == 2 and words in said, said
    started = mainstay(tmp_path, "server", "start", "--config", "mainstay.toml", *([] if "listen" in text else ["--listen", f"127.0.0.1:{free_port()}"]))
    assert started.returncode == (1 if text else 2) and words in started.stderr, "the start fails too, with the status that it always had"


def test_what_a_retry_may_cure_passes(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        text = f'data-dir = "new"\nlisten = "127.0.0.1:{taken.getsockname()[1]}"\nof-a-later-release = 1\naudit-log = "{tmp_path}/audit.log"'
        assert preflight(tmp_path, text) == (0, "")
    assert [path.name for path in tmp_path.iterdir()] == ["mainstay.toml"], "it writes nothing"
    assert preflight(tmp_path, 'data-dir = "new"\nlisten = "no such host:7233"') == (0, "")
    assert preflight(tmp_path, "", MAINSTAY_DATA_DIR="new") == (0, "")


def test_a_directory_in_use_passes_unless_it_is_of_another_node(tmp_path: Path) -> None:
    (tmp_path / "data" / ".zfs").mkdir(parents=True)
    with Server(data_dir=tmp_path / "data", log=tmp_path / "log"):
        assert preflight(tmp_path, 'data-dir = "data"') == (0, "")
        status, said = preflight(tmp_path, 'data-dir = "data"\nnode-name = "a"\npeer-listen = "127.0.0.1:7333"\njoin = ["127.0.0.1:7333"]')
        assert status == 2 and "single-node server" in said, said
