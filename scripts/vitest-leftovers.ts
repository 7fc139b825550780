// Fails a test file that leaves a client open. Files share a process, so its timers and warnings would disturb the tests of another file.
import { setTimeout as pause } from 'node:timers/promises';
import { aroundAll, expect } from 'vitest';
import { Engine } from '../packages/sdk/src/connection/engine.ts';

/** The references are weak, because a long simulation opens tens of thousands of clients. One that was collected cannot act. */
const opened: { readonly engine: WeakRef<Engine>; readonly log: WeakRef<object> }[] = [];
/** Holds the error to report for each client, with the stack of its `connect`. */
const errorOf = new WeakMap<Engine, Error>();
// Called once for each client that has connected.
const { warnOfOutages } = Engine.prototype;
Engine.prototype.warnOfOutages = function (this: Engine): void {
  const test = expect.getState().currentTestName;
  const when = test === undefined ? 'before the first test' : `during or after the test "${test}"`;
  opened.push({ engine: new WeakRef(this), log: new WeakRef(this.runtime.log) });
  errorOf.set(this, new Error(`this file has left a client open: close it. It was opened ${when}`));
  warnOfOutages.call(this);
};

/** Leaves out clients whose virtual time stands still: they cannot act, and a simulated crash abandons them on purpose. */
async function runningClients(): Promise<Engine[]> {
  const open = opened.flatMap(({ engine }) => engine.deref() ?? []).filter(({ isClosed }) => !isClosed);
  if (open.length === 0) return [];
  const before = open.map(({ runtime }) => runtime.monotonic());
  await pause(2);
  return open.filter(({ runtime }, at) => runtime.monotonic() !== before[at]);
}

// Unlike afterAll, this ends after the functions that beforeAll has returned, and after the file's fixtures.
aroundAll(async (runFile) => {
  await runFile();
  Engine.prototype.warnOfOutages = warnOfOutages;
  // Even a closed client warns of a function that never ends, 30 s later.
  for (const { log } of opened) Object.assign(log.deref() ?? {}, { warn() {}, error() {} });
  const left = await runningClients();
  const errors = left.map((engine) => errorOf.get(engine));
  opened.length = 0;
  for (const engine of left) engine.close();
  if (errors.length > 0) throw new AggregateError(errors, 'this file has left clients open');
});
