"""More commands of the CLI: options that few use, and the usual mistakes. What each printed of Temporal's own server is in mistakes.json.

Recorded by `python -m cli.mistakes PATH-OF-TEMPORAL` (in tests/python), which runs the server that the CLI brings along.
"""

import asyncio
import json
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from temporalio.client import Client
from temporalio.worker import Worker

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from support import eventually, free_port

from cli.script import Run, Shop, ask, ship, shop

EXPECTED = Path(__file__).with_name("mistakes.json")
UNKNOWN = "11111111-1111-4111-8111-111111111111"
LONG = "x" * 1001


def listed(count: int) -> Callable[[list], bool]:
    return lambda out: len(out) == count


OPERATOR = f"""
operator cluster list
operator cluster remove --name nowhere
operator cluster upsert --frontend-address 127.0.0.1:1
operator namespace create -n {{p}}-a --retention 10m
operator namespace create -n {{p}}-a --retention 0
operator namespace create -n {{p}}-a --retention 2000000h --email a@b.c --data k=v --data l=w
operator namespace describe -n {{p}}-a
operator namespace create -n {{p}}-a --retention 24h
operator namespace create -n {{p}}-b --global
operator namespace create -n {{p}}-b --active-cluster nowhere
operator namespace create -n {{p}}-b --cluster nowhere
operator namespace create -n {LONG} --retention 24h
operator namespace create -n {{p}}-b --history-archival-state enabled
operator namespace create -n {{p}}-b --history-archival-state enabled --history-uri file:///nowhere
operator namespace create -n {{p}}-b --visibility-archival-state enabled --visibility-uri s3://nowhere
operator namespace update -n {{p}}-a --retention 10m
operator namespace update -n {{p}}-a --retention 1000000h --description new --email d@e.f --data k=new
operator namespace update -n {{p}}-a --promote-global
operator namespace update -n {{p}}-a --active-cluster nowhere
operator namespace update -n {{p}}-a --cluster nowhere
operator namespace update -n {{p}}-a --replication-state handover
operator namespace update -n {{p}}-a --history-archival-state enabled
operator namespace update -n {{p}}-a --visibility-archival-state enabled --visibility-uri s3://nowhere
operator namespace update -n {{p}}-none --retention 24h
operator namespace update -n {{p}}-a
operator namespace describe -n {{p}}-a --raw
operator namespace describe --namespace-id {UNKNOWN}
operator namespace delete -n {{p}}-none -y
operator namespace delete -n temporal-system -y
operator search-attribute create --name WorkflowId --type Keyword
operator search-attribute create --name TemporalMine --type Keyword
operator search-attribute create --name {{p}}B1 --name {{p}}B2 --type Bool
operator search-attribute create --name {{p}}B3 --name {{p}}B4 --name {{p}}B5 --type Bool
operator search-attribute create --name {{p}}X --type Nothing
operator search-attribute remove --name {{p}}B1 --name {{p}}B2 -y
operator search-attribute remove --name {{p}}None -y
operator search-attribute remove --name WorkflowId -y
operator search-attribute list -n {{p}}-none
"""

STARTS = f"""
workflow start --type Shop -t {{p}}-q -w {{p}}-x --cron "* * * * *" --start-delay 5s
workflow start --type Shop -t {{p}}-q -w {{p}}-x --cron "nonsense"
workflow start --type Shop -t /_sys/q -w {{p}}-x
workflow start --type Shop -t {LONG} -w {{p}}-x
workflow start --type Shop -t {{p}}-q -w {LONG}
workflow start --type {LONG} -t {{p}}-q -w {{p}}-x
workflow start --type Shop -t {{p}}-q -w {{p}}-x --search-attribute Nothing="1"
workflow start --type Shop -t {{p}}-q -w {{p}}-x --search-attribute CustomX=1 --memo a=1
workflow start --type Shop -t {{p}}-q -w {{p}}-x --fairness-key {'k' * 65}
workflow start --type Shop -t {{p}}-q -w {{p}}-x --fairness-weight -1
workflow start --type Shop -t {{p}}-q -w {{p}}-x --priority-key -1
workflow start --type Shop -t {{p}}-q -w {{p}}-x --id-reuse-policy TerminateIfRunning --id-conflict-policy Fail
workflow start --type Shop -t {{p}}-q -w {{p}}-x --id-reuse-policy RejectDuplicate --id-conflict-policy TerminateExisting
workflow start --type Shop -t {{p}}-q -w {{p}}-x --execution-timeout -5s
workflow start --type Shop -t {{p}}-q -w {{p}}-x -n {{p}}-none
workflow start --type Shop -t {{p}}-q -w {{p}}-late --start-delay 1h --static-summary "s" --static-details "d" --priority-key 2 --fairness-key f --fairness-weight 2.5 --execution-timeout 5h --run-timeout 4h --task-timeout 20s --headers a=1
workflow describe -w {{p}}-late --raw
workflow describe -w {{p}}-late
workflow describe -w {{p}}-late --reset-points
workflow show -w {{p}}-late
workflow query -w {{p}}-late --name listed
workflow terminate -w {{p}}-late
"""

WORKFLOWS = f"""
workflow query -w {{p}}-done --name listed
workflow query -w {{p}}-done --name listed --reject-condition not_open
workflow query -w {{p}}-done --name listed --reject-condition not_completed_cleanly
workflow query -w {{p}}-failed --name listed --reject-condition not_completed_cleanly
workflow query -w {{p}}-open --name listed --reject-condition not_open
workflow query -w {{p}}-open --name listed -i 1
workflow query -w {{p}}-none --name listed
workflow query -w {{p}}-open -r nonsense --name listed
workflow query -w {{p}}-open -r {UNKNOWN} --name listed
workflow stack -w {{p}}-done --reject-condition not_open
workflow metadata -w {{p}}-done --reject-condition not_open
workflow signal -w {{p}}-done --name add -i 1
workflow signal -w {{p}}-open --name {LONG}
workflow signal -w {{p}}-open -r nonsense --name add
workflow signal -w {{p}}-open -r {UNKNOWN} --name add
workflow signal -q "WorkflowId =" --name add --reason r -y
workflow cancel -w {{p}}-none
workflow cancel -w {{p}}-done
workflow cancel -w {{p}}-open -r nonsense
workflow cancel -w {{p}}-open -r {UNKNOWN}
workflow terminate -w {{p}}-none
workflow terminate -w {{p}}-open -r {UNKNOWN} --reason r
workflow terminate -w {{p}}-open -r nonsense
workflow delete -w {{p}}-open -r {UNKNOWN} -y
workflow describe -w {{p}}-open -r nonsense
workflow describe -w {{p}}-open -r {UNKNOWN}
workflow show -w {{p}}-open -r nonsense
workflow show -w {{p}}-open -r {UNKNOWN}
workflow show -w {{p}}-done --follow
workflow result -w {{p}}-none
workflow result -w {{p}}-open -r nonsense
workflow result -w {{p}}-done -r {UNKNOWN}
workflow update execute -w {{p}}-done --name put -i '"a"'
workflow update execute -w {{p}}-none --name put -i '"a"'
workflow update execute -w {{p}}-open --name nothing -i '"a"'
workflow update execute -w {{p}}-open --name put -i '"a"' --first-execution-run-id {UNKNOWN}
workflow update execute -w {{p}}-open --name put -i '"a"' --update-id {LONG}
workflow update start -w {{p}}-done --name put -i '"a"' --wait-for-stage accepted
workflow update result -w {{p}}-done --update-id nothing
workflow update describe -w {{p}}-open --update-id nothing
workflow update describe -w {{p}}-none --update-id nothing
workflow reset -w {{p}}-done -e 1 --reason r
workflow reset -w {{p}}-done -e 2 --reason r
workflow reset -w {{p}}-done -e 900 --reason r
workflow reset -w {{p}}-done -t LastContinuedAsNew --reason r
workflow reset -w {{p}}-done -t BuildId --build-id nothing --reason r
workflow reset -w {{p}}-none -e 4 --reason r
workflow reset -w {{p}}-none -t LastWorkflowTask --reason r
workflow reset -w {{p}}-done -r {UNKNOWN} -t LastWorkflowTask --reason r
workflow reset -w {{p}}-done -t LastWorkflowTask --reapply-exclude Signal --reason r
workflow result -w {{p}}-done
workflow update-options -w {{p}}-none --versioning-override-behavior auto_upgrade
workflow update-options -w {{p}}-done --versioning-override-behavior auto_upgrade
workflow update-options -w {{p}}-open --versioning-override-behavior pinned --versioning-override-deployment-name d --versioning-override-build-id b
workflow update-options -w {{p}}-open --versioning-override-behavior unspecified
workflow pause -w {{p}}-done
workflow unpause -w {{p}}-none
workflow start --type Shop -t {{p}}-q -w {{p}}-open
workflow start --type Shop -t {{p}}-q -w {{p}}-open --id-conflict-policy Fail
workflow start --type Shop -t {{p}}-q -w {{p}}-failed --id-reuse-policy RejectDuplicate
workflow start --type Shop -t {{p}}-q -w {{p}}-done --id-reuse-policy AllowDuplicateFailedOnly
workflow signal-with-start --type Shop -t {{p}}-q -w {{p}}-x --signal-name add --id-conflict-policy Fail
workflow list -q "Nothing = 1"
workflow list -q "ExecutionStatus = 'Nothing'"
workflow list -q "StartTime > 'yesterday'"
workflow list -q "WorkflowId = '{{p}}-open' AND ExecutionStatus != 'Running'"
workflow list -q "WorkflowId = '{{p}}-open' GROUP BY ExecutionStatus"
workflow list --archived -q "WorkflowId = 'x'"
workflow list -n {{p}}-none
workflow count -q "Nothing = 1"
workflow count -q "GROUP BY Nothing"
workflow trace -w {{p}}-open --concurrency 1 -r {UNKNOWN}
"""

ACTIVITIES = f"""
activity update-options -w {{p}}-ship -a ship-1 --start-to-close-timeout 5m --retry-maximum-attempts 3 --heartbeat-timeout 7s
activity update-options -w {{p}}-ship -a ship-1 --restore-original-options
activity update-options -w {{p}}-ship -a ship-1 --restore-original-options --start-to-close-timeout 5m
activity update-options -w {{p}}-ship -a ship-1
activity update-options -w {{p}}-ship -a ship-1 --task-queue /_sys/q
activity update-options -w {{p}}-ship -a ship-1 --task-queue {LONG}
activity update-options -w {{p}}-ship -a ship-1 --task-queue ""
activity update-options -w {{p}}-ship -a ship-1 --start-to-close-timeout -5s
activity update-options -w {{p}}-ship -a ship-1 --start-to-close-timeout 0
activity update-options -w {{p}}-ship -a ship-1 --retry-backoff-coefficient 0.5
activity update-options -w {{p}}-ship -a ship-1 --retry-initial-interval 9s --retry-maximum-interval 3s
activity update-options -w {{p}}-ship -a ship-1 --retry-maximum-attempts -1
activity update-options -w {{p}}-ship -a nothing --start-to-close-timeout 5m
activity update-options -w {{p}}-none -a ship-1 --start-to-close-timeout 5m
activity update-options -w {{p}}-ship -r nonsense -a ship-1 --start-to-close-timeout 5m
activity update-options -w {{p}}-ship -r {UNKNOWN} -a ship-1 --start-to-close-timeout 5m
activity update-options -w {{p}}-done -a ship-1 --start-to-close-timeout 5m
activity pause -w {{p}}-ship -a ship-1 --reason r --identity me
activity pause -w {{p}}-ship -a ship-1
activity pause -w {{p}}-ship -a nothing
activity pause -w {{p}}-none -a ship-1
activity pause -w {{p}}-done -a ship-1
activity reset -w {{p}}-ship -a ship-1 --keep-paused --clear-heartbeat-details --restore-original-options
activity reset -w {{p}}-ship -a ship-1 --jitter -1s
activity unpause -w {{p}}-ship -a ship-1 --jitter 1ms
activity unpause -w {{p}}-ship -a ship-1
activity unpause -w {{p}}-ship -a nothing
activity unpause -w {{p}}-none -a ship-1
activity complete -w {{p}}-ship -a nothing --result 1
activity complete -w {{p}}-none -a ship-1 --result 1
activity complete -w {{p}}-ship -a ship-1 --result nonsense
activity fail -w {{p}}-ship -a nothing --reason r
activity fail -w {{p}}-none -a ship-1 --reason r --detail 1
activity complete -w {{p}}-done -a ship-1 --result 1
activity update-options -q "WorkflowId = '{{p}}-none'" --reason r -y --restore-original-options
"""

SCHEDULES = f"""
schedule create -s {{p}}-s --type Shop -t {{p}}-q -w {{p}}-sw
schedule describe -s {{p}}-s
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 0s
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h/9h
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --time-zone Nowhere/Land
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --remaining-actions -5
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --jitter -5s
schedule create -s {{p}}-t --type Shop -t /_sys/q -w {{p}}-sw --interval 5h
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {LONG} --interval 5h
schedule create -s {LONG} --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --schedule-search-attribute Nothing=1
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --search-attribute Nothing=1
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h --end-time 2020-01-01T00:00:00Z --start-time 2021-01-01T00:00:00Z
schedule create -s {{p}}-u --type Shop -t {{p}}-q -w {{p}}-sw --calendar '{{{{"dayOfWeek":"Fri","hour":"17","minute":"5"}}}}' --catchup-window 1h --pause-on-failure --overlap-policy BufferAll --remaining-actions 3 --schedule-memo a=1 --memo b=2 --notes n --jitter 3s --paused --start-time 2020-01-01T00:00:00Z --end-time 2090-01-01T00:00:00Z --static-summary s --priority-key 2 --execution-timeout 5h
schedule describe -s {{p}}-u
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --calendar '{{{{"dayOfWeek":"Someday"}}}}'
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --calendar '{{{{"hour":"25"}}}}'
schedule create -s {{p}}-t --type Shop -t {{p}}-q -w {{p}}-sw --cron "@every nonsense"
schedule toggle -s {{p}}-u --pause --reason r
schedule toggle -s {{p}}-none --pause --reason r
schedule trigger -s {{p}}-none
schedule backfill -s {{p}}-none --start-time 2024-01-01T00:00:00Z --end-time 2024-01-02T00:00:00Z
schedule backfill -s {{p}}-u --start-time 2024-01-02T00:00:00Z --end-time 2024-01-01T00:00:00Z
schedule delete -s {{p}}-none
schedule update -s {{p}}-none --type Shop -t {{p}}-q -w {{p}}-sw --interval 5h
schedule update -s {{p}}-u --type Shop -t {{p}}-q -w {{p}}-sw --cron "61 * * * *"
schedule list -q "Nothing = 1"
schedule list-matching-times -s {{p}}-u --start-time 2024-01-02T00:00:00Z --end-time 2024-01-01T00:00:00Z
schedule delete -s {{p}}-u
schedule delete -s {{p}}-s
"""

QUEUES = f"""
batch describe --job-id {UNKNOWN}
batch terminate --job-id {UNKNOWN} --reason r
task-queue describe -t /_sys/q
task-queue describe -t {LONG}
task-queue describe -t {{p}}-unused --legacy-mode --task-queue-type-legacy activity
task-queue describe -t {{p}}-unused --legacy-mode --partitions-legacy 3
task-queue describe -t {{p}}-unused --task-queue-type workflow --report-config
task-queue describe -t {{p}}-unused --disable-stats
task-queue config set -t {{p}}-c --task-queue-type workflow --queue-rps-limit 5 --queue-rps-limit-reason r
task-queue config set -t {{p}}-c --task-queue-type workflow --fairness-key-rps-limit-default 5 --fairness-key-rps-limit-reason r
task-queue config set -t {{p}}-c --task-queue-type workflow --fairness-key-weight a=2
task-queue config set -t {{p}}-c --task-queue-type activity --fairness-key-weight a=-2
task-queue config set -t {{p}}-c --task-queue-type activity --fairness-key-weight {'k' * 65}=2
task-queue config set -t {{p}}-c --task-queue-type activity --fairness-key-weight a=2 --fairness-key-weight b=3
task-queue config set -t {{p}}-c --task-queue-type activity --fairness-key-weight a=default
task-queue config set -t {{p}}-c --task-queue-type activity --fairness-key-weight-clear-all
task-queue config set -t {{p}}-c --task-queue-type activity --queue-rps-limit 5 --queue-rps-limit-reason r
task-queue config set -t {{p}}-c --task-queue-type activity --queue-rps-limit default
task-queue config set -t /_sys/q --task-queue-type activity --queue-rps-limit 5
task-queue config get -t {{p}}-c --task-queue-type activity
task-queue config get -t {{p}}-c --task-queue-type workflow
task-queue config get -t {{p}}-unused --task-queue-type activity
task-queue list-partition -t /_sys/q
task-queue list-partition -t {{p}}-unused
worker list -q "WorkerInstanceKey = '{{p}}'"
worker list -q "Nothing = 1"
worker list -q "TaskQueue ="
worker count -q "WorkerInstanceKey = '{{p}}'"
worker count -q "TaskQueue ="
worker list -n {{p}}-none
"""


async def run(binary: str, address: str) -> dict[str, dict]:
    """Runs the script; the answers by command."""
    cli = Run(binary, address)
    client = await Client.connect(address)

    async def each(commands: str) -> None:
        for line in commands.strip().splitlines():
            name = line.replace("{{", "{").replace("}}", "}").replace(LONG, "LONG").replace(UNKNOWN, "UNKNOWN").replace("k" * 65, "KEY")
            await cli(name, *shlex.split(line))

    async with Worker(client, task_queue=f"{cli.prefix}-q", workflows=[Shop], activities=[ship, ask]):
        await each(OPERATOR)
        await each(STARTS)
        for workflow_id, item in (("open", "pen"), ("done", "at once"), ("failed", "fail"), ("ship", "nothing")):
            await cli(workflow_id, "workflow", "start", *shop(workflow_id, item))
        for workflow_id in ("done", "failed"):
            await cli.once(("workflow", "result", "-w", "{p}-" + workflow_id))

        def failed(out: dict) -> bool:
            return any(a.get("lastFailure") for a in out.get("pendingActivities", []))

        await cli("ship pending", "workflow", "describe", "-w", "{p}-ship", "--raw", until=failed)
        for name in ("open", "done", "failed", "ship", "ship pending"):
            cli.answers.pop(name)
        await each(ACTIVITIES)
        await each(WORKFLOWS)
        await each(SCHEDULES)
        await each(QUEUES)
    return cli.answers


def main() -> None:
    binary, port = sys.argv[1], free_port()
    server = subprocess.Popen(
        [binary, "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", str(port), "--log-level", "never",
         "--dynamic-config-value", "frontend.WorkflowPauseEnabled=true"])
    try:
        answers = asyncio.run(ready(binary, f"127.0.0.1:{port}"))
    finally:
        server.terminate()
        server.wait(30)
    EXPECTED.write_text(json.dumps(answers, indent=1, sort_keys=True, ensure_ascii=False) + "\n")


async def ready(binary: str, address: str) -> dict:
    await eventually(lambda: Run(binary, address).once(("operator", "cluster", "health")), lambda answer: answer["exit"] == 0)
    return await run(binary, address)


if __name__ == "__main__":
    main()
