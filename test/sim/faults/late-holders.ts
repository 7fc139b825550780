import { type Init, Lease, type MethodDescriptor } from '@conclave/protocol';
import type { RecipeCheck } from '../workloads/recipe-check.ts';
import { repeating } from '../workloads/repeating.ts';
import type { ClientProcess } from '../world/client.ts';

/** Time after which a holder tries another member. */
const patienceMs = 500;

/**
 * Holders that renew later than the SDK does, so that their leases get checkpoints. The checkers of the history find a lease that
 * ends before its last acknowledged renewal plus its TTL.
 */
export function lateHoldersCheck(): RecipeCheck {
  let lastId = 0n;
  async function hold(process: ClientProcess, stopping: AbortSignal): Promise<void> {
    const { runtime, random } = process;
    const id = ++lastId;
    const ttl = random.pick([3, 10, 10]);
    let answer: { readonly ttl: number } | undefined = await callAny(process, Lease.methods.leaseGrant, { id, ttl });
    if (answer === undefined) return;
    while (answer?.ttl !== 0 && !stopping.aborted) {
      const waitMs = answer === undefined ? 100 : Math.round(ttl * (550 + 400 * random.next()));
      await new Promise<void>((resolve) => runtime.timer(waitMs, resolve));
      answer = await callAny(process, Lease.methods.leaseKeepAlive, { id });
    }
  }
  return { start: (process) => repeating(process, { loops: 4, pauseMs: 500, expected: [], step: (stopping) => hold(process, stopping) }) };
}

/** Sends one request to a random member. Resolves with undefined if no answer comes in time. */
function callAny<I, O>(process: ClientProcess, method: MethodDescriptor<I, O>, request: Init<I>): Promise<O | undefined> {
  const { world, runtime, random, transport } = process;
  const connection = transport(random.pick(world.members).name);
  return new Promise<O | undefined>((resolve) => {
    const answered = (bytes: Uint8Array | undefined): void => resolve(bytes && method.output.decode(bytes));
    const bytes = method.input.encode(request);
    runtime.timer(patienceMs, () => resolve(undefined));
    if (method.path === Lease.methods.leaseGrant.path) connection.unary(method.path, bytes, {}, (_, response) => answered(response));
    else connection.stream(method.path, {}, { onMessage: answered, onEnd: () => resolve(undefined) }).write(bytes);
  }).finally(() => connection.close());
}
