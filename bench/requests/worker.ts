// Times the rows in a process of their own, on the built packages.
import { connect } from '@conclave/sdk';
import { flagRows } from './flag-rows.ts';
import type { Order } from './main.ts';
import { otherRows } from './other-rows.ts';
import { type Timed, timeRow } from './row.ts';

const client = await connect({ endpoints: process.argv.slice(2) });
process.once('disconnect', () => process.exit());
process.once('message', (order: Order) => void timeRows(order).then((timed) => process.send?.(timed)));
process.send?.('ready');

async function timeRows({ group, ...timing }: Order): Promise<readonly Timed[]> {
  const rows = await (group === 'flags' ? flagRows : otherRows)(client);
  // A service has many kinds of flags, so no row may run on code that was optimised for it alone.
  for (const row of rows) await timeRow(row, { rounds: 0, ms: 20 });
  const timed: Timed[] = [];
  for (const row of rows) timed.push(await timeRow(row, timing));
  return timed;
}
