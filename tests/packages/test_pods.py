"""Real servers, configured by the chart. Only addresses are replaced, since they share the loopback interface."""

import base64
import http.client
import os
import socket
import ssl
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from chart import TOP, render
from machine import WITHIN_S
from pods import Pod, Secrets, issued
from support import free_port, server, until
from tools import tool

SERVICE_NAMES = ["mainstay", "mainstay.prod", "mainstay.prod.svc", "mainstay.prod.svc.cluster.local", "flows.example"]


def from_the_script(folder: Path) -> Secrets:
    """The Secret that certificates.sh applies."""
    programs = folder / "bin"
    programs.mkdir()
    (programs / "mainstay").symlink_to(Path(server.binary()).resolve())
    (programs / "kubectl").write_text(f'#!/bin/sh\nif [ "$1" = apply ]; then cat > applied.yaml; else exec "{tool("kubectl")}" "$@"; fi\n')
    (programs / "kubectl").chmod(0o755)
    variables = {"PATH": f"{programs}:{os.environ['PATH']}", "KUBECONFIG": os.devnull}
    script = [TOP / "deploy/kubernetes/certificates.sh", "prod"]
    subprocess.run(script, cwd=folder, env=variables, check=True)
    subprocess.run([*script, "3", "mainstay", "flows.example"], cwd=folder, env=variables | {"RENEW": "1"}, check=True)
    secret = yaml.safe_load((folder / "applied.yaml").read_text())
    return {secret["metadata"]["name"]: {key: base64.b64decode(data) for key, data in secret["data"].items()}}


def status(port: int, name: str, path: str, authority: bytes, key: str) -> int:
    """Of a request under a host name, which the certificate must have."""
    context = ssl.create_default_context(cadata=authority.decode())
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    connection = http.client.HTTPConnection(name, port)
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=60), server_hostname=name) as connection.sock:
        connection.request("GET", path, headers={"Authorization": f"Bearer {key}"} if key else {})
        return connection.getresponse().status


@pytest.mark.parametrize("cert_manager", [False, True], ids=["certificates.sh", "cert-manager"])
def test_the_pods_form_a_cluster_that_is_browsed_scraped_and_backed_up(cert_manager: bool, tmp_path: Path) -> None:
    on = {"enabled": True}
    objects = render({"certManager": {"enabled": cert_manager}, "hosts": ["flows.example"], "settings": "shards = 1", "backup": on, "serviceMonitor": on,
                      "namespaces": [{"name": "billing", "searchAttributes": {"Customer": "Keyword"}}]})
    sources = issued(objects) if cert_manager else from_the_script(tmp_path)
    sources["mainstay"] = {name: text.encode() for name, text in objects["ConfigMap/mainstay"]["data"].items()}
    pods = [Pod(objects["StatefulSet/mainstay"]["spec"]["template"]["spec"], f"mainstay-{n}", sources, tmp_path / str(n)) for n in range(3)]
    peers = [f"127.0.0.1:{free_port()}" for _ in pods]
    with ExitStack() as stack:
        for pod, peer in zip(pods, peers, strict=True):
            api, web, metrics = free_port(), free_port(), free_port()
            addresses = [f"--listen=127.0.0.1:{api}", f"--peer-listen={peer}", "--advertise=localhost", f"--join={','.join(peers)}",
                         f"--ui-port={web}", f"--metrics-port={metrics}"]
            process = stack.enter_context(subprocess.Popen([server.binary(), *pod.words, *addresses], env=pod.variables, stdin=subprocess.DEVNULL))
            stack.callback(process.kill)
        for pod in pods:
            until(lambda pod=pod: pod.run(server.binary(), "health"), lambda ended: ended.returncode == 0, what="a node serves",
                  within_s=WITHIN_S)
            declared = pod.run(server.binary(), "query", "--namespace", "billing", "Customer = 'ada'")
            assert declared.returncode == 0, declared.stderr
        key = pods[0].run(server.binary(), "auth", "key", "create", "ops", "--grant", "cluster:admin", "--ttl", "1d").stdout.strip()
        assert key

        tls = objects["ServiceMonitor/mainstay"]["spec"]["endpoints"][0]["tlsConfig"]
        authority = sources[tls["ca"]["secret"]["name"]][tls["ca"]["secret"]["key"]]
        assert status(metrics, tls["serverName"], "/metrics", authority, key) == 200
        assert [name for name in SERVICE_NAMES if status(web, name, "/", authority, "") >= 400] == []

        sources["mainstay-backup"] = {"backup.key": b"0123456789abcdef" * 4} | ({} if cert_manager else {"ca.crt": authority})
        job = Pod(objects["CronJob/mainstay-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"], "backup", sources, tmp_path / "job")
        job.variables = {**job.variables, "TEMPORAL_API_KEY": key, "TEMPORAL_TLS_SERVER_NAME": "mainstay"}
        words = [word.replace("mainstay:7233", f"127.0.0.1:{api}") for word in job.words]
        until(lambda: job.run(server.binary(), "auth", "whoami", *words[2:4]), lambda ended: ended.returncode == 0,
              what="the last node knows the key", within_s=WITHIN_S)
        done = job.run(server.binary(), *words)
        assert done.returncode == 0, done.stderr
        assert len(list((tmp_path / "job/backups").glob("*/manifest.toml"))) == 1


def test_standby_pod_follows_and_its_job_promotes_the_first_node(tmp_path: Path) -> None:
    (archive := tmp_path / "bucket").mkdir()
    values, sources = {"archive": {"keySecret": "key"}}, {"key": {"backup.key": b"k" * 32}}
    objects = render(values | {"standby": {"archive": str(archive)}})
    assert objects["StatefulSet/mainstay"]["spec"]["replicas"] == 0 and "PersistentVolumeClaim/data-mainstay-0" in objects
    pod, binary = Pod(objects["Deployment/mainstay-standby"]["spec"]["template"]["spec"], "standby", sources, tmp_path), server.binary()
    with server.Server(data_dir=tmp_path / "primary") as primary:
        subprocess.run([binary, "backup", "start", archive, "--key-file", tmp_path / "archive/backup.key", "--address", primary.address], check=True)
        with subprocess.Popen([binary, *(word.replace("0.0.0.0:9233", "127.0.0.1:0") for word in pod.words)], env=pod.variables) as follower:
            try:
                until(lambda: "has everything" in pod.run(binary, "standby", "status", f"--data-dir={tmp_path}/data").stdout)
            finally:
                follower.terminate()
    job = render(values | {"standby": {"archive": str(archive), "promote": "accept-loss"}})["Job/mainstay-accept-loss"]
    pod = Pod(job["spec"]["template"]["spec"], "promotion", sources, tmp_path)
    ended = pod.run(binary, *pod.words)
    assert ended.returncode == 0 and "name = mainstay-0" in (tmp_path / "data/identity").read_text(), ended.stderr
