"""Settings as operators write them: what `config check` finds, and Temporal's dynamic configuration file on a running server."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from support import Server, binary, until
from temporalio.api.workflowservice.v1 import CountWorkflowExecutionsRequest, DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from wire_calls import wire_to

LOGGED_WITHIN_S = 40.0
DYNAMIC = """\
limit.blobSize.error:
  - value: 100000
  - value: 1KiB
    constraints:
      namespace: small
frontend.WorkflowPauseEnabled:
  - value: true
    constraints: {namespace: small}
  - value: true
    constraints: {namespace: default, taskQueueName: q}
matching.numTaskqueueReadPartitions:
  - value: 8
"""


def mainstay(directory: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MAINSTAY_")} | variables
    return subprocess.run([binary(), *arguments], cwd=directory, env=environment, capture_output=True, text=True, timeout=60, check=False)


def check(directory: Path, text: str, name: str = "mainstay.toml", **variables: str) -> tuple[int, str]:
    (directory / name).write_text(text)
    ended = mainstay(directory, "config", "check", name, **variables)
    return ended.returncode, ended.stdout + ended.stderr


def await_logged(log: Path, words: str) -> None:
    until(log.read_text, lambda text: words in text, what=f"{words!r} in the log", within_s=LOGGED_WITHIN_S)


def replace(path: Path, text: str) -> None:
    """In one step, so that the server never sees half of it."""
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


async def limits(client: Client, namespace: str) -> tuple[int, bool]:
    """The size of payloads, and whether workflows can be paused."""
    info = (await client.workflow_service.describe_namespace(DescribeNamespaceRequest(namespace=namespace))).namespace_info
    return info.limits.blob_size_limit_error, info.capabilities.workflow_pause


@pytest.mark.parametrize(("text", "said"), [
    ("access-rules = 'missing'", "--access-rules missing cannot be read"),
    ("access-rules = 'missing'\npeer-listen = '127.0.0.1:23402'", "--access-rules missing cannot be read"),
    ("access-rules = 'mainstay.toml'", "--access-rules mainstay.toml, line 1"),
    ("tls-cert = 'mainstay.toml'\ntls-key = 'mainstay.toml'", "no certificate; it should begin with"),
    ("dynamic-config-file = 'missing.yaml'", "missing.yaml does not exist"),
    ("listen = '127.0.0.1:23401'\nui-port = 23401", "--listen and --ui-port both have the port 23401"),
    ("join = ['grpc://127.0.0.1:23412']", "is not HOST:PORT; leave out grpc://"),
    ("listen = ':23401'", "has no address; write 127.0.0.1:23401 for this machine only, or 0.0.0.0:23401"),
])
def test_check_finds_what_would_stop_a_start(tmp_path: Path, text: str, said: str) -> None:
    status, output = check(tmp_path, text)
    assert status == 1 and said in output, output


def test_check_writes_nothing_and_says_what_it_cannot_see(tmp_path: Path) -> None:
    (tmp_path / "rules.toml").write_text("")
    assert check(tmp_path, "access-rules = 'rules.toml'\naudit-log = 'audit'") == (0, "mainstay.toml is fine; settings in it: 2\n")
    assert not (tmp_path / "audit").exists()
    status, output = check(tmp_path, f"access-rules = '{tmp_path}/elsewhere/rules.toml'")
    assert status == 0 and f"were not checked: this machine has no directory {tmp_path}/elsewhere" in output, output


def test_a_line_at_the_end_of_the_example_is_told_its_place(tmp_path: Path) -> None:
    example = mainstay(tmp_path, "config", "example").stdout
    first_table = next(line for line in example.splitlines() if line.startswith("["))
    status, output = check(tmp_path, example + "data-dir = 'data'\n")
    assert status == 1 and f"data-dir is not a setting of the table [dynamic]; move it above {first_table}" in output, output


def test_a_near_miss_of_a_security_setting_fails_the_check_and_is_an_error_in_the_log(tmp_path: Path) -> None:
    status, output = check(tmp_path, "", MAINSTAY_REQUIRE_CLIENT_CERTS="true")
    assert status == 1 and "did you mean MAINSTAY_REQUIRE_CLIENT_CERT? That is a security setting" in output, output
    assert check(tmp_path, "", MAINSTAY_IMAGE="x")[0] == 0
    status, output = check(tmp_path, "require-client-certs = true")
    assert status == 1 and "did you mean require-client-cert? That is a security setting" in output, output
    with Server("--config", str(tmp_path / "mainstay.toml"), log=tmp_path / "log", level="error"):
        await_logged(tmp_path / "log", "That is a security setting, and this does not set it")


def test_check_says_what_becomes_of_each_dynamic_value(tmp_path: Path) -> None:
    status, output = check(tmp_path, DYNAMIC, "dynamic.yaml")
    obeyed, rest = output.split("not obeyed, or only in part:")
    not_obeyed, meaningless = rest.split("without a meaning here:")
    assert status == 0 and "line 7: frontend.WorkflowPauseEnabled = true for namespace small" in obeyed
    assert "line 9: frontend.WorkflowPauseEnabled = true for namespace default, taskQueueName q: this key takes no constraint" in not_obeyed
    assert meaningless.split() == ["line", "12:", "matching.numTaskqueueReadPartitions", "=", "8"]
    status, output = check(tmp_path, "dynamic-config-file = 'dynamic.yaml'\n[dynamic]\nlimit.blobSize.error = '1MB'")
    assert status == 0 and "line 2: limit.blobSize.error = 100000: --dynamic-config-value or [dynamic] replaces it" in output, output


def test_payloads_beyond_the_limit_are_refused_by_name(tmp_path: Path) -> None:
    said = "large.yaml, line 2: limit.blobSize.error is 16777217, and must be 1 to 16777216: payloads over 16 MiB are not supported"
    status, output = check(tmp_path, "limit.blobSize.error:\n  - value: 16777217\n", "large.yaml")
    assert status == 1 and said in output, output
    started = mainstay(tmp_path, "server", "start", "--data-dir", "data", "--listen", "127.0.0.1:0", "--dynamic-config-file", "large.yaml")
    assert started.returncode == 1 and said in started.stderr, started
    assert not (tmp_path / "data").exists()


async def test_the_dynamic_configuration_file_is_obeyed_and_reloaded(tmp_path: Path) -> None:
    dynamic, settings, log = tmp_path / "dynamic.yaml", tmp_path / "mainstay.toml", tmp_path / "log"
    dynamic.write_text(DYNAMIC)
    settings.write_text(f"dynamic-config-file = '{dynamic}'\n")
    with Server("--config", str(settings), "--namespace", "small", log=log, level="info") as server:
        client, small = await Client.connect(server.address), await Client.connect(server.address, namespace="small")
        assert "this key takes no constraint taskQueueName" in log.read_text()
        assert [await limits(client, "default"), await limits(client, "small")] == [(100_000, False), (1_024, True)]
        await client.start_workflow("Any", "x" * 2_000, id="w", task_queue="q")
        with pytest.raises(RPCError, match="Blob data size exceeds limit"):
            await small.start_workflow("Any", "x" * 2_000, id="w", task_queue="q")

        # A bad file changes nothing, and does not hold up the other settings.
        replace(dynamic, DYNAMIC.replace("1KiB", "much"))
        replace(settings, settings.read_text() + "[dynamic]\nlimit.blobSize.error = 50000\n")
        server.process.send_signal(signal.SIGHUP)
        await_logged(log, "line 3: limit.blobSize.error must be a number of bytes, not much; the dynamic configuration's values in use stay")
        await_logged(log, "the settings: read again")
        assert [await limits(client, "default"), await limits(client, "small")] == [(50_000, False), (1_024, True)]

        replace(dynamic, "frontend.WorkflowPauseEnabled:\n  - value: true\n    constraints: {namespace: default}\n")
        server.process.send_signal(signal.SIGHUP)
        await_logged(log, "the dynamic configuration's values: read again")
        assert [await limits(client, "default"), await limits(client, "small")] == [(50_000, True), (50_000, False)]
        await small.start_workflow("Any", "x" * 2_000, id="w", task_queue="q")


async def test_each_namespace_can_have_its_own_rate_limit(tmp_path: Path) -> None:
    dynamic = tmp_path / "dynamic.yaml"
    dynamic.write_text("frontend.namespaceRPS:\n- value: 1\n- {value: 0, constraints: {namespace: free}}\n"
                       "frontend.globalNamespaceRPS:\n- {value: 10000, constraints: {namespace: fast}}\n")
    with Server("--dynamic-config-file", str(dynamic), "-n", "free", "-n", "fast", log=tmp_path / "log") as server:
        service = (await Client.connect(server.address)).workflow_service

        async def is_limited(namespace: str) -> bool:
            try:
                for _ in range(50):
                    await service.count_workflow_executions(CountWorkflowExecutionsRequest(namespace=namespace), retry=False)
            except RPCError as error:
                assert error.status == RPCStatusCode.RESOURCE_EXHAUSTED, error
                return True
            return False

        assert [await is_limited(name) for name in ("default", "free", "fast")] == [True, False, False]


def test_file_turns_time_skipping_off_in_a_development_server(tmp_path: Path) -> None:
    (file := tmp_path / "dynamic.yaml").write_text("frontend.WorkflowTimeSkippingEnabled: [{value: false}]")
    with Server("--dynamic-config-file", str(file)) as server, wire_to(server) as w:
        assert "not enabled" in w.start(time_skipping_config={"enabled": True}, may_fail=True).message
