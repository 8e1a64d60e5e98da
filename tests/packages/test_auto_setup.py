"""The image that replaces `temporalio/auto-setup`, with the variables and commands of six applications that run that one.

Each test names the public repository and the files that its facts come from, as they were in 2026.
"""

import json
import os
import re
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest
from container import Container, Image, Variables
from support.pages import blocks
from work import RESULT

WORK = Path(__file__).with_name("work.py")
APPLICATION = Path(__file__).with_name("application.py")
TEMPORALS_OWN = Path(sys.executable).with_name("temporal")
DYNAMIC_FOLDER = "/etc/temporal/config/dynamicconfig"
HEALTH = ("temporal", "operator", "cluster", "health")
CUSTOM_FIELDS = {"CustomKeywordField": "Keyword", "CustomStringField": "Text", "CustomTextField": "Text", "CustomIntField": "Int",
                 "CustomDatetimeField": "Datetime", "CustomDoubleField": "Double", "CustomBoolField": "Bool"}
PASSWORD = "not-for-the-log"
POSTGRES = {"DB": "postgres12", "DB_PORT": "5432", "POSTGRES_USER": "temporal", "POSTGRES_PWD": PASSWORD, "POSTGRES_SEEDS": "postgresql"}
ELASTICSEARCH = {"ENABLE_ES": "true", "ES_SEEDS": "elasticsearch", "ES_VERSION": "v7"}
SQL_FILE = {"DYNAMIC_CONFIG_FILE_PATH": "config/dynamicconfig/development-sql.yaml"}
SQL_KEYS = {"limit.maxIDLength": 255, "system.forceSearchAttributesCacheRefreshOnRead": True, "frontend.enableUpdateWorkflowExecution": True}
SIDE_CONTAINER = {"TEMPORAL_ADDRESS": "temporal:7233", "TEMPORAL_CLI_ADDRESS": "temporal:7233"}

Run = Callable[..., Container]


@pytest.fixture(scope="module")
def image(packages: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Image]:
    if os.geteuid() != 0:
        pytest.skip("only root can start a program in another root")
    (file,) = packages.glob("*-auto-setup.tar")
    folder = tmp_path_factory.mktemp("auto-setup")
    yield Image.unpack(file, folder)
    shutil.rmtree(folder)


@pytest.fixture
def run(image: Image, tmp_path: Path) -> Iterator[Run]:
    """Starts a container. `keys` go into the dynamic configuration file that the variables name, and `data` is mounted at /data."""
    with ExitStack() as stack:

        def start(variables: Variables, *, keys: dict[str, object] | None = None, data: Path | None = None, command: Sequence[str] = ()) -> Container:
            folder = tmp_path / f"container-{len(list(tmp_path.glob('container-*')))}"
            volumes = {}
            if keys is not None:
                volumes[DYNAMIC_FOLDER] = tmp_path / "dynamicconfig"
                volumes[DYNAMIC_FOLDER].mkdir()
                name = Path(variables.get("DYNAMIC_CONFIG_FILE_PATH", "docker.yaml")).name
                text = "".join(f"{key}:\n  - value: {json.dumps(value)}\n    constraints: {{}}\n" for key, value in keys.items())
                (volumes[DYNAMIC_FOLDER] / name).write_text(text)
            if data:
                data.mkdir(parents=True, exist_ok=True)
                os.chown(data, 1000, 1000)
                volumes["/data"] = data

            stack.callback(shutil.rmtree, folder)
            return stack.enter_context(Container(image, folder, variables, command=command, volumes=volumes))

        yield start


def custom_attributes(container: Container, namespace: str = "default") -> dict[str, str]:
    listed = container.output("tctl", "--ns", namespace, "adm", "cl", "gsa", "--print_json")
    return json.loads(listed)["customSearchAttributes"]


def described(container: Container, namespace: str = "default") -> str:
    return container.output("temporal", "operator", "namespace", "describe", "--namespace", namespace)


def rules(container: Container, namespace: str = "default") -> list[str]:
    return re.findall(r'"mainstay.filterRules": "(\w+)"', described(container, namespace))


def test_postiz(run: Run) -> None:
    """gitroomhq/postiz-docker-compose: docker-compose.yaml."""
    server = run(POSTGRES | ELASTICSEARCH | SQL_FILE | {"TEMPORAL_NAMESPACE": "default"}, keys=SQL_KEYS)
    assert server.await_healthy(*HEALTH, "--address", "temporal:7233") == "SERVING\n"

    # Nothing is awaited after the health check: the namespace must be complete by then.
    assert custom_attributes(server) == CUSTOM_FIELDS
    assert rules(server) == ["elasticsearch"]
    assert server.python(APPLICATION, "add_text_attributes", "organizationId", "postId") == "2"
    assert server.python(WORK, "127.0.0.1:7233", "whole", "post") == RESULT

    for said in ("serves plaintext", "/data is not on a volume", "`mainstay migrate`",
                 "have no effect: DB_PORT ES_SEEDS ES_VERSION POSTGRES_PWD POSTGRES_SEEDS POSTGRES_USER\n"):
        assert said in server.log
    assert PASSWORD not in server.log


def peerdb(run: Run) -> Container:
    """PeerDB-io/peerdb: docker-compose.yml and scripts/mirror-name-search.sh, which run in a side container."""
    server = run(POSTGRES | SQL_FILE, keys=SQL_KEYS)
    side = SIDE_CONTAINER | {"TEMPORAL_CLI_SHOW_STACKS": "1"}
    server.await_healthy("tctl", "workflow", "list", variables=side)

    look = ("sh", "-c", "temporal operator search-attribute list | grep -w MirrorName")
    assert server.exec(*look, variables=side).returncode == 1
    server.output("temporal", "operator", "search-attribute", "create", "--name", "MirrorName", "--type", "Text", "--namespace", "default",
                  variables=side)
    assert server.output(*look, variables=side).split() == ["MirrorName", "Text"]
    return server


def test_peerdb(run: Run) -> None:
    server = peerdb(run)
    assert rules(server) == ["postgres"]

    # The side container then stays up for ever.
    staying = server.exec("timeout", "1", "tini", "-s", "--", "sleep", "infinity")
    assert staying.returncode in (143, -15), staying.stderr


def test_peerdb_finds_one_mirror_by_its_name(run: Run) -> None:
    """It terminates what it finds."""
    assert peerdb(run).python(APPLICATION, "find_by_text", "MirrorName", "orders", "orders", "orders_eu", "Orders west") == "orders"


def test_tracecat(run: Run) -> None:
    """TracecatHQ/tracecat: docker-compose.yml and .github/workflows/test-python.yml."""
    server = run(POSTGRES | {"LOG_LEVEL": "warn", "BIND_ON_IP": "0.0.0.0", "TEMPORAL_BROADCAST_ADDRESS": "127.0.0.1"})
    healthy = server.await_healthy("tctl", "--address", "temporal:7233", "cluster", "health")
    assert healthy == "temporal.api.workflowservice.v1.WorkflowService: SERVING\n"

    tctl = ("tctl", "--address", "temporal:7233", "--namespace", "default")
    names = ["TracecatTriggerType", "TracecatWorkspaceId"]
    add = [word for name in names for word in ("--name", name, "--type", "Keyword")]
    for said in ("added successfully", "already exist"):
        assert said in server.output(*tctl, "--auto_confirm", "admin", "cluster", "add-search-attributes", *add)
    listed = server.output(*tctl, "admin", "cluster", "get-search-attributes", "--print_json", "true")
    assert json.loads(listed)["customSearchAttributes"] == CUSTOM_FIELDS | dict.fromkeys(names, "Keyword")
    assert "INFO" not in server.log


def test_airbyte(run: Run) -> None:
    """airbytehq/airbyte-platform: charts/v2/airbyte, with its deployment, variables and ConfigMap of Temporal."""
    retries = {"InitialIntervalInSeconds": 1, "MaximumIntervalCoefficient": 100.0, "BackoffCoefficient": 2.0, "MaximumAttempts": 0}
    keys = {
        "frontend.enableClientVersionCheck": True, "history.persistenceMaxQPS": 3000, "frontend.persistenceMaxQPS": 3000,
        "frontend.historyMgrNumConns": 30, "frontend.throttledLogRPS": 20, "frontend.enableUpdateWorkflowExecution": True,
        "frontend.enableUpdateWorkflowExecutionAsyncAccepted": True, "history.historyMgrNumConns": 50,
        "system.advancedVisibilityWritingMode": "off", "history.defaultActivityRetryPolicy": retries,
        "history.defaultWorkflowRetryPolicy": retries, "limit.blobSize.error": 15 << 20, "limit.blobSize.warn": 10 << 20,
    }
    database_tls = ("POSTGRES_TLS_ENABLED", "POSTGRES_TLS_DISABLE_HOST_VERIFICATION", "SQL_TLS_ENABLED", "SQL_TLS_DISABLE_HOST_VERIFICATION")
    server = run(POSTGRES | dict.fromkeys(database_tls, "true") | {
        "AUTO_SETUP": "true", "TEMPORAL_HOST": "airbyte-temporal:7233", "DYNAMIC_CONFIG_FILE_PATH": "config/dynamicconfig/development.yaml",
        "PROMETHEUS_ENDPOINT": "0.0.0.0:9090", "BIND_ON_IP": "0.0.0.0", "TEMPORAL_BROADCAST_ADDRESS": "0.0.0.0",
    }, keys=keys)

    # Its liveness and readiness probe.
    server.await_healthy("/bin/sh", "-ec", "test $(ps -ef | grep -v grep | grep temporal-server | wc -l) -eq 1")
    server.await_healthy(*HEALTH)
    assert server.python(APPLICATION, "start_large", "15000000") == "15000000"
    assert "service_requests" in server.output("wget", "-q", "-O", "-", "http://temporal:9090/metrics")


def test_iwf(run: Run) -> None:
    """indeedeng/iwf: docker-compose/docker-compose.yml and its two scripts for a side container, which need Bash."""
    server = run(POSTGRES | ELASTICSEARCH | SQL_FILE, keys=SQL_KEYS)
    server.await_healthy(*HEALTH)

    wanted = {"IwfWorkflowType": "Keyword", "IwfGlobalWorkflowVersion": "Int", "IwfExecutingStateIds": "KeywordList",
              "CustomKeywordArrayField": "KeywordList"} | CUSTOM_FIELDS
    steps = [f"temporal operator search-attribute create --name {name} --type {kind}; sleep 0.1" for name, kind in wanted.items()]
    steps += [f"temporal operator search-attribute list | grep -q {name}" for name in wanted]
    server.output("/bin/bash", "-ec", "for _ in {1..1}; do " + "; ".join(steps) + "; done", variables=SIDE_CONTAINER)
    assert custom_attributes(server) == wanted

    # That fails with Temporal too, and the script goes on.
    registered = server.exec("tctl", "namespace", "register", "default", variables=SIDE_CONTAINER)
    assert registered.returncode == 1 and "Namespace default already registered" in registered.stderr
    assert server.exec("timeout", "1", "tail", "-f", "/dev/null").returncode in (143, -15)


def test_zigflow(run: Run) -> None:
    """zigflow/zigflow: examples/money-transfer/compose.yaml, which runs the image of Temporal's development server."""
    server = run({}, command=["server", "start-dev", "--ip", "0.0.0.0", "--search-attribute", "Step=text"])
    server.await_healthy("/bin/sh", "-c", "temporal operator cluster health")

    assert custom_attributes(server) == {"Step": "Text"}
    assert server.python(WORK, "127.0.0.1:7233", "whole", "transfer") == RESULT
    assert "<html" in server.output("wget", "-q", "-O", "-", "http://localhost:8233/")
    assert server.stop() == 0


def test_a_volume_keeps_workflows_and_what_an_operator_changed(run: Run, tmp_path: Path) -> None:
    variables = POSTGRES | {"DEFAULT_NAMESPACE": "shop", "DEFAULT_NAMESPACE_RETENTION": "72h"}
    first = run(variables, data=tmp_path / "volume")
    first.await_healthy(*HEALTH)
    assert "volume" not in first.log
    assert custom_attributes(first, "shop") == CUSTOM_FIELDS and custom_attributes(first) == {}
    assert "72h0m0s" in described(first, "shop")

    first.python(WORK, "127.0.0.1:7233", "begin", "order")
    first.output("temporal", "operator", "namespace", "update", "-n", "shop", "--retention", "30d")
    first.output("tctl", "--ns", "later", "n", "re", "-rd", "5")
    first.output("temporal", "operator", "namespace", "create", "--data", "mainstay.filterRules=elasticsearch", "chosen")
    assert (rules(first, "later"), rules(first, "chosen")) == (["postgres"], ["elasticsearch"])
    assert "120h0m0s" in described(first, "later")
    assert first.stop() == 0

    second = run(variables, data=tmp_path / "volume")
    second.await_healthy(*HEALTH)
    assert "order" in second.output("tctl", "workflow", "list", "--open") and second.output("tctl", "workflow", "list") == ""
    assert second.python(WORK, "127.0.0.1:7233", "end", "order") == RESULT
    assert "Completed  order  Order" in second.output("temporal", "workflow", "list")
    assert "720h0m0s" in described(second, "shop")
    assert "namespace shop keeps its retention of 30d, and 3d is declared" in second.output("mainstay", "cluster", "check")


def test_ports_the_default_file_and_variables_of_mainstay(run: Run, tmp_path: Path) -> None:
    anonymous = tmp_path / "volumes" / ("5" * 64) / "_data"
    server = run({"FRONTEND_GRPC_PORT": "7000", "FRONTEND_HTTP_PORT": "7001", "SKIP_ADD_CUSTOM_SEARCH_ATTRIBUTES": "true",
                  "MAINSTAY_NAMESPACE": "billing", "MAINSTAY_SEARCH_ATTRIBUTE": "billing:Customer=Keyword",
                  "TEMPORAL_ADDRESS": "temporal:7000"}, keys={"limit.blobSize.error": 5_000_000}, data=anonymous)
    server.await_healthy("tctl", "cl", "h")

    assert (custom_attributes(server), custom_attributes(server, "billing")) == ({}, {"Customer": "Keyword"})
    over_http = json.loads(server.output("wget", "-q", "-O", "-", "http://temporal:7001/api/v1/namespaces/default"))
    assert over_http["namespaceInfo"]["limits"]["blobSizeLimitError"] == "5000000"
    assert "is on an anonymous volume" in server.log and "migrate" not in server.log


@pytest.mark.parametrize(("variables", "said"), [
    ({"TEMPORAL_TLS_FRONTEND_CERT": "/certs/frontend.pem"}, "ask for TLS or authentication, and this image does not translate them: TEMPORAL_TLS_FRONTEND_CERT."),
    ({"TEMPORAL_TLS_SERVER_KEY_DATA": PASSWORD}, "TEMPORAL_TLS_SERVER_KEY_DATA"),
    ({"TEMPORAL_TLS_REQUIRE_CLIENT_AUTH": "true"}, "TEMPORAL_TLS_REQUIRE_CLIENT_AUTH"),
    ({"TEMPORAL_AUTH_AUTHORIZER": "default"}, "TEMPORAL_AUTH_AUTHORIZER"),
    ({"MAINSTAY_ACCESS_RULES": "/etc/rules.toml"}, "--insecure"),
    ({"SERVICES": "frontend:matching"}, "SERVICES lacks history"),
    ({"DB": "sqlite"}, "DB must be postgres12"),
    ({"DEFAULT_NAMESPACE_RETENTION": "5m"}, "a retention must be between 1h and 100 years"),
    (SQL_FILE, "config/dynamicconfig/development-sql.yaml"),
], ids=lambda value: next(iter(value)) if isinstance(value, dict) else "")
def test_what_cannot_be_obeyed_stops_the_start(run: Run, variables: Variables, said: str) -> None:
    server = run(variables)
    assert server.wait() == 1
    assert said in server.log.splitlines()[-1] and PASSWORD not in server.log


def test_commands_fail_as_scripts_expect(run: Run) -> None:
    server = run({"SKIP_DEFAULT_NAMESPACE_CREATION": "true", "DEFAULT_NAMESPACE": "skipped", "SERVICES": "frontend,history:matching"})
    server.await_healthy(*HEALTH)
    server.output("temporal", "operator", "search-attribute", "create", "--name", "Total", "--type", "Int")

    for command, said in [
        ("temporal operator namespace describe skipped", "Namespace skipped is not found"),
        ("tctl --ns skipped namespace describe", "Namespace skipped is not found"),
        ("temporal operator namespace create -n default", "already exists"),
        ("temporal operator search-attribute create --name Total --type Text", "already exists and has different type Int"),
        ("temporal operator search-attribute create --name A --name B --type Text", "each --name needs one --type"),
        ("temporal operator cluster health --address temporal:1", "temporal:1"),
        ("tctl --address temporal:1 cluster health", "temporal:1"),
        ("temporal workflow terminate --workflow-id order", "It answers only:\n  temporal operator cluster health"),
        ("temporal schedule list", "Mainstay's stand-in"),
        ("tctl taskqueue describe", "It answers only:\n  tctl cluster health"),
    ]:
        ended = server.exec(*command.split())
        assert (ended.returncode, ended.stdout) == (1, "") and said in ended.stderr, (command, ended.stderr)
    assert re.findall(r"^Name: (.*)", server.output("tctl", "namespace", "list"), re.MULTILINE) == ["default", "temporal-system"]


def test_the_stand_in_answers_as_temporals_own_command(run: Run) -> None:
    """Side containers of `temporalio/admin-tools` have that one, so it must work here too."""
    for_stand_in, for_original = run(POSTGRES), run(POSTGRES)
    for_stand_in.await_healthy(*HEALTH)
    for_original.await_healthy(*HEALTH)

    for command, code, said in [
        ("operator cluster health", 0, "SERVING"),
        ("operator namespace describe -n shop", 1, "Namespace shop is not found"),
        ("operator namespace create -n shop --retention 5d", 0, "Namespace shop successfully registered"),
        ("operator namespace create -n shop", 1, "already exists"),
        ("operator namespace describe shop", 0, "Config.WorkflowExecutionRetentionTtl 120h0m0s"),
        ("operator namespace update -n shop --description Sales", 0, "Namespace shop update succeeded"),
        ("operator namespace list", 0, "NamespaceInfo.Description Sales"),
        ("operator search-attribute create --name MirrorName --type Text", 0, "Search attributes have been added"),
        ("operator search-attribute create --name MirrorName --type Text", 0, "Search attributes have been added"),
        ("operator search-attribute create --name MirrorName --type Int", 1, "already exists and has different type"),
        ("operator search-attribute create --name Total --type Word", 1, "Word"),
        ("operator search-attribute list", 0, "MirrorName Text"),
        ("workflow list --query Unknown=1", 1, "Unknown"),
    ]:
        words = command.split()
        for ended in (for_original.beside(TEMPORALS_OWN, *words), for_stand_in.exec("temporal", *words)):
            printed = " ".join((ended.stderr if code else ended.stdout).split())
            assert ended.returncode == code and said in printed, ended


def test_the_default_file_can_be_named_without_a_mount(run: Run) -> None:
    server = run({"DYNAMIC_CONFIG_FILE_PATH": "config/dynamicconfig/docker.yaml"})
    assert server.await_healthy(*HEALTH) == "SERVING\n"


def test_each_program_runs_and_has_its_licence(run: Run, image: Image) -> None:
    idle = run({}, command=["sleep", "infinity"])
    applets = set(idle.output("busybox", "--list").split())
    assert {link.name for link in (image.top / "bin").iterdir() if link.is_symlink()} <= applets

    notice = (image.top / "usr/share/doc/mainstay/OTHER-PROGRAMS").read_text()
    for package in ("bash", "busybox", "tini", "libtinfo6", "libc6"):
        assert package in notice and (image.top / f"var/lib/dpkg/status.d/{package}").exists()
        assert (image.top / f"usr/share/doc/{package}/copyright").exists()
    assert all((image.top / "usr/share/common-licenses" / name).exists() for name in ("GPL-2", "GPL-3", "LGPL-2.1"))


def test_the_manual_names_each_variable_that_is_obeyed(image: Image) -> None:
    entrypoint = (image.top / "etc/temporal/entrypoint.sh").read_text()
    obeyed = {name for name in re.findall(r"\$\{([A-Z_]+):-", entrypoint) if not name.startswith("MAINSTAY_")}
    page = (Path(__file__).parents[2] / "docs/using/auto-setup.md").read_text()
    assert len(obeyed) > 10 and [name for name in obeyed if f"`{name}`" not in page] == []
    assert any(image.settings["Labels"]["org.opencontainers.image.title"] in block.text for block in blocks("auto-setup.md"))
