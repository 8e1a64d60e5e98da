"""Requests for the HTTP API, written as they go over the wire, and for each a way to see what the server has parsed.

`{ID}` stands for an ID that is new for each case, `{RUN}` for the run ID of the workflow `a`, and `{TOKEN}` for a page token.
"""

from dataclasses import dataclass

NAMESPACE = "/namespaces/default"
FORM = "application/x-www-form-urlencoded"
ODD_ID = "a b+ü&="


@dataclass(frozen=True)
class Case:
    probe: str
    """What shows the parsed value: a key of `PROBES` in test_http_gateway.py."""
    method: str
    target: str
    body: str = ""
    headers: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> str:
        headers = (f"[{name}: {value}]" for name, value in self.headers)
        return " ".join(filter(None, [self.method, self.target, *headers, self.body]))


def gets(probe: str, prefix: str, *endings: str) -> list[Case]:
    return [Case(probe, "GET", prefix + ending) for ending in endings]


def posts(probe: str, target: str, template: str, *values: str) -> list[Case]:
    return [Case(probe, "POST", target, template.replace("VALUE", value)) for value in values]


QUEUE = f"{NAMESPACE}/task-queues/q?"
LIST = f"{NAMESPACE}/workflows?"
HISTORY = f"{NAMESPACE}/workflows/a/history?"
TIMES = f"{NAMESPACE}/schedules/hourly/matching-times?endTime=2030-01-01T03:30:00Z&"
VERSIONS = QUEUE + "apiMode=DESCRIBE_TASK_QUEUE_MODE_ENHANCED&reportPollers=true&"
# The workflows that the fixture has started, and no others.
OURS = LIST + "query=WorkflowType='Listed'&"

QUERIES = [
    *gets("stats", QUEUE + "reportStats=", "true", "True", "TRUE", "t", "T", "1", "false", "False", "FALSE", "f", "F", "0",
          "", "tRue", "yes", "on", "2", "%20true", "None", "undefined"),
    *gets("stats", QUEUE, "reportStats", "report_stats=true", "ReportStats=true", "reportstats=true", "report%53tats=true",
          "reportStats=true&reportStats=true", "reportStats=true&report_stats=true", "reportStats=true&unknown=1&unknown=2",
          "&&reportStats=true&=&", "reportStats=true&taskQueue.name=other&namespace=other&namespace=third", "reportStats[]=true",
          "reportStats=true&taskQueue=q", "reportStats=true&taskQueue.unknown=1", "reportStats.x=true", "reportStats=true;x=1",
          "reportStats=true&x=%zz", "reportStats=true&x=%FF", "reportStats=true&labels[a]=b"),
    *gets("count", OURS + "pageSize=", "2", "02", "%2B2", "+2", "0", "-0", "", "2.0", "2e0", "0x2", "1_0", "2147483648", "two"),
    *gets("count", OURS + "pageSize=2&nextPageToken=", "", "{TOKEN}", "{TOKEN:url}", "{TOKEN:lines}", "!"),
    *gets("events", HISTORY + "historyEventFilterType=", "HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT", "2", "02", "%2B2", "1", "0", "",
          "CloseEvent", "CLOSE_EVENT", "history_event_filter_type_close_event", "9", "2.0"),
    *gets("events", HISTORY, "execution.runId={RUN}", "execution.run_id={RUN}", "execution.runId=", "execution.workflowId=other",
          "execution.runId=00000000-0000-4000-8000-000000000000", "execution[runId]={RUN}", "waitNewEvent=False&skipArchival=True"),
    *gets("times", TIMES + "startTime=", "2030-01-01T01:30:00Z", "2030-01-01T01%3A30%3A00.000Z", "2030-01-01T01:30:00.1234567891Z",
          "2030-01-01T02:30:00%2B01:00", "2030-01-01T00:30:00-01:00", "2030-01-01T01:30:00,5Z", "2030-01-01T1:30:00Z",
          "2030-01-02T01:30:00%2B24:00", "2030-01-01T02:30:00+01:00", "2030-01-01T02:30:00%2B0100", "2030-01-01t01:30:00z",
          "2030-01-01+01:30:00Z", "2030-01-01T01:30:00", "2030-01-01T01:30Z", "2030-01-01", "2030-02-30T01:30:00Z",
          "2030-01-01T01:29:60Z", "1893461400", ""),
    *gets("times", TIMES, "startTime.seconds=1893461400", "start_time.seconds=1893461400&startTime.nanos=5"),
    *gets("versions", VERSIONS, "versions.buildIds=a&versions.buildIds=b", "versions.build_ids=a&versions.buildIds=b",
          "versions.buildIds=a,b", "versions.buildIds[a]=b", "versions.buildIds[]=a&versions.buildIds[]=b",
          "versions.buildIds%5B%5D=a", "versions.buildIds[0]=a&versions.buildIds[1]=b"),
    *gets("queue types", VERSIONS + "versions.unversioned=True&", "taskQueueTypes=TASK_QUEUE_TYPE_ACTIVITY",
          "taskQueueTypes=1&taskQueueTypes=2", "taskQueueTypes=1,2", "taskQueueTypes=", "taskQueueTypes[1]=2"),
    *gets("count", LIST + "query=", "WorkflowId='a'", "WorkflowId+%3D+%27a%27", "WorkflowId%20=%20%22a%22", 'WorkflowId="a"',
          'WorkflowType="Listed"+AND+StartTime>"2020-01-01T00:00:00Z"', "WorkflowType='Listed'+AND+StartTime<'2020-01-01T00:00:00Z'",
          "`WorkflowId`='a'", "WorkflowId='a+b%2Bü%26='", "WorkflowId='a+b+%c3%bc%26='", "WorkflowId='{a|^\\\\}'"),
    *gets("format", HISTORY, "pretty", "pretty=", "pretty=false", "Pretty", "noPayloadShorthand", "noPayloadShorthand=false",
          "pretty=True&noPayloadShorthand=True"),
    *(Case("format", "GET", HISTORY, headers=(("Accept", f"application/json{suffix}"),))
      for suffix in ("", "+pretty", "+no-payload-shorthand", "+pretty+no-payload-shorthand")),
]

# What HTTP libraries write for a filter with odd characters, a boolean, a list, a time, and a value that is absent.
FILTER = "query=WorkflowId+%3D+%27a+b%2B%C3%BC%26%3D%27+AND+StartTime+%3E+%222020-01-01T00%3A00%3A00%2B01%3A00%22"
LIBRARIES = [
    # requests, httpx, URLSearchParams and Go's url.Values agree on this one.
    *gets("count", LIST, FILTER),
    # requests and urllib.parse.urlencode.
    *gets("versions", QUEUE, "apiMode=1&reportPollers=True&reportStats=False&versions.buildIds=a&versions.buildIds=b+c"),
    *gets("times", TIMES, "startTime=2030-01-01T01%3A30%3A00.000005%2B00%3A00", "startTime=2030-01-01+01%3A30%3A00%2B00%3A00"),
    # httpx writes None as an empty value.
    *gets("count", LIST, FILTER + "&nextPageToken=", FILTER + "&pageSize="),
    # URLSearchParams joins a list with commas, and spells out `undefined`.
    *gets("versions", VERSIONS, "versions.buildIds=a%2Cb+c"),
    *gets("count", LIST, FILTER + "&pageSize=undefined"),
    # Go.
    *gets("times", TIMES, "startTime=2030-01-01T02%3A30%3A00.000000005%2B01%3A00"),
]

PATHS = [
    *gets("id", f"{NAMESPACE}/workflows/", "a", "%61", "a%20b+%C3%BC&=", "a%20b%2B%c3%bc%26%3D", "a%20b+ü&=", "a+b+%C3%BC&=", "a:b",
          "a%252F", "<`a`>", "a/", "a%zz"),
    *gets("id", "", "/api/v1/namespaces/default/workflows/a", "/namespaces/d%65fault/%77orkflows/a", "/Namespaces/default/workflows/a",
          "//namespaces/default/workflows/a", "/api/v1//namespaces/default/workflows/a", "/namespaces/default/./workflows/a"),
]

# The gateway takes a form in a POST for the query of a GET, for queries that are too long for a URL.
FORMS = [
    Case("count", "POST", f"{NAMESPACE}/workflows", FILTER, (("Content-Type", FORM),)),
    Case("count", "POST", OURS, "pageSize=2", (("Content-Type", FORM),)),
    Case("count", "POST", OURS + "pageSize=1", "pageSize=2", (("Content-Type", FORM),)),
    Case("count", "POST", f"{NAMESPACE}/workflows", "{}"),
    Case("id", "POST", f"{NAMESPACE}/workflows/a", "execution.runId={RUN}", (("Content-Type", FORM), ("X-HTTP-Method-Override", "get"))),
]

START = f"{NAMESPACE}/workflows/{{ID}}"
WORKFLOW = '{"workflowType": {"name": "Started"}, "taskQueue": {"name": "q"}, VALUE}'
SCHEDULE = '{"requestId": "{ID}", "schedule": {"action": {"startWorkflow": {"workflowId": "w", "workflowType": {"name": "T"}, ' \
           '"taskQueue": {"name": "q"}}}, VALUE}}'
JSON_PLAIN = '"metadata": {"encoding": "anNvbi9wbGFpbg=="}'


def starts(probe: str, template: str, *values: str, target: str = START) -> list[Case]:
    return posts(probe, target, WORKFLOW.replace("VALUE", template), *values)


def schedules(probe: str, template: str, *values: str) -> list[Case]:
    return posts(probe, f"{NAMESPACE}/schedules/{{ID}}", SCHEDULE.replace("VALUE", template), *values)


INPUTS = ('1, "two", null, true, 1.5, [3], {"a": {"b": null}}', "{}", '{"data": 1}', '{"data": {"a": 1}}', '{"data": "abcd"}',
          '{"metadata": {"owner": "me!"}}', '{"metadata": {"owner": "abcd"}, "data": "abcd"}', '{"metadata": {"encoding": "utf-8"}, "data": [1]}',
          f'{{{JSON_PLAIN}, "data": "MQ=="}}', f'{{{JSON_PLAIN}, "data": "MQ"}}', f'{{{JSON_PLAIN}, "data": "MQ==\\n"}}',
          f'{{{JSON_PLAIN}, "data": "MQ==", "more": 1}}', '{"metadata": {"encoding": "YmluYXJ5L251bGw="}}',
          '{"metadata": {"encoding": "YmluYXJ5L3BsYWlu"}, "data": "-_8="}', '{"metadata": {"encoding": "YmluYXJ5L3BsYWlu"}, "data": "+/8="}',
          '{"_protoMessageType": "shop.Order", "id": 1}')

BODIES = [
    *starts("attempts", '"retryPolicy": {"maximumAttempts": VALUE}', "20", '"20"', "20.0", "2e1", '"2e1"', '"20.0"', '"2.5"', "2.5", '"+20"',
            '" 20"', '""', "null", "true", "2147483648", '"2e99"'),
    *starts("attempts", "VALUE", '"retry_policy": {"maximum_attempts": 20}', '"RetryPolicy": {"maximumAttempts": 20}',
            '"retryPolicy": {"maximumAttempts": 10, "maximum_attempts": 20}', '"retryPolicy": null', '"unknown": 1'),
    *starts("coefficient", '"retryPolicy": {"backoffCoefficient": VALUE}', "1.5", '"1.5"', "3", "15e-1", '"15E-1"', '"Infinity"', '"1,5"'),
    *starts("weight", '"priority": {"fairnessWeight": VALUE}', "0.5", '"0.5"', "2", '"5e-1"', "1e39", '""', '".5"'),
    *starts("identity", '"identity": VALUE', r'"\u00fc\ud83d\ude00\/"', '"ü"', r'"\ud800"', "1", "null"),
    *starts("nothing", '"retryPolicy": {"nonRetryableErrorTypes": VALUE}', '["a"]', "[]", "null", '"a"', "[null]", '["a",]'),
    *schedules("actions", '"spec": {}, "state": {"paused": true, "limitedActions": true, "remainingActions": VALUE}', "5", '"5"', "5.0",
               "9007199254740993", '"9007199254740993"', "1e18", '"1e18"', '"500e-2"', '"9007199254740993.0"',
               '"9223372036854775807"', '"9223372036854775808"', '"0x5"'),
    *starts("timeout", '"workflowRunTimeout": VALUE', '"90s"', '"90.999999999s"', '"90.5s"', '"+90s"', '".5s"', '"90.s"', '"0s"', '"090s"', '"1.0000000001s"',
            '"1m30s"', '"90"', "90", '{"seconds": 90}', '""'),
    *starts("timeout", '"requestEagerExecution": VALUE', "false", '"false"', "0"),
    *starts("input", '"input": [VALUE]', *INPUTS),
    *starts("input", '"input": [VALUE]', *INPUTS, target="/api/v1" + START),
    *starts("input", '"input": VALUE', "null", "[]", '{"payloads": [1]}', "1"),
    *starts("memo", '"memo": {"fields": VALUE}', '{"a": 1, "b.c": {"data": 2}}', '{"raw": {"data": "YWJj"}}', "{}", "[]", target="/api/v1" + START),
    *(Case("input", "POST", START, WORKFLOW.replace("VALUE", f'"input": {{"payloads": [{payload}]}}'),
           (("Content-Type", "application/json+no-payload-shorthand"),)) for payload in ('{"data": "abcd"}', '{"data": 1}')),
    *(Case("timeout", "POST", START, WORKFLOW.replace("VALUE", '"workflowRunTimeout": "9s"'), (("Content-Type", kind),))
      for kind in ("application/json; charset=utf-8", "Application/JSON", "text/plain", FORM)),
    *posts("timeout", START, "VALUE", *(before + WORKFLOW.replace("VALUE", '"workflowRunTimeout": "9s"') + after
                                        for before, after in (("\r\n ", "\r\n"), ("", " {}"), ("\ufeff", "")))),
    *posts("nothing", f"{NAMESPACE}/workflows/open/signal/s", "VALUE", "", " \n", "{}", "null"),
    *schedules("overlap", '"spec": {}, "policies": {"overlapPolicy": VALUE}', '"SCHEDULE_OVERLAP_POLICY_BUFFER_ONE"', '"BufferOne"',
               '"BUFFER_ONE"', '"buffer_one"', '"bufferOne"', '"buffer-one"', '"Buffer One"', '"BUFFERONE"', "2", "2.0", '"2"', '"Other"', '""'),
    *schedules("start", '"spec": {"startTime": VALUE}', '"2030-01-01T01:30:00Z"', '"2030-01-01T02:30:00.123456789+01:00"',
               '"2030-01-01T01:30:00,5Z"', '"2030-01-01T1:30:00Z"', '"2030-01-01T01:30:00.1234567891Z"', '"2030-01-01 01:30:00Z"',
               '"2030-01-01T01:30:00"', "1893461400"),
    *posts("priority", f"{NAMESPACE}/workflows/open/update-options",
           '{"workflowExecutionOptions": {"priority": {"priorityKey": 2}}, "updateMask": VALUE}',
           '"priority"', '" priority "', '"priority.priorityKey"', '"priority.priority_key"', '"priority,"', '{"paths": ["priority"]}'),
]

CASES = QUERIES + LIBRARIES + PATHS + FORMS + BODIES
