/** For `node --require`: a program that is run many times bundles its workflows once, into the file that WORKFLOW_BUNDLE names. */

import { existsSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { isMainThread } from 'node:worker_threads';

const codePath = process.env.WORKFLOW_BUNDLE;
if (codePath && isMainThread) {
  // The program has its own copy of the SDK.
  const sdk: typeof import('@temporalio/worker') = createRequire(process.argv[1])('@temporalio/worker');
  const create = sdk.Worker.create.bind(sdk.Worker);
  sdk.Worker.create = async ({ workflowsPath, ...options }) => {
    if (workflowsPath && !existsSync(codePath)) {
      writeFileSync(codePath, (await sdk.bundleWorkflowCode({ workflowsPath })).code);
    }
    return create(workflowsPath ? { ...options, workflowBundle: { codePath } } : options);
  };
}
