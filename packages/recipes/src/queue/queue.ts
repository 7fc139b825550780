import { ConclaveError, type JsonValue, type Namespace } from '@conclave/sdk';
import { notGenerator, randomId, withCaller } from '@conclave/sdk/internal';
import { assertClient, hasLoneSurrogate, toName } from '../core/arguments.ts';
import { quietAtClose, writtenBeforeDrained } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { assertKeptAsJson } from '../core/json-text.ts';
import { offlineClient } from '../core/offline.ts';
import { aBoolean, type CallOptions, callRules, OptionTable, requestOf, rule, shared, wholeNumber } from '../core/options.ts';
import { retryRuleOf, retryRules } from '../core/retry-rule.ts';
import { Consumer, type ConsumerSettings } from './consumer.ts';
import { FixedStore } from './fixed-store.ts';
import { type ItemStore, SharedStore } from './item-store.ts';
import type { QueueAdded, QueueAddOptions, QueueBody, QueueConsumeOptions, QueueConsumer, WorkQueue, WorkQueueOptions } from './types.ts';

const valueBytesMax = 64 * 1_024;
const idCharactersMax = 200;
const maxAttemptsDefault = 5;

const queueOptions = new OptionTable<WorkQueueOptions>('queue', { maxItems: wholeNumber(1, 1_000_000), fixed: aBoolean });
const addOptions = new OptionTable<QueueAddOptions>('add', {
  priority: wholeNumber(0, 9),
  delayMs: shared.retryDelayMs,
  id: rule(`text of 1 to ${idCharactersMax} whole characters`, isId),
  ...callRules,
});
const countsOptions = new OptionTable<CallOptions>('counts', callRules);
const consumeOptions = new OptionTable<QueueConsumeOptions>('consume', {
  ...callRules,
  lazy: shared.lazy,
  concurrency: wholeNumber(1, 1_000),
  ...retryRules,
  isolateAfterCrash: aBoolean,
  ttlSeconds: shared.ttlSeconds,
});

/**
 * Returns a queue of small work items, each of which is worked on at least once, by one consumer at a time. Sends nothing by itself,
 * and needs no closing.
 *
 * @throws ConclaveError `invalid-argument`
 * @example
 * ```ts
 * import { queue } from '@conclave/recipes/kit';
 *
 * const mails = await queue<{ to: string }>(client, 'mails');
 * await mails.add({ to: 'ada@example.com' });
 * const consumer = await mails.consume(({ value }) => console.log('sending to', value.to));
 * await consumer.close();
 * ```
 */
export async function queue<T = JsonValue>(
  client: Namespace | undefined,
  name: string,
  options: WorkQueueOptions = {},
): Promise<WorkQueue<T>> {
  const { maxItems = 10_000, fixed = false } = queueOptions.check(options);
  const host = fixed ? (client ?? (await offlineClient())) : client;
  assertClient(host);
  const init = { client: host, name: toName(name, 'a queue'), maxItems };
  return new OpenQueue<T>(host, init.name, fixed ? new FixedStore(init) : new SharedStore(init));
}

class OpenQueue<T> implements WorkQueue<T> {
  readonly name: string;
  readonly #client: Namespace;
  readonly #store: ItemStore;
  /** Generated ids rise, so that calls that overlap are still about in order. */
  readonly #idPrefix: string;
  #lastId = 0;

  constructor(client: Namespace, name: string, store: ItemStore) {
    this.name = name;
    this.#client = client;
    this.#store = store;
    this.#idPrefix = randomId(client.runtime, { parts: 2, bits: 40, radix: 36 });
  }

  add(value: T, options: QueueAddOptions = {}): Promise<QueueAdded> {
    return writtenBeforeDrained(this.#client, `an add to the queue "${this.name}"`, this.#add(value, options));
  }

  consume(first: QueueBody<T> | QueueConsumeOptions, second?: QueueBody<T> | QueueConsumeOptions): Promise<QueueConsumer> {
    return quietAtClose(typeof first === 'function' ? this.#consume(second ?? {}, first) : this.#consume(first, second));
  }

  async counts(options: CallOptions = {}): ReturnType<ItemStore['counts']> {
    return await this.#store.counts(requestOf(countsOptions.check(options)));
  }

  async #add(value: T, given: QueueAddOptions): Promise<QueueAdded> {
    const options = addOptions.check(given);
    const unique = `${this.#idPrefix}-${(++this.#lastId).toString(36).padStart(6, '0')}`;
    const { priority = 0, delayMs = 0, id = unique } = options;
    const addedAt = new Date(this.#client.runtime.wall()).toJSON();
    const entry = { id, priority, addedAt, attempts: 0, error: null, failedAt: null };
    const addition = { entry, text: this.#textOf(value), delayMs, unique };
    try {
      const state = await this.#store.add(addition, requestOf(options));
      return state === undefined ? { id, isNew: true } : { id, isNew: false, state };
    } catch (error) {
      throw withCaller(error);
    }
  }

  async #consume(given: QueueConsumeOptions | QueueBody<T>, body: unknown): Promise<QueueConsumer> {
    if (typeof body !== 'function' || typeof given === 'function')
      throw invalidArgument('consume needs one function to call for each item');
    const options = consumeOptions.check(given);
    const settings = settingsOf(options);
    const consumer = new Consumer({ client: this.#client, name: this.name, settings, body: notGenerator(body) as QueueBody<unknown> });
    await consumer.start(requestOf(options), options.lazy === true, () => this.#store.serve(consumer));
    return consumer.handle;
  }

  #textOf(value: T): string {
    const subject = `the value of an item for the queue "${this.name}"`;
    let text: string | undefined;
    try {
      text = JSON.stringify(value);
    } catch (cause) {
      const message = `${subject} cannot be written as JSON: convert bigints, and remove circular references`;
      throw new ConclaveError({ code: 'invalid-argument', message, outcome: 'not-applied', cause });
    }
    if (text === undefined) throw invalidArgument(`${subject} must be JSON, not ${typeof value}`);
    assertKeptAsJson(value, subject);
    const bytes = Buffer.byteLength(text);
    if (bytes <= valueBytesMax) return text;
    throw invalidArgument(`${subject} has ${bytes} bytes, and the limit is ${valueBytesMax}: store it elsewhere, and add its address`);
  }
}

function settingsOf(options: QueueConsumeOptions): ConsumerSettings {
  const { concurrency = 1, ttlSeconds = 10, isolateAfterCrash = true, retries, maxAttempts = maxAttemptsDefault } = options;
  const settings = { ...retryRuleOf(options), concurrency, ttlSeconds, isolateAfterCrash };
  // Without `retries`, a body that throws may use up all attempts.
  return retries === undefined ? { ...settings, maxAttempts, retries: maxAttempts - 1 } : settings;
}

function isId(id: unknown): boolean {
  return typeof id === 'string' && id !== '' && id.length <= idCharactersMax && !hasLoneSurrogate(id);
}
