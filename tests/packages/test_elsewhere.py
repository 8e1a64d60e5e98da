"""The packages that need no package manager of the system: each on a clean one, and there an SDK's worker runs a workflow."""

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from container import Image
from machine import WITHIN_S, Machine
from support import free_port
from work import RESULT

WORK = Path(__file__).with_name("work.py")
SDK = Path(__file__).parents[1] / "typescript" / "node_modules"
"""Where the suite of the TypeScript SDK has it."""


def whole(address: str, what: str = "whole", order: str = "order") -> str:
    """The result of a workflow on a server of this machine."""
    done = subprocess.run([sys.executable, WORK, address, what, order], capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@contextmanager
def running(*command: str | Path, **environment: str) -> Iterator[None]:
    """A server that is asked to stop at the end, and does."""
    process = subprocess.Popen(list(map(str, command)), env={"PATH": os.environ["PATH"], **environment}, stdin=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        try:
            process.wait(WITHIN_S)
        finally:
            process.kill()


def test_the_tarball_below_usr_local(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("tar", "xzf", machine.copy_in(the("*.tar.gz")), "--strip-components=1", "-C", "/usr/local")
    machine.start("mainstay", "server", "start-dev")
    assert machine.work("127.0.0.1:7233", "whole", "order") == RESULT
    assert "_mainstay" in machine.run("bash", "-c", ". /usr/local/share/bash-completion/completions/mainstay && complete -p mainstay")
    assert "MainstayNodeDown" in machine.run("cat", "/usr/local/share/mainstay/alerts.yml")


def test_the_wheel_in_a_fresh_environment(tmp_path: Path, the: Callable[[str], Path]) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path], check=True)
    python = tmp_path / "bin" / "python"
    install = [sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-index", "--disable-pip-version-check"]
    subprocess.run([*install, the("*.whl")], check=True)
    program = """
import asyncio, mainstay_server, os, sys, work
from temporalio.testing import WorkflowEnvironment
async def main():
    async with await WorkflowEnvironment.start_local(dev_server_existing_path=mainstay_server.path()) as env:
        await work.main(env.client.service_client.config.target_host, "whole", "order")
asyncio.run(main())
sys.stdout.flush()
os._exit(0)  # as in work.py
"""
    # The SDK is that of the other tests: what is looked at is the package.
    paths = os.pathsep.join([sysconfig.get_path("purelib"), str(WORK.parent)])
    done = subprocess.run([python, "-c", program], env={"PYTHONPATH": paths}, capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert done.stdout.splitlines()[-1:] == [RESULT], done.stderr


@pytest.mark.parametrize("flag", ["--prefix", "--target"])
def test_the_wheel_outside_the_environment_of_the_interpreter(tmp_path: Path, the: Callable[[str], Path], flag: str) -> None:
    """`uv run --with` lays it out as `--prefix` does."""
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--disable-pip-version-check"]
    subprocess.run([*install, flag, tmp_path, the("*.whl")], check=True)
    (package,) = tmp_path.rglob("mainstay_server")
    ask = [sys.executable, "-c", "import mainstay_server; print(mainstay_server.path())"]
    done = subprocess.run(ask, env={"PYTHONPATH": str(package.parent)}, capture_output=True, text=True, check=False)
    assert done.stdout.strip() == str(tmp_path / "bin" / "mainstay"), done.stderr


def test_the_npm_package_in_a_fresh_folder(tmp_path: Path, the: Callable[[str], Path]) -> None:
    if not shutil.which("npm"):
        pytest.skip("there is no npm here; install Node.js 26 or newer")
    install = ["npm", "install", "--offline", "--no-audit", "--no-fund", "--prefix", tmp_path, the("mainstay-server-*.tgz")]
    subprocess.run(install, check=True, stdout=subprocess.DEVNULL)
    told = subprocess.run(["node", "-p", "require('mainstay-server').path"], cwd=tmp_path, capture_output=True, text=True, check=True).stdout.strip()
    assert told == str(tmp_path / "node_modules" / "mainstay-server" / "bin" / "mainstay")
    port = free_port()
    with running(tmp_path / "node_modules" / ".bin" / "mainstay", "server", "start-dev", "--headless", "--port", str(port)):
        assert whole(f"127.0.0.1:{port}") == RESULT


def test_the_npm_package_below_the_environment_of_the_sdk(tmp_path: Path, the: Callable[[str], Path]) -> None:
    if not (SDK / "@temporalio" / "testing").exists():
        pytest.skip("there is no TypeScript SDK here: npm --prefix tests/typescript install")
    subprocess.run(["npm", "install", "--offline", "--no-audit", "--no-fund", "--prefix", tmp_path, the("mainstay-server-*.tgz")], check=True)
    program = """
const mainstay = require('mainstay-server');
const { TestWorkflowEnvironment } = require('@temporalio/testing');
(async () => {
  const env = await TestWorkflowEnvironment.createLocal({
    server: { executable: { type: 'existing-path', path: mainstay.path } },
  });
  const [python, work] = process.argv.slice(1);
  process.stdout.write(require('child_process').execFileSync(python, [work, env.address, 'whole', 'order']));
  await env.teardown();
})();
"""
    run = ["node", "-e", program, sys.executable, WORK]
    done = subprocess.run(run, cwd=tmp_path, env={**os.environ, "NODE_PATH": str(SDK)}, capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert (done.stdout.splitlines()[-1:], done.returncode) == ([RESULT], 0), done.stderr


def test_the_image_as_docker_starts_it(tmp_path: Path, the: Callable[[str], Path]) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root can start a program in another root")
    image = Image.unpack(the("*-image.tar"), tmp_path)
    top, settings, variables = image.top, image.settings, image.variables

    def within(*command: str) -> list[str | Path]:
        return ["/usr/sbin/chroot", f"--userspec={settings['User']}", top, *command]

    start = [*settings["Entrypoint"], *settings["Cmd"]]
    refused = subprocess.run(within(*start), env=variables, capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert "--insecure" in refused.stderr and refused.returncode == 1, "it is open to others only when somebody says so"
    # Here it has this machine's network, so it listens where no other machine reaches it.
    ports = {f"MAINSTAY_{name}": str(free_port()) for name in ("UI_PORT", "METRICS_PORT")}
    address = f"127.0.0.1:{free_port()}"
    with running(*within(*start), MAINSTAY_LISTEN=address, **ports, **variables):
        assert whole(address) == RESULT
        assert whole(address, "begin", "begun") == ""
        healthy = subprocess.run(within(*settings["Healthcheck"]["Test"][1:]), env=variables, capture_output=True, text=True, check=False)
        assert healthy.stdout == "the server of /data serves\n", healthy.stderr
    development = [*settings["Entrypoint"], "server", "start-dev", "--headless"]
    with running(*within(*development), **variables | {"MAINSTAY_IP": "127.0.0.1", "MAINSTAY_PORT": address.split(":")[1]}):
        assert whole(address, "end", "begun") == RESULT, "it has the same data"
