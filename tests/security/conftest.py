"""One secured node for the whole session, which knows callers by API keys, tokens and certificates."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import work
from secured import Site, Way
from tokens import Issuer

RULES = """
[jwt]
key_sources = ["file://{keys}"]
audience = "mainstay"

[[rule]]
when = {{ common_name = "{{role}}-in-default" }}
grant = ["default:write"]
"""


@pytest.fixture(scope="session")
def issuer() -> Issuer:
    return Issuer()


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[Site]:
    scratch = tmp_path_factory.mktemp("site")
    issuer.publish(scratch / "keys.json")
    (scratch / "rules.toml").write_text(RULES.format(keys=scratch / "keys.json"))
    with Site(scratch, 1, "--access-rules", scratch / "rules.toml") as site:
        site.first.command("auth", "enforce")
        yield site


@pytest.fixture(scope="session")
def ways(site: Site, issuer: Issuer) -> dict[str, tuple[Way, Way]]:
    """For each kind of credentials, how a worker and how a client connect."""
    bare = site.way()
    shows = replace(bare, certificate=site.client("any-in-default"))
    return {
        "key": (site.way("default:worker"), site.way("default:write")),
        "token": (
            replace(bare, key=issuer.token("workers", "default:worker")),
            replace(bare, key=issuer.token("Ada", "default:write")),
        ),
        "certificate": (shows, shows),
    }


@pytest.fixture(scope="session")
async def sdks(tmp_path_factory: pytest.TempPathFactory) -> dict[str, work.Python | work.Program | str]:
    """What can be run here; a text says why an SDK cannot."""
    scratch: Path = tmp_path_factory.mktemp("programs")
    return {"python": work.Python(), "go": await work.go(scratch), "typescript": await work.typescript(scratch)}


@pytest.fixture
def queue(request: pytest.FixtureRequest) -> str:
    return request.node.name
