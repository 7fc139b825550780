import { randomInt } from 'node:crypto';
import { proofSize } from '@conclave/testkit';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { DifferenceError, Pair, runSequence } from './pair.ts';
import { type Command, command, type Position } from './random-command.ts';

/** `SEED` repeats a run, `DIFF_COMMANDS` sets its length. */
const seed = Number(process.env['SEED'] ?? randomInt(2 ** 31));
const commandsWanted = Number(process.env['DIFF_COMMANDS'] ?? proofSize(5_000, 20_000));
const sequencesARound = 25;
const shrinkWithinMs = Number(process.env['DIFF_SHRINK_MS'] ?? 60_000);

type Sequence = readonly ((position: Position) => Command)[];

const sequence = fc.array(command, { minLength: 1, maxLength: 200, size: 'max' });

describe('conclave-server and etcd 3.5', () => {
  it(`return equal responses and events for ${commandsWanted} random commands`, async () => {
    await using run = new Run(await Pair.start());
    const startedAt = performance.now();
    for (let round = 0; run.commands < commandsWanted; round++) await run.round(seed + round);
    const seconds = ((performance.now() - startedAt) / 1000).toFixed(0);
    console.log(`${run.versions}: ${run.commands} commands in ${run.sequences} sequences, ${seconds} s, SEED=${seed}`);
    expect(run.commands).toBeGreaterThanOrEqual(commandsWanted);
  });
});

/** Runs sequences of commands on one pair of servers, without resetting them, until a sequence fails. */
class Run implements AsyncDisposable {
  commands = 0;
  sequences = 0;
  readonly versions: string;
  readonly #pair: Pair;
  #failure: string | undefined;
  #smaller: string | undefined;
  #shrinkUntil = 0;

  constructor(pair: Pair) {
    this.#pair = pair;
    this.versions = pair.versions;
  }

  /**
   * @throws with the seed, the command and both responses, and with the smallest sequence found that also fails on new servers
   */
  async round(roundSeed: number): Promise<void> {
    const property = fc.property(sequence, (one) => this.#check(one));
    await fc.assert(property, { seed: roundSeed, numRuns: sequencesARound }).catch((error: unknown) => {
      if (this.#failure === undefined) throw error;
      const smaller = this.#smaller ?? 'none, the failure needs the state of earlier sequences';
      throw new Error(`SEED=${seed}: ${this.#failure}\n\nsmallest sequence that fails on new servers: ${smaller}`);
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#pair[Symbol.asyncDispose]();
  }

  /** Runs a sequence. After a failure, fast-check passes smaller forms of the failed sequence, which run on new servers. */
  async #check(one: Sequence): Promise<void> {
    if (this.#failure === undefined) await this.#checkOnPair(one);
    else if (performance.now() < this.#shrinkUntil) await this.#checkOnFresh(one);
  }

  async #checkOnPair(one: Sequence): Promise<void> {
    const sent: string[] = [];
    try {
      await runSequence(this.#pair, one, (request) => sent.push(request));
    } catch (error) {
      this.#failure = `sequence ${this.sequences}, command ${sent.length - 1} of ${one.length}: ${explain(error)}\n${last(sent)}`;
      this.#shrinkUntil = performance.now() + shrinkWithinMs;
      throw error;
    } finally {
      this.sequences += 1;
      this.commands += sent.length;
    }
  }

  async #checkOnFresh(one: Sequence): Promise<void> {
    const sent: string[] = [];
    await using pair = await Pair.start();
    try {
      await runSequence(pair, one, (request) => sent.push(request));
    } catch (error) {
      this.#smaller = `${explain(error)}\n${sent.map((request) => `    ${request}`).join('\n')}`;
      throw error;
    }
  }
}

function explain(error: unknown): string {
  return error instanceof DifferenceError ? error.message : String(error instanceof Error ? error.stack : error);
}

function last(sent: readonly string[]): string {
  return sent
    .slice(-12)
    .map((request, at) => `    ${sent.length - Math.min(12, sent.length) + at}: ${request}`)
    .join('\n');
}
