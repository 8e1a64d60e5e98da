// The workflows of workflows.go for Restate, each in the form that its manual gives for the purpose.

import { RestatePromise, handlers, object, serve, service, workflow } from "@restatedev/restate-sdk";

// An activity is a `run` block. Restate records its result, and not its input.
const steps = workflow({
  name: "Steps",
  handlers: {
    run: async (context, activities) => {
      let completed = 0;
      for (; completed < activities; completed++) await context.run(`step ${completed}`, async () => {});
      return completed;
    },
  },
});

const reversed = (text) => Buffer.from(text, "latin1").reverse().toString("latin1");

const payloads = workflow({
  name: "Payloads",
  handlers: {
    run: async (context, { activities, payload }) => {
      let result = payload;
      for (let step = 0; step < activities; step++) result = await context.run(`step ${step}`, async () => reversed(result));
      return result;
    },
  },
});

// The ids of the sleepers that have reached their timer.
const asleep = new Set();

const worker = service({
  name: "Worker",
  handlers: {
    subtask: async (context, number) => await context.run("double", async () => 2 * number),
    sleepers: async () => asleep.size,
  },
});

// As in the guide "Parallelizing work", a child is a call of a service's handler.
const fanOut = workflow({
  name: "FanOut",
  handlers: {
    run: async (context, width) => {
      const children = Array.from({ length: width }, (_, index) => context.serviceClient(worker).subtask(index + 1));
      const results = await RestatePromise.all(children);
      return results.reduce((sum, result) => sum + result, 0);
    },
  },
});

const add = async (context, key, amount) => {
  const sum = ((await context.get(key)) ?? 0) + amount;
  context.set(key, sum);
  return sum;
};
const sums = async (context) => ({ signals: (await context.get("signals")) ?? 0, updates: (await context.get("updates")) ?? 0 });

// State that many messages change is a virtual object: the handlers of a workflow cannot write, and each of its promises takes one value.
const messages = object({
  name: "Messages",
  handlers: {
    signal: async (context, amount) => {
      await add(context, "signals", amount);
    },
    update: async (context, amount) => await add(context, "updates", amount),
    query: handlers.object.shared(sums),
    close: async (context) => {
      const result = await sums(context);
      context.clearAll();
      return result;
    },
  },
});

const timers = workflow({
  name: "Timers",
  handlers: {
    run: async (context, { count, milliseconds }) => {
      let fired = 0;
      for (; fired < count; fired++) await context.sleep(milliseconds);
      return fired;
    },
  },
});

const sleeper = workflow({
  name: "Sleeper",
  handlers: {
    run: async (context, milliseconds) => {
      asleep.add(context.key);
      await context.sleep(milliseconds);
    },
  },
  // By default a sleeper is suspended only after a minute, and meanwhile holds a stream and one of the invoker's slots.
  options: { inactivityTimeout: 100 },
});

await serve({ services: [steps, payloads, worker, fanOut, messages, timers, sleeper], port: Number(process.env.PORT) });
