import { KV, StatusCode } from '@conclave/protocol';
import type { CallEnd, Connection, Runtime, Transport } from '@conclave/wire';
import { randomOf } from '../plan.ts';
import type { World } from '../world/world.ts';

/** End of a call that proves nothing about its request. */
export const unanswered: CallEnd = {
  code: StatusCode.UNAVAILABLE,
  message: 'the proxy gave up',
  trailer: () => undefined,
  notProcessed: false,
};

/**
 * Acts as a proxy that gives up on some transactions. The client gets an error that proves nothing. The request is dropped,
 * arrives at once, or arrives up to 4 s later, after the client's next requests.
 */
export function withUnanswered(inner: Transport, world: World, runtime: Runtime): Transport {
  const { plan } = world;
  const random = randomOf(plan.seed, `unanswered ${runtime.random()}`);
  return (address) => {
    const connection = inner(address);
    const unary: Connection['unary'] = (path, request, options, done) => {
      if (path !== KV.methods.txn.path || !world.isNoisy || !random.chance(plan.unansweredShare))
        return connection.unary(path, request, options, done);
      const delayMs = random.pick([-1, 0, 0, random.below(300), random.below(4_000)]);
      const bytes = request.slice();
      const deliver = (): void => {
        if (connection.state === 'ready') connection.unary(path, bytes, { deadline: runtime.monotonic() + 3_000 }, () => undefined);
      };
      if (delayMs >= 0) runtime.timer(delayMs, deliver);
      runtime.timer(1 + random.below(20), () => done(unanswered, undefined));
      return { cancel: () => undefined };
    };
    return Object.assign(Object.create(connection) as Connection, { unary });
  };
}
