import { execFileSync, spawnSync } from 'node:child_process';
import { closeSync, constants, openSync, readdirSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { isatty } from 'node:tty';
import { procText } from './inheritance.ts';

/** Variable whose value marks all descendants of a program, also those that have left its session and lost their parent. */
export const markVariable = 'CONCLAVE_RUN';

/** Processes that may outlive the program: `daemons` are those that have left its session. */
export type Spared = 'none' | 'daemons' | 'all';

interface Entry {
  readonly pid: number;
  readonly parent: number;
  readonly group: number;
  /** Session, or the process group where only `ps` is known. */
  readonly session: number;
  /** Start in ticks since boot, or 0. Tells a process from a later one with the same id. */
  readonly startedAt: number;
  readonly isInForeground: boolean;
}

/** Returns a time in milliseconds that all processes of this machine share. */
export function machineTime(): number {
  return Number(process.hrtime.bigint() / 1_000_000n);
}

/** Returns whether the keys of a terminal, such as Ctrl-C, signal this process and the others of its group. */
export function isInForeground(): boolean {
  return process.platform === 'win32' || entries().some(({ pid, isInForeground }) => pid === process.pid && isInForeground);
}

/** Returns whether this process has a terminal, which a program can open also if all its streams are redirected. */
export function hasTerminal(): boolean {
  try {
    closeSync(openSync('/dev/tty', constants.O_RDONLY | constants.O_NONBLOCK));
    return true;
  } catch {
    return [0, 1, 2].some(isatty);
  }
}

/** Returns whether a process is in the process group of this one. */
export function isInOwnGroup(pid: number): boolean {
  const all = entries();
  return all.find((one) => one.pid === pid)?.group === all.find((one) => one.pid === process.pid)?.group;
}

/** Program with all processes that it has started. */
export class ProcessTree {
  /** Id of the program, once it is known. */
  root: number | undefined;
  spared: Spared = 'none';
  readonly #mark: string;
  readonly #starter: number;
  /** Session of the starter, which a program in a terminal shares. */
  #home: number | undefined;
  /** Members seen so far, which stay members when their parent ends. */
  readonly #known = new Map<number, number>();

  /** @param starter - id of the process that starts the program */
  constructor(mark: string, starter: number) {
    this.#mark = mark;
    this.#starter = starter;
  }

  /** Returns the ids of the members that still run, and are not spared. */
  members(): number[] {
    const { root, spared } = this;
    if (spared === 'all') return [];
    if (process.platform === 'win32') return root !== undefined && send(root, 0) ? [root] : [];
    const members = this.#entries().filter(({ session }) => spared === 'none' || session === root || session === this.#home);
    return members.map(({ pid }) => pid);
  }

  /** Returns the ids of the members in the process group of the program. */
  group(): number[] {
    const members = this.#entries();
    const own = members.find(({ pid }) => pid === this.root)?.group;
    return members.filter(({ group }) => group === own).map(({ pid }) => pid);
  }

  #entries(): Entry[] {
    const { root } = this;
    const all = entries();
    this.#home ??= all.find(({ pid }) => pid === this.#starter)?.session;
    const since = all.find(({ pid }) => pid === process.pid)?.startedAt ?? 0;
    const younger = all.filter(({ pid, startedAt }) => startedAt >= since && pid !== process.pid);
    const children = Map.groupBy(younger, ({ parent }) => parent);
    const found = new Set(
      younger.filter(
        ({ pid, session, startedAt }) =>
          pid === root || session === root || this.#known.get(pid) === startedAt || procText(`/proc/${pid}/environ`).includes(this.#mark),
      ),
    );
    for (const { pid, startedAt } of found) {
      this.#known.set(pid, startedAt);
      for (const child of children.get(pid) ?? []) found.add(child);
    }
    return [...found];
  }

  /** Sends SIGTERM, and SIGKILL from the machine time `killAt` on. Resolves when all have ended, with their number at the start. */
  async end(killAt: number): Promise<number> {
    const first = this.members();
    // A stopped process handles SIGTERM only when it goes on.
    if (process.platform !== 'win32') for (const signal of ['SIGTERM', 'SIGCONT'] as const) for (const pid of first) send(pid, signal);
    for (let left = first; left.length > 0; left = this.members()) {
      const graceMs = process.platform === 'win32' ? 0 : killAt - machineTime();
      if (graceMs <= 0) for (const pid of left) kill(pid);
      // Processes of another user, and those that hang in the kernel, may stay for long.
      await sleep(graceMs > 0 ? Math.min(graceMs, 25) : Math.min(1_000, 5 - graceMs / 4));
    }
    return first.length;
  }
}

/** Signals a process, or with a negative id a group. Returns false if it is gone, or belongs to another user. */
export function send(pid: number, signal: NodeJS.Signals | 0): boolean {
  try {
    return process.kill(pid, signal);
  } catch {
    return false;
  }
}

function kill(pid: number): void {
  if (process.platform === 'win32') spawnSync('taskkill', ['/pid', `${pid}`, '/t', '/f'], { stdio: 'ignore' });
  else send(pid, 'SIGKILL');
}

/** Lists the processes of the machine, without those that have ended and only wait for their parent. */
function entries(): Entry[] {
  if (process.platform !== 'linux') {
    const rows = execFileSync('ps', ['-A', '-o', 'pid=,ppid=,pgid=,stat='], { encoding: 'utf8' }).trim().split('\n');
    return rows.flatMap((row) => {
      const [pid, parent, group, state = ''] = row.trim().split(/\s+/);
      const ids = { pid: Number(pid), parent: Number(parent), group: Number(group), session: Number(group) };
      const entry = { ...ids, startedAt: 0, isInForeground: state.includes('+') };
      return state.startsWith('Z') ? [] : [entry];
    });
  }
  return readdirSync('/proc').flatMap((name) => {
    const stat = /^\d+$/.test(name) ? procText(`/proc/${name}/stat`) : '';
    // The fields of proc_pid_stat(5) from the third on. The second is the name, which may contain anything.
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    const [state, parent, group, session, , foreground] = fields;
    const threads = Number(fields[17]);
    const startedAt = Number(fields[19]);
    if (stat === '' || (state === 'Z' && threads <= 1)) return [];
    const ids = { pid: Number(name), parent: Number(parent), group: Number(group), session: Number(session) };
    return [{ ...ids, startedAt, isInForeground: group === foreground }];
  });
}
