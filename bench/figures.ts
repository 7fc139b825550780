import { readFileSync } from 'node:fs';
import { cpus, totalmem } from 'node:os';

/**
 * Returns the user and system time of a process, or of only its main thread, in microseconds; undefined on systems without /proc.
 */
export function cpuOf(pid: number, isMainThreadOnly = false): number | undefined {
  try {
    const stat = readFileSync(isMainThreadOnly ? `/proc/${pid}/task/${pid}/stat` : `/proc/${pid}/stat`, 'utf8');
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return (Number(fields[11]) + Number(fields[12])) * 10_000;
  } catch {
    return undefined;
  }
}

/** Returns the resident memory of a process without its mapped files. Needs Linux. */
export function anonymousBytesOf(pid: number): number {
  return 1024 * Number(/RssAnon:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1] ?? 0);
}

/** Returns the quantile for `share`, from 0 to 1; NaN if there are no values. */
export function quantile(values: readonly number[], share: number): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * share))] ?? Number.NaN;
}

/** Returns the middle value, or the mean of the two in the middle. */
export function median(values: readonly number[]): number {
  const sorted = values.toSorted((a, b) => a - b);
  return ((sorted[(sorted.length - 1) >> 1] ?? Number.NaN) + (sorted[sorted.length >> 1] ?? Number.NaN)) / 2;
}

/** Formats the ratios of the rounds, ours divided by theirs: median (lowest–highest). */
export function spread(ours: readonly number[], theirs: readonly number[]): string {
  const ratios = ours.map((one, at) => one / (theirs[at] ?? Number.NaN));
  return `${median(ratios).toFixed(2)} (${Math.min(...ratios).toFixed(2)}–${Math.max(...ratios).toFixed(2)})`;
}

export const machine: string = `${cpus().length} x ${cpus()[0]?.model ?? 'cpu'}, ${Math.round(totalmem() / 2 ** 30)} GiB, Node ${process.versions.node}`;

/** Returns the median of the rounds' ratios. */
export function medianRatio(own: readonly number[], theirs: readonly number[]): number {
  return median(own.map((one, at) => one / (theirs[at] ?? Number.NaN)));
}
