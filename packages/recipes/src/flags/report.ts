/** Writes the flags that an application declares, and compares those of all applications with the store. */
import { isConclaveError, isRetryable, type KeyValue, type Namespace, putIfAbsent } from '@conclave/sdk';
import { onAbort, randomId, sleep } from '@conclave/sdk/internal';
import { nameOfPart, namePart } from '../core/arguments.ts';
import { processOf, scriptName } from '../core/identity.ts';
import { isObject } from '../core/json-text.ts';
import { type Problem, parseRecord } from '../core/listings/listing.ts';
import { type Declaration, type FlagType, flagTypes, typeOfFlag } from './definition/declaration.ts';
import { withDeclaredDefaults } from './editing/audience.ts';
import type { DeclaredDefaults, FlagInfo } from './editing/flag-info.ts';
import { FlagLayout, reportsRoot } from './layout.ts';

/**
 * Flag on which the store and the code of the applications disagree.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const { mismatches = [] } = await operations(client).flags.list({ project: 'shop' });
 * for (const { name, kind, message } of mismatches) console.log(name, kind, message);
 * ```
 */
export interface FlagMismatch {
  readonly project: string;
  readonly name: string;
  /**
   * `undeclared` is only a hint, because browsers and programs without `report` may still read the flag.
   * Later releases may add kinds.
   */
  readonly kind: 'missing' | 'other-type' | 'undeclared';
  /** Applications that get their default value for this reason, sorted. Empty for `undeclared`. */
  readonly applications: readonly string[];
  /** The same in words, without the names of flag and project. */
  readonly message: string;
  /** Set if the flag is missing, and an application declares it as a boolean. It can then be killed. */
  readonly declaredDefaults?: DeclaredDefaults;
}

/** Declaration of a flag by an application. Programs that share a name may declare different types and defaults. */
export interface Use {
  readonly application: string;
  readonly type: FlagType;
  /** Undefined for other types than boolean, and in the reports of 0.7.0 and older. */
  readonly defaultValue: boolean | undefined;
}

/** Declarations by project and flag. */
type Reports = ReadonlyMap<string, ReadonlyMap<string, readonly Use[]>>;

interface Reporter {
  readonly client: Namespace;
  readonly project: string;
  readonly declaration: Declaration;
  readonly signal: AbortSignal;
  /** Set after an outage. The report is then written only if the store has lost it, and a refusal was reported before. */
  readonly isRepeat: boolean;
}

const retryMs = 10_000;
/** Number of temporary failures after which the process warns. */
const quietFailuresMax = 3;
/** Number of applications that a sentence names for one default. */
const namedMax = 5;

/**
 * Writes the report of this process, until that succeeds or is refused. If another program of the same default name replaces it, holds a
 * copy on a lease until `signal` aborts. Has only the defaults of boolean flags, because others may be secret. Never rejects.
 */
export async function writeReport({ client, project, declaration, signal, isRepeat }: Reporter): Promise<void> {
  const warn = (remedy: string, err?: unknown): void =>
    client.runtime.log.warn({ code: 'CONCLAVE_NOT_REPORTED', err }, `the declared flags of ${project} are not reported; ${remedy}`);
  const application = processOf(client)?.application;
  if (!application)
    return isRepeat ? undefined : warn('the client names no application: set its option identity, or remove the option report');
  const key = new FlagLayout(project).reports + namePart(application);
  const flags = Object.fromEntries([...declaration.flags].map(([name, { type }]) => [name, type]));
  const booleans = [...declaration.flags].flatMap(([name, { type, defaultValue }]) => (type === 'boolean' ? [[name, defaultValue]] : []));
  const report = { flags, defaults: booleans.length === 0 ? undefined : Object.fromEntries(booleans) };
  const text = JSON.stringify(report);
  const identity = client.context.identity || undefined;
  const mayBeShared = identity?.application === undefined || scriptName.test(application);
  for (let failures = 1; !signal.aborted; failures++) {
    try {
      if (isRepeat) return void (await putIfAbsent(client.background, key, text, { signal }));
      const { revision } = await client.background.put(key, text, { signal });
      if (!mayBeShared || !(await isReplaced(client, { key, text, revision }, signal))) return;
      const session = await client.session({ lazy: true });
      if (signal.aborted) return await session.close();
      session.hold(`${key}-${randomId(client.runtime, { parts: 1 })}`, JSON.stringify({ ...report, application }));
      return void onAbort(signal, () => void session[Symbol.asyncDispose]());
    } catch (err) {
      if (signal.aborted || isConclaveError(err, 'client-closed') || (isRepeat && !isRetryable(err))) return;
      if (isConclaveError(err, 'permission-denied'))
        return warn(`run "conclave access add" for the service again, or grant its user write permission for ${reportsRoot}`, err);
      // The watch fails with `compacted` when the store is replaced.
      if (!isRetryable(err, 'compacted')) return warn('the store refuses the report: remove the cause, and restart the process', err);
      if (failures === quietFailuresMax) warn('the process goes on trying: check that the cluster has a leader', err);
    }
    await sleep(client.runtime, retryMs, { background: true });
  }
}

/** Waits until another process writes a different report to the key. Resolves with false if the watch ends first. */
async function isReplaced(
  client: Namespace,
  { key, text, revision }: { readonly key: string; readonly text: string; readonly revision: bigint },
  signal: AbortSignal,
): Promise<boolean> {
  try {
    for await (const event of client.watch(key, { startRevision: revision + 1n, onCompacted: 'relist', signal }))
      if (event.type === 'put' && event.kv.value !== text) return true;
  } catch (error) {
    // A user who may write but not read has still stored the report, so a denied watch causes no warning.
    if (!isConclaveError(error, 'permission-denied')) throw error;
  }
  return false;
}

/** Parses the keys below {@link reportsRoot}. Adds a problem for each invalid one. */
export function reportsIn(kvs: readonly KeyValue[], problems: Problem[]): Reports {
  const reports = new Map<string, Map<string, Use[]>>();
  for (const kv of kvs) {
    const [project, application, ...rest] = kv.key.slice(reportsRoot.length).split('/').map(nameOfPart);
    const declared = parseRecord(kv, problems, (json) => {
      if (!project || !application || rest.length > 0) throw new TypeError('the key of a report needs a project and an application');
      const { flags, defaults, application: named } = Object(json) as Record<string, unknown>;
      if (!isObject(flags) || !Object.values(flags).every((type) => flagTypes.includes(type as FlagType)))
        throw new TypeError('a report needs the field "flags", with the type of each flag');
      const types = Object.entries(flags) as [string, FlagType][];
      return { application: typeof named === 'string' ? named : application, types, defaults: Object(defaults) };
    });
    if (declared === undefined || !project) continue;
    const ofProject = reports.getOrInsert(project, new Map());
    for (const [name, type] of declared.types) {
      const uses = ofProject.get(name) ?? [];
      const given: unknown = declared.defaults[name];
      const defaultValue = type === 'boolean' && typeof given === 'boolean' ? given : undefined;
      if (!uses.some((use) => use.application === declared.application && use.type === type && use.defaultValue === defaultValue))
        ofProject.set(name, [...uses, { application: declared.application, type, defaultValue }]);
    }
  }
  return reports;
}

/** Adds the applications that declare a flag, and their defaults. */
export function withApplications(flag: FlagInfo, reports: Reports): FlagInfo {
  const uses = reports.get(flag.project)?.get(flag.name);
  if (uses === undefined) return flag;
  const declared = { ...flag, declaredBy: applicationsOf(uses) };
  const declaredDefaults = defaultsOf(uses);
  if (declaredDefaults === undefined) return declared;
  const audience =
    flag.state === 'enabled' || flag.state === 'killed' ? flag.audience : withDeclaredDefaults(`${flag.audience}`, declaredDefaults.text);
  return { ...declared, audience: `${audience}`, declaredDefaults };
}

/** Returns undefined unless an application declares the flag as a boolean. */
export function defaultsOf(uses: readonly Use[]): DeclaredDefaults | undefined {
  const booleans = uses.filter(({ type }) => type === 'boolean');
  if (booleans.length === 0) return undefined;
  const clauses = [true, false, undefined].flatMap((value) => {
    const all = applicationsOf(booleans.filter(({ defaultValue }) => defaultValue === value));
    if (all.length === 0) return [];
    const names = all.length > namedMax ? [...all.slice(0, namedMax), `${all.length - namedMax} more`] : all;
    const subject = names.length === 1 ? names[0] : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;
    return value === undefined
      ? `the default of ${subject} is unknown`
      : `${subject} ${all.length === 1 ? 'declares' : 'declare'} ${value}`;
  });
  return { hasTrue: booleans.some(({ defaultValue }) => defaultValue === true), text: clauses.join(', ') };
}

function applicationsOf(uses: readonly Use[]): string[] {
  return [...new Set(uses.map(({ application }) => application))].sort();
}

/** Returns the mismatches of the projects that have a report, sorted by project and name. */
export function mismatchesOf(flags: readonly FlagInfo[], reports: Reports): FlagMismatch[] {
  return [...reports.keys()].sort().flatMap((project) => {
    const declared = reports.get(project) ?? new Map<string, never>();
    const stored = new Map(flags.filter((flag) => flag.project === project).map((flag) => [flag.name, flag]));
    return [...new Set([...declared.keys(), ...stored.keys()])].sort().flatMap((name) => {
      const mismatch = mismatchOf(stored.get(name), declared.get(name));
      return mismatch === undefined ? [] : [{ project, name, ...mismatch }];
    });
  });
}

function mismatchOf(flag: FlagInfo | undefined, declared: readonly Use[] | undefined): Omit<FlagMismatch, 'project' | 'name'> | undefined {
  if (declared === undefined)
    return { kind: 'undeclared', applications: [], message: 'no application declares it, but those without a report may still read it' };
  const stored = typeOfFlag(flag?.definition);
  // An invalid flag has no type, and is listed with its own fault.
  if (flag !== undefined && stored === undefined) return undefined;
  // A kill gives false to those who read a boolean.
  const others = declared.filter(({ type }) => type !== stored && (type !== 'boolean' || flag?.state !== 'killed'));
  if (others.length === 0) return undefined;
  const applications = applicationsOf(others);
  const uses = [...new Set(others.map(({ application, type }) => `${application} (${type})`))].sort().join(', ');
  const effect = `so the default in the code applies in ${uses}`;
  if (flag !== undefined) return { kind: 'other-type', applications, message: `its type is ${stored}, ${effect}` };
  const declaredDefaults = defaultsOf(others);
  return { kind: 'missing', applications, message: `it does not exist, ${effect}`, ...(declaredDefaults && { declaredDefaults }) };
}
