"""Plays a part of the scenarios against a simulated cluster. The simulator's scenario `conformance` starts it: simulated.py SEED PART PARTS"""

import argparse
import json
import random
import re
import sys
import tomllib
import uuid
from pathlib import Path

from conformance import normalize, presence, registry
from conformance.__main__ import difference, read_golden, transcripts
from conformance.lockstep import Channel
from conformance.pace import Pace
from conformance.runner import run_one
from conformance.wire import Wire

HERE = Path(__file__).resolve().parent
RULES = tomllib.loads((HERE / "areas.toml").read_text())
# HTTP and the test server do not pass through the channel, and simulated nodes always have all of Nexus.
LACKING = {"http", "nexus_outside", "activity_callbacks", "time_skipping", "closed_nexus_standalone", "closed_nexus_system"}
MORE = [*RULES["more"], "standalone_nexus_operation"]
# What a server keeps only in memory, so that a restart shows.
VOLATILE = re.compile("STICKY|sticky_attributes|UpdateWorkflowExecution\"|ExecuteMultiOperation|QueryWorkflow|DescribeTaskQueue|Nexus|Worker|polled by")


def select(part: int, parts: int) -> list[registry.Scenario]:
    """Neighbours stay together, so that few parts reach a line of the server."""
    registry.load(HERE / "conformance" / "scenarios", HERE / "golden")
    lacking = LACKING | set(RULES["without"])
    playable = [s for key, s in sorted(registry.SCENARIOS.items()) if key not in RULES["differs"] and not lacking & set(s.needs)]
    return playable[len(playable) * part // parts:len(playable) * (part + 1) // parts]


def replace_environment(channel: Channel, seed: int) -> None:
    channel.replace_clock()
    generator = random.Random(seed)
    uuid.uuid4 = lambda: uuid.UUID(int=generator.getrandbits(128), version=4)
    # A simulation begins in 2022.
    normalize.YEARS_OF_NOW = range(2021, 2024)
    normalize.TIME_OF_NOW = re.compile(normalize.TIME_OF_NOW.pattern.replace("2[5-9]", "2[1-35-9]"))


def play(channel: Channel, scenario: registry.Scenario) -> list[str]:
    """Returns how the responses differ from the recorded ones."""
    golden = read_golden(scenario)
    has_switches = bool({"workflow_pause", *registry.SWITCHES} & set(scenario.needs))
    channel.send("Begin", name=scenario.key, has_switches=has_switches, is_durable=not VOLATILE.search(json.dumps(golden)))
    # The cluster may take time to get ready, and the scenario must not count it.
    channel.wait(0)
    transcript, _, _ = run_one(scenario, channel, "default", pace=Pace(golden))
    options = argparse.Namespace(absent=",".join(RULES["absent"]), more=",".join(MORE), steps=None, full=False)
    lines = difference(options, scenario, *transcripts(options, scenario, transcript))
    return [f"DIFFERS {scenario.key}", *lines] if lines else []


def main() -> None:
    seed, part, parts = map(int, sys.argv[1:])
    channel = Channel()
    replace_environment(channel, seed)
    kinds = {name: kind.replace("List", "_List").upper() for name, kind in registry.SEARCH_ATTRIBUTES.items()}
    Wire(channel, "default").quiet("AddSearchAttributes", search_attributes=kinds)
    differences = [line for scenario in select(part, parts) for line in play(channel, scenario)]
    channel.send("End", differences=differences + [f"UNSET {path}" for path, *_ in presence.missing()])


if __name__ == "__main__":
    main()
