/** Runs the whole demo against a store (`main.js ENDPOINTS`), or one of its processes (`main.js ENDPOINTS NAME PORT`). */

import { startShop } from './shop.ts';
import { runProcess } from './shop-process.ts';

const say = (sentence: string): void => void process.stderr.write(`${sentence}\n`);
const [endpoints, name, port] = process.argv.slice(2);
if (endpoints === undefined) {
  say('Name the store of the demo, such as 127.0.0.1:2379.');
  process.exitCode = 2;
} else if (name === undefined) {
  const shop = await startShop(endpoints, say);
  say(`The shop is at ${shop.url}`);
  for (const { name, pid } of shop.processes()) say(`kill -9 ${pid} ends ${name}`);
  for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => void shop.close());
} else {
  await runProcess(endpoints, name, Number(port));
}
