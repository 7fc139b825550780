// Compares ranges over thousands of keys that come and go, which the server answers from memory, with those of etcd.
import { type Init, KV, RangeRequest, type RequestOp, TxnRequest } from '@conclave/protocol';
import { Random } from '@conclave/testing';
import { proofSize } from '@conclave/testkit';
import { expect, it } from 'vitest';
import { bytes } from '../conformance/context.ts';
import { Pair } from './pair.ts';
import { call } from './random-command.ts';
import { rangeByRule, txnByRule } from './shown.ts';

const seed = Number(process.env['SEED'] ?? 1);
const steps = proofSize(1_200, 30_000);
const keyCount = 3_000;

it(`answers ${steps} reads and changes of crowded ranges as etcd does, across compactions and kills`, async () => {
  await using pair = await Pair.start();
  const random = new Random(seed);
  const below = (bound: number): number => random.below(bound);
  const keyAt = (at: number): Uint8Array => bytes(`queue/${`${at}`.padStart(5, '0')}`);
  const put = (at: number): Init<RequestOp> => ({ requestPut: { key: keyAt(at), value: bytes('v'.repeat(below(20) ? below(9) : 2_000)) } });
  const sendTxn = (success: Init<RequestOp>[]): Promise<void> => {
    const request = TxnRequest.decode(TxnRequest.encode({ success }));
    return pair.send(call(KV.methods.txn, request, (response) => txnByRule(request, response)));
  };
  // Most reads and changes follow a window that slides, as those of a queue do.
  let window = 0;
  const near = (): number => (below(8) ? window + below(40) : below(keyCount));
  const recent = (): number => (below(5) ? 0 : Math.max(1, pair.position.revision - below(60)));
  const rangeOf = (): Init<RangeRequest> => {
    const from = below(6) ? near() : 0;
    const order = below(2) ? {} : { sortOrder: below(3), sortTarget: random.pick([0, 2, 2, 3]) };
    const filters = below(3)
      ? {}
      : { minModRevision: recent(), maxModRevision: recent(), minCreateRevision: recent(), maxCreateRevision: recent() };
    const limit = random.pick([0, 1, 2, 11, 300]);
    const rangeEnd = keyAt(from + random.pick([1, 5, 40, 600, limit === 0 ? 600 : 2 * keyCount]));
    return { key: keyAt(from), rangeEnd, limit, countOnly: !below(8), keysOnly: !below(8), revision: recent(), ...order, ...filters };
  };

  for (let from = 0; from < keyCount; from += 50) await sendTxn(Array.from({ length: 50 }, (_, at) => put(from + at)));
  let kills = 0;
  for (let step = 1; step <= steps; step++) {
    const kind = below(100);
    if (step % 500 === 0) {
      await pair.killOurs();
      kills++;
    } else if (kind < 45) {
      const request = RangeRequest.create(rangeOf());
      await pair.send(call(KV.methods.range, request, (response) => rangeByRule(request, response)));
    } else if (kind < 70) await sendTxn([put(near()), { requestRange: rangeOf() }]);
    else if (kind < 99) {
      const from = below(2) ? window++ : near();
      await sendTxn([
        { requestDeleteRange: { key: keyAt(from), rangeEnd: keyAt(from + random.pick([1, 1, 1, 7])) } },
        { requestRange: rangeOf() },
      ]);
      window %= keyCount;
    } else {
      const revision = pair.position.revision - below(30);
      await pair.send({ ...call(KV.methods.compact, { revision, physical: true }), compactsTo: revision });
    }
  }
  expect(kills).toBeGreaterThan(1);
});
