// Client process of `npm run bench -- production`. Arguments: built checkout whose packages it uses, URL of a service.
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

export interface ProductionOrder {
  /** `locks` have names that never repeat. `turns` are locks of one name. `add` and `consume` use a queue. */
  readonly work: 'locks' | 'turns' | 'add' | 'consume';
  readonly callers: number;
  readonly ms: number;
}

export interface ProductionOutcome {
  readonly count: number;
  readonly ms: number;
  /** Fencing tokens of the turns. */
  readonly tokens: readonly number[];
}

const items = 3_000;
const [tree = '', url = ''] = process.argv.slice(2);
const load = (name: string) => import(pathToFileURL(createRequire(join(tree, 'package.json')).resolve(name)).href);
const { connect }: typeof import('@conclave/sdk') = await load('@conclave/sdk');
const { lock }: typeof import('@conclave/recipes') = await load('@conclave/recipes');
const { queue }: typeof import('@conclave/recipes/kit') = await load('@conclave/recipes/kit');
const client = await connect(url);
const mails = await queue<{ order: string; address: string }>(client, 'cart/mails');

async function perform({ work, callers, ms }: ProductionOrder): Promise<ProductionOutcome> {
  const startedAt = performance.now();
  const tokens: number[] = [];
  let count = 0;
  const call = async (): Promise<void> => {
    while (work === 'add' ? count < items : performance.now() - startedAt < ms) {
      count++;
      if (work === 'add') await mails.add({ order: randomUUID(), address: 'ada@example.com' });
      else if (work === 'turns') await lock(client, 'cart/shared', async ({ token }) => tokens.push(Number(token)));
      else await lock(client, `cart/orders/${randomUUID()}`, async () => undefined);
    }
  };
  if (work === 'consume') {
    const { promise: done, resolve: onDone } = Promise.withResolvers<void>();
    const consumer = await mails.consume(() => void (++count === items && onDone()), { concurrency: callers });
    await done;
    await consumer.close();
  } else await Promise.all(Array.from({ length: callers }, call));
  return { count, ms: performance.now() - startedAt, tokens };
}

process.on('message', (order: ProductionOrder) => void perform(order).then((outcome) => process.send?.(outcome)));
process.on('disconnect', () => process.exit(0));
process.send?.('ready');
