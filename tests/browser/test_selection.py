"""Acting on the rows that were chosen in the list of workflows."""

import asyncio
import uuid

from chromium import Page
from support import eventually
from temporalio.client import Client, WorkflowExecutionStatus


async def test_only_the_chosen_rows_are_terminated(ui: str, page: Page, client: Client) -> None:
    queue = f"chosen-{uuid.uuid4().hex[:8]}"
    runs = [await client.start_workflow("Nobody", id=f"{queue}'{number}", task_queue=queue) for number in range(4)]
    await runs[3].terminate()

    def chooses() -> None:
        page.go(f"{ui}/namespaces/default/workflows?query=TaskQueue='{queue}'").until("!document.getElementById('live').hidden")
        assert page.count("#rows input[type=checkbox]") == 3, "a closed run cannot be stopped"
        assert not page.js("document.querySelector('.chosen').checkVisibility()")

        page.press("j")
        page.press("x")
        page.click(".chosen button", "All")
        assert page.text("#chosen-count") == "3 chosen"
        page.click(f"input[value='{runs[1].result_run_id}']")
        assert page.text("#chosen-count") == "2 chosen"

    def terminates() -> None:
        assert page.count("#rows input:checked") == 2 and page.count("#rows tbody tr") == 4, "the list has stood still"
        page.leaves(lambda: page.click(".chosen button", "Terminate"))
        assert page.text("h1") == "Terminate 2 workflows?"
        page.type("input[name=reason]", "chosen")
        page.leaves(lambda: page.click("button.danger", "Terminate"))
        page.until("document.querySelector('#job').innerText.includes('2 of 2')")

    await asyncio.to_thread(chooses)
    # A live update follows, which must neither drop the choice nor move the rows.
    await asyncio.to_thread(page.js, "window.loads = () => performance.getEntriesByName(location.href, 'resource').length; window.before = loads()")
    late = await client.start_workflow("Nobody", id=f"{queue}-late", task_queue=queue)
    await asyncio.to_thread(page.until, "loads() > before")
    await asyncio.to_thread(terminates)

    for run in runs[0], runs[2]:
        await eventually(run.describe, lambda seen: seen.status == WorkflowExecutionStatus.TERMINATED)
    for run in runs[1], late:
        assert (await run.describe()).status == WorkflowExecutionStatus.RUNNING
        await run.terminate()
