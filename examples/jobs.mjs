// Three instances of a service share a scheduled job. One of them stops, and the job still runs every time, once.
// Build first, then run: node examples/jobs.mjs
import { once, schedule } from '@conclave/recipes';
import { connect } from '@conclave/sdk';
import { startServer } from '@conclave/server';

// The example runs everything in one process. In production, the store and each instance are separate processes.
const store = await startServer({ listen: '127.0.0.1:0' });

const closed = [];

async function startInstance(name) {
  const client = await connect(store.endpoints[0]);
  const { ran } = await once(client, 'books/create', () => console.log(`${name} creates the books`));
  if (!ran) console.log(`${name} skips the creation: it is done`);
  const closeBooks = (held, dueAt) => {
    closed.push(dueAt.getTime() / 1_000);
    console.log(`${name} closes the books with fencing token ${held.token}`);
  };
  // Due every second here; '0 3 * * *' is every night at three.
  const job = await schedule(client, 'books/close', '* * * * * *', closeBooks, { missed: 'all' });
  return async function stop() {
    await job.close(); // waits until a run in progress is recorded
    await client.close();
  };
}

const fleet = [];
for (const name of ['ada', 'bob', 'eve']) fleet.push(await startInstance(name));

const runs = async (count) => {
  for (const goal = closed.length + count; closed.length < goal; ) await new Promise((resolve) => setTimeout(resolve, 50));
};
await runs(2);
const stopAda = fleet.shift();
await stopAda();
console.log('ada has stopped');
await runs(2);

const isOnceASecond = closed.every((second, at) => at === 0 || second === closed[at - 1] + 1);
console.log(isOnceASecond ? 'the job ran once every second' : `the job ran at these seconds: ${closed}`);
if (!isOnceASecond) process.exitCode = 1;

for (const stop of fleet) await stop();
await store.close();
