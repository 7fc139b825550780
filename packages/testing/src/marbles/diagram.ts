import { AssertionError } from 'node:assert';
import { inspect, isDeepStrictEqual } from 'node:util';
import { isError } from '@conclave/wire';
import { TestScheduler } from 'rxjs/testing';
import type { Emission } from './emission.ts';

/** Meaning of the characters in a diagram. */
export interface MarbleOptions {
  /** Values of the letters, compared deeply. Default: each letter is itself, as a string. */
  readonly values?: Readonly<Record<string, unknown>> | undefined;
  /** Expected properties of the error at `#`, such as `{ code: 'compacted' }`. Default: any error matches. */
  readonly error?: Readonly<Record<string, unknown>> | undefined;
}

/** Virtual time of one character in a diagram, in milliseconds. */
export const frameMs = 10;

/** A notification in a diagram, with its time from the start in milliseconds. */
export interface Mark {
  readonly atMs: number;
  readonly kind: Emission<unknown>['kind'];
  /** Character in the diagram. */
  readonly letter: string;
}

/** Parses a diagram as rxjs does. */
export function readMarbles(marbles: string): readonly Mark[] {
  // The frames of the result depend on an rxjs setting that the application may have changed.
  const { frameTimeFactor } = TestScheduler;
  const kinds = { N: 'next', E: 'error', C: 'complete' } as const;
  return TestScheduler.parseMarbles(marbles, undefined, undefined, false, true).map(({ frame, notification }) => ({
    atMs: (frame / frameTimeFactor) * frameMs,
    kind: kinds[notification.kind],
    letter: notification.kind === 'N' ? String(notification.value) : notification.kind === 'E' ? '#' : '|',
  }));
}

/** Returns the duration of a diagram, including dashes at its end. */
export function lengthOf(marbles: string): number {
  // A mark appended to the diagram is at its end.
  return readMarbles(`${marbles}z`).at(-1)?.atMs ?? 0;
}

/** Returns the time up to which a diagram makes a statement. Dashes at the end state that nothing happens. */
export function statedUntil(marbles: string): number {
  const endsSilent = /(-|(^|\s)[\d.]+(ms|s|m))\s*$/.test(marbles);
  return endsSilent ? lengthOf(marbles) : (readMarbles(marbles).at(-1)?.atMs ?? 0);
}

/** @throws AssertionError if the notifications differ from the diagram */
export function assertMarbles(emissions: readonly Emission<unknown>[], marbles: string, options: MarbleOptions): void {
  const marks = readMarbles(marbles);
  const { values } = options;
  if (values !== undefined) {
    const unknown = marks.find(({ kind, letter }) => kind === 'next' && !Object.hasOwn(values, letter));
    if (unknown !== undefined) throw new TypeError(`values has no entry for the letter ${unknown.letter} of the diagram`);
  }
  const isSame = marks.length === emissions.length && marks.every((mark, at) => fits(mark, emissions[at] as Emission<unknown>, options));
  if (isSame) return;
  const expected = marks.map((mark) => showMark(mark, options));
  const actual = emissions.map(showEmission);
  const rows = Array.from({ length: Math.max(expected.length, actual.length) }, (_, at) => {
    const mark = marks[at];
    const emission = emissions[at];
    const isFitting = mark !== undefined && emission !== undefined && fits(mark, emission, options);
    return isFitting ? `    ${actual[at]}` : `  ✗ ${actual[at] ?? 'nothing'}\n    expected: ${expected[at] ?? 'nothing'}`;
  });
  const drawn = draw(emissions, marks, options);
  throw new AssertionError({
    message: [
      'the Observable does not match the diagram',
      `  expected: ${marbles.trim()}`,
      `  actual:   ${drawn ?? 'not representable as a diagram, see below'}`,
      ...rows,
    ].join('\n'),
    expected,
    actual,
    operator: 'expectMarbles',
  });
}

/** Returns the start of the character that an emission belongs to. */
function frameOf({ atMs }: Emission<unknown>): number {
  return Math.floor(atMs / frameMs) * frameMs;
}

function fits(mark: Mark, emission: Emission<unknown>, options: MarbleOptions): boolean {
  if (mark.kind !== emission.kind || mark.atMs !== frameOf(emission)) return false;
  if (emission.kind === 'next') return isDeepStrictEqual(emission.value, valueOfLetter(mark.letter, options));
  return emission.kind === 'complete' || matchesError(emission.error, options.error);
}

function valueOfLetter(letter: string, { values }: MarbleOptions): unknown {
  return values === undefined ? letter : values[letter];
}

function matchesError(error: unknown, expected: MarbleOptions['error'] = {}): boolean {
  if (typeof error !== 'object' || error === null) return Object.keys(expected).length === 0;
  return Object.entries(expected).every(([name, value]) => isDeepStrictEqual((error as Record<string, unknown>)[name], value));
}

/**
 * Draws the emissions as a diagram, with the letters of the expected one where possible. Returns undefined if no diagram
 * can express their times.
 */
function draw(emissions: readonly Emission<unknown>[], marks: readonly Mark[], options: MarbleOptions): string | undefined {
  const letters = new Set([...Object.keys(options.values ?? {}), ...marks.map(({ letter }) => letter)]);
  const letterOf = (emission: Emission<unknown>): string => {
    if (emission.kind !== 'next') return emission.kind === 'error' ? '#' : '|';
    return [...letters].find((letter) => isDeepStrictEqual(valueOfLetter(letter, options), emission.value)) ?? '?';
  };
  let drawn = '';
  let at = 0;
  for (let first = 0; first < emissions.length;) {
    const frame = frameOf(emissions[first] as Emission<unknown>) / frameMs;
    let next = first;
    while (next < emissions.length && frameOf(emissions[next] as Emission<unknown>) / frameMs === frame) next += 1;
    const group = emissions.slice(first, next).map(letterOf).join('');
    if (frame < at) return undefined;
    drawn += gap(frame - at) + (next - first > 1 ? `(${group})` : group);
    at = frame + (next - first > 1 ? next - first + 2 : 1);
    first = next;
  }
  return drawn === '' ? '(nothing)' : drawn.trim();
}

function gap(frames: number): string {
  return frames > 30 ? ` ${frames * frameMs}ms ` : '-'.repeat(frames);
}

function showMark({ kind, atMs, letter }: Mark, options: MarbleOptions): string {
  if (kind === 'next') return `${atMs} ms: ${show(valueOfLetter(letter, options))}`;
  return kind === 'complete' ? `${atMs} ms: completes` : `${atMs} ms: fails with ${show(options.error ?? 'any error')}`;
}

function showEmission(emission: Emission<unknown>): string {
  const { kind, atMs } = emission;
  if (kind === 'next') return `${atMs} ms: ${show(emission.value)}`;
  return kind === 'complete' ? `${atMs} ms: completes` : `${atMs} ms: fails with ${showError(emission.error)}`;
}

function showError(error: unknown): string {
  if (!isError(error)) return show(error);
  return `${error.name}: ${error.message}${'code' in error ? ` (code ${String(error.code)})` : ''}`;
}

function show(value: unknown): string {
  return inspect(value, { depth: 3, breakLength: Number.POSITIVE_INFINITY });
}
