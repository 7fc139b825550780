import type { Context } from './context.ts';
import type { Settings } from './target.ts';

/** Test of one behaviour of etcd's API, by raw messages. Starts with an empty store, but not necessarily at revision 1. */
export interface Case {
  /** Behaviour of the server, as a sentence. Unique within the suite. */
  readonly name: string;
  /** First etcd release with this behaviour. Targets of older versions skip the case. */
  readonly since?: string;
  /** Last minor release with this behaviour, such as `3.6`. Targets of newer versions skip the case. */
  readonly until?: string;
  /** Feature that not all targets have: in-process targets have no socket, and one target never commits to its backend. */
  readonly needs?: 'socket' | 'commits';
  /** Configuration of the server. Cases with equal settings share one server. */
  readonly settings?: Settings;
  /** Runs the case on a new server, because it needs revision 1 or makes the server unusable for other cases. */
  readonly fresh?: true;
  run(t: Context): Promise<void>;
}

/** Returns a compaction case twice: with a normal compaction, and with one that waits until the data is removed. */
export function physicalToo(one: Omit<Case, 'run'> & { run(t: Context, physical: boolean): Promise<void> }): readonly Case[] {
  return [
    { ...one, run: (t) => one.run(t, false) },
    { ...one, name: `${one.name}, physical`, needs: 'commits', run: (t) => one.run(t, true) },
  ];
}

/** Returns true if release `a` is `b` or newer. Missing parts count as 0. */
export function isAtLeast(a: string, b: string): boolean {
  const left = a.split('.').map(Number);
  const right = b.split('.').map(Number);
  for (let part = 0; part < 3; part++) {
    const difference = (left[part] ?? 0) - (right[part] ?? 0);
    if (difference !== 0) return difference > 0;
  }
  return true;
}
