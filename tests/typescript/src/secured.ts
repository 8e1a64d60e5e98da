// Connects as the environment says, in the names of the SDKs' own configuration: with TLS, a client's certificate, an API key or a JWT.
//
//   node build/secured.js work QUEUE    is a worker until its standard input ends
//   node build/secured.js use QUEUE     runs workflows with activities, signals, queries and updates, and prints what came out
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { Client, Connection } from '@temporalio/client';
import { DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import * as activities from './activities';
import * as wf from './workflows';

function fromEnvironment() {
  const { env } = process;
  const read = (path?: string) => (path ? readFileSync(path) : undefined);
  const [crt, key] = [read(env.TEMPORAL_TLS_CLIENT_CERT_PATH), read(env.TEMPORAL_TLS_CLIENT_KEY_PATH)];
  return {
    address: env.TEMPORAL_ADDRESS,
    apiKey: env.TEMPORAL_API_KEY,
    tls: {
      // Node.js refuses an IP address as the name of a server, and the SDK's client would pass it one.
      serverNameOverride: 'localhost',
      serverRootCACertificate: read(env.TEMPORAL_TLS_SERVER_CA_CERT_PATH),
      clientCertPair: crt && key ? { crt, key } : undefined,
    },
  };
}

/** Ends with its standard input, so that it never outlives who started it. */
async function work(taskQueue: string): Promise<void> {
  Runtime.install({ logger: new DefaultLogger('ERROR') });
  const connection = await NativeConnection.connect(fromEnvironment());
  const worker = await Worker.create({ connection, taskQueue, workflowsPath: require.resolve('./workflows'), activities });
  const working = worker.run();
  console.log('works');
  process.stdin.resume().once('end', () => worker.shutdown());
  await working;
  await connection.close();
}

async function use(taskQueue: string): Promise<void> {
  const connection = await Connection.connect(fromEnvironment());
  const client = new Client({ connection });
  const workflowId = `ts-${randomUUID()}`;
  const text = await client.workflow.execute(wf.greeting, { taskQueue, workflowId, args: ['Ada'] });
  const counter = await client.workflow.start(wf.counter, { taskQueue, workflowId: `${workflowId}-counter` });
  const added = await counter.executeUpdate(wf.slowCount, { args: [3] });
  const stack = await counter.query<string>('__stack_trace');
  await counter.signal(wf.leave);
  console.log(JSON.stringify([text, added, stack.length > 0, await counter.result()]));
  await connection.close();
}

async function main([task, taskQueue]: string[]): Promise<void> {
  if (task === 'work') await work(taskQueue);
  else if (task === 'use') await use(taskQueue);
  else throw new Error('say `work` or `use`, and a task queue');
}

// The runner of tests loads every file of this directory.
if (require.main === module && process.argv.length > 2) {
  main(process.argv.slice(2)).catch((error) => {
    console.error(error);
    process.exit(1);
  });
}
