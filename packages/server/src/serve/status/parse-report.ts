/** Reads the report of another machine, which may run a later release. */

import type { KnownBackup, Mark, Pause, Start } from '../state/state-file.ts';
import type {
  Activity,
  BackupState,
  Claim,
  Copy,
  EmptyReport,
  ListedMember,
  MemberReport,
  Note,
  Notes,
  Report,
  Warning,
} from './report.ts';

/** Returns a value in the form that this release knows. `path` names it in an error. */
type Parser<T> = (value: unknown, path: string) => T;

function matching<T>(isValid: (value: unknown) => boolean): Parser<T> {
  return (value, path) => {
    if (isValid(value)) return value as T;
    throw new TypeError(`${path} is ${value === undefined ? 'missing' : 'invalid'}`);
  };
}

const text = matching<string>((value) => typeof value === 'string');
const flag = matching<boolean>((value) => typeof value === 'boolean');
const number = matching<number>(Number.isFinite);
const id = matching<string>((value) => typeof value === 'string' && /^[\da-f]{1,16}$/.test(value));
const array = matching<readonly unknown[]>(Array.isArray);
const object = matching<Readonly<Record<string, unknown>>>((value) => typeof value === 'object' && value !== null && !Array.isArray(value));

function optional<T>(parse: Parser<T>): Parser<T | undefined> {
  return (value, path) => (value === undefined ? undefined : parse(value, path));
}

function listOf<T>(parse: Parser<T>): Parser<readonly T[]> {
  return (value, path) => array(value, path).map((item, at) => parse(item, `${path}[${at}]`));
}

/** Parses an object with any keys. Leaves out the entries for which `parse` returns undefined. */
function recordOf<T>(parse: Parser<T | undefined>): Parser<Readonly<Record<string, T>>> {
  return (value, path) => definedOf(Object.entries(object(value, path)).map(([key, item]) => [key, parse(item, `${path}.${key}`)]));
}

/** Parses the known fields of an object, and leaves out all others. */
function shape<T>(fields: { readonly [K in keyof T]-?: Parser<T[K]> }): Parser<T> {
  const parsers = Object.entries<Parser<unknown>>(fields);
  return (value, path) => {
    const given = object(value, path);
    return definedOf(parsers.map(([key, parse]) => [key, parse(given[key], `${path}.${key}`)])) as T;
  };
}

function definedOf<T>(entries: readonly (readonly [string, T | undefined])[]): Record<string, T> {
  return Object.fromEntries(entries.filter((entry): entry is [string, T] => entry[1] !== undefined));
}

const verdicts: Record<Note['verdict'], true> = {
  start: true,
  spent: true,
  barred: true,
  renew: true,
  defragment: true,
  wait: true,
  stop: true,
};

const knownNote = shape<Note>({
  id,
  verdict: text as Parser<Note['verdict']>,
  cause: (value) => (value === 'damaged' || value === 'removed' ? value : undefined),
  message: text,
});

/** A note with an unknown verdict counts as none. */
const notes: Parser<Notes> = recordOf((value, path) =>
  Object.hasOwn(verdicts, text(object(value, path)['verdict'], `${path}.verdict`)) ? knownNote(value, path) : undefined,
);

const empty = shape<EmptyReport>({
  diskId: text,
  knownClusters: listOf(text),
  abandons: listOf(id),
  obstacle: optional(text),
  founds: optional(text),
  joins: optional(id),
});

const knownBackup = shape<KnownBackup>({ path: text, revision: number });

const member = shape<MemberReport>({
  clusterId: id,
  id,
  founders: optional(recordOf(text)),
  isLearner: flag,
  isDamaged: flag,
  hasLeader: flag,
  members: listOf(shape<ListedMember>({ id, address: text, isLearner: flag, hasStarted: flag })),
  refuses: listOf(id),
  starts: listOf(shape<Start>({ processId: text, incarnation: number, index: number })),
  marks: listOf(shape<Mark>({ id, address: text, processId: optional(text), incarnation: number, index: number })),
  // An unknown stage counts as running, so that no other member begins.
  defragmentation: optional((value) => (value === 'due' ? 'due' : 'running')),
  latestBackup: optional(knownBackup),
  behind: optional(knownBackup),
});

const claim = shape<Claim>({
  clusterId: id,
  id,
  replaces: listOf(id),
  restoredAt: optional(number),
  isUnused: flag,
  isWorking: flag,
  hasWrites: flag,
  servedAt: optional(number),
  pauses: listOf(shape<Pause>({ from: number, to: number })),
  revision: optional(number),
});

const report = shape<Report>({
  address: text,
  peers: listOf(text),
  release: text,
  secrets: listOf(text),
  // The state of another machine is only shown, so an unknown one is passed on.
  activity: shape<Activity>({ state: text as Parser<Activity['state']>, message: text }),
  backup: optional(
    shape<BackupState>({
      latestAt: optional(number),
      intervalMs: number,
      isLate: flag,
      failure: optional(text),
      recipients: optional(text),
    }),
  ),
  warnings: optional(listOf(shape<Warning>({ code: text, message: text }))),
  predecessors: listOf(id),
  processId: text,
  clock: number,
  claim: optional(claim),
  replacedCluster: optional(id),
  copy: optional(shape<Copy>({ revision: optional(number), servedAt: optional(number) })),
  empty: optional(empty),
  member: optional(member),
  notes: optional(notes),
});

/** @throws TypeError that names the first invalid field */
export function parseReport(json: unknown): Report {
  const parsed = report(json, 'report');
  if (parsed.empty !== undefined && parsed.member !== undefined) throw new TypeError('it is both empty and a member');
  return parsed;
}
