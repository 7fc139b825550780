import { KnownOptions } from '@conclave/wire';
import type { Subscribable } from 'rxjs';
import { TestScheduler } from 'rxjs/testing';
import type { VirtualRuntime } from '../virtual-runtime.ts';
import { assertMarbles, frameMs, lengthOf, type MarbleOptions, readMarbles } from './diagram.ts';
import { Recording } from './recording.ts';

const expectOptions = new KnownOptions<ExpectOptions>('expectMarbles', { values: true, error: true, during: true, subscription: true });

/** Actions by their letters in a diagram. The diagram ends when all actions are done. */
export type Actions = Readonly<Record<string, () => unknown>>;

export interface ExpectOptions extends MarbleOptions {
  /** Actions to run at the same time, as a diagram and its letters. An error of an action is thrown. Default: none. */
  readonly during?: readonly [marbles: string, actions: Actions] | undefined;
  /**
   * When to subscribe (`^`) and unsubscribe (`!`), as in rxjs: `'--^---!'`. The times of the expected diagram count from
   * the start of this one. Default: from the start to the end.
   */
  readonly subscription?: string | undefined;
}

/** Implements {@link TestCluster.expectMarbles}. The caller advances the time. */
export async function expectMarbles<T>(
  time: VirtualRuntime,
  source: Subscribable<T>,
  marbles: string,
  options: ExpectOptions,
): Promise<void> {
  expectOptions.check(options);
  const { from, until } = subscriptionOf(options.subscription);
  const plan = planOf(options.during);
  const length = Math.max(lengthOf(marbles), ...plan.map(({ atMs }) => atMs + frameMs), until ?? 0, from);
  const start = time.monotonic();
  const at = (ms: number): Promise<void> => new Promise((resolve) => void time.timer(start + ms - time.monotonic(), resolve));
  const actions = plan.map(async ({ atMs, act }) => {
    await at(atMs);
    await act();
  });
  // The first failure is thrown below. Until then, none may count as an unhandled rejection.
  for (const action of actions) action.catch(() => undefined);
  await at(from);
  const recording = new Recording(source, time, start);
  await at(until ?? length);
  recording.stop();
  await at(length);
  await Promise.all(actions);
  assertMarbles(recording.emissions, marbles, options);
}

function planOf(during: ExpectOptions['during']): readonly { readonly atMs: number; readonly act: () => unknown }[] {
  if (during === undefined) return [];
  const [marbles, actions] = during;
  return readMarbles(marbles).map(({ letter, atMs }) => {
    const act = Object.hasOwn(actions, letter) ? actions[letter] : undefined;
    if (act === undefined) throw new TypeError(`there is no action for the letter ${letter} of the diagram`);
    return { atMs, act };
  });
}

function subscriptionOf(marbles: string | undefined): { readonly from: number; readonly until: number | undefined } {
  if (marbles === undefined) return { from: 0, until: undefined };
  const { subscribedFrame, unsubscribedFrame } = TestScheduler.parseMarblesAsSubscriptions(marbles, true);
  if (subscribedFrame === Number.POSITIVE_INFINITY) throw new TypeError(`subscription needs a ^: ${marbles}`);
  const toMs = (frame: number): number => (frame / TestScheduler.frameTimeFactor) * frameMs;
  return { from: toMs(subscribedFrame), until: unsubscribedFrame === Number.POSITIVE_INFINITY ? undefined : toMs(unsubscribedFrame) };
}
