import type { Namespace } from '@conclave/sdk';

/** Returns `work`, such as an import or a file read, and keeps the virtual time of a test cluster still until it has settled. */
export function holdingTime<T>(runtime: Namespace['runtime'], work: Promise<T>): Promise<T> {
  runtime.holdTime?.(work);
  return work;
}
