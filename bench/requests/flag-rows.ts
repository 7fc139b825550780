import { type FlagContext, flags } from '@conclave/recipes';
import type { Client } from '@conclave/sdk';
import { contextOf, evaluators, type FlagCase, flagCases } from './flag-cases.ts';
import { peersOf } from './flag-peers.ts';
import { type Call, inputs, type Row } from './row.ts';

/** Percentage points by which a hash may miss the expected share. */
const tolerance = 3.5;

/** Returns a row for `boolean()` of each flag. */
export async function flagRows(client: Client): Promise<readonly Row[]> {
  const shop = await flags(client, 'shop');
  await shop.setEvaluator('staff', evaluators.staff);
  const rows: Row[] = [];
  for (const [position, flag] of flagCases.entries()) {
    const key = `new-checkout-${position}`;
    await shop.set(key, flag.ours);
    const contexts = flag.users.map(flag.contextOf ?? contextOf) as FlagContext[];
    const ours: Call = (at) => shop.boolean(key, false, contexts[at]);
    const others = await peersOf(key, flag);
    for (const [side, call] of Object.entries({ Conclave: ours, ...others })) await assertShare(side, call, flag);
    rows.push({ name: flag.name, ours, others, floor: flag.ours.targeting === undefined ? undefined : 2 });
  }
  return rows;
}

/** Throws if a library has not understood its flag, because a default value may be returned faster. */
async function assertShare(side: string, call: Call, { name, percent, share }: FlagCase): Promise<void> {
  let count = 0;
  for (let at = 0; at < inputs; at++) if ((await call(at)) === true) count++;
  const found = (100 * count) / inputs;
  if (Math.abs(found - share) > (percent === 100 ? 0 : tolerance))
    throw new Error(`${side} turns "${name}" on for ${found.toFixed(1)} % of the users instead of ${share} %: correct its definition`);
}
