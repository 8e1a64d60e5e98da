"""The Helm chart, rendered."""

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml
from tools import tool

TOP = Path(__file__).resolve().parents[2]
CHART = TOP / "deploy/helm/mainstay"
Object = dict[str, Any]

EVERYTHING: Object = {
    "fullnameOverride": "flows",
    "enabled": False,
    "http": {"enabled": True},
    "podLabels": {"azure.workload.identity/use": "yes"},
    "image": {"repository": "registry.example/mainstay", "tag": "1.0", "digest": "sha256:" + "a" * 64, "pullSecrets": ["registry"]},
    "replicas": 5,
    "resources": {"requests": {"cpu": "2"}, "limits": {"memory": "8Gi"}},
    "storage": {"size": "100Gi", "className": "fast"},
    "oneNodePerMachine": False,
    "nodeSelector": {"pool": "stateful"},
    "tolerations": [{"key": "stateful", "operator": "Exists"}],
    "priorityClassName": "system-cluster-critical",
    "podAnnotations": {"team": "platform"},
    "serviceAccountName": "archiver",
    "ipv6": True,
    "clusterDomain": "corp.internal",
    "hosts": ["flows.example", "192.0.2.7"],
    "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
    "namespaces": [{"name": "billing", "retention": "30d", "data": {"team": "payments"}, "searchAttributes": {"Customer": "Keyword"}}],
    "settings": 'shards = 2\n[log]\nlevel = "warn"\nformat = "text"\n',
    "env": [{"name": "AWS_REGION", "value": "eu-central-1"}],
    "volumes": [{"name": "rules", "configMap": {"name": "rules"}}],
    "volumeMounts": [{"name": "rules", "mountPath": "/rules"}],
    "certManager": {"enabled": True, "issuerRef": {"name": "vault", "kind": "ClusterIssuer"}, "duration": "24h"},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}, "interval": "30s", "secretName": "scraper"},
    "alerts": {"enabled": True},
    "archive": {"credentialsSecret": "bucket", "keySecret": "archive-key"},
    "backup": {"enabled": True, "schedule": "0 4 * * *", "keep": 7, "secretName": "nightly", "storage": {"size": "1Ti", "className": "slow"}},
}
"""Every value but those of a standby, each different from its default."""


def helm(*words: str | Path, values: Object) -> subprocess.CompletedProcess[str]:
    """Only for commands that need no cluster."""
    return subprocess.run([tool("helm"), *words, "--kubeconfig=/dev/null", "--values=-"], input=json.dumps(values), capture_output=True, text=True, check=False)


def render(values: Object, release: str = "mainstay") -> dict[str, Object]:
    """The objects for the namespace `prod`, by `KIND/NAME`."""
    done = helm("template", release, CHART, "--namespace=prod", values=values)
    assert done.returncode == 0, done.stderr
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in yaml.safe_load_all(done.stdout) if it}
