"""The chart, the plain manifests and their scripts, against the API server, scheduler and controller manager of Kubernetes."""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from chart import CHART, EVERYTHING, TOP
from control_plane import ControlPlane, Namespace
from machine import WITHIN_S
from support import until
from support.long_suite import long

pytestmark = long

PLAIN = TOP / "deploy/kubernetes"
RELEASED = "491048c"
PODS = ["mainstay-0", "mainstay-1", "mainstay-2"]


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")).running() as plane:
        yield plane


def with_machines(plane: ControlPlane, name: str, machines: int = 3) -> Namespace:
    for number in range(machines):
        plane.add_machine(f"{name}-{number}")
    return Namespace(plane, name)


def start_pods(namespace: Namespace) -> None:
    until(lambda: len(namespace.machines()), lambda seen: seen == 3, what="three pods have a machine", within_s=WITHIN_S)
    for pod in PODS:
        namespace.set_ready(pod)


def roll_out(namespace: Namespace, order: list[str]) -> None:
    """Runs the script, and sees that it leaves the other pods alone until each successor is ready."""
    command = [PLAIN / "rollout.sh", namespace.name]
    with subprocess.Popen(command, env=namespace.plane.variables, stdin=subprocess.DEVNULL) as script:
        try:
            for pod in order:
                until(lambda: namespace.terminating() or script.poll() is not None, what=f"{pod} is evicted", within_s=WITHIN_S)
                assert namespace.terminating() == [pod]
                namespace.end(pod)
                time.sleep(4)
                assert (namespace.terminating(), script.poll()) == ([], None)
                namespace.set_ready(pod)
            assert script.wait(WITHIN_S) == 0
        finally:
            script.kill()


def data(namespace: Namespace) -> list[tuple[str, str]]:
    """The identity of each pod's claim, and where it is mounted."""
    claims, found = namespace.all("persistentvolumeclaims"), []
    for pod in namespace.all("pods").values():
        (volume,) = (it for it in pod["spec"]["volumes"] if "persistentVolumeClaim" in it)
        (mount,) = (it for it in pod["spec"]["containers"][0]["volumeMounts"] if it["name"] == volume["name"])
        found.append((claims[volume["persistentVolumeClaim"]["claimName"]]["metadata"]["uid"], json.dumps(mount)))
    return found


def test_each_pod_has_a_machine_of_its_own(plane: ControlPlane) -> None:
    namespace = with_machines(plane, "apart", 2)
    plane.run(PLAIN / "certificates.sh", namespace.name)
    namespace.kubectl("apply", "--kustomize", PLAIN)
    namespace.kubectl("apply", "--kustomize", PLAIN / "backup")
    assert "mainstay-2.peer.key" in namespace.all("secrets")["mainstay-certificates"]["data"]
    until(lambda: json.dumps([pod["status"] for pod in namespace.all("pods").values()]), lambda seen: "anti-affinity" in seen,
          what="a pod is refused a machine", within_s=WITHIN_S)
    assert namespace.machines() == ["apart-0", "apart-1"]
    plane.add_machine("apart-2")
    until(namespace.machines, lambda seen: seen == ["apart-0", "apart-1", "apart-2"], what="the third pod has the new machine",
          within_s=WITHIN_S)


def test_the_released_manifests_are_upgraded_with_their_volumes(plane: ControlPlane, tmp_path: Path) -> None:
    for name in ("kustomization.yaml", "nodes.yaml", "services.yaml", "mainstay.toml"):
        shown = subprocess.run(["git", "show", f"{RELEASED}:deploy/kubernetes/{name}"], cwd=TOP, capture_output=True, check=False)
        if shown.returncode:
            pytest.skip(f"this checkout lacks the commit {RELEASED}")
        (tmp_path / name).write_bytes(shown.stdout)
    namespace = with_machines(plane, "released")
    namespace.kubectl("apply", "--kustomize", tmp_path)
    start_pods(namespace)
    before = data(namespace)
    namespace.set_ready("mainstay-0", False)
    namespace.kubectl("apply", "--kustomize", PLAIN)
    until(lambda: namespace.all("statefulsets")["mainstay"]["status"]["observedGeneration"], lambda seen: seen == 2,
          what="the controller has seen the change", within_s=WITHIN_S)
    assert namespace.terminating() == []
    roll_out(namespace, ["mainstay-0", "mainstay-2", "mainstay-1"])
    assert data(namespace) == before
    assert all("affinity" in pod["spec"] for pod in namespace.all("pods").values())

    # Helm takes the installation over, as the manual says.
    plane.run("helm", "install", "mainstay", CHART, f"--namespace={namespace.name}", "--take-ownership")
    roll_out(namespace, PODS[::-1])
    assert data(namespace) == before
    for pod in namespace.all("pods").values():
        assert pod["spec"]["containers"][0]["image"] != "mainstay:latest"
        assert [it["configMap"]["name"] for it in pod["spec"]["volumes"] if "configMap" in it] == ["mainstay"]


@pytest.mark.parametrize("commit", ["1ea8f0be", "c0be0ffa"], ids=["0.1.2", "0.2.0"])
def test_released_chart_is_upgraded_with_its_volumes(plane: ControlPlane, tmp_path: Path, commit: str) -> None:
    archive = subprocess.run(["git", "archive", f"{commit}:deploy/helm/mainstay"], cwd=TOP, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {commit}")
    subprocess.run(["tar", "x"], cwd=tmp_path, input=archive.stdout, check=True)
    namespace = with_machines(plane, f"chart-{commit}")
    plane.run("helm", "install", "mainstay", tmp_path, f"--namespace={namespace.name}")
    start_pods(namespace)
    before = data(namespace)
    # With --reuse-values the new values have no defaults.
    plane.run("helm", "upgrade", "mainstay", CHART, f"--namespace={namespace.name}", "--reuse-values")
    plane.run("helm", "upgrade", "mainstay", CHART, f"--namespace={namespace.name}", "--set=http.enabled=true,podLabels.team=a")
    roll_out(namespace, PODS[::-1])
    assert data(namespace) == before and len(before) == 3


def test_a_rollout_stops_rather_than_take_a_second_node_down(plane: ControlPlane) -> None:
    namespace = with_machines(plane, "helm")
    release = ["mainstay", CHART, f"--namespace={namespace.name}"]
    assert "certificates.sh helm 3 mainstay" in plane.run("helm", "install", *release).stdout
    start_pods(namespace)
    assert "rollout.sh helm mainstay" in plane.run("helm", "upgrade", *release, "--set=image.tag=broken").stdout

    def gives_up() -> str:
        done = plane.run(PLAIN / "rollout.sh", namespace.name, check=False, TIMEOUT="8")
        assert done.returncode == 1 and "no progress for 8 s" in done.stderr, done.stdout + done.stderr
        return done.stdout

    assert "evicted mainstay-2" in gives_up()
    namespace.end("mainstay-2")
    namespace.set_ready("mainstay-2", False)
    assert gives_up() == "waiting until ready: mainstay-2\n"

    # With two nodes down, Kubernetes refuses even to evict those.
    plane.run("helm", "upgrade", *release, "--set=image.tag=repaired")
    namespace.set_ready("mainstay-0", False)
    until(lambda: namespace.all("poddisruptionbudgets")["mainstay"]["status"]["currentHealthy"], lambda seen: seen == 1,
          what="the budget knows", within_s=WITHIN_S)
    assert "disruption budget" in gives_up()
    assert namespace.terminating() == []

    namespace.set_ready("mainstay-0")
    roll_out(namespace, PODS[::-1])
    assert {pod["spec"]["containers"][0]["image"] for pod in namespace.all("pods").values()} == {"mainstay:repaired"}


def test_every_value_gives_objects_that_kubernetes_accepts(plane: ControlPlane) -> None:
    """But for those of cert-manager and the Prometheus Operator, which it does not know."""
    namespace = with_machines(plane, "everything", 0)
    rendered = plane.run("helm", "template", "flows", CHART, "--values=-", text=json.dumps(EVERYTHING)).stdout
    built_in = [it for it in rendered.split("---\n") if "cert-manager.io/" not in it and "monitoring.coreos.com/" not in it]
    done = plane.run("kubectl", "apply", f"--namespace={namespace.name}", "--dry-run=server", "--validate=strict", "--warnings-as-errors",
                     "--filename=-", text="---\n".join(built_in))
    assert len(done.stdout.splitlines()) == 7, done.stdout
