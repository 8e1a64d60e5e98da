"""A handler cancels whichever workflow an operation token names. So it never gets a token that another team wrote into an imported history."""

import base64
import json
import uuid
from dataclasses import asdict
from pathlib import Path

import billing
import grpc
import pytest
from google.protobuf.json_format import MessageToJson
from mock_server import OPERATION_TOKEN, MockServer
from secured import done
from support import Server
from teams import SCHEDULED_EVENT_ID, Member, Teams, renamed, type_of, unique
from temporalio.api.history.v1 import HistoryEvent
from wire_calls import Run

UNVERIFIED = "mainstay-unverified:"
STARTED_EVENT_ID = SCHEDULED_EVENT_ID + 1


@pytest.fixture
def payroll(teams: Teams) -> Run:
    """A workflow of `billing` that has nothing to do with Nexus."""
    workflow_id = unique("payroll")
    bill = asdict(billing.Bill(workflow_id, 7, waits=True))
    teams.member("billing:write").call(
        "StartWorkflowExecution", workflow_id=workflow_id, workflow_type="Charge", task_queue=billing.QUEUE, input=[bill]
    )
    return Run(workflow_id)


def token_naming(run: Run) -> str:
    """An operation token as the SDKs write it."""
    content = json.dumps({"t": 1, "ns": "billing", "wid": run.workflow_id})
    return base64.urlsafe_b64encode(content.encode()).decode().rstrip("=")


def forge(events: list[HistoryEvent], victim: Run, field: str = "operation_token") -> list[HistoryEvent]:
    started = events[STARTED_EVENT_ID - 1].nexus_operation_started_event_attributes
    started.operation_token = started.operation_id = ""
    setattr(started, field, token_naming(victim))
    return events


def forged_history(teams: Teams, victim: Run, field: str = "operation_token") -> list[HistoryEvent]:
    """The history of a workflow of `shop` with a started operation, whose token names the victim."""
    shop = teams.member("shop:admin")
    caller, _ = shop.begin_charge()
    return forge(shop.events(caller), victim, field)


def pending_token(member: Member, run: Run) -> str:
    [operation] = member.describe(run).pending_nexus_operations
    return operation.operation_token


def revive_operation(member: Member, run: Run) -> None:
    """Resets a workflow to its second task, when the operation had started and not ended."""
    second_task = [event for event in member.events(run) if type_of(event) == "WORKFLOW_TASK_COMPLETED"][1]
    member.call(
        "ResetWorkflowExecution",
        workflow_execution=run,
        workflow_task_finish_event_id=second_task.event_id,
        reason="revive",
        reset_reapply_exclude_types=["NEXUS"],
    )


def check_cancellation_is_withheld(teams: Teams, importer: Member, imported: Run, victim: Run) -> None:
    outcome = importer.cancel_the_operation(imported)

    # A handler responds after it has cancelled, so the victim would know by now.
    assert "WORKFLOW_EXECUTION_CANCEL_REQUESTED" not in teams.member("billing:read").event_types(victim)
    assert type_of(outcome) == "NEXUS_OPERATION_CANCEL_REQUEST_FAILED"
    assert "imported history" in str(outcome.nexus_operation_cancel_request_failed_event_attributes.failure)
    assert pending_token(importer, imported) == UNVERIFIED + token_naming(victim)
    teams.denial("CancelNexusOperation", namespace=importer.namespace, workflow_id=imported.workflow_id)


def check_cancellation_arrives(teams: Teams, importer: Member, imported: Run, victim: Run) -> None:
    assert pending_token(importer, imported) == token_naming(victim)
    assert type_of(importer.cancel_the_operation(imported)) == "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED"
    teams.member("billing:read").event(victim, "WORKFLOW_EXECUTION_CANCELED")


@pytest.mark.parametrize("field", ["operation_token", "operation_id"])
@pytest.mark.parametrize("entitled", [("shop:admin", "billing:write"), ("cluster:admin",)], ids=" ".join)
def test_only_an_importer_that_may_cancel_at_the_handler_is_trusted(
    teams: Teams, payroll: Run, field: str, entitled: tuple[str, ...]
) -> None:
    history = forged_history(teams, payroll, field)

    # Neither a smaller role at the handler nor `write` elsewhere is enough.
    for grants in [("shop:admin",), ("shop:admin", "billing:read", "billing:worker", "support:write", "cluster:read")]:
        importer = teams.member(*grants)
        check_cancellation_is_withheld(teams, importer, importer.import_copy_of(history), payroll)

    importer = teams.member(*entitled, namespace="shop")
    check_cancellation_arrives(teams, importer, importer.import_copy_of(history), payroll)


def test_the_import_command_has_the_rights_of_its_key(teams: Teams, payroll: Run, tmp_path: Path) -> None:
    history, shop = forged_history(teams, payroll), teams.member("shop:admin")

    def import_with(*grants: str) -> Run:
        workflow_id, file = unique("imported"), tmp_path / "history.json"
        file.write_text(MessageToJson(renamed(history, workflow_id)))
        done("workflow", "import", file, "--namespace", "shop", environment=teams.way(*grants).environment())
        return Run(workflow_id)

    check_cancellation_is_withheld(teams, shop, import_with("shop:admin"), payroll)
    check_cancellation_arrives(teams, shop, import_with("shop:admin", "billing:write"), payroll)


def test_a_reset_revives_an_ended_operation_with_its_mark(teams: Teams, payroll: Run) -> None:
    shop = teams.member("shop:admin")
    caller, charge = shop.begin_charge()
    shop.decide(caller)
    teams.member("billing:write").signal(charge, "approve")
    assert shop.operation_result(caller) == "charged 7"
    history = forge(shop.events(caller), payroll)

    def import_and_revive(importer: Member) -> Run:
        imported = importer.import_copy_of(history)
        assert not importer.describe(imported).pending_nexus_operations
        revive_operation(importer, imported)
        return imported

    check_cancellation_is_withheld(teams, shop, import_and_revive(shop), payroll)
    check_cancellation_arrives(teams, shop, import_and_revive(teams.member("shop:admin", "billing:write")), payroll)


def test_the_name_of_one_endpoint_does_not_vouch_for_the_id_of_another(teams: Teams, payroll: Run) -> None:
    history = forged_history(teams, payroll)
    scheduled = history[SCHEDULED_EVENT_ID - 1].nexus_operation_scheduled_event_attributes
    assert scheduled.endpoint_id == teams.endpoint_ids["billing"]

    # The call would go by the ID, to `billing`.
    scheduled.endpoint = "support"
    importer = teams.member("shop:admin", "support:write")
    check_cancellation_is_withheld(teams, importer, importer.import_copy_of(history), payroll)

    # It would go by the name, to `billing`, once the endpoint with this ID is deleted.
    scheduled.endpoint, scheduled.endpoint_id = "billing", teams.endpoint_ids["support"]
    check_cancellation_is_withheld(teams, importer, importer.import_copy_of(history), payroll)

    # A history of another cluster has an ID that is unknown here.
    scheduled.endpoint_id = str(uuid.uuid4())
    importer = teams.member("shop:admin", "billing:write")
    check_cancellation_arrives(teams, importer, importer.import_copy_of(history), payroll)


def test_a_later_import_by_the_clusters_admin_keeps_the_mark(teams: Teams, payroll: Run) -> None:
    history = forged_history(teams, payroll)
    shop, operator = teams.member("shop:admin"), teams.member("cluster:admin", namespace="shop")
    exported = operator.events(shop.import_copy_of(history))

    # The mark is not doubled either.
    for importer in (operator, shop):
        check_cancellation_is_withheld(teams, importer, importer.import_copy_of(exported), payroll)
    check_cancellation_arrives(teams, operator, operator.import_copy_of(history), payroll)


def test_only_the_clusters_admin_is_trusted_with_a_token_of_an_external_endpoint(teams: Teams, mock: MockServer) -> None:
    shop = teams.member("shop:admin", "billing:write")
    caller = shop.begin_workflow()
    shop.decide(caller, shop.operation(endpoint=teams.external_endpoint(mock.origin)))
    shop.event(caller, "NEXUS_OPERATION_STARTED")
    history = shop.events(caller)

    outcome = shop.cancel_the_operation(shop.import_copy_of(history))
    assert (mock.paths(), type_of(outcome)) == (["/svc/op"], "NEXUS_OPERATION_CANCEL_REQUEST_FAILED")

    outcome = shop.cancel_the_operation(teams.member("cluster:admin", namespace="shop").import_copy_of(history))
    assert (mock.paths(), type_of(outcome)) == (["/svc/op", "/svc/op/cancel"], "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED")
    assert mock.requests[-1].headers["Nexus-Operation-Token"] == OPERATION_TOKEN


def test_a_marked_operation_that_this_cluster_started_still_completes(teams: Teams, tmp_path: Path) -> None:
    shop, file = teams.member("shop:admin"), tmp_path / "history.json"
    caller, charge = shop.begin_charge()
    token = pending_token(shop, caller)
    file.write_text(MessageToJson(renamed(shop.events(caller), caller.workflow_id)))

    done("workflow", "import", file, "--namespace", "shop", "--terminate-running", environment=teams.way("shop:admin").environment())
    assert pending_token(shop, caller) == UNVERIFIED + token

    teams.member("billing:write").signal(charge, "approve")
    assert shop.operation_result(caller) == "charged 7"


def test_a_migration_has_the_rights_of_its_key(teams: Teams, payroll: Run, tmp_path: Path) -> None:
    """A team can bring any history from a server of its own. ImportCopy marks its tokens, and `--finish` sees no difference in that."""
    namespace = unique("moved")
    teams.register(namespace)
    grants = (f"{namespace}:admin", "support:write")

    with Server(f"--namespace={namespace}", log=tmp_path / "source.log") as source, grpc.insecure_channel(source.address) as channel:
        owner = Member(channel, namespace)
        calls_billing = workflow_with_ended_operation(owner, "billing", token_naming(payroll))
        calls_support = workflow_with_ended_operation(owner, "support", "token-of-support")

        for step in (["--yes", "--watch=0s"], ["--finish"]):
            words = ["migrate", "--from", source.address, "--from-tls=false", "--namespace", namespace, "-o", "json", *step]
            [report] = json.loads(done(*words, environment=teams.way(*grants).environment()))["namespaces"]
            assert report["blockers"]["listed"] == []
        assert owner.event_types(calls_billing)[-1] == "WORKFLOW_EXECUTION_TERMINATED"

    mover = teams.member(*grants)
    revive_operation(mover, calls_billing)
    check_cancellation_is_withheld(teams, mover, calls_billing, payroll)

    revive_operation(mover, calls_support)
    mover.decide(calls_support, mover.cancel_operation(SCHEDULED_EVENT_ID))
    task = teams.member("support:worker").poll_nexus(billing.QUEUE)
    assert task.request.cancel_operation.operation_token == "token-of-support"


def workflow_with_ended_operation(owner: Member, endpoint: str, token: str) -> Run:
    """The workflow stays open. Its own team serves the operation, through a new endpoint of this name."""
    target = {"worker": {"namespace": owner.namespace, "task_queue": "handlers"}}
    owner.call("CreateNexusEndpoint", spec={"name": endpoint, "target": target})
    caller = owner.begin_workflow()
    owner.decide(caller, owner.operation(None, "charge", endpoint, service="Billing"))

    task = owner.poll_nexus("handlers")
    handler = owner.begin_workflow(**owner.started_by(task, token))
    owner.start_nexus(task, token)
    owner.decide(caller)

    owner.finish_with(handler, "done")
    assert owner.operation_result(caller) == "done"
    owner.decide(caller)
    return caller
