import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { systemHas } from '@conclave/testkit';
import { onTestFinished } from 'vitest';
import type { Running } from './conclave.ts';

const isLinux = systemHas('linux');

/** Returns whether a process runs or is stopped. A container may have no parent that collects the ended ones. */
export function isAlive(pid: number): boolean {
  try {
    if (!isLinux) return process.kill(pid, 0);
    return !/\) Z /.test(readFileSync(`/proc/${pid}/stat`, 'utf8'));
  } catch {
    // The process is gone.
    return false;
  }
}

export function childrenOf(pid: number): number[] {
  const list = isLinux ? readFileSync(`/proc/${pid}/task/${pid}/children`) : spawnSync('pgrep', ['-P', `${pid}`]).stdout;
  return (list.toString().match(/\d+/g) ?? []).map(Number);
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
