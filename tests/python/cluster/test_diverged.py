"""The workflows in one node's directory are saved while the other nodes go on."""

from pathlib import Path

from support import until
from test_backups import done, mainstay, refused, start

from .nodes import Nodes


def test_a_directory_is_written_as_a_backup_beside_its_running_cluster(tmp_path: Path) -> None:
    nodes, backup = Nodes(3, tmp_path), tmp_path / "backup"
    kept = nodes.directory("node-3")
    try:
        nodes.start()
        until(lambda: nodes.command("check"), lambda ended: ended.returncode == 0)
        start(nodes.servers[2].address, "saved")
        until(lambda: mainstay("query", "--address", nodes.servers[2].address).stdout, lambda seen: "saved" in seen)
        nodes.servers[2].stop()
        assert "use --diverged BACKUP" in refused(mainstay("cluster", "recover", "--data-dir", kept, "--accept-loss", backup))
        told = done(mainstay("cluster", "recover", "--data-dir", kept, "--diverged", backup))
        assert "namespace import" in told and "never run again" not in told, told
        assert not (kept / "given-up").exists()
        done(mainstay("backup", "restore", backup, "--data-dir", tmp_path / "restored"))
        assert "saved" in done(mainstay("data", "show", tmp_path / "restored"))

        # Removing or replacing a node takes the majority that is lost now.
        nodes.servers[1].kill()
        checked = nodes.command("check").stdout
        assert "2 of 3 nodes do not answer" in checked and "cluster remove" not in checked, checked
    finally:
        nodes.kill()
