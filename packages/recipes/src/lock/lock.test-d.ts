// Types that the functions with a body infer. `npm run check` fails if one of them changes.
import { type Lock, lock, tryLock } from '@conclave/recipes';
import { readLock, semaphore, trySemaphore, writeLock } from '@conclave/recipes/kit';
import { connect } from '@conclave/sdk';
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
expectTypeOf(lock(client, 'a', {}, () => JSON.parse(''))).toEqualTypeOf<Promise<unknown>>();
expectTypeOf<Parameters<typeof lock>[3]>().toEqualTypeOf<(held: Lock) => Promise<unknown>>();
expectTypeOf<ReturnType<typeof tryLock>>().toEqualTypeOf<Promise<Lock | undefined>>();
export const generic = <T>(work: () => Promise<T>): Promise<T> => lock(client, 'a', {}, work);
