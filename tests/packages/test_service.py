"""The package for Debian, on a system with systemd."""

import subprocess
from collections.abc import Callable
from pathlib import Path

from machine import WITHIN_S, Machine
from support import until
from work import RESULT

TOP = Path(__file__).resolve().parents[2]
ADDRESS = "127.0.0.1:7233"
DATA = "/var/lib/mainstay"


def show(machine: Machine, name: str) -> str:
    """A property of the service."""
    return machine.run("systemctl", "show", "mainstay", "--value", f"--property={name}").strip()


def next_version(deb: Path, folder: Path) -> Path:
    """The same package as a later release."""
    tree, new = folder / "next", folder / "mainstay-next.deb"
    subprocess.run(["dpkg-deb", "--raw-extract", deb, tree], check=True)
    control = tree / "DEBIAN" / "control"
    control.write_text(control.read_text().replace("\nVersion: ", "\nVersion: 1:"))
    subprocess.run(["dpkg-deb", "--root-owner-group", "-Znone", "--build", tree, new], check=True, stdout=subprocess.DEVNULL)
    return new


def test_from_install_to_purge(machine: Machine, the: Callable[[str], Path], tmp_path: Path) -> None:
    deb = the("*.deb")
    machine.run("dpkg", "--install", machine.copy_in(deb))
    assert (show(machine, "ActiveState"), show(machine, "User")) == ("active", "mainstay"), "it runs, and not as root"
    assert machine.run("mainstay", "health", "--data-dir", DATA).strip() == f"the server of {DATA} serves"
    for order in ("crash", "upgrade", "reboot", "removal"):
        machine.work(ADDRESS, "begin", order)

    before = show(machine, "MainPID")
    machine.run("systemctl", "kill", "--signal=KILL", "mainstay")
    until(lambda: show(machine, "ActiveState") == "active" and show(machine, "MainPID") != before, what="a new process", within_s=WITHIN_S)
    assert machine.work(ADDRESS, "end", "crash") == RESULT

    before = show(machine, "MainPID")
    machine.run("dpkg", "--install", machine.copy_in(next_version(deb, tmp_path)))
    assert show(machine, "MainPID") != before, "the new release runs"
    assert machine.work(ADDRESS, "end", "upgrade") == RESULT

    machine.shut_down()
    machine.boot()
    assert machine.work(ADDRESS, "end", "reboot") == RESULT

    machine.run("dpkg", "--remove", "mainstay")
    assert show(machine, "ActiveState") == "inactive"
    machine.run("dpkg", "--install", "/root/mainstay-next.deb")
    assert machine.work(ADDRESS, "end", "removal") == RESULT, "data outlives the package"

    machine.run("dpkg", "--purge", "mainstay")
    left = machine.run("find", "/", "-xdev", "-not", "-path", "/proc/*", "-not", "-path", "/root/*", "-name", "*mainstay*", check=False)
    assert [path for path in left.split() if not path.startswith(("/var/log/journal", "/sys/"))] == []
    assert "mainstay" not in machine.run("cat", "/etc/passwd", "/etc/group")


def test_backups_logs_and_settings_as_the_manual_has_them(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("dpkg", "--install", machine.copy_in(the("*.deb")))
    settings, data = machine.root.path / "etc/mainstay/mainstay.toml", f"{DATA}/cluster"
    # The last key is as after a downgrade: it must not keep the server from starting.
    good = f'data-dir = "{data}"\naudit-log = "/var/log/mainstay/audit.log"\nof-a-later-release = 1\n'
    settings.write_text(good)
    machine.run("sh", "-c", "umask 077; echo AWS_REGION=eu-central-1 > /etc/mainstay/environment")
    machine.run("install", "-d", "-o", "mainstay", "-g", "mainstay", "-m", "700", "/var/backups/mainstay", "/var/backups/mainstay/archive")
    machine.run("systemctl", "restart", "mainstay")
    assert "AWS_REGION=eu-central-1" in machine.run("cat", f"/proc/{show(machine, 'MainPID')}/environ").split("\0")

    machine.run("mainstay", "backup", "start", "/var/backups/mainstay/archive", "--data-dir", data)
    until(lambda: any((machine.root.path / "var/backups/mainstay/archive").iterdir()), what="an archive", within_s=WITHIN_S)
    until((machine.root.path / "var/log/mainstay/audit.log").read_text, what="a line in the audit log", within_s=WITHIN_S)

    machine.run("cp", machine.copy_in(TOP / "deploy/systemd/mainstay-backup.service"), "/etc/systemd/system/")
    machine.run("systemctl", "start", "mainstay-backup")
    assert len(list((machine.root.path / "var/backups/mainstay").glob("*/manifest.toml"))) == 1

    settings.write_text(f'{good}shards = "many"\n')
    machine.run("systemctl", "restart", "mainstay", check=False)
    until(lambda: show(machine, "ActiveState"), lambda seen: seen == "failed", what="the service gives up", within_s=20)
    assert show(machine, "NRestarts") == "0"
    until(lambda: machine.run("journalctl", "--identifier=mainstay", "--no-pager"), lambda seen: 'shards cannot be "many"' in seen,
          what="the reason in the journal", within_s=WITHIN_S)


def test_only_failures_that_may_pass_are_retried(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("dpkg", "--install", machine.copy_in(the("*.deb")))
    settings, good = machine.root.path / "etc/mainstay/mainstay.toml", f'data-dir = "{DATA}"\n'
    machine.run("install", "-d", "-o", "mainstay", "/srv/outside-the-sandbox")
    for text, words in [
        (f'{good}tls-cert = "/etc/mainstay/missing.pem"\ntls-key = "/etc/mainstay/missing.key"', "/etc/mainstay/missing."),
        (f'{good}listen = "127.0.0.1:443"', "may not listen"),
        ('data-dir = "/srv/outside-the-sandbox"', "read-only"),
    ]:
        settings.write_text(text)
        machine.run("systemctl", "restart", "mainstay", check=False)
        until(lambda: show(machine, "ActiveState"), lambda seen: seen == "failed", what="the service gives up", within_s=20)
        assert (show(machine, "NRestarts"), show(machine, "ExecMainStatus")) == ("0", "2")
        until(lambda words=words: words in machine.run("journalctl", "--identifier=mainstay", "--no-pager"),
              what="the reason in the journal", within_s=WITHIN_S)

    settings.write_text(good)
    machine.run("systemd-run", "--unit=other", "--service-type=notify", "mainstay", "server", "start-dev", "--headless")
    machine.run("systemctl", "restart", "mainstay", check=False)
    until(lambda: show(machine, "NRestarts"), lambda seen: seen != "0", what="a retry while the port is in use", within_s=WITHIN_S)
    machine.run("systemctl", "stop", "other")
    until(lambda: show(machine, "ActiveState"), lambda seen: seen == "active", what="the service runs", within_s=WITHIN_S)


def test_standby_service_follows_and_becomes_the_server(machine: Machine, the: Callable[[str], Path]) -> None:
    machine.run("dpkg", "--install", machine.copy_in(the("*.deb")))
    archive, standby = "/var/backups/mainstay", f"{DATA}/b1"
    machine.run("install", "-d", "-o", "mainstay", "-g", "mainstay", "-m", "700", archive)
    machine.run("systemctl", "restart", "mainstay")
    machine.run("mainstay", "backup", "start", archive, "--data-dir", DATA)
    (machine.root.path / "etc/mainstay/environment").write_text(f'STANDBY_ARGS="{archive} --data-dir {standby}"\n')
    machine.run("systemctl", "enable", "--now", "mainstay-standby")
    until(lambda: "has everything" in machine.run("mainstay", "standby", "status", "--data-dir", standby, check=False), within_s=WITHIN_S)
    machine.run("mainstay", "cluster", "fence", "--drain=0s", "--data-dir", DATA)
    machine.run("systemctl", "disable", "--now", "mainstay-standby")
    assert "nothing is lost" in machine.run("runuser", "-u", "mainstay", "--", "mainstay", "standby", "promote", "--data-dir", standby)
    (machine.root.path / "etc/mainstay/mainstay.toml").write_text(f'data-dir = "{standby}"\n')
    machine.run("systemctl", "restart", "mainstay")
    assert "works now" in machine.run("mainstay", "cluster", "release", "--data-dir", standby)
