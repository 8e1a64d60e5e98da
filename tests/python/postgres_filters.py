"""Records what Temporal on Postgres answers to list filters, for `test_postgres_filters.py`.

    tests/venv python tests/python/postgres_filters.py ADDRESS

ADDRESS is a running Temporal whose visibility store is Postgres, in the locale C.UTF-8. Raise its `frontend.namespaceRPS.visibility`
to 1,000 first. The recorder registers namespaces of its own there, and writes `postgres_filters.json`.
"""

import json
import sys
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path

import grpc
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

ANSWERS = Path(__file__).with_suffix(".json")
TYPES = {"Name": "TEXT", "Color": "KEYWORD", "Tags": "KEYWORD_LIST", "Size": "INT", "Price": "DOUBLE", "Urgent": "BOOL", "Due": "DATETIME"}
TIMEOUT_S = 30
SETTLE_TIMEOUT_S = 120
REFUSED = "refused"

# The sorted workflow ids that a filter finds, between spaces, or REFUSED.
Answer = str


@dataclass(frozen=True)
class Suite:
    """The workflows of one namespace by their ids, and the filters that are asked of it."""

    runs: dict[str, dict[str, object]]
    filters: list[str]
    terminated: list[str] = field(default_factory=list)
    # Postgres cannot parse the Text of these, so Temporal never lists them.
    unlisted: list[str] = field(default_factory=list)


def quoted(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def each(attribute: str, *conditions: str) -> list[str]:
    return [f"{attribute} {condition}" for condition in conditions]


ORDERS = Suite(
    runs={
        "a": {"Name": "orders", "Color": "red", "Tags": ["gift", "express"], "Size": 7, "Price": 0.01, "Urgent": True, "Due": "2026-01-31T09:30:00Z"},
        "b": {"Name": "orders_eu", "Color": "Red", "Tags": ["gift"], "Size": 70, "Price": 2.5, "Urgent": False, "Due": "2026-01-31T11:30:00.25+01:00"},
        "c": {"Name": "Orders west", "Color": "reddish", "Tags": ["bulk", "Gift"], "Size": -3, "Price": -0.25, "Due": "1999-12-31T23:59:59Z"},
        "d": {"Name": "my-orders, 2026", "Color": "o'clock 1_%", "Size": 9007199254740993, "Price": 7, "Urgent": True},
        "e": {"Color": "", "Tags": ["two words", ""], "Size": 0, "Price": 1.000001},
        "f": {},
    },
    terminated=["b", "e"],
    filters=[
        *each("Name", "= 'orders'", "= 'ORDERS'", "= 'Orders'", "= 'eu'", "= 'my-orders'", "= 'my-orders,'", "= 'orders_eu'", "= 'west'", "= '2026'",
              "= 'orders west'", "= 'Orders west'", "!= 'orders'", "!= 'orders west'", "!= 'nothing'", "IS NULL", "IS NOT NULL", "IN ('orders')",
              "NOT IN ('orders')", "STARTS_WITH 'ord'", "> 'a'", "BETWEEN 'a' AND 'z'", "= 2026", "= true"),
        *each("Color", "= 'red'", "= 'RED'", '= "Red"', "!= 'red'", "<> 'red'", "= ''", "!= ''", "= 'o''clock 1_%'", "= '''red'''", "IN ('red', 'Red')", "NOT IN ('red', 'Red')",
              "STARTS_WITH 'red'", "STARTS_WITH 'R'", "STARTS_WITH ''", "STARTS_WITH 'r_d'", "STARTS_WITH '%'", "STARTS_WITH 'o''clock 1_'",
              "NOT STARTS_WITH 'red'", "> 'red'", ">= 'red'", "< 'red'", "BETWEEN 'a' AND 'red'", "NOT BETWEEN 'a' AND 'red'", "IS NULL", "IS NOT NULL",
              "= 7", "= true", "LIKE 'r%'"),
        *each("Tags", "= 'gift'", "= 'Gift'", "= 'two'", "= 'two words'", "= ''", "!= 'gift'", "!= 'nothing'", "IN ('express', 'bulk')", "IN ('gift')",
              "NOT IN ('express', 'bulk')", "NOT IN ('nothing')", "IS NULL", "IS NOT NULL", "STARTS_WITH 'g'", "> 'a'", "BETWEEN 'a' AND 'z'", "= 7"),
        *each("Size", "= 7", "= '7'", '= "7"', "= ' 7 '", "= '+7'", "= '07'", "= '-3'", "= -3", "= 7.0", "= '7.0'", "= 7.5", "!= 7", "!= '7'", "> '7'", ">= '7'",
              "< '7'", "<= '0'", "> 6.5", "IN (7, 70)", "IN ('7', '70')", "IN (7, '70')", "NOT IN ('7', '70')", "BETWEEN 0 AND 70", "BETWEEN '0' AND '70'",
              "NOT BETWEEN '0' AND 7", "= 9007199254740993", "= '9007199254740993'", "= '9007199254740992'", "= ''", "= 'seven'", "= '7 8'", "= true",
              "STARTS_WITH '7'", "IS NULL", "IS NOT NULL"),
        *each("Price", "= 0.01", "= '0.01'", "= '.01'", "= '1e-2'", "= '7'", "= 7", "= '-0.25'", "= -0.25", "!= '2.5'", "> '0.01'", "<= '2.5'",
              "IN ('0.01', 2.5)", "NOT IN ('0.01')", "BETWEEN '0' AND '2.5'", "= 1.000001", "= 1", "= 'cheap'", "< 'Infinity'", "= 'NaN'", "IS NULL"),
        *each("Urgent", "= true", "= false", "= 'true'", "= 'false'", "= 'TRUE'", "= ' True '", "= 't'", "= 'f'", "= 'yes'", "= 'no'", "= 'on'", "= 'off'",
              "= '1'", "= '0'", "= 'o'", "= 'maybe'", "= ''", "= 1", "!= true", "!= 'true'", "> 'false'", "IN ('true')", "IN (true, 'false')",
              "NOT IN ('true')", "BETWEEN false AND true", "IS NULL", "IS NOT NULL"),
        *each("Due", "= '2026-01-31T09:30:00Z'", "= '2026-01-31T10:30:00+01:00'", "= '2026-01-31T10:30:00.25Z'", "!= '2026-01-31T09:30:00Z'",
              "= '2026-01-31T10:30:00Z'", "!= '2026-01-31T10:30:00Z'",
              "> '2026-01-31T09:30:00Z'", "<= '2026-01-31T09:30:00Z'", "BETWEEN '2000-01-01T00:00:00Z' AND '2026-01-31T10:00:00Z'",
              "IN ('1999-12-31T23:59:59Z')", "= 1769851800000000000", "= '1769851800000000000'", "> '2026-01-31'", "IS NULL"),
        *each("ExecutionStatus", "= 'Running'", "!= 'Running'", "IN ('Terminated', 'Failed')", "= 1", "= '1'", "= 'running'"),
        *each("HistoryLength", "> 0", "> '0'", "= '3'", "IS NULL"),
        *each("WorkflowId", "= 'a'", "IN ('a', 'f')", "STARTS_WITH 'b'", "> 'd'", "= 1"),
        *each("CloseTime", "IS NULL", "IS NOT NULL", "> '2000-01-01T00:00:00Z'", "< '9000-01-01T00:00:00Z'"),
        *each("ExecutionDuration", "< '1h'", "< '3600000000000'", "> '01:00:00'"),
        *each("TemporalChangeVersion", "!= 'patch-1'", "NOT IN ('patch-1')", "IS NULL"),
        "NOT (Name = 'orders')", "NOT (Name != 'orders')", "NOT (Tags = 'gift')", "NOT (Tags IN ('gift', 'bulk'))", "NOT (Tags != 'gift')", "NOT (Size = '7')",
        "Name != 'orders' OR Name IS NULL", "Tags != 'gift' OR Tags IS NULL", "Tags = 'gift' AND Tags != 'express'", "Tags = 'gift' AND Tags = 'express'",
        "Name = 'orders' OR Name = 'orders_eu'", "Name = 'Orders' AND Name = 'west'", "Name != 'orders' AND Tags != 'bulk'", "Tags != 'gift' OR Size = '7'",
        "Name = 'orders' AND ExecutionStatus = 'Running'", "NOT (Name = 'orders' OR Tags = 'bulk')", "NOT (Name = 'orders' AND Size > '100')",
        "Size > '0' AND Urgent = 'true' AND Price < '1'", "Unknown = 1", "name = 'orders'", "ORDER BY Size", "",
    ],
)

TEXT_VALUES = {
    "lower": "leave it at the door", "upper": "LEAVE IT", "title": "Leave It.", "comma": "one,two three, four", "dash": "eu-west-1 a_b a.b a/b",
    "plural": "doors running", "digits": "007 7 1.50", "mail": "ada@example.com #tag 50%", "spaces": "  wide   apart  ", "tab": "left\tright\nbelow",
    "empty": "", "blank": " ", "marks": "-- ... ?", "apostrophe": "it's o'clock", "single": "'two words' 'it''s' after", "adjacent": "'first'second",
    "double": 'say "hello" "big world"', "operators": "a&b c|d !e (f) g<h", "position": "host:8080 12:30 'in quotes':1,2A", "colon": ":smile",
    "backslash": "dir\\file", "accent": "café Über straße", "decomposed": "cafe\u0301", "greek": "ΟΔΟΣ οδος", "cyrillic": "Заказ готов",
    "chinese": "订单 已发货。", "emoji": "📦 ok✅", "nobreak": "no\u00a0break", "ideographic": "全角\u3000空白",
    "many": " ".join(f"w{number:03}" for number in range(100)), "long": "x" * 300,
    "label": "Note: fragile", "url": "https://example.com/a", "unclosed": "'tis open",
}
TEXT_QUERIES = [
    "leave", "Leave", "LEAVE", "it", "It", "It.", "the", "door", "doors", "run", "running", "door leave", "nothing door", "nothing at all", "  door  ",
    "one", "one,two", "three", "three,", "four", "eu", "west", "eu-west", "eu-west-1", "a_b", "a.b", "a/b", "a", "b", "007", "7", "07", "1.5", "1.50",
    "ada@example.com", "example.com", "#tag", "tag", "50%", "%", "wide", "apart", "left", "right", "below", "left\tright", "", " ", "--", "...", "?", "-",
    "it's", "o'clock", "clock", "'it''s'", "'door'", "two", "words", "two words", "'two words'", "after", "first", "second", "'", "''", "'door", "door'",
    " 'door' ", " 'it''s' ", " 'a&b' ", " 'c|d' ", " '!e' ", " '(f)' ", " 'g<h' ", " ':smile' ", " 'host:8080' ", " 'eu-w':*", " 'door", " 'two words' ",
    "hello", '"hello"', '"big', '"big world"', "a&b", "'a&b'", "'c|d'", "'!e'", "(f)", "'(f)'", "g<h", "'g<h'",
    "leave&door", "leave&doors", "leave|doors", "leave & door", "leave | door", "!leave", "!!leave", "it&!door", "leave&!doors", "(leave|LEAVE)&(it|IT)",
    "LEAVE|leave&nothing", "(leave doors)", "(leave", "leave)", "()", "&", "leave&", "!", "door!", "leave<->it", "leave<2>at",
    "door:*", "doo:*", "Lea:*", "eu-:*", "'eu-w':*", "lea:*&doo:*", "w09:*", "door*", "*", ":*", "door:", "door:A",
    "host", "host:8080", "'host:8080'", "8080", "12", "12:30", ":smile", "':smile'", "smile", "dir\\file", "dirfile", "dir",
    "café", "cafe", "CAFÉ", "cafe\u0301", "Über", "über", "straße", "strasse", "ΟΔΟΣ", "οδος", "οδοσ", "Заказ", "заказ", "Зак:*", "订单", "订", "已发货", "已发货。",
    "📦", "ok", "ok✅", "no", "no\u00a0break", "全角", "空白", "全角\u3000空白", "w000", "w099", "w100", "x" * 300, "x" * 299,
    "fragile", "Note", " 'Note:' ", " 'https://example.com/a' ", "https://example.com/a", "open",
]
TEXTS = Suite(
    runs={name: {"Name": text} for name, text in TEXT_VALUES.items()} | {"missing": {}},
    unlisted=["label", "url", "unclosed"],
    filters=[
        *(f"Name = {quoted(text)}" for text in TEXT_QUERIES),
        *(f"Name != {quoted(text)}" for text in ["leave", "leave LEAVE", "doo:*", "!leave", "--", ""]),
        "Name IS NULL", "Name IS NOT NULL",
    ],
)
SUITES = {"orders": ORDERS, "texts": TEXTS}


class Namespace:
    """A new namespace with the attributes of TYPES, on Temporal or on Mainstay."""

    def __init__(self, channel: grpc.Channel, data: dict[str, str]) -> None:
        self.name = f"filters-{uuid.uuid4()}"
        self.stub = WorkflowServiceStub(channel)
        register = api.RegisterNamespaceRequest(namespace=self.name, workflow_execution_retention_period={"seconds": 86_400}, data=data)
        self.stub.RegisterNamespace(register, timeout=TIMEOUT_S)
        self._await("", "")

        types = {name: f"INDEXED_VALUE_TYPE_{kind}" for name, kind in TYPES.items()}
        OperatorServiceStub(channel).AddSearchAttributes(AddSearchAttributesRequest(namespace=self.name, search_attributes=types), timeout=TIMEOUT_S)
        self._await("Name IS NULL", "")

    def fill(self, suite: Suite) -> None:
        """Starts the suite's workflows, and waits until lists show them."""
        for workflow_id, attributes in suite.runs.items():
            fields = {name: {"metadata": {"encoding": b"json/plain"}, "data": json.dumps(value).encode()} for name, value in attributes.items()}
            start = api.StartWorkflowExecutionRequest(namespace=self.name, workflow_id=workflow_id, request_id=str(uuid.uuid4()), workflow_type={"name": "Any"},
                                                      task_queue={"name": "nobody"}, search_attributes={"indexed_fields": fields})
            self.stub.StartWorkflowExecution(start, timeout=TIMEOUT_S)
        for workflow_id in suite.terminated:
            terminate = api.TerminateWorkflowExecutionRequest(namespace=self.name, workflow_execution={"workflow_id": workflow_id})
            self.stub.TerminateWorkflowExecution(terminate, timeout=TIMEOUT_S)

        listed = sorted(suite.runs.keys() - suite.unlisted)
        self._await(f"WorkflowId IN ({', '.join(map(quoted, listed))})", " ".join(listed))
        self._await("CloseTime IS NOT NULL", " ".join(sorted(suite.terminated)))

    def find(self, query: str, refusals: tuple[grpc.StatusCode, ...] = (grpc.StatusCode.INVALID_ARGUMENT,)) -> Answer:
        """Lists and counts. An error with one of the codes `refusals` is an answer too."""
        try:
            page = self.stub.ListWorkflowExecutions(api.ListWorkflowExecutionsRequest(namespace=self.name, query=query, page_size=1_000), timeout=TIMEOUT_S)
        except grpc.RpcError as error:
            if error.code() not in refusals:
                raise
            return REFUSED

        if not query.startswith("ORDER BY"):
            count = self.stub.CountWorkflowExecutions(api.CountWorkflowExecutionsRequest(namespace=self.name, query=query), timeout=TIMEOUT_S).count
            if count != len(page.executions):
                return f"{len(page.executions)} are listed and {count} counted"
        return " ".join(sorted(run.execution.workflow_id for run in page.executions))

    def _await(self, query: str, answer: Answer) -> None:
        """Temporal learns of namespaces, attributes and runs some seconds late."""
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while (found := self.find(query, (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND))) != answer:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{query!r} finds {found!r}, not {answer!r}")
            time.sleep(0.5)


def record(address: str) -> None:
    # What Postgres itself cannot parse comes back as UNAVAILABLE.
    refusals = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNAVAILABLE)

    with grpc.insecure_channel(address) as channel:
        cluster = WorkflowServiceStub(channel).GetClusterInfo(api.GetClusterInfoRequest(), timeout=TIMEOUT_S)
        if not cluster.visibility_store.startswith("postgres"):
            sys.exit(f"the visibility store at {address} is {cluster.visibility_store}, not Postgres")

        recording: dict[str, object] = {"server": f"Temporal {cluster.server_version}, {cluster.visibility_store}"}
        for name, suite in SUITES.items():
            namespace = Namespace(channel, {})
            namespace.fill(suite)
            recording[name] = {query: namespace.find(query, refusals) for query in suite.filters}
    ANSWERS.write_text(json.dumps(recording, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    record(sys.argv[1])
