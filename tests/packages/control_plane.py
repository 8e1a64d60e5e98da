"""The real control plane of Kubernetes on the loopback interface. There is no kubelet: tests say which pods are ready."""

import json
import os
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from chart import Object
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from machine import WITHIN_S
from support import free_port, server, until
from tools import tool

CONTROLLERS = "statefulset,disruption,serviceaccount,persistentvolume-binder"
"""Without that of nodes, nobody misses their heartbeats."""


class ControlPlane:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        programs = folder / "bin"
        programs.mkdir()
        for name, path in {"kubectl": tool("kubectl"), "helm": tool("helm"), "mainstay": server.binary()}.items():
            (programs / name).symlink_to(Path(path).resolve())
        self.variables = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}

    @contextmanager
    def running(self) -> Iterator[ControlPlane]:
        folder, token, port = self.folder, secrets.token_hex(), free_port()
        store, peers = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
        (folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        key = ec.generate_private_key(ec.SECP256R1())
        (folder / "accounts.key").write_bytes(
            key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()))
        (folder / "kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{port}", "certificate-authority": "pki/apiserver.crt"}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        with ExitStack() as stack:

            def start(name: str, *flags: str) -> None:
                log = stack.enter_context((folder / f"{name}.log").open("wb"))
                process = subprocess.Popen([tool(name), *flags], cwd=folder, env=self.variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                stack.callback(stack.enter_context(process).kill)

            start("etcd", "--data-dir=etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}", f"--listen-peer-urls={peers}",
                  f"--initial-advertise-peer-urls={peers}", f"--initial-cluster=default={peers}")
            start("kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}",
                  "--endpoint-reconciler-type=none", "--cert-dir=pki", "--token-auth-file=tokens", "--service-cluster-ip-range=10.0.0.0/24",
                  "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key", "--service-account-issuer=test",
                  "--disable-admission-plugins=TaintNodesByCondition", "--enable-admission-plugins=PodNodeSelector")
            until(lambda: self.run("kubectl", "get", "--raw=/readyz", check=False), lambda ended: ended.returncode == 0,
                  what="the API server is ready", within_s=300)
            common = ("--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false")
            start("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
            start("kube-scheduler", *common)
            yield self

    def run(self, *command: str | Path, text: str = "", check: bool = True, **variables: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(command, input=text, cwd=self.folder, env=self.variables | variables, capture_output=True, text=True,
                              timeout=WITHIN_S, check=False)
        assert not check or done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done

    def create(self, *objects: Object) -> None:
        self.run("kubectl", "create", "--filename=-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def add_machine(self, name: str) -> None:
        room = {"cpu": "16", "memory": "64Gi", "pods": "100"}
        self.create({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "pool": name[:-2]}},
                     "status": {"capacity": room, "allocatable": room}})


class Namespace:
    """It has volumes for three nodes, enforces the restricted Pod Security Standard, and is confined to machines named `NAME-N`."""

    def __init__(self, plane: ControlPlane, name: str) -> None:
        self.plane, self.name = plane, name
        volumes = [{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"{name}-{n}"},
                    "spec": {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}} for n in range(3)]
        about = {"name": name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
                 "annotations": {"scheduler.alpha.kubernetes.io/node-selector": f"pool={name}"}}
        plane.create({"apiVersion": "v1", "kind": "Namespace", "metadata": about}, *volumes)

    def kubectl(self, *words: str | Path, text: str = "") -> str:
        return self.plane.run("kubectl", f"--namespace={self.name}", *words, text=text).stdout

    def all(self, kind: str) -> dict[str, Object]:
        return {it["metadata"]["name"]: it for it in json.loads(self.kubectl("get", kind, "--output=json"))["items"]}

    def machines(self) -> list[str]:
        """Of the pods that have one."""
        return sorted(pod["spec"]["nodeName"] for pod in self.all("pods").values() if "nodeName" in pod["spec"])

    def terminating(self) -> list[str]:
        return [name for name, pod in self.all("pods").items() if "deletionTimestamp" in pod["metadata"]]

    def set_ready(self, pod: str, ready: bool = True) -> None:
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready)}]}
        self.kubectl("patch", "pod", pod, "--subresource=status", "--patch", json.dumps({"status": status}))

    def end(self, pod: str) -> None:
        """Lets a terminating pod go, and waits until its successor has a machine."""
        self.kubectl("delete", "pod", pod, "--force", "--grace-period=0", "--wait=false")
        until(lambda: self.all("pods").get(pod, {}).get("spec", {}), lambda seen: "nodeName" in seen, what=f"a new {pod}",
              within_s=WITHIN_S)
