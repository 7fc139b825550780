import { type Feed, type JsonValue, type KeyValue, type Logger, type Namespace, prefix } from '@conclave/sdk';
import { nearest } from '@conclave/sdk/internal';
import { unknownNameError } from '../../core/errors.ts';
import {
  type Change,
  type ChangeList,
  type ChangeSource,
  followHistory,
  type HistoryOptions,
  type HistoryQuery,
  historyRules,
  readHistory,
} from '../../core/journal/history.ts';
import { authorshipIn } from '../../core/journal/journal.ts';
import { etcdStore } from '../../core/key-store.ts';
import { isReadable, type Listing, type ListQuery, type Problem, readListing, watchListing } from '../../core/listings/listing.ts';
import { filterRules, type NameFilter, Selection } from '../../core/listings/name-filter.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator, readTable } from '../../core/operator.ts';
import { aBoolean, anything, aRevision, type CallOptions, OptionTable, rule } from '../../core/options.ts';
import { holdingTime } from '../../core/time.ts';
import type { PlainFlag } from '../../flags/definition/declaration.ts';
import type { FlagContext, FlagDefinition } from '../../flags/definition/flag-definition.ts';
import {
  assertFits,
  editRules,
  type FlagEditOptions,
  FlagEditor,
  type FlagEditorInit,
  type FlagRulesChange,
  type FlagRulesOptions,
  flagSource,
  importRules,
} from '../../flags/editing/flag-editor.ts';
import { type FlagFile, readFlagFile, toShortFile, toYaml } from '../../flags/editing/flag-file.ts';
import { exportOf, type FlagExport, type FlagInfo, flagsIn } from '../../flags/editing/flag-info.ts';
import type { FlagRule } from '../../flags/editing/flag-rules.ts';
import type { ShortFlag } from '../../flags/editing/short-form.ts';
import { contentOf } from '../../flags/editing/stored-content.ts';
import { FlagCompiler } from '../../flags/evaluation/flag-compiler.ts';
import type { FlagRollBackOptions } from '../../flags/flags.ts';
import { FlagLayout, flagsRoot, placeOf, reportsRoot } from '../../flags/layout.ts';
import { type FlagMismatch, mismatchesOf, reportsIn, withApplications } from '../../flags/report.ts';
import { type StagedRun, type StageOptions, stageRules } from '../core/stages.ts';
import { type CheckedFlagImport, checkRules, type FlagFileOptions, ImportCheck } from './import-check.ts';
import { prepareRollout, type RolloutPlan } from './rollout-plan.ts';
import { RolloutRunner, type RolloutState } from './rollout-runner.ts';
import { type IntendedFlagChange, type TurnedOn, turnedOn, writesOf } from './turned-on.ts';

/** Selects flags. `name` and `prefix` concern the names of flags and evaluators. */
export interface FlagFilter extends NameFilter {
  /** Default: all projects. */
  readonly project?: string | undefined;
  /** Evaluates each flag for this context. Default: none. */
  readonly context?: FlagContext | undefined;
  /** @hidden Reads no report, so that none can delay the kill that follows. */
  readonly skipsReports?: boolean | undefined;
}

/** Rule that flags refer to as `{ "$ref": name }`. */
export interface EvaluatorInfo {
  readonly project: string;
  readonly name: string;
  readonly rule: JsonValue;
}

export interface FlagList extends Listing {
  /** Sorted by project and name. */
  readonly flags: readonly FlagInfo[];
  readonly evaluators: readonly EvaluatorInfo[];
  /** Sorted by project and name. Missing if there are none, or if the user may not read the reports of the applications. */
  readonly mismatches?: readonly FlagMismatch[];
}

export interface FlagHistoryOptions extends HistoryOptions {
  /** Lists only the changes of this flag or evaluator. Default: all of the project. */
  readonly name?: string | undefined;
}

export interface FlagChangeOptions extends ChangeOptions, FlagEditOptions {
  /** @hidden Rejects with `conflict` unless the flag is still killed. A revival leaves no key that `ifRevision` could compare. */
  readonly ifKilled?: boolean | undefined;
}

export const flagChanges: ChangeSource = {
  ...flagSource(),
  undo: async (client, undo) => await (await editorOf(client, undo.subject)).undo(undo),
};

/** Faults are part of the answers, so they cause no warnings. */
const quiet: Logger = { debug() {}, info() {}, warn() {}, error() {} };

const flagFilterRules = {
  ...filterRules,
  project: anything,
  skipsReports: aBoolean,
  context: rule("an object, such as { targetingKey: 'ada' }", (value) => typeof value === 'object' && !Array.isArray(value)),
};
const flagHistoryRules = { ...historyRules, name: anything };

const changeRules = { ...editRules, ifKilled: aBoolean };

const tables = {
  list: new OperationTable<FlagFilter & CallOptions>('flags.list', flagFilterRules),
  watch: new OptionTable<FlagFilter>('flags.watch', flagFilterRules),
  history: new OperationTable<FlagHistoryOptions & CallOptions>('flags.history', flagHistoryRules),
  watchHistory: new OptionTable<FlagHistoryOptions>('flags.watchHistory', flagHistoryRules),
  edit: new OperationTable<FlagChangeOptions>('a change of a flag', changeRules),
  setRules: new OperationTable<FlagChangeOptions & FlagRulesOptions>('flags.setRules', { ...changeRules, preview: aBoolean }),
  rollBack: new OperationTable<FlagChangeOptions & FlagRollBackOptions>('flags.rollBack', { ...changeRules, to: aRevision }),
  rollout: new OperationTable<StageOptions>('a rollout in stages', stageRules),
  import: new OperationTable<ChangeOptions & FlagFileOptions>('flags.import', { ...importRules, ...checkRules }),
};

/**
 * Feature flags of all projects. The changes are those of `Flags`, with the project as the first argument. They reject with
 * `invalid-value` for an invalid flag, `invalid-argument` for an unknown one, and `conflict` for `ifRevision`.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const ops = operations(client, { by: 'ada' });
 * await ops.flags.setEvaluator('shop', 'staff', { ends_with: [{ var: 'email' }, '@example.com'] });
 * await ops.flags.set('shop', 'new-checkout', rollout({ percent: 10 }));
 * await ops.flags.setPercent('shop', 'new-checkout', 50);
 * await ops.flags.rollBack('shop', 'new-checkout');
 * const stages = { stages: ['25%', '50%'], soakMs: 10 };
 * console.log((await ops.flags.planRollout('shop', 'new-checkout', stages)).percent); // 10
 * const run = await ops.flags.startRollout('shop', 'new-checkout', stages);
 * console.log((await run.result).outcome); // completed
 * await ops.flags.setDescription('shop', 'new-checkout', 'Checkout on one page');
 * const { audience } = await ops.flags.setRules('shop', 'new-checkout', [
 *   { conditions: [{ attribute: 'country', operator: 'is', values: ['de'] }], result: { variant: 'on' } },
 *   { conditions: [], result: { variant: 'off' } },
 * ]);
 * console.log(audience); // On for users where country is "de"; off for everyone else.
 * await ops.flags.kill('shop', 'new-checkout', { reason: 'payments fail' });
 * await ops.flags.revive('shop', 'new-checkout');
 *
 * const { flags: all } = await ops.flags.list({ project: 'shop', context: { targetingKey: 'eve' } });
 * for (const { name, state, percent, evaluation } of all) console.log(name, state, percent, evaluation?.value);
 * for (const { at, by, action } of (await ops.flags.history('shop')).changes) console.log(at, by, action);
 * ops.flags.watch().subscribe((now) => console.log(now.flags.length)).unsubscribe();
 * ops.flags.watchHistory('shop').subscribe((now) => console.log(now.changes.length)).unsubscribe();
 *
 * console.log(await ops.flags.turnedOn('shop', { revive: 'new-checkout' })); // []
 * console.log((await ops.flags.exportShort('shop')).yaml);
 * const { file } = await ops.flags.export('shop');
 * console.log((await ops.flags.import('staging', file, { preview: true })).differences.length); // 2
 * await ops.flags.remove('shop', 'new-checkout');
 * ```
 */
export class FlagOperations {
  readonly #operator: Operator;

  /** @internal */
  constructor(operator: Operator) {
    this.#operator = operator;
  }

  /** Returns the flags. With a context, each has its value for that context. @throws ConclaveError `unavailable`, `deadline-exceeded`, … */
  async list(options: FlagFilter & CallOptions = {}): Promise<FlagList> {
    const checked = tables.list.check(options);
    return await readListing(this.#operator.client, this.#query(checked), checked);
  }

  /** Emits the result of `list`, and again after each change. */
  watch(options: FlagFilter = {}): Feed<FlagList> {
    const checked = tables.watch.check(options);
    return watchListing(this.#operator.client, this.#query(checked));
  }

  /** @hidden Returns the features that a change would turn on. It knows the defaults in the code only from the reports. */
  async turnedOn(project: string, change: IntendedFlagChange, options: CallOptions = {}): Promise<readonly TurnedOn[]> {
    const checked = readTable.check(options);
    const { client } = this.#operator;
    const layout = new FlagLayout(project);
    await assertFits({ layout, store: etcdStore(client) }, writesOf(layout, change), checked);
    const compiler = await compilerOf(client, layout);
    const build = (kvs: readonly KeyValue[]) => ({ found: turnedOn({ project, layout, compiler, kvs }, change) });
    return (await readListing(client, { subject: 'the flags', prefixes: [layout.home, layout.reports], build }, checked)).found;
  }

  /** Returns the latest changes of a project, newest first. `changes.undo` takes their revisions. */
  async history(project: string, options: FlagHistoryOptions & CallOptions = {}): Promise<ChangeList> {
    const checked = tables.history.check(options);
    return await readHistory(this.#operator.client, queryOf(project, checked), checked);
  }

  /** Emits the result of `history`, and again after each change. */
  watchHistory(project: string, options: FlagHistoryOptions = {}): Feed<ChangeList> {
    const checked = tables.watchHistory.check(options);
    return followHistory(this.#operator.client, queryOf(project, checked));
  }

  /** Returns the flags of a project as the content of a file of flagd. @throws ConclaveError `invalid-argument` if it has none */
  async export(project: string, options: CallOptions = {}): Promise<FlagExport & Listing> {
    const checked = readTable.check(options);
    const { client } = this.#operator;
    const layout = new FlagLayout(project);
    // An export must be complete, so a missing permission is an error here.
    const { revision, keys } = await etcdStore(client).read([prefix(layout.home)], checked);
    if (keys.size === 0) {
      const meant = nearest(
        project,
        (await this.list(checked)).flags.map((flag) => flag.project),
      );
      throw unknownNameError(`the project ${project} has no flags${meant === undefined ? '' : `: did you mean "${meant}"?`}`, {
        suggestion: meant,
      });
    }
    const set = (await compilerOf(client, layout)).read([...keys.values()]);
    return { ...exportOf({ project, layout, set }), revision: `${revision}`, isSynced: true };
  }

  /** @hidden Returns an export with the short form of each flag that has one, also as YAML. */
  async exportShort(
    project: string,
    options: CallOptions = {},
  ): Promise<Listing & { readonly file: FlagFile<FlagDefinition | ShortFlag>; readonly yaml: string }> {
    const exported = await this.export(project, options);
    const file = toShortFile(exported.file);
    return { ...exported, file, yaml: await toYaml(file) };
  }

  /** Writes the flags and evaluators of a file of flagd in one transaction, or previews that. See `Flags.import`. */
  async import(
    project: string,
    file: FlagFile<FlagDefinition | ShortFlag> | string | Uint8Array,
    options: ChangeOptions & FlagFileOptions = {},
  ): Promise<CheckedFlagImport> {
    const checked = tables.import.check(options);
    const { client, by } = this.#operator;
    const editor = await editorOf(client, project);
    const parsed = await readFlagFile(file);
    const { warnings, mayPrune } = await new ImportCheck(client, { project, file: parsed }, checked).run();
    const { prune = false, wait = false, overwrite = false, protectManual = false } = checked;
    // With `wait`, the check has looked for slips, and knows more than the editor.
    const rules = { prune: prune && mayPrune, protectManual: protectManual || (wait && !overwrite), ...(wait && { force: true }) };
    const result = await editor.import(parsed, { ...checked, ...rules, ...authorshipIn(checked, by) });
    return { ...result, ...(warnings.length > 0 && { warnings }), ...(prune && !mayPrune && { isPruneSkipped: true }) };
  }

  /** Creates or replaces a flag. A boolean, number or text is the value for everyone, as in a file. */
  async set(project: string, name: string, flag: FlagDefinition | PlainFlag, options: FlagChangeOptions = {}): Promise<Changed> {
    return await this.#change(project, tables.edit, options, (editor, given) => editor.setter(name, flag ?? null)(given));
  }

  remove(project: string, name: string, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.remove(name, given));
  }

  /** Writes a rule that flags share. `undefined` removes it. */
  setEvaluator(project: string, name: string, rule: JsonValue | undefined, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.evaluatorSetter(name, rule)(given));
  }

  /** Changes the percentage of a flag. Users keep the flag when you raise it. */
  setPercent(project: string, name: string, percent: number, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.setPercent(name, percent, given));
  }

  /** Returns the stages that `startRollout` would go through. Rejects as it would, and writes nothing. */
  async planRollout(project: string, name: string, options: StageOptions): Promise<RolloutPlan> {
    const checked = tables.rollout.check(options);
    const { percent, stages, revision } = await prepareRollout(await targetOf(this.#operator.client, project), name, checked);
    return { percent, stages: stages.map(({ text, amount }) => ({ stage: text, isSkipped: amount < percent })), revision };
  }

  /**
   * Raises the percentage of a flag stage by stage, and skips the stages below the present one. A failed check restores the flag as it
   * was before. Any other change of the flag ends the run. If the run is closed, or is without the store for 20 s, the flag stays.
   *
   * @throws ConclaveError `invalid-argument` for stages that are no percentages or are all below the present one, and for a flag that
   * is not enabled; `permission-denied`, …
   */
  async startRollout(project: string, name: string, options: StageOptions): Promise<StagedRun<RolloutState>> {
    const { client, by } = this.#operator;
    const given = tables.rollout.check(options);
    const checked = { ...given, ...authorshipIn(given, by) };
    return await RolloutRunner.start(await prepareRollout(await targetOf(client, project), name, checked), checked);
  }

  /** Changes the description of a flag. An empty text removes it. */
  setDescription(project: string, name: string, description: string, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.setDescription(name, description, given));
  }

  /** Replaces the rules of a flag, or previews that. Pass the `rules` of the listed flag with your changes, and its `revision`. */
  async setRules(
    project: string,
    name: string,
    rules: readonly FlagRule[],
    options: FlagChangeOptions & FlagRulesOptions = {},
  ): Promise<FlagRulesChange> {
    const checked = tables.setRules.check(options);
    const { client, by } = this.#operator;
    return await (await editorOf(client, project)).setRules(name, rules, { ...checked, ...authorshipIn(checked, by) });
  }

  /** Turns a flag off: a boolean is `false`, whatever its default. Callers of other types get their default values. */
  kill(project: string, name: string, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.kill(name, given));
  }

  revive(project: string, name: string, options: FlagChangeOptions = {}): Promise<Changed> {
    return this.#change(project, tables.edit, options, (editor, given) => editor.revive(name, given, true));
  }

  /** Restores the previous definition of a flag, or the one that it had at the revision `to`. */
  rollBack(project: string, name: string, options: FlagChangeOptions & FlagRollBackOptions = {}): Promise<Changed> {
    return this.#change(project, tables.rollBack, options, (editor, given) => editor.rollBack(name, given));
  }

  async #change<Options extends ChangeOptions>(
    project: string,
    table: OperationTable<Options>,
    options: Options,
    write: (editor: FlagEditor, options: Options) => Promise<bigint>,
  ): Promise<Changed> {
    const checked = table.check(options);
    const { client, by } = this.#operator;
    return { revision: `${await write(await editorOf(client, project), { ...checked, ...authorshipIn(checked, by) })}` };
  }

  #query(filter: FlagFilter): ListQuery<Omit<FlagList, keyof Listing>> {
    const { project: only, context } = filter;
    const selection = new Selection(filter, 'a flag');
    const isSelected = ({ name }: { readonly name: string }): boolean => selection.has(name);
    const { client } = this.#operator;
    /** Compilers by project. They keep the flags that they have compiled. */
    const known = new Map<string, FlagCompiler>();
    const build = async (kvs: readonly KeyValue[], problems: Problem[]): Promise<Omit<FlagList, keyof Listing>> => {
      // Reports only add hints, so the list is complete without the permission for them.
      const denial = problems.findIndex(({ key }) => key.startsWith(reportsRoot));
      if (denial >= 0) problems.splice(denial, 1);
      const isPartial = problems.length > 0;
      const reports = reportsIn(kvs.filter(isReport), problems);
      const byProject = new Map<string, KeyValue[]>();
      for (const kv of kvs.filter((one) => !isReport(one))) {
        const { project, kind } = placeOf(kv.key) ?? {};
        if (project === undefined) problems.push({ code: 'invalid-value', key: kv.key, message: 'the key names no project: delete it' });
        // Only a flag is skipped for its size, because evaluators and kill switches decide the state of other keys.
        else if (kind !== 'flag' || isReadable(kv, problems)) byProject.getOrInsert(project, []).push(kv);
      }
      // A killed flag that is too large to list is not removed.
      const skipped = new Set(problems.map(({ key }) => key));
      const flags: FlagInfo[] = [];
      const evaluators: EvaluatorInfo[] = [];
      for (const [project, keys] of [...byProject].sort(([one], [other]) => (one < other ? -1 : 1))) {
        const layout = new FlagLayout(project);
        const compiler = known.get(project) ?? (await compilerOf(client, layout));
        known.set(project, compiler);
        const set = compiler.read(keys);
        for (const { key, reason } of set.issues) problems.push({ code: 'invalid-value', key, message: reason });
        for (const flag of flagsIn({ project, layout, set }, context, () => client.runtime.wall()))
          if (!skipped.has(`${layout.home}flag/${flag.name}`)) flags.push(withApplications(flag, reports));
        const rules = contentOf(
          layout,
          keys.flatMap(({ key, value }) => (layout.parse(key)?.[0] === 'evaluator' ? [[key, value]] : [])),
        ).evaluator;
        for (const name of [...rules.keys()].sort()) evaluators.push({ project, name, rule: rules.get(name) as JsonValue });
      }
      // A flag that the user may not read, or that is too large to list, is not missing.
      const unread = new Set(problems.map(({ key }) => key));
      const isKnown = ({ project, name, kind }: FlagMismatch): boolean =>
        kind !== 'missing' || ((!isPartial || byProject.has(project)) && !unread.has(`${new FlagLayout(project).home}flag/${name}`));
      const mismatches = mismatchesOf(flags, reports).filter((one) => isSelected(one) && isKnown(one));
      return { flags: flags.filter(isSelected), evaluators: evaluators.filter(isSelected), ...(mismatches.length > 0 && { mismatches }) };
    };
    // A rule may read the time.
    const refreshMs = context === undefined ? undefined : 1_000;
    const { home, reports } = only === undefined ? { home: flagsRoot, reports: reportsRoot } : new FlagLayout(only);
    return { subject: 'the flags', prefixes: filter.skipsReports === true ? [home] : [home, reports], build, refreshMs };
  }
}

function isReport({ key }: KeyValue): boolean {
  return key.startsWith(reportsRoot);
}

function compilerOf(client: Namespace, layout: FlagLayout): Promise<FlagCompiler> {
  return holdingTime(client.runtime, FlagCompiler.load(layout, quiet));
}

async function editorOf(client: Namespace, name: string): Promise<FlagEditor> {
  return new FlagEditor(await targetOf(client, name));
}

async function targetOf(client: Namespace, name: string): Promise<FlagEditorInit> {
  const layout = new FlagLayout(name);
  return { client, name, layout, compiler: await compilerOf(client, layout), store: etcdStore(client), isFixed: false };
}

function queryOf(project: string, { name, since, before, limit, recordedOnly }: FlagHistoryOptions): HistoryQuery {
  const keep = ({ edits }: Change): boolean => name === undefined || edits.some((edit) => edit.name === name);
  return { sources: [flagSource(new FlagLayout(project))], since, before, limit, recordedOnly, keep };
}
