import { KnownOptions } from '@conclave/wire';
import type { Subscribable, Unsubscribable } from 'rxjs';
import { assertMarbles, type MarbleOptions, statedUntil } from './diagram.ts';
import type { Emission } from './emission.ts';

const marbleOptions = new KnownOptions<MarbleOptions>('expectMarbles', { values: true, error: true });

/** Records the notifications of an Observable with their times. Created by {@link TestCluster.record}. */
export class Recording<T> {
  readonly #emissions: Emission<T>[] = [];
  readonly #elapsedMs: () => number;
  readonly #subscription: Unsubscribable;
  #stoppedAtMs: number | undefined;

  /** @internal */
  constructor(source: Subscribable<T>, time: { monotonic(): number }, start: number = time.monotonic()) {
    const atMs = (): number => time.monotonic() - start;
    this.#elapsedMs = atMs;
    this.#subscription = source.subscribe({
      next: (value) => void this.#emissions.push({ kind: 'next', atMs: atMs(), value }),
      error: (error: unknown) => void this.#emissions.push({ kind: 'error', atMs: atMs(), error }),
      complete: () => void this.#emissions.push({ kind: 'complete', atMs: atMs() }),
    });
  }

  /** The notifications so far. */
  get emissions(): readonly Emission<T>[] {
    return this.#emissions;
  }

  /** The emitted values so far. */
  get values(): readonly T[] {
    return this.#emissions.flatMap((emission) => (emission.kind === 'next' ? [emission.value] : []));
  }

  /**
   * Compares the notifications so far with a diagram, which starts at the subscription. {@link TestCluster.expectMarbles}
   * describes the syntax.
   *
   * @throws AssertionError with both diagrams and their differences; Error if the diagram is longer than the recording
   * @example
   * ```ts
   * import { map } from 'rxjs';
   *
   * const one = c.record(client.watch('a'));
   * const two = c.record(client.watch('b').pipe(map(({ value }) => value)));
   * await c.advance(20);
   * await c.run(client.put('b', 'x'));
   * await c.advance(20);
   * one.expectMarbles('----');
   * two.expectMarbles('--x-');
   * ```
   */
  expectMarbles(marbles: string, options: MarbleOptions = {}): void {
    assertMarbles(this.#emissions, marbles, marbleOptions.check(options));
    const lastsMs = statedUntil(marbles);
    const recordedMs = this.#stoppedAtMs ?? this.#elapsedMs();
    // Without having waited, the test cannot state that nothing happened.
    if (!this.#isOver && recordedMs < lastsMs) throw new Error(`the diagram covers ${lastsMs} ms, but only ${recordedMs} ms are recorded`);
  }

  get #isOver(): boolean {
    return this.#emissions.some(({ kind }) => kind !== 'next');
  }

  /**
   * Unsubscribes. The recorded notifications remain available.
   *
   * @example
   * ```ts
   * const seen = c.record(client.watch('a'));
   * seen.stop();
   * await c.run(client.put('a', '1'));
   * console.log(seen.values.length); // 0
   * ```
   */
  stop(): void {
    this.#stoppedAtMs ??= this.#elapsedMs();
    this.#subscription.unsubscribe();
  }
}
