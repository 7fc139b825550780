// Types that the functions with a body infer. `npm run check` fails if one of them changes.
import { type Lock, lock, once, tryLock } from '@conclave/recipes';
import { readLock, semaphore, trySemaphore, writeLock } from '@conclave/recipes/kit';
import { connect, type Watch } from '@conclave/sdk';
import { type Observable, of, Subject } from 'rxjs';
import { expectTypeOf } from 'vitest';

const client = await connect(process.env['CONCLAVE_URL']);
declare const query: PromiseLike<string>;

expectTypeOf(lock(client, 'a', ({ token }) => token)).toEqualTypeOf<Promise<bigint>>();
expectTypeOf(lock(client, 'a', ({ token }) => token, { timeoutMs: 1 })).toEqualTypeOf<Promise<bigint>>();
expectTypeOf(lock(client, 'a', { timeoutMs: 1 }, ({ token }) => token)).toEqualTypeOf<Promise<bigint>>();
expectTypeOf(lock(client, 'a', () => query)).toEqualTypeOf<Promise<string>>();
expectTypeOf(lock(client, 'a', ({ isHeld }) => (isHeld ? Promise.resolve(1) : undefined))).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf(tryLock(client, 'a', ({ token }) => token)).toEqualTypeOf<Promise<bigint | undefined>>();
expectTypeOf(readLock(client, 'a', ({ token }) => token)).toEqualTypeOf<Promise<bigint>>();
expectTypeOf(writeLock(client, 'a', (held) => void held.downgrade())).toEqualTypeOf<Promise<undefined>>();
expectTypeOf(semaphore(client, 'a', { limit: 2 }, ({ limit }) => limit)).toEqualTypeOf<Promise<number>>();
expectTypeOf(trySemaphore(client, 'a', ({ limit }) => limit, { limit: 2 })).toEqualTypeOf<Promise<number | undefined>>();
// @ts-expect-error a semaphore needs its limit
await semaphore(client, 'a', () => 1);

// Released programs infer these types.
expectTypeOf(lock(client, 'a')).toEqualTypeOf<Promise<Lock>>();
expectTypeOf(lock(client, 'a', async ({ token }) => token)).toEqualTypeOf<Promise<bigint>>();
expectTypeOf<ReturnType<typeof tryLock>>().toEqualTypeOf<Promise<Lock | undefined>>();
export const generic = <T>(work: () => Promise<T>): Promise<T> => lock(client, 'a', {}, work);
export const genericSync = <T>(work: () => T): Promise<Awaited<T>> => lock(client, 'a', work);
export const literalOfHeld: { kind: 'paid'; token: bigint } = await lock(client, 'a', async ({ token }) => ({ kind: 'paid', token }));
export const tuple: [bigint, 'paid'] = await lock(client, 'a', {}, async ({ token }) => [token, 'paid']);
export const ofStm: { kind: 'paid' } = await client.stm(async (tx) => ({ kind: 'paid', was: await tx.get('a') }));
export const union = async (): Promise<'new' | 'old'> => lock(client, 'a', async ({ isHeld }) => (isHeld ? 'new' : 'old'));
expectTypeOf(lock(client, 'a', async () => JSON.parse(''))).resolves.toBeAny();

// The result of an Observable is its last value.
expectTypeOf(lock(client, 'a', ({ token }) => of(token))).toEqualTypeOf<Promise<bigint | undefined>>();
expectTypeOf(lock(client, 'a', {}, async ({ token }) => of(token))).toEqualTypeOf<Promise<bigint | undefined>>();
expectTypeOf(lock(client, 'a', async ({ isHeld }) => (isHeld ? of(1) : null))).toEqualTypeOf<Promise<number | null | undefined>>();
expectTypeOf(tryLock(client, 'a', () => of(1))).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf(readLock(client, 'a', () => of(1))).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf(writeLock(client, 'a', (held) => of(held.downgrade().then(() => 1)))).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf(semaphore(client, 'a', { limit: 2 }, ({ limit }) => of(limit))).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf(trySemaphore(client, 'a', () => of(1), { limit: 2 })).toEqualTypeOf<Promise<number | undefined>>();
expectTypeOf((await once(client, 'a', { keepSeconds: 1 }, async () => of(1))).result).toEqualTypeOf<number | undefined>();
expectTypeOf(client.stm((tx) => of(tx.get('a')))).toEqualTypeOf<Promise<string | undefined>>();
expectTypeOf(lock(client, 'a', () => new Subject<number>())).toEqualTypeOf<Promise<Subject<number>>>();
expectTypeOf(lock(client, 'a', async () => client.watch('a'))).toEqualTypeOf<Promise<Watch>>();
export const genericObservable = <T>(work: () => Observable<T>): Promise<T | undefined> => lock(client, 'a', work);
export const failing: Promise<never> = lock(client, 'a', () => Promise.reject(new Error('no')));
export const genericField = <T>(work: () => Promise<T>): Promise<{ value: T }> => lock(client, 'a', async () => ({ value: await work() }));
export const genericStm = <T>(work: () => Promise<T>): Promise<T> => client.stm(async () => await work());
export const explicit = <T>(work: () => Promise<T>): Promise<T> => lock<T>(client, 'a', async () => await work());
expectTypeOf(lock(client, 'a', async () => {})).toEqualTypeOf<Promise<void>>();
expectTypeOf(lock(client, 'a', async ({ isHeld }) => isHeld)).toEqualTypeOf<Promise<boolean>>();
