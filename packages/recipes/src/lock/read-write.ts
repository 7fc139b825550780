import type { BodyResult, TypedBody } from '@conclave/sdk';
import { type Namespace, put } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { type BodyArguments, optionsAndBody } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { OptionTable } from '../core/options.ts';
import { contend } from '../waitlist/contend.ts';
import { contendRules, type FixedTurnOptions } from '../waitlist/contend-options.ts';
import { askerFields, readerValue } from '../waitlist/holder.ts';
import { lockKind, type QueueKind, readerPart } from '../waitlist/kind.ts';
import { runEnclosed } from '../waitlist/nesting.ts';
import { afterWriters } from '../waitlist/turn.ts';
import { isTransient, writeTo } from '../waitlist/waiter.ts';
import { Lock, type LockBody, type LockOptions } from './lock.ts';

export interface ReadWriteOptions extends LockOptions, FixedTurnOptions {}

/** Work that runs while a write lock is held. */
export type WriteLockBody<Result> = (held: WriteLock) => Promise<Result>;

const readOptions = new OptionTable<ReadWriteOptions>('readLock', contendRules);
const writeOptions = new OptionTable<ReadWriteOptions>('writeLock', contendRules);

const readKind: QueueKind = { ...lockKind, keyPart: readerPart };

/**
 * Lock that excludes readers and other writers, until it is downgraded.
 *
 * @example
 * ```ts
 * import { writeLock } from '@conclave/recipes/kit';
 *
 * await writeLock(client, 'catalog', async (held) => {
 *   const { succeeded } = await client.txn().if(held.guard).then(put('prices/mug', '12')).commit();
 *   if (!succeeded) throw new Error('the lock was lost');
 *   await held.downgrade();
 *   console.log((await client.get('prices/mug'))?.value); // 12
 *   held.assertHeld();
 *   await held.release(); // before the body ends
 * });
 * ```
 */
export class WriteLock extends Lock {
  /**
   * Turns the lock into a read lock, without letting a writer in between. Readers that wait directly behind it join at once. From
   * the call on, write nothing: `guard` and `token` stay valid, but no longer exclude readers. Idempotent.
   * If a session hands over a downgraded lock, it stays held until the successor calls `writeLock` or `lock`.
   *
   * @throws ConclaveError `lock-lost`, `lock-released`
   */
  async downgrade(): Promise<void> {
    this.assertHeld();
    const { client, lease } = this.waiter;
    // The lock of the option `fixed` is not in a store.
    if (lease.id === 0n) return;
    const write = (): Promise<boolean> => writeTo(this.waiter, put(this.waiter.key, readerValue(askerFields(client)), { lease }));
    try {
      if (!(await retry(client, { signal: this.signal }, write, isTransient))) throw this.lost('its key was deleted');
    } catch (error) {
      this.assertHeld();
      throw error;
    }
  }
}

/**
 * Holds the lock `name` together with other readers while the body runs. Readers and writers have their turns in order of arrival,
 * so no writer starves. `writeLock`, `lock` and `etcdctl lock` are writers.
 *
 * A call for the same name from within the body would wait for ever, and rejects with `lock-nested`. Only calls from a body can be
 * detected, so there is no form without a body.
 * That includes work that the body starts without awaiting it.
 *
 * @throws the error of the body; ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `lock-nested`, `lease-in-use`
 * @example
 * ```ts
 * import { readLock } from '@conclave/recipes/kit';
 *
 * const price = await readLock(client, 'catalog', { timeoutMs: 30_000 }, () => client.get('prices/mug'));
 * console.log(price?.value);
 * ```
 */
export function readLock<Returned>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<TypedBody<Lock, Returned>, ReadWriteOptions | undefined>
): Promise<BodyResult<Returned>>;
export function readLock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<(held: Lock) => Result | PromiseLike<Result>, ReadWriteOptions | undefined>
): Promise<Awaited<Result>>;
export function readLock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (ReadWriteOptions | LockBody<Result> | undefined)[]
): Promise<Result> {
  return quietAtClose(run(client, name, given, 'read'));
}

/**
 * Holds the lock `name` alone while the body runs, as `lock` does. The body can downgrade it to a read lock.
 *
 * @throws the error of the body; ConclaveError `lock-timeout`, `cancelled`, `lock-lost`, `lock-nested`, `lease-in-use`
 * @example
 * ```ts
 * import { writeLock } from '@conclave/recipes/kit';
 *
 * const write = put('prices/mug', '12');
 * const { succeeded } = await writeLock(client, 'catalog', ({ guard }) => client.txn().if(guard).then(write).commit());
 * console.log(succeeded); // true
 * ```
 */
export function writeLock<Returned>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<TypedBody<WriteLock, Returned>, ReadWriteOptions | undefined>
): Promise<BodyResult<Returned>>;
export function writeLock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: BodyArguments<(held: WriteLock) => Result | PromiseLike<Result>, ReadWriteOptions | undefined>
): Promise<Awaited<Result>>;
export function writeLock<Result>(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (ReadWriteOptions | WriteLockBody<Result> | undefined)[]
): Promise<Result> {
  return quietAtClose(run(client, name, given, 'write'));
}

async function run<Result>(
  client: Namespace | undefined,
  name: string,
  given: readonly (ReadWriteOptions | WriteLockBody<Result> | undefined)[],
  mode: 'read' | 'write',
): Promise<Result> {
  const isRead = mode === 'read';
  const { options, body } = optionsAndBody<ReadWriteOptions, WriteLockBody<Result>>(isRead ? readOptions : writeOptions, given);
  if (body === undefined)
    throw invalidArgument(`${mode}Lock needs a function to run while it is held${isRead ? '' : '; without one, use lock'}`);
  if (Array.isArray(name)) throw invalidArgument(`${mode}Lock takes one name: only lock and tryLock take a list`);
  const target = isRead ? { client, name, kind: readKind, rule: afterWriters } : { client, name, kind: lockKind };
  const value = isRead ? readerValue(client?.runtime === undefined ? '' : askerFields(client)) : undefined;
  const { waiter, revision, endWait } = await contend({ ...target, hasBody: true }, value, options);
  const held = new (isRead ? Lock : WriteLock)(waiter, revision) as WriteLock;
  return await runEnclosed(client, held, () => held.runAndRelease(() => body(held), endWait));
}
