"""The settings that the entrypoint of the image `mainstay-auto-setup` gives the server, if the user has a configuration file too."""

import os
import subprocess
from pathlib import Path

import pytest
from support import server

ENTRYPOINT = Path(__file__).resolve().parents[2] / "packages/auto-setup/entrypoint.sh"
# It takes the server's place, and prints the settings with which that would start.
SHOWING = '#!/bin/sh\nexec "$SERVER" config show\n'


def start(folder: Path, settings: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (folder / "mainstay.toml").write_text(settings)
    (folder / "mainstay").write_text(SHOWING)
    (folder / "mainstay").chmod(0o755)

    variables |= {"PATH": f"{folder}:{os.environ['PATH']}", "SERVER": str(server.binary()),
                  "MAINSTAY_CONFIG": str(folder / "mainstay.toml"), "MAINSTAY_DATA_DIR": str(folder / "data")}
    return subprocess.run(["bash", ENTRYPOINT, "autosetup"], env=variables, capture_output=True, text=True, check=False, timeout=60)


def test_the_file_wins_over_the_images_values(tmp_path: Path) -> None:
    settings = 'listen = "127.0.0.1:7000"\ndynamic-config-file = "own.yaml"\n[http]\nallowed-hosts = ["flow.example"]\n'
    ended = start(tmp_path, settings, DYNAMIC_CONFIG_FILE_PATH="temporal.yaml", FRONTEND_HTTP_PORT="7001")

    assert ended.returncode == 0, ended.stderr
    shown = {line.split("#")[0].strip() for line in ended.stdout.splitlines()}
    assert {'listen = "127.0.0.1:7000"', 'dynamic-config-file = "own.yaml"', 'http.allowed-hosts = ["flow.example"]', "http.port = 7001"} <= shown


@pytest.mark.parametrize(("settings", "variable"), [
    ('namespace = ["billing"]', "MAINSTAY_NAMESPACE"),
    ('namespace-data = ["team=payments"]', "MAINSTAY_NAMESPACE_DATA"),
    ('search-attribute = ["Customer=Keyword"]', "MAINSTAY_SEARCH_ATTRIBUTE"),
])
def test_a_list_of_the_file_is_not_dropped(tmp_path: Path, settings: str, variable: str) -> None:
    ended = start(tmp_path, settings)

    assert ended.returncode == 1
    assert f"move it to the variable {variable}," in ended.stderr
