#!/usr/bin/env python3
"""Starts the server on a free port, replays recorded areas against it, and prints passed and failed by area.

    tests/venv python tests/conformance/run.py                      the gated areas of areas.toml
    tests/venv python tests/conformance/run.py timer signal         these areas
    tests/venv python tests/conformance/run.py timer/cancel         this scenario, with its differences
    tests/venv python tests/conformance/run.py --sample             quick scenarios of every area: those in sample.txt
    tests/venv python tests/conformance/run.py --rest               all the others; with MAINSTAY_SAMPLE_COMMIT an eighth of the walks
    tests/venv python tests/conformance/run.py --all
    tests/venv python tests/conformance/run.py --only activity/max_attempts --show
    tests/venv python tests/conformance/run.py --cluster timer signal             against one of three nodes
    tests/venv python tests/conformance/run.py --address 127.0.0.1:7233 timer     a server that already runs

The status is 1 if a scenario differs that areas.toml gates and does not excuse, or if an answer in a gated area lacks a field that the
real server always sets. For whole transcripts use `python -m conformance run` directly; README.md describes it.
"""

import argparse
import collections
import fnmatch
import json
import subprocess
import sys
import tempfile
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path

import grpc

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from conformance import registry  # noqa: E402
from support import Server, TimeSkippingServer, free_port  # noqa: E402 (the line above makes it importable)
from support.sample import has_turn  # noqa: E402

DYNAMIC_CONFIG = {
    "frontend.WorkflowTimeSkippingEnabled": "false",
    "matching.maxDeployments": "10000",
    "matching.wv.VersionDrainageStatusVisibilityGracePeriod": '"15s"',
    "matching.wv.VersionDrainageStatusRefreshInterval": '"1s"',
}
"""Its default where `start-dev` has another, and what it was told besides, so that versions of workers drain within seconds."""

SWITCHES = {
    "frontend.WorkflowPauseEnabled": "true",
    "callback.allowedAddresses": '[{"Pattern": "127.0.0.1:*", "AllowInsecure": true}]',
    "nexusoperation.enableStandalone": "true",
    "history.enableSignalWithStartFromWorkflow": "true",
    "frontend.workflowRulesAPIsEnabled": "true",
    "activity.enableCallbacks": "true",
    "system.enableCancelActivityWorkerCommand": "true",
    "frontend.WorkflowTimeSkippingEnabled": "true",
}
"""For a second server, since other scenarios show that these are off by default."""

WALKS = ("random", "walk")
"""The areas whose scenarios are drawn from seeds."""

TIMING = "timing: "
"""Begins the reason of a scenario that differs or not with the speed of the machine; such may pass."""


def arguments() -> argparse.Namespace:
    p = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    p.add_argument("areas", nargs="*", help="areas to run, or single scenarios as area/name; default: the gated areas")
    part = p.add_mutually_exclusive_group()
    part.add_argument("--sample", action="store_true", help="only the scenarios in sample.txt")
    part.add_argument("--rest", action="store_true", help="only the scenarios that are not in sample.txt")
    p.add_argument("--all", action="store_true", help="every area, walks included")
    p.add_argument("--only", action="append", default=[], metavar="GLOB", help="area/name pattern instead of areas")
    p.add_argument("--address", help="use the server at this address and start none")
    p.add_argument("--http", help="where the server at --address has its HTTP API; without it what needs that is left out")
    p.add_argument("--pause-address", help="with --address: a server that allows workflow pause; without it what needs that is left out")
    p.add_argument("--cluster", action="store_true", help="start three nodes, and ask one of them")
    p.add_argument("--jobs", default="8", help="scenarios in parallel")
    p.add_argument("--retry", default="3", help="how often scenarios that differ are tried again, each alone after all others")
    p.add_argument("--show", action="store_true", help="print the differences of every failed scenario")
    p.add_argument("--json", metavar="FILE", help="keep results and transcripts of failures here")
    p.add_argument("--log", metavar="FILE", help="the server's output, and in FILE.pause that of the second server; default: stderr")
    args = p.parse_args()
    args.show |= any("/" in name for name in args.areas)
    return args


def sample(known: dict[str, registry.Scenario]) -> set[str]:
    names = {line for line in (HERE / "sample.txt").read_text().splitlines() if line and not line.startswith("#")}
    if unknown := names - known.keys():
        raise SystemExit(f"sample.txt names scenarios that do not exist: {', '.join(sorted(unknown))}")
    if left_out := {s.area for s in known.values()} - {known[name].area for name in names}:
        raise SystemExit(f"sample.txt needs a scenario of each of these areas: {', '.join(sorted(left_out))}")
    return names


def walks_of_other_commits(known: dict[str, registry.Scenario]) -> set[str]:
    """The walks are the largest part of the work, so the gate's commit chooses some of them."""
    walks = sorted(name for name, scenario in known.items() if scenario.area in WALKS)
    return {name for number, name in enumerate(walks) if not has_turn(number, one_in=8)}


def select(args: argparse.Namespace, gated: list[str]) -> list[registry.Scenario]:
    registry.load(HERE / "conformance" / "scenarios", HERE / "golden")
    known, names = registry.SCENARIOS, set()
    areas = args.areas or (["*"] if args.all else gated)
    for pattern in list(map(registry.glob, args.only)) or [name if "/" in name else f"{name}/*" for name in areas]:
        if not (found := fnmatch.filter(known, pattern)):
            raise SystemExit(f"no scenario matches {pattern}")
        names.update(found)
    if args.sample or args.rest:
        names = names & sample(known) if args.sample else names - sample(known)
    if args.rest:
        names -= walks_of_other_commits(known)
    if not names:
        raise SystemExit(f"none of these scenarios is in the {'sample' if args.sample else 'rest'}")
    return [known[name] for name in sorted(names)]


def add_search_attributes(address: str) -> None:
    """As an operator does: a node of a cluster has no flag for them."""
    from conformance.proto import message

    kinds = {name: "KEYWORD_LIST" if kind == "KeywordList" else kind.upper() for name, kind in registry.SEARCH_ATTRIBUTES.items()}
    request = message("temporal.api.operatorservice.v1.AddSearchAttributesRequest",
                      namespace="default", search_attributes=kinds)
    with grpc.insecure_channel(address) as channel:
        add = channel.unary_unary("/temporal.api.operatorservice.v1.OperatorService/AddSearchAttributes",
                                  request_serializer=lambda r: r.SerializeToString(), response_deserializer=bytes)
        add(request, timeout=20)


def dynamic_config(values: dict[str, str]) -> list[str]:
    return [word for pair in values.items() for word in ("--dynamic-config-value", "=".join(pair))]


@contextmanager
def cluster(scratch: Path, flags: list[str], http_flags: list[str]):
    """Three nodes; the areas run against one of them."""
    sys.path.insert(0, str(HERE.parent / "python"))
    from cluster.nodes import Nodes

    nodes = Nodes(3, scratch)
    for server in nodes.servers:
        server._command += flags
    nodes.servers[0]._command += http_flags
    try:
        nodes.start()
        add_search_attributes(nodes.servers[0].address)
        yield nodes.servers[0]
    finally:
        nodes.kill()


def start(stack: ExitStack, args: argparse.Namespace, scratch: Path, switches: dict[str, str], log: str | None) -> tuple[str, str]:
    """Starts a server, or a cluster, that ends with the stack; returns its address and that of its HTTP API."""
    scratch.mkdir()
    port = str(free_port())
    http, http_flags = f"127.0.0.1:{port}", ["--http-port", port]
    template = {"component.nexusoperations.callback.endpoint.template": f"http://{http}/namespaces/{{{{.NamespaceName}}}}/nexus/callback"}
    flags = dynamic_config(DYNAMIC_CONFIG | template | switches)
    if args.cluster:
        return stack.enter_context(cluster(scratch, flags, http_flags)).address, http
    flags += [word for name, kind in registry.SEARCH_ATTRIBUTES.items() for word in ("--search-attribute", f"{name}={kind}")]
    return stack.enter_context(Server(*flags, *http_flags, data_dir=scratch / "data", log=log)).address, http


def needs_switches(scenarios: list[registry.Scenario]) -> bool:
    """Whether any of the selected scenarios needs the second server."""
    return any({"workflow_pause", *registry.SWITCHES} & set(s.needs) for s in scenarios)


def replay(
    args: argparse.Namespace, selection: list[str], rules: dict, address: str, http: str | None, second: list[str], report: Path,
) -> tuple[list[dict], list[str]]:
    """Runs the suite as the child process it is. Its results come back as JSON, and what it prints of fields that are missing."""
    report.unlink(missing_ok=True)
    command = [sys.executable, "-m", "conformance", "run", "--address", address, "--jobs", args.jobs,
               "--retry", args.retry, "--differs", ",".join(rules.get("differs", {})), "--without", ",".join(rules["without"]),
               "--absent", ",".join(rules["absent"]), "--more", ",".join(rules["more"]), "--json", str(report)]
    if http:
        command += ["--http", http]
    command += [*second, *selection]
    done = subprocess.run(command, cwd=HERE, stdout=subprocess.PIPE, text=True)
    if args.show or done.returncode not in (0, 1) or not report.exists():
        print(done.stdout)
    if not report.exists():
        raise SystemExit(f"the suite ended with {done.returncode} and without results")
    return json.loads(report.read_text()), [line for line in done.stdout.splitlines() if line.startswith("UNSET ")]


def judge(results: list[dict], unset: list[str], gated: list[str], differs: dict[str, str]) -> int:
    """Prints the table and what is wrong; returns the exit status."""
    table: dict[str, collections.Counter] = collections.defaultdict(collections.Counter)
    wrong = []
    for r in results:
        area = r["scenario"].split("/")[0]
        excused = r["scenario"] in differs
        table[area]["passed" if r["passed"] else "excused" if excused else "failed"] += 1
        if r["passed"] and excused and not differs[r["scenario"]].startswith(TIMING):
            wrong.append((r["scenario"], "passes now; strike it from areas.toml"))
        elif not r["passed"] and not excused and area in gated:
            wrong.append((r["scenario"], r["stopped"] or "differs"))
    for line in unset:
        areas = line[line.rindex("(") + 1:line.rindex(")")].split(", ")
        wrong += [(area, line) for area in areas if area in gated][:1]
    print(f"{'area':18}{'passed':>8}{'failed':>8}{'excused':>9}")
    for area, row in sorted(table.items()):
        print(f"{area:18}{row['passed']:8}{row['failed']:8}{row['excused']:9}{'' if area in gated else '  (not gated)'}")
    alone = [f"{r['scenario']} (try {r['tries']})" for r in results if r["passed"] and r["tries"] > 1]
    total = sum(table.values(), collections.Counter())
    print(f"{'':18}{total['passed']:8}{total['failed']:8}{total['excused']:9}")
    if alone:
        print("passed alone, not among the others: " + ", ".join(alone))
    for name, reason in wrong:
        print(f"FAILED {name}\n    {reason}")
    print(f"{total['passed']} passed, {total['failed']} failed, {total['excused']} excused")
    return 1 if wrong else 0


def main() -> int:
    args = arguments()
    rules = tomllib.loads((HERE / "areas.toml").read_text())
    scenarios = select(args, rules["gated"])
    selection = ["--exactly", *(s.key for s in scenarios)]
    address, http, second = args.address, args.http, ["--pause-address", args.pause_address] if args.pause_address else []
    with tempfile.TemporaryDirectory(prefix="mainstay-conformance-") as folder, ExitStack() as stack:
        scratch = Path(folder)
        if not address:
            address, http = start(stack, args, scratch / "default", {}, args.log)
            if needs_switches(scenarios):
                switched = start(stack, args, scratch / "pause", SWITCHES, args.log and f"{args.log}.pause")
                second = ["--pause-address", switched[0], "--nexus", *switched]
            if not args.cluster:
                second += ["--test-server", stack.enter_context(TimeSkippingServer()).address]
        report = Path(args.json).resolve() if args.json else scratch / "report.json"
        results, unset = replay(args, selection, rules, address, http, second, report)
    return judge(results, unset, rules["gated"], rules.get("differs", {}))


if __name__ == "__main__":
    sys.exit(main())
