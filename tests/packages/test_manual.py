"""Every command block of the pages on installation, security, clusters and backups, typed on fresh Debian systems.

Each test ends by checking that no block of its page is left, so a new block fails it until it is run here.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest
from machine import WITHIN_S, Machine, Root
from manual import Page, Terminal
from network import Network
from support import until
from support.long_suite import in_turn, long

NODES = ("a", "b", "c")
START_ORDER = "temporal workflow start --type Order --task-queue orders --workflow-id order-17"
DESCRIBE_ORDER = "temporal workflow describe --workflow-id order-17"


@pytest.fixture
def site(clean: Path, tmp_path: Path) -> Iterator[dict[str, Terminal]]:
    """The machines a.example, b.example and c.example, and the operator's desk."""
    with Network(*NODES, "desk") as network, ExitStack() as stack:
        terminals = {}
        for name in network.addresses:
            root = stack.enter_context(Root(clean, tmp_path / name))
            hosts = [f"{address} {host} {host}.example\n" for host, address in network.addresses.items()]
            (root.path / "etc/hosts").write_text("".join(["127.0.0.1 localhost\n", *hosts]))
            terminals[name] = Terminal(stack.enter_context(Machine(root, name, network.space(name))))
        yield terminals


def own_names(command: str, name: str) -> str:
    return command.replace("--node-name a", f"--node-name {name}").replace("--advertise a.example", f"--advertise {name}.example")


def start_secure_cluster(site: dict[str, Terminal], security: Page, start: str | None = None, flags: str = "") -> None:
    """The first three steps of the security page. Afterwards the desk has an admin's key."""
    heading = "Secure a three-node cluster"
    site["desk"].type(*security.block(heading))
    (own_start,) = security.block(heading)
    for name in NODES:
        site["desk"].send(f"{name}-certs", site[name], "/etc/mainstay/certs")
        site[name].start("mainstay", own_names(start or own_start, name) + flags)
    for name in NODES:
        site[name].repeat("mainstay health --data-dir /var/lib/mainstay")
    key = re.search(r"mainstay_\w{20,}", site["a"].type(*security.block(heading)))
    assert key
    assert "cluster:admin" in site["desk"].type(*security.block(heading, {"mainstay_…": key[0]}))


def test_install(site: dict[str, Terminal], the: Callable[[str], Path]) -> None:
    desk, node = site["desk"], site["a"]
    with Page("install.md") as page:
        desk.install_programs()
        node.type(f"dpkg --install {node.machine.copy_in(the('*.deb'))}")
        node.repeat("mainstay health --data-dir /var/lib/mainstay")
        node.type(*page.block("Run as a systemd service"))

        desk.type(*Page("security.md").block("Secure a three-node cluster"))
        desk.send("a-certs", node, "/root/a-certs")
        printed = node.type(*page.block("Accept remote connections"))
        key = re.search(r"mainstay_\w{20,}", printed)
        assert key, printed
        desk.type(f"export TEMPORAL_ADDRESS=a.example:7233 TEMPORAL_TLS_SERVER_CA_CERT_PATH=certs/ca.crt TEMPORAL_API_KEY={key[0]}", START_ORDER)

        node.type(*page.block("Back up the service"))
        until(lambda: node.type("ls -R /var/backups/mainstay"), lambda seen: "mainstay-archive" in seen, what="a restore point",
              within_s=WITHIN_S)
        node.repeat("mainstay backup restore /var/backups/mainstay/archive --data-dir /root/restored")
        assert "orders" in node.type("mainstay data history /root/restored order-17")

        # These machines have no npm. test_npm_platforms.py runs both blocks.
        for _ in range(2):
            page.take("Share a lock file between platforms")


@in_turn(0, one_in=4)
def test_security(site: dict[str, Terminal]) -> None:
    page, desk = Page("security.md"), site["desk"]
    for terminal in site.values():
        terminal.install_programs()
    desk.start("trial", *page.block("Try a secure cluster locally"))
    desk.await_output("trial", "TEMPORAL_API_KEY")
    desk.type("systemctl stop trial")

    for name in NODES:
        (site[name].machine.root.path / "root/rules.toml").write_text(page.listing("Authenticate clients with mTLS", "toml"))
    start_secure_cluster(site, page, flags=" --access-rules rules.toml")
    printed = desk.type(*page.block("Secure a three-node cluster"))
    key = re.search(r"mainstay_\w{20,}", printed)
    assert key, printed
    assert "billing:worker" in desk.type(f"TEMPORAL_API_KEY={key[0]} mainstay auth whoami")

    without_key = Terminal(desk.machine)
    assert "billing:worker" in without_key.type("export TEMPORAL_ADDRESS=a.example:7233", *page.block("Authenticate clients with mTLS"))
    assert page.left == []


@long
def test_cluster(site: dict[str, Terminal]) -> None:
    page, desk, survivor = Page("cluster.md", "failures.md"), site["desk"], site["a"]
    for terminal in site.values():
        terminal.install_programs()
    trial, status = page.block("Try a cluster locally")
    desk.start("trial", trial)
    desk.repeat(status)
    desk.type("systemctl stop trial")

    start_secure_cluster(site, Page("security.md"), *page.block("Set up a three-node cluster"))
    desk.repeat("mainstay cluster check")
    # With b gone, the write needs a for its quorum.
    site["b"].type("systemctl kill --kill-whom=main --signal=KILL mainstay")
    desk.repeat(START_ORDER)
    site["c"].type("systemctl kill --kill-whom=main --signal=KILL mainstay")
    stop, dry_run, *recover = page.block("Recover from quorum loss", {"a$ ": ""})
    survivor.type(stop, "mkdir /backups")
    # It refuses within a minute of the last write.
    survivor.repeat(dry_run)
    survivor.repeat(recover[0])
    survivor.type(*recover[1:])
    assert "orders" in survivor.type("mainstay data history /var/lib/mainstay-new order-17")
    assert page.left == []


def archive(terminal: Terminal, start: str) -> dict[str, str]:
    """Starts archiving and waits until it can be restored. Returns what replaces the page's examples."""
    terminal.type(start)
    terminal.repeat("rm -rf /root/probe; " + re.sub(r"backup start (\S+) --keep \S+", r"backup restore \1 --data-dir /root/probe", start))
    return {"2026-12-18T11:59": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")}


@in_turn(1, one_in=4)
def test_backups(site: dict[str, Terminal]) -> None:
    page, node = Page("backups.md", "restoring.md"), site["desk"]
    for terminal in site.values():
        terminal.install_programs()
    # The machines reach no bucket, so the archive is in a directory.
    store = {"s3://backups": "/backups"}
    node.start("mainstay", "mainstay server start --data-dir /var/lib/mainstay")
    node.repeat("mainstay health")
    node.type(START_ORDER, "temporal operator namespace create --namespace shop", f"{START_ORDER} --namespace shop")

    *create_key, start, status = page.block("Continuous backup and point-in-time recovery", store)
    (restore,) = page.block("Continuous backup and point-in-time recovery", store)
    node.type("mkdir -p /backups/prod /etc/mainstay", *create_key)
    ((example, time),) = archive(node, start).items()
    node.type(status, restore.replace(example, time))
    assert "orders" in node.type("mainstay data history /var/lib/mainstay-new order-17")
    node.type(*page.block("Verify an archive", store))
    node.type(*page.block("Create a backup"), *page.block("Schedule nightly backups"), *page.block("Encrypt backups"))

    node.type("mainstay backup stop", "rm -r /backups/prod /var/lib/mainstay-new", "mkdir /backups/prod")
    unencrypted = store | archive(node, "mainstay backup start /backups/prod --keep 14d")
    for heading, flag in [("Restore one workflow", ""), ("Restore a namespace", " --namespace shop")]:
        node.type(f"echo y | temporal workflow delete --workflow-id order-17{flag}")
        node.repeat(f"! {DESCRIBE_ORDER}{flag}")
        node.type(*page.block(heading, unencrypted), DESCRIBE_ORDER + flag)

    node.type("systemctl stop mainstay")
    restore, start = page.block("Restore a cluster")
    node.type(restore)
    node.start("restored", start)
    node.repeat(DESCRIBE_ORDER)
    node.type(*page.block("Restore a cluster"), "temporal workflow signal --workflow-id order-17 --name pay")

    node.send("../backups/monday", site["a"], "/backups/monday")
    flags = "--insecure --listen 0.0.0.0:7233 --peer-listen 0.0.0.0:7333"
    restore, *starts = (line.split("$ ", 1) for line in page.block("Restore to several nodes"))
    site[restore[0]].type(restore[1])
    for name, command in starts:
        site[name].start("mainstay", command.replace("…", f"{flags} --advertise {name}"))
    site["b"].repeat(DESCRIBE_ORDER)
    assert page.left == []
