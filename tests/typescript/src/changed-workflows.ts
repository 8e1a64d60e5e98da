// One workflow under many type names, for `changed.ts`.
import * as wf from '@temporalio/workflow';

export const rate = wf.defineUpdate('rate');
export const close = wf.defineSignal('close');

/** The worker's variables, which `changed.ts` puts into the bundle. */
declare const variables: { CHANGED?: string; SHIPMENT?: string };

const go = wf.defineSignal('go');
const timeout = { startToCloseTimeout: '10s' } as const;

function makes(change: string): boolean {
  return variables.CHANGED === '1' && wf.workflowInfo().workflowType === change;
}

/** How often a step is done that one change repeats and another removes. */
function times(repeated: string, removed: string): number {
  return makes(repeated) ? 2 : makes(removed) ? 0 : 1;
}

const remote = (name: string): Promise<void> => wf.scheduleActivity(name, [], timeout);
const local = (name: string): Promise<void> => wf.scheduleLocalActivity(name, [], timeout);

export async function Shipment(): Promise<void> {
  if (variables.SHIPMENT && (variables.SHIPMENT === 'unpatched' || wf.patched('weigh'))) await remote('weigh');
  await new Promise<void>((resolve) => wf.setHandler(go, resolve));
}

async function prepare(): Promise<void> {
  if (makes('activity_added')) await remote('audit');
  if (!makes('activity_removed')) await remote(makes('activity_renamed') ? 'hold' : 'reserve');
  if (makes('activities_in_parallel')) {
    await Promise.all([remote('charge'), remote('pack')]);
  } else {
    for (const name of makes('activities_swapped') ? ['pack', 'charge'] : ['charge', 'pack']) {
      await (makes('activity_made_local') ? local : remote)(name);
    }
  }
  if (!makes('local_activity_removed')) await (makes('local_activity_made_remote') ? remote : local)('label');
  for (let left = times('timer_added', 'timer_removed'); left > 0; left--) {
    await (makes('timer_made_activity') ? remote('wait') : wf.sleep(10));
  }
}

async function ship(): Promise<void> {
  if (!makes('child_removed')) {
    const workflowId = wf.workflowInfo().workflowId + (makes('child_id_changed') ? '/parcel' : '/shipment');
    const child = await wf.startChild(makes('child_renamed') ? 'Parcel' : 'Shipment', { workflowId });
    if (!makes('child_signal_removed')) await child.signal(go);
    await child.result();
  }
  if (!makes('patch_removed') && wf.patched(makes('patch_renamed') ? 'other' : 'notify')) await remote('notify');
  if (!makes('memo_removed')) wf.upsertMemo({ stage: 'shipped' });
  await remote('report');
}

export default async function order(): Promise<void> {
  let [stage, isClosed] = ['new', false];
  wf.setHandler(close, () => {
    isClosed = true;
  });
  wf.setHandler(rate, async () => {
    await wf.condition(() => stage === 'shipped');
    for (let left = times('update_adds_activity', 'update_drops_activity'); left > 0; left--) await remote('thank');
    stage = 'rated';
  });
  await prepare();
  await ship();
  stage = 'shipped';
  if (makes('completes_early')) return;
  const deadline = new wf.CancellationScope();
  deadline.run(() => wf.sleep('1h')).catch(() => {});
  await wf.condition(() => stage === 'rated');
  if (makes('activity_added_before_wait')) await remote('audit');
  await wf.condition(() => isClosed);
  if (!makes('timer_not_cancelled')) deadline.cancel();
  await remote('archive');
  if (makes('activity_added_before_end')) await remote('audit');
  if (makes('continues_as_new')) await wf.continueAsNew();
}
