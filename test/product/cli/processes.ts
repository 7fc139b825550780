import { readFileSync } from 'node:fs';
import { onTestFinished } from 'vitest';
import type { Running } from './conclave.ts';

/** Returns whether a process runs or is stopped. A container may have no parent that collects the ended ones. */
export function isAlive(pid: number): boolean {
  try {
    return !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, 'utf8'));
  } catch {
    // The process is gone.
    return false;
  }
}

export function childrenOf(pid: number): number[] {
  return (readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').match(/\d+/g) ?? []).map(Number);
}

/** Waits until a program has printed `amount` lines such as `pid 42`. Kills those processes after the test. */
export async function pidsOf(running: Running, amount: number): Promise<number[]> {
  await running.until(new RegExp(`(pid \\d+\\s+){${amount}}`));
  const pids = [...running.stdout.matchAll(/pid (\d+)/g)].map(([, pid]) => Number(pid));
  onTestFinished(() => {
    for (const pid of pids.filter(isAlive)) process.kill(pid, 'SIGKILL');
  });
  return pids;
}
