import { readFileSync } from 'node:fs';

/** File descriptors reserved for files, other members and threads, as in etcd. At most half of all descriptors. */
const reservedDescriptors = 150;

/**
 * Returns the maximum of client connections that leaves enough file descriptors for the log and the other members.
 *
 * @param limits contents of /proc/self/limits; undefined on systems without it, where connections are not limited
 */
export function connectionsMaxOf(limits: string | undefined): number {
  const descriptors = descriptorLimitOf(limits);
  return descriptors - Math.min(reservedDescriptors, Math.ceil(descriptors / 2));
}

/** Returns the maximum of open file descriptors; `Infinity` if it is unknown. */
export function descriptorLimitOf(limits: string | undefined): number {
  return Number(/^Max open files\s+(\d+)/m.exec(limits ?? '')?.[1] ?? Number.POSITIVE_INFINITY);
}

export function processLimits(): string | undefined {
  try {
    return readFileSync('/proc/self/limits', 'latin1');
  } catch {
    // Another system than Linux, or a container without /proc.
    return undefined;
  }
}
