import { type Contender, holdersIn, type Queue } from '../../waitlist/queues.ts';

/** Step of a possible deadlock: a process waits for a lock whose holder is the waiter of the next step. */
export interface DeadlockStep {
  readonly lock: string;
  readonly waiter: Contender;
  readonly holder: Contender;
}

/** Time after which a wait counts. Independent requests of healthy processes often form a circle for a moment. */
const longWaitMs = 10_000;
const deadlocksMax = 100;

/** Returns circles of processes and owners that wait for each other. Contenders without a process count as one if they share a lease. */
export function deadlocksIn(queues: readonly Queue[], now: number): DeadlockStep[][] {
  const byKey = new Map(queues.flatMap(({ contenders }) => contenders.map((one) => [one.key, one])));
  const byName = new Map<string | undefined, Queue>(queues.map((queue) => [queue.name, queue]));
  /** Steps by the waiting party, and by the party that it waits for. */
  const waits = new Map<string, Map<string, DeadlockStep>>();
  for (const queue of queues) {
    let cause = queue;
    // A waiter for several names holds up its queue, but holds nothing itself.
    while (byName.has(cause.waitsFor)) cause = byName.get(cause.waitsFor) as Queue;
    const { name, blockedBy } = cause;
    const outer = blockedBy === null ? undefined : byKey.get(blockedBy);
    // Many readers of one process count once.
    const holders = new Map((outer === undefined ? holdersIn(cause) : [outer]).map((holder) => [partyOf(holder), holder]));
    for (const waiter of queue.contenders.slice(holdersIn(queue).length)) {
      if (waiter.askedAt !== null && now - Date.parse(waiter.askedAt) < longWaitMs) continue;
      // A call with an owner holds up both that owner and its process.
      for (const from of new Set([partyOf(waiter), processOf(waiter)])) {
        const steps = waits.get(from) ?? new Map<string, DeadlockStep>();
        for (const [to, holder] of holders) {
          // The calls of one owner share its lock.
          if (waiter.owner !== undefined && waiter.owner === holder.owner) continue;
          if (!steps.has(to)) waits.set(from, steps.set(to, { lock: name, waiter, holder }));
        }
      }
    }
  }
  // A depth-first search, without recursion because a chain can be as long as the list of locks.
  const found: DeadlockStep[][] = [];
  /** Position of each party on the present path, or -1 once it has been left. */
  const depths = new Map<string, number>();
  for (const first of waits.keys()) {
    const path: { readonly party: string; readonly rest: Iterator<[string, DeadlockStep]> | undefined; step?: DeadlockStep }[] = [];
    const enter = (party: string): void => void depths.set(party, path.push({ party, rest: waits.get(party)?.entries() }) - 1);
    if (!depths.has(first)) enter(first);
    for (let last = path.at(-1); last !== undefined && found.length < deadlocksMax; last = path.at(-1)) {
      const next = last.rest?.next();
      if (next === undefined || next.done === true) {
        depths.set(last.party, -1);
        path.pop();
        continue;
      }
      const [party, step] = next.value;
      last.step = step;
      const depth = depths.get(party);
      if (depth === undefined) enter(party);
      else if (depth >= 0) found.push(path.slice(depth).map((one) => one.step as DeadlockStep));
    }
  }
  return found;
}

function partyOf(one: Contender): string {
  return one.owner === undefined ? processOf(one) : `owner ${one.owner}`;
}

function processOf({ process, lease }: Contender): string {
  return process === null ? lease : JSON.stringify(process);
}
