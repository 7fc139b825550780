// Sends calls through random stacks of cockatiel's policies, under faults. To repeat one seed, set CONCLAVE_PROOFS=whole and pass
// `-t "seed 7$"`.
import { type Client, isConclaveError, isRetryable, type PolicyView, prefix, put, withPolicy } from '@conclave/sdk';
import { cluster, Random, type TestCluster } from '@conclave/testing';
import { repetitions } from '@conclave/testkit';
import { type Runtime, sleep, type Timer } from '@conclave/wire';
import * as cockatiel from 'cockatiel';
import { describe, expect, onTestFinished, test, vi } from 'vitest';

interface Layer {
  readonly name: string;
  readonly policy: cockatiel.IPolicy<cockatiel.IDefaultPolicyContext, unknown>;
  /** Returns the places of a bulkhead that are taken, in its queue too. */
  readonly placesTaken?: () => number;
}

/** Returns one to five policies, the outermost first. Retries are finite, because an endless one may rightly never end. */
function randomStack(random: Random): Layer[] {
  const predicates = Object.entries({
    'all errors': cockatiel.handleAll,
    'retryable errors': cockatiel.handleWhen((error) => isRetryable(error)),
    'unknown outcomes': cockatiel.handleWhen((error) => isConclaveError(error) && error.outcome === 'unknown'),
    'errors of policies': cockatiel.handleWhen((error) => !isConclaveError(error)),
    'all errors and results': cockatiel.handleAll.orWhenResult(() => true),
    'anything by chance': cockatiel.handleWhen(() => random.chance(0.5)).orWhenResult(() => random.chance(0.2)),
  });
  const retry = (): Layer => {
    const [handled, predicate] = random.pick(predicates);
    const maxAttempts = 1 + random.below(3);
    const backoffMs = random.pick([0, 100, 1_500]);
    const policy = cockatiel.retry(predicate, { maxAttempts, backoff: new cockatiel.ConstantBackoff(backoffMs) });
    return { name: `${maxAttempts} retries of ${handled} after ${backoffMs} ms`, policy };
  };
  const breaker = (): Layer => {
    const [handled, predicate] = random.pick(predicates);
    const failures = 1 + random.below(5);
    const halfOpenAfter = random.pick([50, 1_000]);
    const policy = cockatiel.circuitBreaker(predicate, { breaker: new cockatiel.ConsecutiveBreaker(failures), halfOpenAfter });
    return { name: `a circuit that ${failures} of ${handled} open for ${halfOpenAfter} ms`, policy };
  };
  const bulkhead = (): Layer => {
    const places = 1 + random.below(4);
    const queueSize = random.pick([0, 3, 50, 50]);
    const policy = cockatiel.bulkhead(places, queueSize);
    const placesTaken = (): number => places - policy.executionSlots + queueSize - policy.queueSlots;
    return { name: `bulkhead(${places}, ${queueSize})`, policy, placesTaken };
  };
  const timeout = (): Layer => {
    const strategy = random.pick(['Aggressive', 'Cooperative'] as const);
    const limitMs = random.pick([60, 300, 2_000]);
    return { name: `timeout(${limitMs}, ${strategy})`, policy: cockatiel.timeout(limitMs, cockatiel.TimeoutStrategy[strategy]) };
  };
  const fallback = (): Layer => {
    const [handled, predicate] = random.pick(predicates);
    return { name: `a fallback for ${handled}`, policy: cockatiel.fallback(predicate, 'fallback') };
  };
  return Array.from({ length: 1 + random.below(5) }, () => random.pick([retry, retry, breaker, bulkhead, timeout, fallback])());
}

/** Puts the global timers and the clock, which cockatiel uses, on virtual time. Returns the timers that are pending. */
function useVirtualTime(runtime: Runtime): ReadonlySet<Timer> {
  const timers = new Set<Timer>();
  vi.stubGlobal('setTimeout', (callback: () => void, delayMs: number) => {
    const timer: Timer = runtime.timer(delayMs, () => timers.delete(timer) && callback());
    timers.add(timer);
    return timer;
  });
  vi.stubGlobal('clearTimeout', (timer: Timer) => timers.delete(timer));
  const clock = vi.spyOn(Date, 'now').mockImplementation(() => runtime.wall());
  onTestFinished(() => {
    vi.unstubAllGlobals();
    clock.mockRestore();
  });
  return timers;
}

interface Options {
  readonly deadlineMs: number;
  readonly signal: AbortSignal;
  readonly once: true | undefined;
}

const operations = {
  get: (view, name, { deadlineMs, signal }) => view.get(name, { deadlineMs, signal }),
  put: (view, name, options) => view.put(name, 'written', options),
  delete: (view, name, options) => view.delete(name, options),
  txn: (view, name, options) => view.txn().then(put(name, 'written')).commit(options),
  stm: (view, name, options) => view.stm(async (tx) => tx.put(name, `${await tx.get(name)}, written`), options),
} satisfies Record<string, (view: PolicyView<unknown>, name: string, options: Options) => Promise<unknown>>;
const kinds = Object.keys(operations) as (keyof typeof operations)[];

interface Call {
  readonly kind: keyof typeof operations;
  /** The key, which no other call uses. */
  readonly name: string;
  outcome: string;
  timesApplied: number;
}

/** Creates the keys of the calls, and counts their changes. Creates a deleted key again, so that a second delete would show. */
async function countWrites(observer: Client, calls: readonly Call[]): Promise<void> {
  const byName = new Map(calls.map((call) => [call.name, call]));
  await Promise.all(calls.map(({ name }) => observer.put(name, 'fresh')));
  const { revision } = await observer.list(prefix('k/'));
  observer.watch(prefix('k/'), { startRevision: revision + 1n }).subscribe((event) => {
    if (event.type === 'put' && event.value === 'fresh') return;
    byName.get(event.key)!.timesApplied += 1;
    if (event.type === 'delete') void observer.put(event.key, 'fresh', { deadlineMs: 60_000, once: true });
  });
}

const faultsMs = 12_000;
const burstIntervalMs = 1_000;

/** Causes one fault after the other for about `faultsMs`, and leaves the store healthy. */
async function causeFaults(c: TestCluster, clients: readonly Client[], random: Random): Promise<void> {
  const cutOff = (): void => c.partition([1], clients);
  const disconnect = (): void => {
    for (const client of clients) c.disconnect(client);
  };
  const startMs = c.runtime.monotonic();
  const elapsedMs = (): number => c.runtime.monotonic() - startMs;
  while (elapsedMs() < faultsMs) {
    // Strikes during a burst of calls, so that some requests have arrived and their answers have not.
    await sleep(c.runtime, burstIntervalMs * (1 + random.below(2)) - (elapsedMs() % burstIntervalMs) + random.below(200));
    random.pick([cutOff, cutOff, disconnect, () => c.pause(1)])();
    await sleep(c.runtime, random.pick([100, 800, 2_500]));
    // Drops the answers that a partition has only held back.
    if (random.chance(0.5)) disconnect();
    c.resume(1);
    c.heal();
  }
}

async function makeCall(call: Call, view: PolicyView<unknown>, { runtime, random }: { runtime: Runtime; random: Random }): Promise<void> {
  // Calls come in bursts, which fill the bulkheads.
  await sleep(runtime, burstIntervalMs * random.below(faultsMs / burstIntervalMs) + random.below(100));
  const caller = new AbortController();
  if (random.chance(0.3)) runtime.timer(random.below(random.pick([100, 1_500])), () => caller.abort());
  const options: Options = { deadlineMs: random.pick([300, 2_000]), signal: caller.signal, once: random.chance(0.2) || undefined };
  call.outcome = await operations[call.kind](view, call.name, options).then(
    () => 'succeeded',
    (error: unknown) => (isConclaveError(error) ? error.outcome : `rejected with ${error}`),
  );
}

const timesAllowed: Readonly<Record<string, readonly number[]>> = { succeeded: [1], applied: [1], 'not-applied': [0], unknown: [0, 1] };
const isTrue = ({ kind, outcome, timesApplied }: Call): boolean =>
  kind === 'get' ? ['succeeded', 'not-applied'].includes(outcome) : timesAllowed[outcome]?.includes(timesApplied) === true;

async function runSeed(seed: number): Promise<void> {
  const random = new Random(seed);
  const stack = randomStack(random);
  const story = `seed ${seed}, ${stack.map(({ name }) => name).join(' around ')}`;
  const policy = cockatiel.wrap(...stack.map((layer) => layer.policy));
  await using c = await cluster({ seed, delayMs: [5, 40] });
  const timers = useVirtualTime(c.runtime);
  // Two clients share the policy, because a close ends all calls of its client, and would hide those that are stuck.
  const staying = await c.client();
  const closing = await c.client();
  const calls = Array.from(
    { length: 60 },
    (_, at): Call => ({ kind: random.pick(kinds), name: `k/${at}`, outcome: 'open', timesApplied: 0 }),
  );
  await c.run(countWrites(await c.client(), calls));

  c.runtime.timer(random.below(faultsMs), () => void closing.close());
  for (const call of calls) void makeCall(call, withPolicy(random.chance(0.7) ? staying : closing, policy), { runtime: c.runtime, random });
  await c.run(causeFaults(c, [staying, closing], random));

  const open = (): Call[] => calls.filter(({ outcome }) => outcome === 'open');
  // Five nested retries of every result make 1,024 attempts for each call, so virtual time is generous.
  for (let seconds = 0; seconds < 3_600 && (open().length > 0 || timers.size > 0); seconds++) await c.advance(1_000);
  // Lets a write arrive that was sent after its call had ended.
  await c.advance(5_000);
  expect(open(), `calls that have not ended: ${story}`).toEqual([]);
  expect(
    calls.filter((call) => !isTrue(call)),
    `wrong outcomes: ${story}`,
  ).toEqual([]);
  expect(timers.size, `timers of policies: ${story}`).toBe(0);
  for (const { placesTaken } of stack) expect(placesTaken?.() ?? 0, `places that are taken: ${story}`).toBe(0);
}

describe('random stacks of policies', () => {
  const seeds = Array.from({ length: repetitions(40, 500) }, (_, at) => at + 1);

  test.for(seeds)('end every call, and apply each write as its outcome says, with seed %i', (seed) => runSeed(seed));
});
