import { LeaseGrantRequest, LeaseGrantResponse, RangeResponse, StatusCode } from '@conclave/protocol';
import { putIfAbsent } from '@conclave/sdk';
import { scriptedClient } from '@conclave/testkit';
import { expect, test } from 'vitest';

test('putIfAbsent ends at once if its client closes while it looks for a lost write', async () => {
  const { client, runtime, script } = await scriptedClient();
  script.onCall = (call) => {
    if (call.path.endsWith('/Range')) call.reply(RangeResponse.encode({ header: { revision: 7 } }));
    else if (call.path.endsWith('/LeaseGrant'))
      call.reply(LeaseGrantResponse.encode({ id: LeaseGrantRequest.decode(call.request).id, ttl: 60 }));
    else if (call.path.endsWith('/Txn')) call.end(StatusCode.UNAVAILABLE, { message: 'connection lost' });
  };
  const results: unknown[] = [];
  putIfAbsent(client, 'k', '', { ttlSeconds: 60 }).then(
    (isWritten) => results.push(isWritten),
    (error: unknown) => results.push(error),
  );
  // The pause of 1.5 s has begun at 500 ms.
  await runtime.advance(600);
  await runtime.run(client.close());
  await runtime.advance(10);
  expect(results).toMatchObject([{ outcome: 'unknown' }]);
});
