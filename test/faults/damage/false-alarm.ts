import assert from 'node:assert/strict';

/** Checks the log of members whose disks were not damaged. A proof that kills and restarts them would otherwise miss such an end. */
export function checkNoAlarm(output: string): void {
  const line = output.split('\n').find((one) => /state-corrupt|raising the alarm CORRUPT/.test(one));
  assert(line === undefined, `false alarm: ${line}`);
}
