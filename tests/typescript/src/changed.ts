// The twin of `tests/testing/changed.py`. With CHANGED=1 each type name makes the change to the code that it says.
//
//   node build/changed.js FILE bundle      bundles the workflows into the file
//   node build/changed.js FILE             is the worker
//   node build/changed.js FILE record      makes an open and a closed run of each type
//   node build/changed.js FILE replayer    prints for each type how many of them the SDK's own replayer refuses
import { readFileSync, writeFileSync, writeSync } from 'node:fs';
import { Client } from '@temporalio/client';
import { bundleWorkflowCode, DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import { close, rate } from './changed-workflows';

const taskQueue = 'changed';
const changes = `activity_added activity_removed activity_renamed activities_swapped activities_in_parallel activity_made_local
local_activity_made_remote local_activity_removed timer_added timer_removed timer_made_activity child_renamed child_removed child_id_changed
child_signal_removed patch_removed patch_renamed memo_removed update_adds_activity update_drops_activity timer_not_cancelled completes_early
activity_added_before_wait activity_added_before_end continues_as_new nothing`.split(/\s/);
const runs = changes.flatMap((change) => ['open', 'closed'].map((state) => ({ change, state, workflowId: `${change}-${state}` })));

async function step(): Promise<void> {
  if (process.env.ACTIVITY_WITNESS) writeFileSync(process.env.ACTIVITY_WITNESS, 'ran');
}

async function order(client: Client, { change, state, workflowId }: (typeof runs)[number]): Promise<void> {
  const run = await client.workflow.start(change, { workflowId, taskQueue });
  await run.executeUpdate(rate);
  if (state === 'closed') {
    await run.signal(close);
    await run.result();
  }
}

async function countRefused(client: Client, code: string): Promise<Record<string, number>> {
  const read = async ({ workflowId }: (typeof runs)[number]) => ({ workflowId, history: await client.workflow.getHandle(workflowId).fetchHistory() });
  const refused = Object.fromEntries(changes.map((change) => [change, 0]));
  for await (const { workflowId, error } of Worker.runReplayHistories({ workflowBundle: { code } }, await Promise.all(runs.map(read)))) {
    if (error) refused[workflowId.split('-')[0]]++;
  }
  return refused;
}

async function main([codePath, task]: string[]): Promise<void> {
  Runtime.install({ logger: new DefaultLogger('ERROR') });
  if (task === 'bundle') {
    const workflowsPath = require.resolve('./changed-workflows');
    return writeFileSync(codePath, (await bundleWorkflowCode({ workflowsPath, logger: Runtime.instance().logger })).code);
  }
  // Workflows cannot read the environment. The variables go on the bundle's second line, since the SDK wants its version on the first.
  const { CHANGED, SHIPMENT } = process.env;
  const variables = `globalThis.variables = ${JSON.stringify({ CHANGED, SHIPMENT })};`;
  const code = readFileSync(codePath, 'utf8').replace('\n', () => `\n${variables}`);
  const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
  const client = new Client({ connection });
  if (task === 'replayer') {
    writeSync(1, `${JSON.stringify(await countRefused(client, code))}\n`);
  } else {
    const worker = await Worker.create({ connection, taskQueue, workflowBundle: { code }, activities: { default: step, label: step, charge: step, pack: step } });
    await (task === 'record' ? worker.runUntil(Promise.all(runs.map((run) => order(client, run)))) : worker.run());
  }
  await connection.close();
}

// The runner of tests loads every file of this directory.
if (require.main === module && process.argv.length > 2) {
  main(process.argv.slice(2)).catch((error) => {
    console.error(error);
    process.exit(1);
  });
}
