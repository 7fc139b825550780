// Silences the clients that a test file leaves open. Files share a process, so such a client would warn of its stopped server
// 30 s later, while a test of another file collects warnings.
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
  for (const { isClosed, runtime } of engines.splice(0)) if (!isClosed) Object.assign(runtime.log, { warn() {}, error() {} });
});
