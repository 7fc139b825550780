import type { Namespace, Operation, RequestOptions } from '@conclave/sdk';
import { retry } from '@conclave/sdk/internal';
import { recipeError } from '../core/errors.ts';
import type { Lock } from '../lock/lock.ts';

/** Retries a call after temporary errors, for as long as the lock is held. */
export async function retryWhileHeld<Result>(
  client: Namespace,
  held: Lock,
  call: (options: RequestOptions) => Promise<Result>,
): Promise<Result> {
  held.assertHeld();
  try {
    return await retry(client, { signal: held.signal }, call);
  } catch (error) {
    held.assertHeld();
    throw error;
  }
}

/** Writes as the holder of the lock. @throws ConclaveError `lock-lost` if the lock has another holder */
export async function writeUnder(client: Namespace, held: Lock, operation: Operation): Promise<void> {
  const { guard } = held;
  const { succeeded } = await retryWhileHeld(client, held, (options) => client.background.txn().if(guard).then(operation).commit(options));
  if (!succeeded) throw recipeError('lock-lost', `lock ${held.name}, held as ${held.key}, was lost: nothing was written`);
}
