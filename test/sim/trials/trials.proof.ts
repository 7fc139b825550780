// Runs trials of a setting in virtual time, with faults at the steps of the runner, and judges them by the history of the store.
// SEED=17 SEEDS=1 repeats one run. FAULT chooses the first fault of each run by a part of its name.
import type { TrialState } from '@conclave/recipes/operations';
import type { WatchEvent } from '@conclave/sdk';
import { proofSize } from '@conclave/testkit';
import { expect, test } from 'vitest';
import { type TrialFault, trialFaults } from './trial-faults.ts';
import { defaultValue, layer, path, sharedKey, stageSizes, TrialWorld, trialKey, triedValue } from './trial-world.ts';

const firstSeed = Number(process.env['SEED'] ?? 1);
const seeds = Number(process.env['SEEDS'] ?? proofSize(trialFaults.length, 3_000));
const firstFaults = trialFaults.filter(({ name }) => name.includes(process.env['FAULT'] ?? ''));
/** Number of the runner's requests and answers in a trial without faults. */
const steps = 60;
/** Keys that set the path, highest first. */
const settingKeys = [layer + path, `${layer}http`, sharedKey];

interface Run {
  readonly world: TrialWorld;
  readonly faults: readonly string[];
  /** Undefined if the runner has crashed, or the trial has not begun. */
  readonly end: TrialState | undefined;
  /** Write of the tried value. */
  readonly promotion: WatchEvent | undefined;
}

/** Plans up to four faults. Each begins at a step, at the last write, or with the one before. */
function planFaults(world: TrialWorld, seed: number, begun: TrialFault[]): void {
  const { random } = world;
  const count = random.pick([1, 1, 2, 2, 3, 4]);
  let at: number | 'request' | 'answer' | undefined;
  let waiting = Array.from({ length: count }, (_, index) => {
    if (at === undefined || random.chance(0.5))
      at = random.chance(0.4) ? random.pick(['request', 'request', 'answer'] as const) : random.below(steps);
    const fault = index === 0 ? (firstFaults[seed % firstFaults.length] as TrialFault) : random.pick(trialFaults);
    return { at, fault, delayMs: random.pick([0, 0, random.below(40), random.below(3_000)]) };
  });
  let step = 0;
  world.onStep = (moment, isLastWrite) => {
    const due = waiting.filter((one) => one.at === step || (isLastWrite && one.at === moment));
    waiting = waiting.filter((one) => !due.includes(one));
    step++;
    for (const { fault, delayMs } of due) {
      begun.push(fault);
      fault.begin?.(world);
      world.meanwhile(() => world.sleep(delayMs).then(() => fault.run?.(world)));
    }
    if (due.length === 0 || moment !== 'request') return;
    // The fault then lies between the runner's decision and its effect.
    if (random.chance(0.5)) world.nextDelayMs = random.below(1_000);
    else if (isLastWrite && random.chance(0.7)) world.loseAnswers(1);
  };
}

async function play(seed: number): Promise<{ readonly outcome: string; readonly findings: readonly string[] }> {
  await using world = await TrialWorld.open(seed);
  const begun: TrialFault[] = [];
  planFaults(world, seed, begun);
  let end: TrialState | undefined;
  let hasEnded = false;
  const hasCrashed = (): boolean => begun.some(({ name }) => name === 'the runner crashes');
  const watchEnd = async (): Promise<void> => {
    void world.runTrial().then((state) => {
      end = state;
      hasEnded = true;
    });
    await world.c.until(() => hasEnded || hasCrashed(), { deadlineMs: 300_000 });
    await world.calm();
    // A restarted store gives each lease its whole time again.
    await world.sleep(begun.every(({ isHarmless }) => isHarmless) ? 1_000 : 25_000);
    await world.calm();
    await world.sleep(1_000);
  };
  await world.c.run(watchEnd, { deadlineMs: 900_000 });
  const promotion = world.events.find(({ key, type, kv }) => key === layer + path && type === 'put' && kv.value === `${triedValue}`);
  const run = { world, faults: begun.map(({ name }) => name), end, promotion };
  const findings = [...world.findings, ...[spread, agreement, flicker, overwriting, truth].flatMap((check) => [...check(run)])];
  if (world.harm === undefined && begun.every(({ isHarmless }) => isHarmless) && end !== undefined && end.outcome !== 'completed')
    findings.push('a good value has not completed');
  const context = `harm: ${world.harm ?? 'none'}; ${run.faults.join(', ')}; ${end?.message}`;
  return { outcome: end?.outcome ?? 'none', findings: findings.map((finding) => `SEED=${seed}: ${finding} (${context})`) };
}

/** A failing value stays within its stage, and only a person writes it. */
function* spread({ world, promotion }: Run): Iterable<string> {
  if (world.harm === undefined) return;
  const count = world.members.filter(({ hasTried, isClosed }) => hasTried && !isClosed).length;
  if (count > (stageSizes.find((size) => size > world.spared) as number)) yield `a failing value has reached ${count} processes`;
  if (promotion !== undefined && authorOf(world, promotion) !== 'bob') yield 'a failing value was written';
}

/** The whole fleet ends on the value of the store. */
function* agreement({ world, promotion }: Run): Iterable<string> {
  if (textAt(world, trialKey) !== undefined) yield 'the key of the trial is left';
  // Processes keep their previous value in place of one that they refuse.
  if (world.harm === 'refusal' && promotion !== undefined) return;
  const stored = JSON.parse(settingKeys.map((key) => textAt(world, key)).find(Boolean) ?? `${defaultValue}`);
  const values = world.members.filter(({ isUp, isClosed }) => isUp && !isClosed).map(({ seen }) => seen.at(-1));
  if (values.some((value) => value !== (stored.timeoutMs ?? stored)))
    yield `the fleet has ${values}, and the store ${JSON.stringify(stored)}`;
}

/** A process keeps the value from the trial through its end, unless it had a reason to drop it. */
function* flicker({ world, promotion }: Run): Iterable<string> {
  for (const { seen, isStruck, isClosed } of promotion === undefined ? [] : world.members)
    if (!isStruck && !isClosed && seen.indexOf(triedValue) !== seen.lastIndexOf(triedValue)) yield `a process has flickered: ${seen}`;
}

/** The value is written only while the trial lasts, and over the content for which it was checked. */
function* overwriting({ world, promotion }: Run): Iterable<string> {
  if (promotion === undefined) return;
  const record = textAt(world, trialKey, promotion.revision - 1n);
  if (record === undefined) return yield 'the value was written after the end of the trial';
  const since = BigInt(JSON.parse(record).since);
  for (const key of [...settingKeys, `${layer}${path}/by`])
    if (lastPut(world, key, since) !== lastPut(world, key, promotion.revision - 1n)) yield `a concurrent change of ${key} was overwritten`;
}

/** The operators and the journal say what the store has done. */
function* truth({ world, end, promotion, faults }: Run): Iterable<string> {
  const entries = world.events
    .filter(({ key, type }) => key.startsWith('conclave/journal/') && type === 'put')
    .map(({ kv, revision }) => ({ action: JSON.parse(kv.value).action as string, revision: `${revision}` }))
    .filter(({ action, revision }) => action.startsWith('trial-') || revision === `${promotion?.revision}`);
  const actions = entries.map(({ action }) => action).join();
  if (entries.length > 1) yield `the journal has several ends: ${actions}`;
  for (const { action, revision } of world.confirmed)
    if (entries[0]?.action !== action || entries[0].revision !== revision) yield `the second operator was told ${action}, not ${actions}`;
  if (end === undefined || end.outcome === 'unknown') return;
  const { outcome, revision, message } = end;
  // A runner without the store knows only that it has not written the value itself.
  if (message?.includes('without an entry in the journal')) {
    if (promotion !== undefined && authorOf(world, promotion) === 'ada')
      yield `the outcome is ${outcome}, but the runner has written the value`;
    return;
  }
  if (revision !== `${promotion?.revision ?? 0}`) yield `the outcome is ${outcome} at ${revision}, the write at ${promotion?.revision}`;
  if (actions !== (outcome === 'completed' ? 'set' : `trial-${outcome}`))
    yield `the outcome is ${outcome}, but the journal has [${actions}]`;
  if (outcome === 'aborted' && !faults.some((name) => /abort|told to stop|key is deleted/.test(name))) yield 'nobody has aborted it';
  if (outcome === 'superseded' && !faults.some((name) => /the path|the parent|by hand/.test(name))) yield 'nothing has superseded it';
}

/** Returns the write that a key has at a revision, or undefined if it does not exist. Default: the end. */
function lastPut({ events }: TrialWorld, key: string, revision?: bigint): WatchEvent | undefined {
  const last = events.findLast((event) => event.key === key && event.revision <= (revision ?? event.revision));
  return last?.type === 'put' ? last : undefined;
}

function textAt(world: TrialWorld, key: string, revision?: bigint): string | undefined {
  return lastPut(world, key, revision)?.kv.value;
}

function authorOf(world: TrialWorld, { key, revision }: WatchEvent): string | undefined {
  return textAt(world, `${key}/by`, revision);
}

test('a trial keeps its promises with faults at every step', { timeout: 3_600_000 }, async () => {
  const outcomes = new Map<string, number>();
  const findings: string[] = [];
  for (let seed = firstSeed; seed < firstSeed + seeds && findings.length < Number(process.env['FINDINGS'] ?? 1); seed++) {
    const run = await play(seed).catch((error: Error) => ({ outcome: 'none', findings: [`SEED=${seed}: ${error.stack}`] }));
    outcomes.set(run.outcome, (outcomes.get(run.outcome) ?? 0) + 1);
    findings.push(...run.findings);
  }
  process.stdout.write(`outcomes of the trials: ${[...outcomes].map(([outcome, count]) => `${count} ${outcome}`).join(', ')}\n`);
  expect(findings.length, findings.join('\n')).toBe(0);
  if (seeds >= 3_000)
    expect([...outcomes.keys()]).toEqual(expect.arrayContaining(['aborted', 'completed', 'failed', 'interrupted', 'superseded']));
});
