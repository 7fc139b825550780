import { ConclaveError, type JsonValue, type Namespace } from '@conclave/sdk';
import { notGenerator, randomId, withCaller } from '@conclave/sdk/internal';
import { assertClient, toName } from '../core/arguments.ts';
import { quietAtClose, writtenBeforeDrained } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { assertKeptAsJson } from '../core/json-text.ts';
import { offlineClient } from '../core/offline.ts';
import {
  aBoolean,
  assertValue,
  type CallOptions,
  callRules,
  notNull,
  OptionTable,
  requestOf,
  rule,
  shared,
  wholeNumber,
} from '../core/options.ts';
import { retryRuleOf, retryRules } from '../core/retry-rule.ts';
import { aTime, epochMsOf } from '../core/time-like.ts';
import { Consumer, type ConsumerSettings } from './consumer.ts';
import { FixedStore } from './fixed-store.ts';
import { type ItemStore, SharedStore } from './item-store.ts';
import type {
  QueueAdded,
  QueueAddOptions,
  QueueBody,
  QueueConsumeOptions,
  QueueConsumer,
  QueueRemoved,
  WorkQueue,
  WorkQueueOptions,
} from './types.ts';

const valueBytesMax = 64 * 1_024;
const idCharactersMax = 200;
const maxAttemptsDefault = 5;
/** Start of the year 10000. The key of a delayed entry has a fixed number of digits for its time. */
const dueMsLimit = 253_402_300_800_000;

const anId = rule(`text of 1 to ${idCharactersMax} whole characters`, isId);
const queueOptions = new OptionTable<WorkQueueOptions>('queue', { maxItems: wholeNumber(1, 1_000_000), fixed: aBoolean });
const addOptions = new OptionTable<QueueAddOptions>('add', {
  priority: wholeNumber(0, 9),
  delayMs: rule('a number of milliseconds from 0', (value) => typeof value === 'number' && value >= 0),
  at: notNull(aTime),
  id: anId,
  replace: aBoolean,
  ...callRules,
});
const removeOptions = new OptionTable<CallOptions>('remove', callRules);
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

  remove(id: string, options: CallOptions = {}): Promise<QueueRemoved> {
    return writtenBeforeDrained(this.#client, `a removal from the queue "${this.name}"`, this.#remove(id, options));
  }

  consume(first: QueueBody<T> | QueueConsumeOptions, second?: QueueBody<T> | QueueConsumeOptions): Promise<QueueConsumer> {
    return quietAtClose(typeof first === 'function' ? this.#consume(second ?? {}, first) : this.#consume(first, second));
  }

  async counts(options: CallOptions = {}): ReturnType<ItemStore['counts']> {
    return await this.#store.counts(requestOf(countsOptions.check(options)));
  }

  async #add(value: T, given: QueueAddOptions): Promise<QueueAdded> {
    const options = addOptions.check(given);
    const unique = this.#nextUnique();
    const { priority = 0, id = unique, replace = false } = options;
    if (replace && options.id === undefined) throw invalidArgument('replace needs the option id, which names the item to replace');
    const nowMs = this.#client.runtime.wall();
    const entry = { id, priority, addedAt: new Date(nowMs).toJSON(), attempts: 0, error: null, failedAt: null };
    const addition = {
      entry,
      text: this.#textOf(value),
      delayMs: delayOf(options, nowMs),
      dueMs: options.at && epochMsOf(options.at),
      replace,
      unique,
    };
    try {
      const state = await this.#store.add(addition, requestOf(options));
      return state === undefined ? { id, isNew: true } : { id, isNew: false, state };
    } catch (error) {
      throw withCaller(error);
    }
  }

  async #remove(id: string, given: CallOptions): Promise<QueueRemoved> {
    assertValue('the id of the item', id, anId);
    const options = removeOptions.check(given);
    try {
      const state = await this.#store.remove({ id, unique: this.#nextUnique() }, requestOf(options));
      return { isRemoved: state !== 'running' && state !== 'gone', state };
    } catch (error) {
      throw withCaller(error);
    }
  }

  #nextUnique(): string {
    return `${this.#idPrefix}-${(++this.#lastId).toString(36).padStart(6, '0')}`;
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

function delayOf({ delayMs, at }: QueueAddOptions, nowMs: number): number {
  if (at !== undefined && delayMs !== undefined) throw invalidArgument('add takes either at or delayMs: leave one of them out');
  const delay = at === undefined ? (delayMs ?? 0) : Math.max(0, epochMsOf(at) - nowMs);
  if (nowMs + delay < dueMsLimit) return delay;
  throw invalidArgument(`an item must be due before the year 10000: check the unit of ${at === undefined ? 'delayMs' : 'the time in at'}`);
}

function settingsOf(options: QueueConsumeOptions): ConsumerSettings {
  const { concurrency = 1, ttlSeconds = 10, isolateAfterCrash = true, retries, maxAttempts = maxAttemptsDefault } = options;
  const settings = { ...retryRuleOf(options), concurrency, ttlSeconds, isolateAfterCrash };
  // Without `retries`, a body that throws may use up all attempts.
  return retries === undefined ? { ...settings, maxAttempts, retries: maxAttempts - 1 } : settings;
}

function isId(id: unknown): boolean {
  return typeof id === 'string' && id !== '' && id.length <= idCharactersMax && id.isWellFormed();
}
