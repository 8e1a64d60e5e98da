"""The Nexus page as a team sees it that has a role in its own namespace only."""

import asyncio
import json
from pathlib import Path

from chromium import Chromium
from guarded import guarded
from support.long_suite import long
from temporalio.api.common.v1 import Payload
from temporalio.api.nexus.v1 import EndpointSpec, EndpointTarget
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from test_login import log_in

DESCRIPTION = "Charges a card **once**. " + "It takes the order's id and the amount, and answers with a receipt. " * 8

# The words that a line break has cut in two.
BROKEN_WORDS = """(() => {
  const broken = [];
  const texts = document.createTreeWalker(document.querySelector('table.endpoints'), NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) for (const word of texts.currentNode.data.matchAll(/\\b[a-z]{2,12}\\b/g)) {
    const range = new Range();
    range.setStart(texts.currentNode, word.index);
    range.setEnd(texts.currentNode, word.index + word[0].length);
    if (range.getClientRects().length > 1) broken.push(word[0]);
  }
  return broken; })()"""


@long
async def test_a_team_learns_whether_it_may_call(browser: Chromium, tmp_path: Path) -> None:
    with guarded(tmp_path) as site:
        operator = await site.client(site.key("operator", "cluster:admin"))
        for name in "billing", "support":
            await operator.workflow_service.register_namespace(RegisterNamespaceRequest(namespace=name, workflow_execution_retention_period={"seconds": 86_400}))

        description = Payload(metadata={"encoding": b"json/plain"}, data=json.dumps(DESCRIPTION).encode())
        target = EndpointTarget(worker=EndpointTarget.Worker(namespace="billing", task_queue="cards"))
        for name, callers in ("charges", "default,support"), ("refunds", "support"):
            spec = EndpointSpec(name=name, target=target, description=description)
            await operator.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=spec))
            site.command("nexus", "callers", name, "--only", callers)

        page = await asyncio.to_thread(log_in, browser.page(width=1024), site, site.key("shop", "default:read"), "/nexus")
        cells = page.js("[...document.querySelectorAll('tbody tr')].map(row => [...row.cells].map(cell => cell.innerText))")
        assert {row[0].split()[0]: row[3] for row in cells} == {"charges": "default may call", "refunds": "default may not call"}
        assert "support" not in page.text("main"), "who else may call is not for a team"
        assert "task queue cards in billing" in page.text("tbody") and not page.count("tbody a"), "that link would end in a refusal"
        assert page.text("tbody strong") == "once"
        assert page.js(BROKEN_WORDS) == []
