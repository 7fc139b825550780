import { isConclaveError, type RequestOptions } from '@conclave/sdk';
import { withCaller } from '@conclave/sdk/internal';
import { byKey, type LayerAddress, subjectOf } from '../../config/storage/layout.ts';
import { trialIn, trialKeyOf } from '../../config/storage/trial-record.ts';
import { unknownNameError } from '../../core/errors.ts';
import type { ProcessInfo } from '../../core/identity.ts';
import { authorshipIn, authorshipRules } from '../../core/journal/journal.ts';
import { etcdStore } from '../../core/key-store.ts';
import { type Changed, type ChangeOptions, OperationTable, type Operator } from '../../core/operator.ts';
import { aBoolean, aRevision, notNull, rule } from '../../core/options.ts';
import { type StagedRun, type StageOptions, stageRules } from '../core/stages.ts';
import { fileRules, planImport, type SettingsFileOptions } from './import-plan.ts';
import type { SettingsFile } from './imported-file.ts';
import { type SettingsTarget, toPlace } from './target.ts';
import { promoteTrial, returnTrial, type Trial, verdictOf } from './trial-end.ts';
import { assertServiceLayer, type PreparedTrial, prepareTrial, type TrialOptions, type TrialPlan } from './trial-plan.ts';
import { type RegisteredInstance, TrialRunner, type TrialState } from './trial-runner.ts';

export interface TrialEndOptions extends ChangeOptions {
  /** Rejects unless the service has this trial, so that the call cannot hit a later one. Default: any trial. */
  readonly id?: string | undefined;
}

export interface TrialImportOptions extends StageOptions, SettingsFileOptions {}

/** Lists the registered instances of a service. */
type Instances = (service: string, options: RequestOptions) => Promise<readonly RegisteredInstance[]>;

const trialTable = new OperationTable<TrialOptions>('a trial', {
  ...stageRules,
  isText: aBoolean,
  ifRevision: aRevision,
  force: aBoolean,
  secret: aBoolean,
});
const importTable = new OperationTable<TrialImportOptions>('an import in stages', { ...stageRules, ...fileRules });
const endTable = new OperationTable<TrialEndOptions>('the end of a trial', {
  ...authorshipRules,
  id: notNull(rule('the id of a trial', (value) => typeof value === 'string')),
});

/**
 * Tries a change of settings on a few processes of a service first, and writes it only after every stage has passed. The processes
 * need the option `report: true` of `config`. `config.get` and `config.why` show a trial to everybody, as `trial`.
 *
 * @example
 * ```ts
 * import { operations } from '@conclave/recipes/operations';
 *
 * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 }, report: true });
 * for await (const { isReported } of settings.status()) if (isReported) break;
 *
 * const { trials } = operations(client, { by: 'ada' });
 * const options = { stages: [1, '25%', '100%'], soakMs: 120_000 };
 * console.log((await trials.plan('cart', { limit: 20 }, options)).stages[0]); // { stage: '1', processes: 1 }
 * const first = await trials.start('cart', { limit: 20 }, options);
 * await trials.abort('cart', { reason: 'wrong value' });
 * console.log((await first.result).outcome); // aborted
 * const second = await trials.start('cart', { limit: 30 }, options);
 * await trials.promote('cart', { id: second.state.id });
 * console.log((await second.result).outcome); // completed
 * ```
 */
export class TrialOperations {
  readonly #operator: Operator;
  readonly #instances: Instances;

  /** @internal */
  constructor(operator: Operator, instances: Instances) {
    this.#operator = operator;
    this.#instances = instances;
  }

  /** Returns the processes that each stage would have. Rejects as `start` would, and writes nothing. */
  async plan(target: SettingsTarget, settings: Readonly<Record<string, unknown>>, options: TrialOptions): Promise<TrialPlan> {
    const checked = trialTable.check(options);
    return await this.#planOf(await prepareTrial(this.#operator.client, toPlace(target), { settings, options: checked }), checked);
  }

  /**
   * Returns the processes that each stage of an import would have. Rejects as `startImport` would, and writes nothing.
   *
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 }, report: true });
   * for await (const { isReported } of settings.status()) if (isReported) break;
   *
   * const file = { name: 'cart.yaml', text: 'limit: 20' };
   * const { stages } = await operations(client).trials.planImport('cart', file, { stages: [1, '100%'] });
   * console.log(stages.length); // 2
   * ```
   */
  async planImport(target: SettingsTarget, file: SettingsFile, options: TrialImportOptions): Promise<TrialPlan> {
    const checked = importTable.check(options);
    const { prepare } = await this.#planImport(target, file, checked);
    return await this.#planOf(await prepare(), checked);
  }

  /**
   * Begins a trial of the settings that `config.import` would change, which must be 1 to 50. Its final change counts as an import.
   *
   * @throws ConclaveError as `start` and `config.import`
   * @example
   * ```ts
   * import { operations } from '@conclave/recipes/operations';
   *
   * const settings = await config(client, 'cart', { schema: z.object({ limit: z.number() }), defaults: { limit: 10 }, report: true });
   * for await (const { isReported } of settings.status()) if (isReported) break;
   *
   * const { trials } = operations(client, { by: 'ci' });
   * const file = { name: 'cart.yaml', text: 'limit: 20' };
   * const options = { stages: ['100%'], soakMs: 0, prune: true };
   * const run = await trials.startImport('cart', file, options);
   * console.log((await run.result).outcome); // completed
   * ```
   */
  async startImport(target: SettingsTarget, file: SettingsFile, options: TrialImportOptions): Promise<StagedRun<TrialState>> {
    const { client, by } = this.#operator;
    const given = importTable.check(options);
    const checked = { ...given, ...authorshipIn(given, by) };
    try {
      const { prepare, adopt } = await this.#planImport(target, file, checked);
      // The stored values that the file agrees with are no part of the trial, so its outcome does not concern them.
      await adopt(checked);
      const prepared = await prepare();
      return await TrialRunner.start(client, { ...prepared, instances: (request) => this.#instancesOf(prepared.place, request) }, checked);
    } catch (error) {
      throw withCaller(error);
    }
  }

  async #planImport(target: SettingsTarget, file: SettingsFile, options: TrialImportOptions) {
    const { client } = this.#operator;
    const place = toPlace(target);
    assertServiceLayer(place);
    const { writes, writesFor, adopt } = await planImport(client, place, { file, options });
    return { adopt, prepare: () => prepareTrial(client, place, { writes, writesFor, options: { ...options, isText: true } }) };
  }

  async #planOf(prepared: PreparedTrial, { deadlineMs, signal }: RequestOptions): Promise<TrialPlan> {
    const { place, stages, fleet, processes, revision, problems } = prepared;
    const instances = await this.#instancesOf(place, { deadlineMs, signal });
    const idOf = (process: ProcessInfo | null): string => `${process?.host} ${process?.pid}`;
    const reporting = new Set(processes.map(({ process }) => idOf(process)));
    const unreported = instances.flatMap(({ process }) => (process === null || reporting.has(idOf(process)) ? [] : [process]));
    const sizes = stages.map((stage) => fleet.sizeOf(stage));
    const planned = stages.map(({ text }, at) => ({ stage: text, processes: Math.max(...sizes.slice(0, at + 1)) }));
    return { stages: planned, processes, unreported, revision, isSynced: true, problems };
  }

  /**
   * Begins a trial, which this process runs. Resolves once the store has the first stage. If this process ends or loses the store,
   * everybody returns to the old values within 10 s.
   *
   * @param settings - up to 50 values by their paths. `undefined` removes a setting from the layer.
   * @throws ConclaveError `invalid-argument` for invalid stages and if no process can take part, `invalid-value` if the reported
   * schema refuses a value, `conflict` if the service has a trial, `permission-denied`, …
   */
  async start(target: SettingsTarget, settings: Readonly<Record<string, unknown>>, options: TrialOptions): Promise<StagedRun<TrialState>> {
    const { client, by } = this.#operator;
    const given = trialTable.check(options);
    const checked = { ...given, ...authorshipIn(given, by) };
    try {
      const place = toPlace(target);
      const prepared = await prepareTrial(client, place, { settings, options: checked });
      return await TrialRunner.start(client, { ...prepared, instances: (request) => this.#instancesOf(place, request) }, checked);
    } catch (error) {
      throw withCaller(error);
    }
  }

  /**
   * Skips the remaining stages of a trial, whoever runs it, and writes its values for all processes.
   *
   * @throws ConclaveError `invalid-argument` if there is no such trial, `conflict` if it has failed or is superseded, …
   */
  async promote(target: SettingsTarget, options: TrialEndOptions = {}): Promise<Changed> {
    const checked = endTable.check(options);
    const trial = await this.#running(target, checked);
    const { by, reason = trial.record.reason } = authorshipIn(checked, this.#operator.by);
    const { id, stage, stages } = trial.record;
    const promotion = `the trial ${id} was promoted at stage ${stage} of ${stages.length}${reason ? `: ${reason}` : ''}`;
    return { revision: `${await promoteTrial(trial, { ...checked, by, reason: promotion })}` };
  }

  /**
   * Ends a trial, whoever runs it. Its processes roll back to the old values.
   *
   * @throws ConclaveError `invalid-argument` if there is no such trial, …
   */
  async abort(target: SettingsTarget, options: TrialEndOptions = {}): Promise<Changed> {
    const checked = endTable.check(options);
    const { by, reason } = authorshipIn(checked, this.#operator.by);
    const trial = await this.#running(target, checked);
    const verdict = verdictOf(trial.record, 'aborted', `${by || 'an operator'} has ended it${reason ? `: ${reason}` : ''}`);
    const revision = await returnTrial(trial, verdict, { ...checked, by });
    if (revision === 0n) throw unknownNameError(`the trial ${trial.record.id} has just ended: look at the history of the settings`);
    return { revision: `${revision}` };
  }

  #instancesOf({ names }: LayerAddress, options: RequestOptions): ReturnType<Instances> {
    return this.#instances(names[1] as string, options).catch((error: unknown) => {
      // A service need not register.
      if (isConclaveError(error, 'invalid-argument') || isConclaveError(error, 'permission-denied')) return [];
      throw error;
    });
  }

  async #running(target: SettingsTarget, options: TrialEndOptions): Promise<Trial> {
    const { client } = this.#operator;
    const { id } = options;
    const place = toPlace(target);
    assertServiceLayer(place);
    const { keys } = await etcdStore(client).read([trialKeyOf(place.names)], options);
    const record = trialIn(byKey(keys.values()), place.names);
    if (record !== undefined && (id ?? record.id) === record.id) return { client, place, record };
    throw unknownNameError(
      `${subjectOf(place)} has no trial${id === undefined ? '' : ` ${id}`}: if it had one, its history says how it ended`,
    );
  }
}
