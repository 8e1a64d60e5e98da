"""A receiver of close notices, and a client of a namespace that has rules."""

import base64
import hmac
import json
import re
import threading
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
from google.protobuf import json_format
from plain_client import PlainClient
from support import Server, until
from test_backups import done, mainstay

ALLOWS_LOOPBACK = ("--dynamic-config-value", 'callback.allowedAddresses=[{"Pattern":"127.0.0.1:*","AllowInsecure":true}]')
URL, SECRET = "mainstay.onClose.url", "mainstay.onClose.secret"
KNOWN_SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
SHORT = {"mainstay.retention.Terminated": "10s"}


class Receiver(ThreadingHTTPServer):
    """Responds with `status` to a notice that is signed with `secret`, and with 401 to any other."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/closed"
        self.secret, self.status = KNOWN_SECRET, 204
        self.attempts: list[tuple[int, dict]] = []

    def __enter__(self) -> Receiver:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    @property
    def rules(self) -> dict[str, str]:
        return {URL: self.url, SECRET: self.secret}

    def notices(self, status: int = 204) -> dict[str, dict]:
        """The last notice of each workflow to which it has responded so."""
        return {notice["workflowId"]: notice for given, notice in list(self.attempts) if given == status}

    def await_notices(self, *workflow_ids: str, status: int = 204) -> dict[str, dict]:
        return until(lambda: self.notices(status), lambda notices: set(workflow_ids) <= set(notices))


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        key = base64.b64decode(self.server.secret.removeprefix("whsec_"))
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
        signature = "v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode()

        notice = json.loads(body)
        is_genuine = signature in self.headers["webhook-signature"].split() and notice["id"] == self.headers["webhook-id"]
        status = self.server.status if is_genuine else 401
        self.server.attempts.append((status, notice))
        self.send_response(status)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class RuledClient(PlainClient):
    def __init__(self, server: Server, namespace: str = "default") -> None:
        super().__init__(server, namespace)
        self.server = server

    def register(self, data: dict[str, str]) -> RuledClient:
        self.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400}, data=data)
        return self

    def set(self, data: dict[str, str]) -> None:
        self.call("UpdateNamespace", update_info={"data": data})

    def data(self) -> dict[str, str]:
        return dict(self.call("DescribeNamespace").namespace_info.data)

    def terminate(self, workflow_id: str) -> None:
        self.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": workflow_id}, reason="enough")

    def close(self, workflow_id: str, kind: str = "Any") -> None:
        self.start(workflow_id, kind=kind)
        self.terminate(workflow_id)

    def decide(self, workflow_id: str, command: str, /, **attributes: object) -> None:
        """Starts a workflow, and responds to its first task with one command, such as `fail_workflow_execution`."""
        self.start(workflow_id, queue=workflow_id)
        self.respond(workflow_id, command, **attributes)

    def respond(self, queue: str, command: str, /, **attributes: object) -> None:
        """Responds to the next workflow task of a queue with one command."""
        token = self.call("PollWorkflowTaskQueue", task_queue={"name": queue}).task_token
        order = {"command_type": f"COMMAND_TYPE_{command.upper()}", f"{command}_command_attributes": attributes}
        self.call("RespondWorkflowTaskCompleted", task_token=token, commands=[order])

    def history_json(self, workflow_id: str) -> str:
        return json_format.MessageToJson(self.call("GetWorkflowExecutionHistory", execution={"workflow_id": workflow_id}).history)

    def has(self, workflow_id: str) -> bool:
        try:
            self.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id})
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.NOT_FOUND:
                raise
            return False
        return True

    def find(self, query: str) -> list[str]:
        return sorted(info.execution.workflow_id for info in self.call("ListWorkflowExecutions", query=query).executions)

    def keep(self, workflow_id: str, *flags: str) -> str:
        return done(mainstay("workflow", "keep", "-w", workflow_id, "-n", self.namespace, *flags, "--address", self.server.address))

    def retention_s(self, workflow_id: str) -> int:
        """From the close of a run to its deletion, as `workflow keep --show` has it."""
        deleted = re.search(r"is deleted at (\S+)Z", self.keep(workflow_id, "--show"))[1]
        closed = self.call("DescribeWorkflowExecution", execution={"workflow_id": workflow_id}).workflow_execution_info.close_time
        return int(datetime.fromisoformat(f"{deleted}+00:00").timestamp()) - closed.seconds
