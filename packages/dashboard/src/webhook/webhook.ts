import { type Leadership, lead } from '@conclave/recipes';
import { type Diagnosis, type Operations, operations } from '@conclave/recipes/operations';
import { type Client, isConclaveError, key, type Namespace, put } from '@conclave/sdk';
import { Backoff, FailureStreak, KnownOptions, pause, randomId, waitUntil } from '@conclave/sdk/internal';
import { hasLookedFor } from '../last-findings.ts';
import { changeMessage, gapMessage, type Message, titleOf } from './messages.ts';
import { Receiver } from './receiver.ts';
import { skippedMs, stateIn, stateKey, type WebhookState } from './state.ts';

const webhookOptions = new KnownOptions<WebhookOptions>('startWebhook', { url: true, name: true, namespace: true });

/** @hidden */
export interface WebhookOptions {
  readonly url: string;
  /** Name of the store, with which each message begins. */
  readonly name: string;
  readonly namespace?: string | undefined;
}

/** A message, and its effect on the state. */
interface Posting extends Message {
  readonly after: (state: WebhookState) => Partial<WebhookState>;
}

const election = 'conclave-webhook';
/** Lets the leader post the beginning of an outage before its lease ends. */
const ttlSeconds = 15;
const saveMs = 3_000;
const retryMsMin = 500;
/** Number of waiting messages about findings from which only their net effect is posted. */
const findingsMax = 200;

/**
 * Posts each recorded change, and the beginning and the end of each finding. Resolves, once later changes cannot be missed, with a
 * function that stops it.
 *
 * @hidden
 * @throws ConclaveError `invalid-argument`, `permission-denied`, …
 * @example
 * ```ts
 * import { once } from 'node:events';
 * import { createServer } from 'node:http';
 * import type { AddressInfo } from 'node:net';
 * import { startWebhook } from '@conclave/dashboard/internal';
 *
 * const chat = createServer((_, response) => response.end()).listen(0, '127.0.0.1');
 * await once(chat, 'listening');
 * const stop = await startWebhook(client, { url: `http://127.0.0.1:${(chat.address() as AddressInfo).port}`, name: 'production' });
 * await stop();
 * chat.close();
 * ```
 */
export async function startWebhook(client: Client, options: WebhookOptions): Promise<() => Promise<void>> {
  const { runtime } = client;
  const receiver = new Receiver(runtime, webhookOptions.check(options));
  const store = options.namespace ? client.namespace(options.namespace) : client;
  const ops = operations(store, { client });
  const { revision } = await store.list(stateKey, { countOnly: true });
  const first = put(stateKey, JSON.stringify(stateIn(undefined, revision)));
  await store.txn().if(key(stateKey).missing()).then(first).commit();
  const poster = new Poster({ store, ops, receiver });
  const stopping = new AbortController();
  const { signal } = stopping;
  const run = async (): Promise<void> => {
    // Leaves `lead` at each error, because it would campaign and warn every 5 s, without backoff.
    const onError = (error: unknown): Promise<never> => Promise.reject(error);
    for (const backoff = new Backoff(runtime, 1_000, 60_000); !signal.aborted; await pause(store, backoff.next(), signal)) {
      try {
        return await lead(store, election, { signal, ttlSeconds, value: options.name, onError }, (leadership) => poster.run(leadership));
      } catch (err) {
        if (isConclaveError(err, 'client-closed')) return;
        runtime.log.warn({ code: 'CONCLAVE_WEBHOOK_FAILING', err }, `the webhook posts nothing, and tries again: ${Object(err).message}`);
      }
    }
  };
  const running = run();
  return () => {
    stopping.abort();
    return running;
  };
}

interface PosterParts {
  readonly store: Namespace;
  readonly ops: Operations;
  readonly receiver: Receiver;
}

/** Posts while its dashboard leads. It keeps its state between terms, because an outage of the store keeps it from saving. */
class Poster {
  readonly #parts: PosterParts;
  #state = stateIn(undefined, 0n);
  readonly #id: string;
  /** Text of the state as it was last read or written. */
  #saved = '';
  /** Findings as they will be once `#ofFindings` is posted. */
  #findings = new Map<string, string>();
  #ofFindings: Posting[] = [];
  #ofChanges: Posting[] = [];
  #hasLaterChanges = true;
  readonly #streaks = { receiver: new FailureStreak(), journal: new FailureStreak(), position: new FailureStreak() };
  #wake: (() => void) | undefined;

  constructor(parts: PosterParts) {
    this.#parts = parts;
    this.#id = randomId(parts.store.runtime);
  }

  async run({ signal, guard }: Leadership): Promise<void> {
    const { store, ops } = this.#parts;
    await this.#load(signal);
    let failure: Error | undefined;
    const error = (cause: Error): void => {
      failure = cause;
      this.#wake?.();
    };
    const feeds = ops.doctor.watch().subscribe({ next: (diagnosis) => this.#onDiagnosis(diagnosis), error });
    feeds.add(ops.changes.watch({ limit: 1, recordedOnly: true }).subscribe({ next: () => this.#onChange(), error }));
    const backoff = new Backoff(store.runtime, retryMsMin, 60_000);
    try {
      while (!signal.aborted) {
        if (failure !== undefined) throw failure;
        const waitMs = await this.#step(signal, backoff);
        const isSaved = await this.#save(guard);
        if (waitMs !== 'idle') await pause(store, waitMs, signal);
        else await this.#idle({ signal, ...(!isSaved && { deadlineMs: saveMs }) });
      }
      // A dashboard that is stopped for good must not leave its failure on the page.
      this.#state = { ...this.#state, failure: undefined };
      await this.#save(guard);
    } finally {
      feeds.unsubscribe();
    }
  }

  /** Posts the next message, or reads further changes. Returns the milliseconds to wait. */
  async #step(signal: AbortSignal, backoff: Backoff): Promise<number | 'idle'> {
    const { store, receiver } = this.#parts;
    const queue = this.#ofFindings.length > 0 ? this.#ofFindings : this.#ofChanges;
    const [posting] = queue;
    if (posting === undefined) return this.#hasLaterChanges ? await this.#readChanges(signal) : 'idle';
    const delivery = await receiver.post(posting, signal);
    const now = store.runtime.wall();
    if (delivery.outcome === 'failed') {
      const { since = now } = this.#state.failure ?? {};
      this.#state = { ...this.#state, failure: { since, cause: delivery.cause } };
      if (this.#streaks.receiver.fail(now, since))
        this.#warn('receiver', `messages of the webhook wait, because ${delivery.cause}: check the receiver and its URL`);
      return delivery.retryAfterMs > 0 ? Math.max(retryMsMin, delivery.retryAfterMs) : backoff.next();
    }
    backoff.reset();
    queue.shift();
    this.#state = { ...this.#state, ...posting.after(this.#state), failure: undefined };
    if (delivery.outcome === 'delivered') return 0;
    const { count = 0, at = now } = this.#state.skipped ?? {};
    this.#state = { ...this.#state, skipped: { count: now - at < skippedMs ? count + 1 : 1, at: now, cause: delivery.cause } };
    const message = `the webhook has skipped the message ${posting.id}, because ${delivery.cause}: check the receiver and its URL`;
    store.runtime.log.warn({ code: 'CONCLAVE_WEBHOOK_SKIPPED' }, message);
    return 0;
  }

  async #readChanges(signal: AbortSignal): Promise<number> {
    const { cursor, gapBefore: reported } = this.#state;
    this.#hasLaterChanges = false;
    try {
      const { changes, gapBefore, hasMore, revision, problems } = await this.#parts.ops.changes.after(cursor, { signal });
      this.#hasLaterChanges ||= hasMore;
      if (problems[0] !== undefined) this.#warn('journal', `the webhook misses changes: ${problems[0].message}`);
      if (BigInt(gapBefore) > BigInt(reported)) this.#ofChanges.push({ ...gapMessage(cursor, gapBefore), after: () => ({ gapBefore }) });
      for (const change of changes) this.#ofChanges.push({ ...changeMessage(change), after: () => ({ cursor: change.revision }) });
      // Entries of a newer release, or invalid ones, make no message.
      if (this.#ofChanges.length === 0) this.#state = { ...this.#state, cursor: revision };
      return 0;
    } catch (error) {
      if (!isConclaveError(error) || error.code === 'client-closed') throw error;
      this.#hasLaterChanges = true;
      if (!signal.aborted) this.#warn('journal', `the webhook cannot read the journal, and tries again: ${error.message}`);
      return saveMs;
    }
  }

  #onChange(): void {
    this.#hasLaterChanges = true;
    this.#wake?.();
  }

  #onDiagnosis(diagnosis: Diagnosis): void {
    const { findings, checks, isPending } = diagnosis;
    if (this.#ofFindings.length > findingsMax) this.#forgetUnposted();
    const now = this.#parts.store.runtime.wall();
    const current = new Map(findings.map((one) => [JSON.stringify([one.area, one.code, one.subject]), one]));
    const add = (id: string, text: string, isEnd = false): void => {
      const after = (state: WebhookState): Partial<WebhookState> => {
        const { [id]: _, ...others } = state.findings;
        return { findings: isEnd ? others : { ...others, [id]: text } };
      };
      this.#ofFindings.push({ id: `finding-${now}-${this.#ofFindings.length}`, text, after });
      if (isEnd) this.#findings.delete(id);
      else this.#findings.set(id, text);
    };
    for (const [id, finding] of current) {
      const text = `${finding.severity === 'critical' ? 'Critical' : 'Warning'}: ${titleOf(finding)}.`;
      const known = this.#findings.get(id);
      if (known === undefined || (finding.severity === 'critical' && known.startsWith('Warning'))) add(id, text);
    }
    for (const [id, text] of this.#findings) {
      const [area, code] = JSON.parse(id) as readonly [string, string];
      // A finding is also missing while its area cannot be examined, or a group stands for it.
      const isExamined = !isPending && checks.some((check) => check.area === area && hasLookedFor(code, check, diagnosis));
      const isGrouped = findings.some((one) => one.area === area && one.code === code && one.count > 1);
      if (!current.has(id) && isExamined && !isGrouped) add(id, text.replace(/^\w+/, 'Ended'), true);
    }
    this.#wake?.();
  }

  #forgetUnposted(): void {
    this.#ofFindings = [];
    this.#findings = new Map(Object.entries(this.#state.findings));
  }

  /** Continues from the stored state if another dashboard has written it, or the store has gone back. */
  async #load(signal: AbortSignal): Promise<void> {
    const { kvs, revision } = await this.#parts.store.list(stateKey, { signal });
    const [stored] = kvs;
    this.#hasLaterChanges = true;
    const state = stateIn(stored?.value, revision);
    this.#saved = stored?.value ?? '';
    this.#streaks.position.reset();
    if (state.poster === this.#id && BigInt(this.#state.cursor) <= revision) return;
    this.#state = { ...state, poster: this.#id };
    this.#ofChanges = [];
    this.#forgetUnposted();
  }

  /** Returns false if the store does not answer. Posting goes on then, to tell of that. */
  async #save(guard: Leadership['guard']): Promise<boolean> {
    const text = JSON.stringify(this.#state);
    if (text === this.#saved) return true;
    try {
      const { succeeded } = await this.#parts.store.background.txn().if(guard).then(put(stateKey, text)).commit({ deadlineMs: saveMs });
      if (succeeded) this.#saved = text;
      this.#streaks.position.reset();
      return succeeded;
    } catch (error) {
      if (!isConclaveError(error) || error.code === 'permission-denied') throw error;
      if (this.#streaks.position.fail(this.#parts.store.runtime.monotonic()) || error.code === 'no-space')
        this.#warn(
          'position',
          `the webhook cannot save its position, so a restart would repeat messages: ${error.message}. Run "conclave doctor"`,
        );
      return false;
    }
  }

  #idle(options: { readonly signal: AbortSignal; readonly deadlineMs?: number }): Promise<void> {
    const start = (resolve: () => void): undefined => {
      this.#wake = resolve;
      if (this.#hasLaterChanges || this.#ofFindings.length > 0) resolve();
    };
    return waitUntil<void>(this.#parts.store, options, start, () => undefined);
  }

  /** Warns at most once a minute about each subject. */
  #warn(subject: 'receiver' | 'journal' | 'position', message: string): void {
    const { runtime } = this.#parts.store;
    if (this.#streaks[subject].takeWarning(runtime.monotonic())) runtime.log.warn({ code: 'CONCLAVE_WEBHOOK_FAILING' }, message);
  }
}
