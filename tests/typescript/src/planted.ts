// The tests of `planted-workflows.ts`.
//
//   node build/planted.js FILE bundle    bundles the workflows into the file
//   node build/planted.js FILE BUG       tests the workflow with that bug
//   node build/planted.js FILE fixed     tests all workflows without theirs
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { activityInfo } from '@temporalio/activity';
import { Client } from '@temporalio/client';
import { bundleWorkflowCode, DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import * as wf from './planted-workflows';

const taskQueue = 'planted';
const seats = new Set<string>();

export const activities = {
  async takeSeat(isFixed: boolean): Promise<number> {
    return seats.add(isFixed ? `${activityInfo().workflowExecution?.runId}` : randomUUID()).size;
  },
  async quote(item: string, takesMs: number): Promise<string> {
    return await sleep(takesMs, item);
  },
};

function options(isFixed: boolean): { taskQueue: string; workflowId: string; args: [boolean] } {
  return { taskQueue, workflowId: randomUUID(), args: [isFixed] };
}

const tests: Record<string, (client: Client, isFixed: boolean) => Promise<void>> = {
  async local_activity_not_idempotent(client, isFixed) {
    assert.equal(await client.workflow.execute(wf.booking, options(isFixed)), 1);
  },
  async unfinished_update_handler(client, isFixed) {
    const shop = await client.workflow.start(wf.shop, options(isFixed));
    await shop.startUpdate(wf.price, { args: ['tea'], waitForStage: 'ACCEPTED' });
    await sleep(200);
    await shop.signal(wf.close);
    assert.equal(await shop.result(), 1);
  },
  async assumed_order(client, isFixed) {
    assert.deepEqual(await client.workflow.execute(wf.quotes, options(isFixed)), ['near', 'far']);
  },
};

async function main([codePath, bug]: string[]): Promise<void> {
  Runtime.install({ logger: new DefaultLogger('ERROR') });
  if (bug === 'bundle') {
    const workflowsPath = require.resolve('./planted-workflows');
    return writeFileSync(codePath, (await bundleWorkflowCode({ workflowsPath, logger: Runtime.instance().logger })).code);
  }
  const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
  const worker = await Worker.create({ connection, taskQueue, workflowBundle: { codePath }, activities });
  const chosen = Object.entries(tests).filter(([name]) => bug === name || bug === 'fixed');
  await worker.runUntil(Promise.all(chosen.map(([, test]) => test(new Client({ connection }), bug === 'fixed'))));
  await connection.close();
}

// The runner of tests loads every file of this directory.
if (require.main === module && process.argv.length > 2) {
  main(process.argv.slice(2)).catch((error) => {
    console.error(error);
    process.exit(1);
  });
}
