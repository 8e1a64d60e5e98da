// Workflows with a bug that a server without faults does not show.
import * as wf from '@temporalio/workflow';
import type { activities } from './planted';

const { quote } = wf.proxyActivities<typeof activities>({ startToCloseTimeout: '10s' });
const { takeSeat } = wf.proxyLocalActivities<typeof activities>({ startToCloseTimeout: '10s' });

export const price = wf.defineUpdate<string, [string]>('price');
export const close = wf.defineSignal('close');

export async function booking(isFixed: boolean): Promise<number> {
  return await takeSeat(isFixed);
}

export async function shop(isFixed: boolean): Promise<number> {
  let [isClosed, answered] = [false, 0];
  wf.setHandler(close, () => {
    isClosed = true;
  });
  wf.setHandler(price, async (item) => {
    const answer = await quote(item, 0);
    answered += 1;
    return answer;
  });
  await wf.condition(() => isClosed && (!isFixed || wf.allHandlersFinished()));
  return answered;
}

export async function quotes(isFixed: boolean): Promise<string[]> {
  const asked = [quote('near', 0), quote('far', 200)];
  const arrived: string[] = [];
  await Promise.all(asked.map(async (answer) => arrived.push(await answer)));
  return isFixed ? await Promise.all(asked) : arrived;
}
