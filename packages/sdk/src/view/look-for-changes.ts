import { KV } from '@conclave/protocol';
import type { Call } from '@conclave/wire';
import { procedure } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { headerOf } from '../kv/result.ts';
import type { ViewPart } from './view-part.ts';

/**
 * Determines how far the view has come without relying on progress notifications. Makes a linearizable read of each range that
 * looks for keys written since, and compares the number of keys. If nothing was written and the number is unchanged, the range is
 * up to date: a write would be found, and without writes a deletion would change the number.
 *
 * Unlike a progress notification, this makes the server scan the ranges.
 */
export function lookForChanges(engine: Engine, parts: readonly ViewPart[], done: (revision: number) => void, failed: () => void): Call {
  const asked = parts.map((part) => ({ part, through: part.through, count: part.count }));
  const success = asked.map(({ part: { range }, through }) => ({
    requestRange: { ...range, minModRevision: through + 1, limit: 1, keysOnly: true },
  }));
  return engine.start(
    lookProcedure,
    { success },
    undefined,
    undefined,
    ({ header, responses }) => {
      const revision = header?.revision ?? 0;
      for (const [at, { part, through, count }] of asked.entries()) {
        const found = responses[at]?.responseRange;
        if (found === undefined || found.kvs.length > 0 || found.count !== count) continue;
        // The read cannot see a key that was created and deleted in the meantime. If neither event has been delivered, the view
        // is up to date. If the creation was delivered, the deletion must still follow.
        if (part.through === through) part.pass(revision);
      }
      done(revision);
    },
    failed,
  );
}

const lookProcedure = procedure(KV.methods.txn, {
  isRepeatable: true,
  header: headerOf,
  result: (response) => response,
});
