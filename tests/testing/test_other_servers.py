"""Tests that use a server without faults never pass, and each SDK finds Mainstay where it looks for its server."""

import os
import platform
import shutil
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from programs import JAVA, TESTS, java_libraries, mainstay, start_workflow
from support import Server, binary, free_port, until
from support.long_suite import in_turn, long, rotating
from test_wrong_use import is_running

linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows the connections of a process, and has setsid")

JAVA_PLATFORM = f"{sys.platform}_{'amd64' if platform.machine() == 'x86_64' else 'arm64'}"
JAVA_TEST = """
import io.temporal.client.WorkflowOptions;
import io.temporal.testing.*;

public class Local {
  public static void main(String[] arguments) {
    var server = TemporalDevServerOptions.newBuilder().setDownloadEnabled(false).build();
    try (var environment = TestWorkflowEnvironment.startLocal(server)) {
      var options = WorkflowOptions.newBuilder().setTaskQueue("q").setWorkflowId("w").build();
      environment.getWorkflowClient().newUntypedWorkflowStub("Order", options).start();
    }
    System.exit(0);
  }
}
"""


def refusal(directory: Path, script: str) -> str:
    """Runs one test that reaches the right server and then the script, and returns why there is no verdict."""
    ran = mainstay("test", "--seeds", 1, "--", "bash", "-c", f"{start_workflow()}; {script}", cwd=directory)
    assert ran.returncode == 2 and ran.stdout.endswith("verdict: none\n"), ran.stdout + ran.stderr
    return ran.stderr


def pretend_server(directory: Path, command: str) -> None:
    """Makes the command a process that only waits: a shell under the server's name, whose first argument is its script."""
    program, script, *_ = command.split()
    shutil.copy("/bin/sh", directory / program)
    (directory / script).write_text("sleep 30; exit\n")


@pytest.mark.parametrize("command", rotating(["temporal server start-dev", "temporal-test-server 7299"]))
def test_a_server_from_a_path_of_the_tests(tmp_path: Path, command: str) -> None:
    pretend_server(tmp_path, command)
    assert f"the tests started another server, ./{command}" in refusal(tmp_path, f"./{command}")


@long
def test_a_server_that_starts_only_under_faults(tmp_path: Path) -> None:
    pretend_server(tmp_path, "temporal server start-dev")
    script = "echo >> runs; test $(wc -l < runs) -lt 3 || ./temporal server start-dev"
    assert "the tests started another server" in refusal(tmp_path, script)


@in_turn(0, one_in=2)
def test_a_mainstay_that_is_not_told_of_the_run(tmp_path: Path) -> None:
    script = f"env -u MAINSTAY_TEST_RUN {binary()} {free_port()} & sleep 30"
    assert "without the variable MAINSTAY_TEST_RUN" in refusal(tmp_path, script)


@linux
def test_a_server_that_was_running_before(tmp_path: Path, source: Server) -> None:
    script = f"exec 3<>/dev/tcp/127.0.0.1/{source.port}; sleep 30"
    assert f"the tests connected to another server, at {source.address}" in refusal(tmp_path, script)


@long
@linux
def test_a_socket_that_connects_long_after_it_was_opened(tmp_path: Path, source: Server) -> None:
    code = f"import socket, time; s = socket.socket(); time.sleep(2); s.connect(('127.0.0.1', {source.port})); time.sleep(10)"
    assert f"another server, at {source.address}" in refusal(tmp_path, f'{sys.executable} -c "{code}"')


@in_turn(1, one_in=2)
def test_a_seed_whose_tests_come_from_a_cache(tmp_path: Path) -> None:
    script = f"echo >> runs; test $(wc -l < runs) -gt 2 || {start_workflow()}"
    ran = mainstay("test", "--seeds", 1, "--", "sh", "-c", script, cwd=tmp_path)
    assert ran.returncode == 2 and "no workflow reached" in ran.stderr, ran.stdout + ran.stderr


@linux
@in_turn(2, one_in=2)
def test_a_server_outside_the_process_group_ends_with_its_run(tmp_path: Path) -> None:
    """Any other daemon stays, since the next run may need it."""
    pretend_server(tmp_path, "temporal server start-dev")
    # Opening a pipe blocks, and needs no further process.
    os.mkfifo(tmp_path / "never")
    (tmp_path / "server").write_text("read line < never\n")
    daemon = "setsid sh -c 'echo $$ > daemon.pid; exec sleep 60' & until test -s daemon.pid; do sleep 0.01; done"
    # The server must have told its id before it is noticed, so it gets its name only then.
    server = "setsid sh -c 'echo $$ > server.pid; exec ./temporal server start-dev' & sleep 30"

    try:
        assert "the tests started another server" in refusal(tmp_path, f"{daemon}; {server}")
        until(lambda: not is_running((tmp_path / "server.pid").read_text().strip()), within_s=10)
        assert is_running((tmp_path / "daemon.pid").read_text().strip())
    finally:
        for file in tmp_path.glob("*.pid"):
            if is_running(pid := file.read_text().strip()):
                os.kill(int(pid), signal.SIGKILL)


@long
@pytest.mark.parametrize("command", ["make server start-test", "temporal-codec 8081"])
def test_a_program_of_the_project_is_no_other_server(tmp_path: Path, command: str) -> None:
    pretend_server(tmp_path, command)
    ran = mainstay("test", "--seeds", 1, "--", "sh", "-c", f"./{command} & {start_workflow()}; sleep 1", cwd=tmp_path)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@long
@pytest.mark.parametrize("install", [os.symlink, shutil.copy])
def test_mainstay_under_the_name_of_temporal_is_no_other_server(tmp_path: Path, install: Callable) -> None:
    install(binary(), tmp_path / "temporal-test-server")
    script = f"./temporal-test-server {free_port()} & {start_workflow()}; sleep 1"
    ran = mainstay("test", "--seeds", 1, "--", "sh", "-c", script, cwd=tmp_path)
    (tmp_path / "temporal-test-server").unlink()
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_each_sdk_finds_mainstay_in_its_cache(tmp_path: Path) -> None:
    (tmp_path / "OrderTest.java").write_text('builder.setDownloadVersion("v1.7.2")')
    (tmp_path / "OrderTest.cs").write_text('new() { DownloadVersion = "v1.7.3" }')
    (tmp_path / "order_test.rb").write_text("start_local(dev_server_download_version: 'v1.7.4')")
    defaults = [f"{server}-sdk-{sdk}" for server in ("temporal", "temporal-test-server") for sdk in ("ruby-1.6.0", "dotnet-1.18.0.0", "rust-0.1.0")]
    of_java = [f"temporal-dev-server/{version}/{JAVA_PLATFORM}/temporal" for version in ("default-sdk-java-1.38.0", "v1.7.2")]
    names = [*defaults, *of_java, "temporal-v1.7.3", "temporal-v1.7.4"]

    script = 'for name; do "$TMPDIR/$name" --version; done > found; echo "$JAVA_TOOL_OPTIONS" "$TMPDIR" > java'
    mainstay("test", "--", "sh", "-c", script, "sh", *names, cwd=tmp_path, JAVA_TOOL_OPTIONS="-Xss1m")

    assert (tmp_path / "found").read_text().count("mainstay") == len(names)
    own, added, directory = (tmp_path / "java").read_text().split()
    assert (own, added) == ("-Xss1m", f'-Djava.io.tmpdir="{directory}"')


@in_turn(3, one_in=2)
def test_a_server_that_java_has_downloaded_is_replaced(tmp_path: Path) -> None:
    script = f"place=$TMPDIR/temporal-dev-server/odd/{JAVA_PLATFORM}; mkdir -p $place; cp -n /bin/true $place/temporal; $place/temporal --version > found"
    ran = mainstay("test", "--", "sh", "-c", script, cwd=tmp_path)
    assert "an SDK downloaded" in ran.stdout and "mainstay" in (tmp_path / "found").read_text(), ran.stdout + ran.stderr


@long
def test_start_local_of_java_needs_no_edit(tmp_path: Path) -> None:
    shutil.copy(TESTS / "java/pom.xml", tmp_path)
    (tmp_path / "src/main/java").mkdir(parents=True)
    (tmp_path / "src/main/java/Local.java").write_text(JAVA_TEST)
    libraries = java_libraries(tmp_path, tmp_path)

    ran = mainstay("test", "--seeds", 1, "--", *JAVA, "-cp", f"target/classes:{libraries}", "Local", cwd=tmp_path)
    assert ran.returncode == 0 and "passed, 1 workflow" in ran.stdout, ran.stdout + ran.stderr
