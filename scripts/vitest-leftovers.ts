// Silences the clients of a test file when it ends. Files share a process, so a client would warn of its stopped server, or of a
// function that never ends, 30 s later, while a test of another file collects warnings.
import { afterAll } from 'vitest';
import { Engine } from '../packages/sdk/src/connection/engine.ts';

const engines: Engine[] = [];
// Called once for each client that has connected.
const { warnOfOutages } = Engine.prototype;
Engine.prototype.warnOfOutages = function (this: Engine): void {
  engines.push(this);
  warnOfOutages.call(this);
};

afterAll(() => {
  Engine.prototype.warnOfOutages = warnOfOutages;
  for (const { runtime } of engines.splice(0)) Object.assign(runtime.log, { warn() {}, error() {} });
});
