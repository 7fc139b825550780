import { type Runtime, within } from '@conclave/wire';
import type { Secret } from '../credentials/secret.ts';
import { type Answer, anotherSecret, type Claim } from './report.ts';

/** A machine counts as silent if a poll fails after `silentMs` or more. A hurried round waits only `hurriedMs` for such a machine. */
const silentMs = 1_000;
const hurriedMs = 100;

export interface PollerHost {
  readonly runtime: Runtime;
  /** Returns the current secrets. */
  secrets(): readonly Secret[];
  /** Asks a machine for its report. Resolves within a few seconds, and never rejects. */
  ask(address: string): Promise<Answer>;
}

/** Asks machines for their reports. */
export class PeerPoller {
  readonly #host: PollerHost;
  /** Polls whose answers no round has used yet. */
  readonly #pending = new Map<string, Promise<Answer>>();
  /** Last answers of the silent machines. */
  readonly #silent = new Map<string, Answer>();

  constructor(host: PollerHost) {
    this.#host = host;
  }

  /** @param isHurried - waits only briefly for a machine that was silent before. A later round uses its answer */
  async askAll(addresses: ReadonlySet<string>, isHurried: boolean): Promise<Map<string, Answer>> {
    for (const address of this.#pending.keys()) if (!addresses.has(address)) this.#pending.delete(address);
    const heard = [...addresses].filter((address) => !this.#silent.has(address));
    const answers = await this.#answersOf(addresses, isHurried);
    // A timeout leaves all answers seconds old. A machine with newer data may have started since, and must be heard before a port opens.
    return isHurried && heard.some((address) => this.#silent.has(address)) ? await this.#answersOf(addresses, true) : answers;
  }

  async #answersOf(addresses: ReadonlySet<string>, isHurried: boolean): Promise<Map<string, Answer>> {
    return new Map(await Promise.all([...addresses].map(async (address) => [address, await this.#answerOf(address, isHurried)] as const)));
  }

  async #answerOf(address: string, isHurried: boolean): Promise<Answer> {
    const poll = this.#pending.getOrInsertComputed(address, () => this.#ask(address));
    const last = isHurried ? this.#silent.get(address) : undefined;
    if (last !== undefined && (await within(this.#host.runtime, hurriedMs, poll)) === undefined) return last;
    this.#pending.delete(address);
    return await poll;
  }

  async #ask(address: string): Promise<Answer> {
    const { runtime } = this.#host;
    const askedAt = runtime.monotonic();
    const answer = await this.#host.ask(address);
    const tookMs = runtime.monotonic() - askedAt;
    if ('problem' in answer && tookMs >= silentMs) this.#silent.set(address, answer);
    else this.#silent.delete(address);
    if ('problem' in answer) return answer;
    // A connection outlives the secret with which it was made.
    if (!this.#host.secrets().some(({ id }) => answer.secrets.includes(id))) return { problem: anotherSecret };
    const { claim, clock } = answer;
    if (claim === undefined) return answer;
    // The report was made between the request and its answer.
    const now = runtime.wall();
    return { ...answer, claim: shifted(claim, Math.min(Math.max(clock, now - tookMs), now) - clock) };
  }
}

/** Converts the times of a claim to this machine's clock. */
function shifted(claim: Claim, ms: number): Claim {
  const { restoredAt, servedAt, pauses } = claim;
  return {
    ...claim,
    ...(restoredAt !== undefined && { restoredAt: restoredAt + ms }),
    ...(servedAt !== undefined && { servedAt: servedAt + ms }),
    pauses: pauses.map(({ from, to }) => ({ from: from + ms, to: to + ms })),
  };
}
