import { recogniseCopies } from '@conclave/wire';

/**
 * Thrown when the stored state is not what was written: a checksum does not match, or a page is invalid. No response may be based
 * on it, so the member stops. It can get a fresh copy of the state from the other members or from a backup.
 */
export class StateCorruptionError extends Error {
  override readonly name: string = 'StateCorruptionError';
  readonly code = 'state-corrupt' as const;
}
recogniseCopies(StateCorruptionError, 'state-corruption-error');

export function damagedRow(file: string, table: string, key: Uint8Array, finding = 'does not match its checksum'): StateCorruptionError {
  const shown = Buffer.from(key.subarray(0, 64)).toString('hex');
  return new StateCorruptionError(`${file}: table ${table}: the value of key ${shown} (${key.length} bytes, hex) ${finding}`);
}
