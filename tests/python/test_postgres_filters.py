"""A namespace with Postgres's rules answers filters as Temporal did in `postgres_filters.json`."""

import json
from collections.abc import Iterator

import grpc
import pytest
from postgres_filters import ANSWERS, REFUSED, SUITES, Answer, Namespace, Suite
from support import Server

RECORDED = json.loads(ANSWERS.read_text(encoding="utf-8"))

# Mainstay's answers where they differ on purpose. `docs/using/list-filters.md` has a row for each group.
DIFFERENCES: dict[str, dict[str, Answer]] = {
    "orders": {
        # Temporal strips quotes from the ends of a Keyword.
        "Color = '''red'''": "",
        # Postgres rounds a Double.
        "Price = 1.000001": "e", "Price = 1": "",
        # Refused there.
        "ORDER BY Size": "a b c d e f", "Price = -0.25": "c", "Size = '7.0'": "a",
        # Refused here.
        "Price < 'Infinity'": REFUSED, "Price = 'NaN'": REFUSED, "Tags = 7": REFUSED,
    },
    "texts": {
        # Postgres drops a backslash from the value.
        r"Name = 'dir\\file'": "backslash", "Name = 'dirfile'": "",
        # Refused there.
        "Name = '?'": "marks",
        # Refused here.
        "Name = 'leave<->it'": REFUSED, "Name = 'leave<2>at'": REFUSED, "Name = 'door:A'": REFUSED,
    },
}


@pytest.fixture(scope="module")
def channel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[grpc.Channel]:
    with Server(log=tmp_path_factory.mktemp("server") / "log") as server, grpc.insecure_channel(server.address) as channel:
        yield channel


def answers(channel: grpc.Channel, suite: Suite, data: dict[str, str]) -> dict[str, Answer]:
    """Mainstay's answers, without the runs that Temporal never lists."""
    namespace = Namespace(channel, data)
    namespace.fill(Suite({name: values for name, values in suite.runs.items() if name not in suite.unlisted}, [], suite.terminated))
    return {query: namespace.find(query) for query in suite.filters}


@pytest.mark.parametrize("name", SUITES)
def test_filters_find_what_they_found_on_postgres(channel: grpc.Channel, name: str) -> None:
    recorded = RECORDED[name]
    found = answers(channel, SUITES[name], {"mainstay.filterRules": "postgres"})

    assert found.keys() == recorded.keys(), "record the answers again"
    assert {query: answer for query, answer in found.items() if answer != recorded[query]} == DIFFERENCES[name]


@pytest.mark.parametrize(("data", "whole_seconds"), [
    ({}, {}),
    ({"mainstay.filterRules": "elasticsearch"}, {"Due = '2026-01-31T10:30:00Z'": "b", "Due != '2026-01-31T10:30:00Z'": "a c"}),
], ids=["default", "elasticsearch"])
def test_other_rules_differ_only_in_texts_keyword_lists_and_whole_seconds(channel: grpc.Channel, data: dict[str, str], whole_seconds: dict[str, str]) -> None:
    expected = RECORDED["orders"] | DIFFERENCES["orders"]
    found = answers(channel, SUITES["orders"], data)

    differing = [query for query in found if found[query] != expected[query]]
    of_other_types = {query: found[query] for query in differing if not any(name in query for name in ("Name", "Tags", "TemporalChangeVersion"))}
    assert of_other_types == whole_seconds
    assert (found["Name = 'orders'"], found["Name = 'ORDERS'"], found["Tags != 'gift'"]) == ("a b c d", "a b c d", "c d e f")


def test_a_text_that_postgres_cannot_parse_is_listed_and_found(channel: grpc.Channel) -> None:
    texts = SUITES["texts"]
    assert not set(texts.unlisted) & set(RECORDED["texts"]["Name IS NOT NULL"].split() + RECORDED["texts"]["Name IS NULL"].split())

    namespace = Namespace(channel, {"mainstay.filterRules": "postgres"})
    namespace.fill(Suite({name: texts.runs[name] for name in texts.unlisted}, []))
    queries = ["Name = 'fragile'", "Name = ' ''https://example.com/a'' '", "Name = 'open'", "Name = 'https://example.com/a'"]
    assert [namespace.find(query) for query in queries] == ["label", "url", "unclosed", REFUSED]
