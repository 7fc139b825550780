// Client process of `npm run bench -- queue`. Arguments: library, address. Receives orders and sends outcomes over IPC.
import { queue } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
import { Queue, Worker } from 'bullmq';

export interface QueueOrder {
  readonly action: 'add' | 'work';
  readonly items: number;
}

export interface QueueOutcome {
  readonly perSecond: number;
  /** CPU time of this process for each item. */
  readonly cpuMicros: number;
}

interface Item {
  readonly order: number;
  readonly address: string;
}

interface Library {
  add(item: Item): Promise<unknown>;
  /** Starts the consumers, each with its own connection. */
  consume(body: (item: Item) => void): Promise<readonly { close(): Promise<void> }[]>;
}

const consumers = 4;
const concurrency = 8;
const addsAtOnce = 32;

const libraries: Readonly<Record<string, (address: string) => Promise<Library>>> = {
  async queue(address) {
    const open = async () => queue<Item>(await connect(address), 'bench');
    const producer = await open();
    const queues = await Promise.all(Array.from({ length: consumers }, open));
    return {
      add: (item) => producer.add(item),
      consume: (body) => Promise.all(queues.map((one) => one.consume(({ value }) => body(value), { concurrency }))),
    };
  },
  async bullmq(address) {
    const [host, port] = address.split(':');
    const connection = { host, port: Number(port) };
    // Our queue keeps no finished items either.
    const producer = new Queue<Item>('bench', { connection, defaultJobOptions: { removeOnComplete: true } });
    return {
      add: (item) => producer.add('item', item),
      consume: async (body) =>
        Array.from({ length: consumers }, () => new Worker<Item>('bench', async ({ data }) => body(data), { connection, concurrency })),
    };
  },
};

async function perform({ action, items }: QueueOrder): Promise<QueueOutcome> {
  const startedAt = performance.now();
  const cpuBefore = process.cpuUsage();
  const outcome = (): QueueOutcome => {
    const { user, system } = process.cpuUsage(cpuBefore);
    return { perSecond: (1_000 * items) / (performance.now() - startedAt), cpuMicros: (user + system) / items };
  };
  if (action === 'add') {
    let next = 0;
    const add = async (): Promise<void> => {
      while (next < items) await library.add({ order: next++, address: 'ada@example.com' });
    };
    await Promise.all(Array.from({ length: addsAtOnce }, add));
    return outcome();
  }
  const seen = new Set<number>();
  const { promise: done, resolve: onDone } = Promise.withResolvers<QueueOutcome>();
  const running = await library.consume(({ order }) => {
    if (seen.add(order).size === items) onDone(outcome());
  });
  const result = await done;
  await Promise.all(running.map((one) => one.close()));
  return result;
}

const [way = '', address = ''] = process.argv.slice(2);
const library = await (libraries[way] as (address: string) => Promise<Library>)(address);
process.on('message', (order: QueueOrder) => void perform(order).then((outcome) => process.send?.(outcome)));
process.on('disconnect', () => process.exit(0));
process.send?.('ready');
