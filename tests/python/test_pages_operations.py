"""The commands of the manual's pages for operators work in their order.

Directories are below the test's own, and all machines are 127.0.0.1. tests/packages/test_manual.py types some of the pages on whole systems.
"""

import json
import re
import shutil
import tarfile
from contextlib import ExitStack
from pathlib import Path

from cluster.nodes import Nodes
from plain_client import PlainClient
from s3 import S3
from security.tokens import Issuer
from support import Server, dev_cluster_port, free_port, until
from support.long_suite import long
from support.pages import Page, Shell, shell
from test_archive import archived_now
from test_archive_buckets import without_credentials  # noqa: F401
from test_pages import ports_of_a_server
from test_traces import Collector

START_ORDER = "temporal workflow start --type Order --task-queue orders --workflow-id order-17"
DESCRIBE_ORDER = "temporal workflow describe --workflow-id order-17"


def directories(folder: Path) -> dict[str, str]:
    """In place of the directories of a machine. The names are short, since the path of the admin socket is limited."""
    for name in ("etc", "backups"):
        (folder / name).mkdir()
    return {"/var/lib/mainstay": "data", "/etc/mainstay": f"{folder}/etc", "/backups": f"{folder}/backups", "/tmp/": "", "s3://backups": "s3://backups"}


def new_key(printed: str) -> str:
    return re.search(r"mainstay_\w{20,}", printed)[0]


def stop_jobs(terminal: Shell) -> None:
    terminal.run("kill $(jobs -pr); wait")


def test_settings(tmp_path: Path) -> None:
    own, port = ports_of_a_server(), str(free_port())
    with Page("settings.md", instead=directories(tmp_path) | {"7243": port}) as page, shell(tmp_path, TEMPORAL_ADDRESS=own["TEMPORAL_ADDRESS"]) as terminal:
        terminal.run(page.take())
        settings = tmp_path / "mainstay.toml"
        assert "data-dir" in settings.read_text()
        settings.write_text(f'data-dir = "data"\n\n[http]\nport = {port}\n')
        check, start = page.take().splitlines()
        terminal.run(check)
        terminal.start(f"MAINSTAY_LISTEN={own['MAINSTAY_LISTEN']} {start}")
        terminal.repeat("mainstay health")
        assert '"default"' in terminal.repeat(f"curl localhost:{port}/api/v1/namespaces/default")
        terminal.follow(page.take())
        (tmp_path / "dynamic.yaml").write_text(page.listing("Dynamic configuration file", "yaml"))
        terminal.follow(page.take())


def test_doctor_and_troubleshooting(tmp_path: Path) -> None:
    with (
        Server(data_dir=tmp_path / "data") as server,
        shell(tmp_path, TEMPORAL_ADDRESS=server.address) as terminal,
        Page("troubleshooting.md", "doctor.md") as page,
    ):
        check, doctor = page.take().splitlines()
        terminal.run(check)
        for command in (doctor, *page):
            # The machine of a test may have problems, such as a slow disk.
            assert server.address in terminal.run(f"{{ {command}\n}} || test $? = 1")
    with tarfile.open(tmp_path / "report.tar.gz") as bundle:
        assert "mainstay-report/doctor.txt" in bundle.getnames()


def test_tracing(tmp_path: Path) -> None:
    with Collector() as collector, Page("tracing.md") as page, shell(tmp_path, OTEL_BSP_SCHEDULE_DELAY="50", **ports_of_a_server()) as terminal:
        terminal.start(page.take(instead={"DIR": "data", "4318": str(collector.server_port)}))
        terminal.repeat("mainstay health")
        terminal.run(START_ORDER)
        until(lambda: [span["name"] for span in collector.spans], lambda names: any("StartWorkflowExecution" in name for name in names))
        collector.shutdown()


def test_connecting(tmp_path: Path) -> None:
    own = ports_of_a_server()
    address = own.pop("TEMPORAL_ADDRESS")
    instead = directories(tmp_path) | {"mainstay.example:7233": address}
    with Page("connecting.md", instead=instead) as page, shell(tmp_path, XDG_CONFIG_HOME=str(tmp_path / ".config"), **own) as terminal:
        terminal.run("mainstay certs create-ca; mainstay certs create-node a --host 127.0.0.1 --to a-certs; cp certs/ca.crt etc")
        terminal.start("mainstay server start --data-dir data --certs-dir a-certs")
        key = new_key(terminal.repeat("mainstay auth key create ada --grant cluster:admin --ttl 1d --data-dir data"))
        profiles = tmp_path / ".config/temporalio/temporal.toml"
        profiles.parent.mkdir(parents=True)
        profiles.write_text(page.listing("Profiles", "toml").replace("mainstay_…", key))
        terminal.run("temporal operator namespace create --namespace billing --profile prod")
        terminal.run(page.take())
        terminal.run(page.take())
        assert "ops" in terminal.run("mainstay auth key list --profile prod")


@long
def test_login_systems(tmp_path: Path) -> None:
    issuer = Issuer()
    issuer.publish(tmp_path / "keys.json")
    token = issuer.token("ada", "default:read", iss="https://login.example", groups=["payments-oncall"])
    (tmp_path / "token.jwt").write_text(token)
    instead = directories(tmp_path) | {"…": "--data-dir data", "https://login.example/keys": (tmp_path / "keys.json").as_uri()}
    with Page("login-systems.md", instead=instead) as page, shell(tmp_path, **ports_of_a_server()) as terminal:
        terminal.start(page.take())
        terminal.repeat("mainstay health")
        assert "default:read" in terminal.run(f"mainstay auth whoami --tls=false --api-key {token}")
        (tmp_path / "rules.toml").write_text(page.listing("Map claims and certificates to roles", "toml"))
        terminal.run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout worker.key -out worker.crt -subj /CN=worker "
                     "-addext subjectAltName=URI:spiffe://prod/ns/billing/sa/worker -addext basicConstraints=critical,CA:FALSE")
        assert re.search(r"(?s)billing:worker.*payments-\*:write", terminal.run(page.take()))
        key = new_key(terminal.run(page.take()))
        assert terminal.run(f"echo {key} | mainstay auth hash").strip() in (tmp_path / "etc/admin-keys").read_text()


@long
def test_backups_and_restoring(tmp_path: Path) -> None:
    own = ports_of_a_server()
    address = own["TEMPORAL_ADDRESS"]
    with S3() as bucket, shell(tmp_path, **own, **bucket.environment()) as terminal, Page("backups.md", "restoring.md", instead=directories(tmp_path)) as page:
        terminal.start("mainstay server start --data-dir old")
        terminal.repeat("mainstay health")
        terminal.run(f"{START_ORDER}; temporal operator namespace create --namespace shop; {START_ORDER} --namespace shop")
        terminal.run(page.take())
        then = {"2026-12-18T11:59": archived_now(address)}
        terminal.run(page.take(instead=then))
        for heading in ("Verify an archive", "Create a backup", "Schedule nightly backups", "Encrypt backups"):
            terminal.run(page.take(heading))
        for restored in ("data-new", "tuesday"):
            assert "orders" in terminal.run(f"mainstay data history {restored} order-17")
        stop_jobs(terminal)

        restore, start = page.take("Restore a cluster").splitlines()
        terminal.run(f"rm -r data-new; {restore}")
        terminal.start(start)
        terminal.repeat(DESCRIBE_ORDER)
        terminal.run(page.take("Restore a cluster"))
        terminal.run("temporal workflow signal --workflow-id order-17 --name pay")

        peers = {name: f"127.0.0.1:{free_port()}" for name in "abc"}
        restore, *starts = page.take(instead={f"{name}:7333": peer for name, peer in peers.items()}).splitlines()
        with ExitStack() as stack:
            machines = {}
            for name in "ab":
                (tmp_path / name).mkdir()
                machines[name] = stack.enter_context(shell(tmp_path / name, **ports_of_a_server()))
            machines[restore[0]].run(restore[3:])
            for start in starts:
                machines[start[0]].start(start[3:].replace("…", f"--peer-listen {peers[start[0]]}"))
            assert "orders" in machines["b"].repeat(DESCRIBE_ORDER)

        for heading, namespace in [("Restore one workflow", "default"), ("Restore a namespace", "shop")]:
            describe = f"{DESCRIBE_ORDER} --namespace {namespace}"
            terminal.run(f"echo y | temporal workflow delete --workflow-id order-17 --namespace {namespace}")
            terminal.repeat(f"! {describe}")
            terminal.run(page.take(heading, then | {"backup restore": "backup restore --key-file backup.key"}))
            assert "orders" in terminal.run(describe)


@long
def test_repair(tmp_path: Path) -> None:
    nodes = Nodes(3, tmp_path)
    survivor, stopped = nodes.servers[0], nodes.servers[2]
    client = PlainClient(survivor)
    instead = {"/var/lib/mainstay": "node-3", "DIR": "KEPT", "WORKFLOW_ID": "order-17", "/tmp/": "", "--rebuild-shard": "--yes --rebuild-shard"}
    with Page("repair.md", instead=instead) as page, shell(tmp_path, TEMPORAL_ADDRESS=survivor.address) as terminal, ExitStack() as stack:
        stack.callback(nodes.kill)
        nodes.start()
        terminal.repeat("mainstay cluster check")
        for name in ("order-17", "order-18"):
            client.start(name, queue="orders")
        until(lambda: PlainClient(stopped).count("Any"), lambda count: count == 2)
        stopped.stop()
        shutil.copytree(tmp_path / "node-3", tmp_path / "KEPT")
        terminal.run(page.take("Check a data directory"))
        terminal.run(page.take("Repair a cluster node"))
        assert "shard 7 is quarantined" in terminal.run("! mainstay data check node-3")
        assert "no lost message" in terminal.run(page.take("Find lost messages", {"/var/lib/mainstay": "KEPT"}))
        assert "nothing to repair" in terminal.run(page.take("Repair lost messages"))
        terminal.run(page.take("Export a history from a stopped node"))
        assert json.loads((tmp_path / "history.json").read_text())["events"]

        # As after lost writes, only the directory that was kept has the workflows.
        for name in ("order-17", "order-18"):
            client.delete(name)
        until(lambda: client.count("Any"), lambda count: count == 0)
        for count in (1, 2):
            terminal.run(page.take("Old copies"))
            assert client.count("Any") == count


class Site:
    """The machines a, b and c of the pages on security and clusters, and the operator's desk."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._peers = {f"{name}.example:7333": f"127.0.0.1:{free_port()}" for name in "abc"}
        self._addresses = {name: f"127.0.0.1:{free_port()}" for name in "abc"}
        self.instead = directories(folder) | self._peers | {f"{name}.example": "127.0.0.1" for name in "abc"} | {"a.example:7233": self._addresses["a"]}
        self.desk = stack.enter_context(shell(folder, TEMPORAL_ADDRESS=self._addresses["a"]))
        self.nodes: dict[str, Shell] = {}
        for name in "abc":
            (folder / name).mkdir()
            self.nodes[name] = stack.enter_context(shell(folder / name, TEMPORAL_ADDRESS=self._addresses[name]))

    def start(self, command: str, flags: str = "") -> None:
        """Gives each node its own name, ports and certificates."""
        for name, node in self.nodes.items():
            own = command.strip().replace("--node-name a", f"--node-name {name}").replace("/etc/certs", f"/{name}-certs")
            own = own.replace("0.0.0.0:7233", self._addresses[name]).replace("0.0.0.0:7333", self._peers[f"{name}.example:7333"])
            node.start(f"{own} {flags}")
        for node in self.nodes.values():
            node.repeat("mainstay health --data-dir data")


@long
def test_security(tmp_path: Path) -> None:
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        with Page("security.md", instead=site.instead) as page:
            site.desk.start(page.take(instead={"cluster dev": f"cluster dev --port {dev_cluster_port()}"}).strip() + " > trial.txt")
            site.desk.repeat("grep TEMPORAL_API_KEY trial.txt")
            stop_jobs(site.desk)

            site.desk.run(page.take())
            (tmp_path / "rules.toml").write_text(page.listing("Authenticate clients with mTLS", "toml"))
            site.start(page.take(), "--access-rules ../rules.toml")
            admin = new_key(site.nodes["a"].run(page.take()))
            assert "cluster:admin" in site.desk.run(page.take(instead={"mainstay_…": admin}))
            worker = new_key(site.desk.run(page.take()))
            assert "billing:worker" in site.desk.run(f"TEMPORAL_API_KEY={worker} mainstay auth whoami")
            assert "billing:worker" in site.desk.run(f"unset TEMPORAL_API_KEY\n{page.take()}")


@long
def test_cluster_and_failures(tmp_path: Path) -> None:
    with ExitStack() as stack:
        site, port = Site(tmp_path, stack), dev_cluster_port()
        with Page("cluster.md", "failures.md", instead=site.instead) as page:
            trial, status = page.take(instead={"cluster dev": f"cluster dev --port {port}"}).splitlines()
            site.desk.start(trial)
            site.desk.repeat(f"TEMPORAL_ADDRESS=127.0.0.1:{port} {status}")
            stop_jobs(site.desk)

            site.desk.run(Page("security.md", instead=site.instead).take("Secure a three-node cluster"))
            site.start(page.take())
            survivor = site.nodes["a"]
            survivor.repeat("mainstay cluster check --data-dir data")
            # With b gone, the write needs a for its quorum.
            site.nodes["b"].run("kill -9 $(cat data/lock)")
            site.desk.repeat(f"{START_ORDER} --tls-ca-path certs/ca.crt")
            site.nodes["c"].run("kill -9 $(cat data/lock)")
            stop, dry_run, *recover = page.take(instead={"a$ ": "", "systemctl stop mainstay": "kill $(cat data/lock); wait"}).splitlines()
            survivor.run(stop)
            # It refuses within a minute of the last write.
            survivor.run(f"sleep 60\n{dry_run}")
            survivor.run("\n".join(recover))
            assert "orders" in survivor.run("mainstay data history data-new order-17")
