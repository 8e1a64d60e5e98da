"""An endpoint can get another target while an operation is pending. Its new handler never gets a token that the former one gave."""

from collections.abc import Callable

import billing
import pytest
from teams import SCHEDULED_EVENT_ID, Member, Teams, unique
from test_imported_tokens import payroll, revive_operation, token_naming  # noqa: F401 (payroll is a fixture)
from wire_calls import Run

Change = Callable[[Teams, str, dict], None]
BILLING = {"worker": {"namespace": "billing", "task_queue": billing.QUEUE}}


def start_at_own_endpoint(teams: Teams, shop: Member, victim: Run) -> tuple[str, Run]:
    """`shop` serves an endpoint itself, and answers its own call with a token that names the victim."""
    name = unique("own")
    teams.create_endpoint(name, {"worker": {"namespace": "shop", "task_queue": name}})
    caller = shop.begin_workflow()
    shop.decide(caller, shop.operation({}, "charge", name, service="Billing"))

    task = shop.call("PollNexusTaskQueue", task_queue=name)
    started = {"start_operation": {"async_success": {"operation_token": token_naming(victim)}}}
    shop.call("RespondNexusTaskCompleted", task_token=task.task_token, response=started)
    shop.event(caller, "NEXUS_OPERATION_STARTED")
    return name, caller


def update(teams: Teams, name: str, target: dict) -> None:
    spec = {"name": name, "target": target}
    teams.member("cluster:admin").call("UpdateNexusEndpoint", id=teams.endpoint_ids[name], version=1, spec=spec)


def create_again(teams: Teams, name: str, target: dict) -> None:
    teams.member("cluster:admin").call("DeleteNexusEndpoint", id=teams.endpoint_ids[name], version=1)
    teams.create_endpoint(name, target)


def check_cancellation_is_withheld(teams: Teams, shop: Member, caller: Run, victim: Run) -> None:
    outcome = shop.cancel_the_operation(caller)

    assert "WORKFLOW_EXECUTION_CANCEL_REQUESTED" not in teams.member("billing:read").event_types(victim)
    assert "the endpoint has changed" in str(outcome.nexus_operation_cancel_request_failed_event_attributes.failure)
    teams.denial("CancelNexusOperation", namespace="shop", workflow_id=caller.workflow_id)


def reset(member: Member, run: Run) -> None:
    """Rebuilds a run whose operation is pending from its history."""
    member.decide(run)
    revive_operation(member, run)


@pytest.mark.parametrize("change", [update, create_again])
@pytest.mark.parametrize("is_reset", [False, True])
def test_another_namespace_does_not_get_the_token(teams: Teams, payroll: Run, change: Change, is_reset: bool) -> None:  # noqa: F811
    shop = teams.member("shop:write")
    name, caller = start_at_own_endpoint(teams, shop, payroll)

    change(teams, name, BILLING)
    if is_reset:
        reset(shop, caller)

    check_cancellation_is_withheld(teams, shop, caller, payroll)


def test_nor_does_it_get_a_token_that_was_imported_before_the_change(teams: Teams, payroll: Run) -> None:  # noqa: F811
    shop = teams.member("shop:write")
    name, caller = start_at_own_endpoint(teams, shop, payroll)

    # The importer may write at the handler, so the token is not marked. Only the history says when the operation started.
    imported = teams.member("shop:admin").import_copy_of(shop.events(caller))
    update(teams, name, BILLING)

    check_cancellation_is_withheld(teams, shop, imported, payroll)


@pytest.mark.parametrize("change", [update, create_again])
@pytest.mark.parametrize("is_reset", [False, True])
def test_the_same_namespace_still_gets_it(teams: Teams, payroll: Run, change: Change, is_reset: bool) -> None:  # noqa: F811
    shop = teams.member("shop:write")
    name, caller = start_at_own_endpoint(teams, shop, payroll)

    queue = unique("moved")
    change(teams, name, {"worker": {"namespace": "shop", "task_queue": queue}})
    if is_reset:
        reset(shop, caller)
    shop.decide(caller, shop.cancel_operation(SCHEDULED_EVENT_ID))

    task = shop.call("PollNexusTaskQueue", task_queue=queue)
    assert task.request.cancel_operation.operation_token == token_naming(payroll)
    shop.call("RespondNexusTaskCompleted", task_token=task.task_token, response={"cancel_operation": {}})
    shop.event(caller, "NEXUS_OPERATION_CANCEL_REQUEST_COMPLETED")
