import { execFileSync } from 'node:child_process';
import { existsSync, readFileSync, statSync } from 'node:fs';

/** Returns the file with the counters of the block device that holds a folder; undefined for tmpfs, overlays and the like. */
export function deviceOf(dir: string): string | undefined {
  const { dev } = statSync(dir);
  const file = `/sys/dev/block/${(dev >> 8) & 0xfff}:${(dev & 0xff) | ((dev >> 12) & 0xfff00)}/stat`;
  return existsSync(file) ? file : undefined;
}

/** Flushes the file system of a folder, and returns what all processes have written to its device so far; NaN if that is unknown. */
export function writtenTo(dir: string): { readonly bytes: number; readonly requests: number } {
  execFileSync('sync', ['--file-system', dir]);
  const device = deviceOf(dir);
  // Linux, Documentation/block/stat.rst: the fifth field counts completed writes, the seventh their sectors of 512 bytes.
  const fields = device === undefined ? [] : readFileSync(device, 'utf8').trim().split(/\s+/);
  return { bytes: Number(fields[6]) * 512, requests: Number(fields[4]) };
}
