"""Renders the plain manifests in deploy/kubernetes from the chart, and copies the alerting rules into the chart.

Run it after a change to the chart or the rules: `python3 deploy/helm/render.py [HELM]`.
"""

import re
import subprocess
import sys
import textwrap
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[1]
CHART = DEPLOY / "helm" / "mainstay"
ORIGIN = "# Rendered from deploy/helm/mainstay by deploy/helm/render.py. Edit your own copy as you like.\n"
BACKUP_STEPS = """\
# Nightly backups, keeping the last 14: see docs/using/backups.md. Apply this once the cluster is running:
#
#   kubectl exec --namespace NAMESPACE mainstay-0 -- mainstay auth key create backup --grant cluster:admin --no-expiry
#   openssl rand -hex 32 > backup.key          # keep a copy of it elsewhere: without it, no backup can be restored
#   kubectl create secret generic mainstay-backup --namespace NAMESPACE \\
#       --from-literal=api-key=KEY --from-file=ca.crt=../certs/ca.crt --from-file=backup.key
#   kubectl apply --namespace NAMESPACE --kustomize .
"""
# Kustomize puts a hash of the settings into the ConfigMap's name instead.
CHECKSUM = re.compile(r"^ +annotations:\n +checksum/settings: .*\n", re.MULTILINE)


def files(helm: str) -> dict[Path, str]:
    """What each derived file should contain."""
    command = [helm, "template", "mainstay", str(CHART), "--set", "image.tag=latest,backup.enabled=true"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    _, *parts = re.split(r"^---\n# Source: mainstay/templates/(\w+)\.yaml\n", output, flags=re.MULTILINE)

    def template(name: str) -> str:
        return "---\n".join(text for source, text in zip(parts[::2], parts[1::2], strict=True) if source == name)

    plain = DEPLOY / "kubernetes"
    return {
        plain / "nodes.yaml": ORIGIN + CHECKSUM.sub("", template("nodes")),
        plain / "services.yaml": ORIGIN + template("services"),
        plain / "mainstay.toml": ORIGIN + textwrap.dedent(template("settings").partition("mainstay.toml: |\n")[2]),
        plain / "backup" / "backup.yaml": ORIGIN + BACKUP_STEPS + template("backup"),
        CHART / "files" / "alerts.yml": "# Copied from deploy/prometheus by deploy/helm/render.py.\n" + (DEPLOY / "prometheus" / "alerts.yml").read_text(),
    }


if __name__ == "__main__":
    for path, text in files(sys.argv[1] if len(sys.argv) > 1 else "helm").items():
        path.write_text(text)
