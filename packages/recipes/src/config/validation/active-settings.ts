import { isDeepStrictEqual } from 'node:util';
import type { Namespace } from '@conclave/sdk';
import { Gate, LiveValue, Overdue } from '@conclave/sdk/internal';
import { snapshotOf } from '../../core/snapshot.ts';
import {
  authorKeyOf,
  authorOf,
  type Changes,
  differenceOf,
  isAuthorKey,
  type Layers,
  type Layout,
  type Stored,
  type StoredKey,
  textOf,
} from '../storage/layout.ts';
import { type TrialRecord, withoutTrial } from '../storage/trial-record.ts';
import { areRelated, type Setting, valueAt } from '../values/setting.ts';
import { decide, type Held } from './decision.ts';
import {
  type Accepted,
  type ConfigIssue,
  type Refused,
  type RefusedSetting,
  type SchemaValidator,
  sentenceOf,
  toIssue,
} from './schema-validator.ts';

/** State of a configuration. */
export interface ConfigState {
  /**
   * True while the process follows the store. Otherwise the settings are the last known ones. Stays false if the process refuses the
   * store, and has only its cache or the defaults of a lazy start.
   */
  readonly isSynced: boolean;
  /** Invalid settings in the store, which hold up all later changes, and settings that the schema drops or replaces. */
  readonly issues: readonly ConfigIssue[];
  /** True while the store has the report of this process. Otherwise false or missing. */
  readonly isReported?: boolean;
}

/** Lays the values of a trial over those of the store. */
export interface TrialLayer<T> {
  /** Trial in which the process takes part now. */
  readonly trial: TrialRecord | undefined;
  /** Resolves with the settings under the trial that the store has, or with undefined if the process does not use them. */
  apply(actual: Stored): Promise<Accepted<T> | undefined>;
}

export interface ActiveSettingsInit<T> {
  readonly service: string;
  readonly layout: Layout;
  readonly validator: SchemaValidator<T>;
  readonly runtime: Namespace['runtime'];
  /** Resolves with the last good copy. Called for each decision while the store is refused. */
  readCopy(): Promise<Layers | undefined> | undefined;
  /** Called after each decision, before the next one begins. */
  onDecided(): void;
  /** Called with the number of stored settings that are refused: at the start, and when it changes. */
  onRejected(count: number): void;
}

/** Number of waiting settings that a warning names. */
const namedMax = 20;
const nothing: Stored = new Map();

/** Carries out the decision on the stored settings, and publishes its value, its issues and its warnings. */
export class ActiveSettings<T> {
  readonly #init: ActiveSettingsInit<T>;
  #store: Layers | undefined;
  #held: Held | undefined;
  /** Output of the schema for `#held`, without the values of a trial. */
  #untried: Accepted<T> | undefined;
  #refusal: Refused | undefined;
  /** Issues of secret files whose new content is not in use. */
  #unusedFiles: readonly RefusedSetting[] = [];
  #rejectedCount: number | undefined;
  /** Last warning about the present refusal. */
  #warned = '';
  /** Changes of the store, of the copy and of secret files are decided one after another. */
  readonly #deciding = new Gate(1);
  /** Set if the process reports. */
  trialLayer: TrialLayer<T> | undefined;
  /** Valid settings in use; undefined before the first ones. */
  accepted: LiveValue<Accepted<T>> | undefined;
  readonly state: LiveValue<ConfigState> = new LiveValue<ConfigState>({ isSynced: false, issues: [] });

  constructor(init: ActiveSettingsInit<T>) {
    this.#init = init;
  }

  /** Revision up to which the process has decided; undefined until the store has answered. */
  get revision(): bigint | undefined {
    return this.#store?.revision;
  }

  /** Content of the store, valid or not. */
  get actual(): Stored {
    return this.#store?.stored ?? nothing;
  }

  /** Stored settings that are in use. */
  get inUse(): Stored {
    return this.#held?.stored ?? nothing;
  }

  /** Revision at which the store had the settings in use; undefined if they come from the cache, or from the other layers alone. */
  get usedRevision(): bigint | undefined {
    return this.#held?.revision;
  }

  /** Issues of the store while the schema refuses it. */
  get refusal(): Refused | undefined {
    return this.#refusal;
  }

  /** Changes of the store that are not in use. */
  get waiting(): Changes {
    if (this.#refusal === undefined) return nothing;
    // A copy that all instances share lacks the authors of their old deletions.
    const isOld = ([key, one]: [string, StoredKey | undefined]): boolean =>
      isAuthorKey(key) && one?.revision !== undefined && one.revision <= (this.usedRevision ?? 0n);
    return new Map([...differenceOf(withoutTrial(this.inUse), withoutTrial(this.actual))].filter((change) => !isOld(change)));
  }

  get hasUnusedFiles(): boolean {
    return this.#unusedFiles.length > 0;
  }

  /** Starts with the content of the cache, or with none. Resolves with the issues if it is not valid. */
  async restore(stored: Stored): Promise<Refused | undefined> {
    const result = await this.validate(stored);
    if (result.issues !== undefined) return result;
    this.#held = { revision: undefined, stored };
    this.#use(result);
    this.#report();
    return undefined;
  }

  /** Decides on new content of the store. Without one, decides again, as after a change of the copy. */
  decide(store?: Layers): Promise<void> {
    return this.#deciding.pass(() => {
      this.#store = store ?? this.#store;
      return this.#decide(this.#init.validator.mounted);
    });
  }

  /**
   * Uses new content of the secret files if the schema accepts it. Otherwise the previous content stays.
   *
   * @param unreadable - issues of the files that have kept their previous content
   */
  updateSecretFiles(mounted: readonly Setting[], unreadable: readonly RefusedSetting[]): Promise<void> {
    const { validator, runtime, service } = this.#init;
    return this.#deciding.pass(async () => {
      const { issues = [] } = await this.validate(this.inUse, mounted);
      // A refused change in the store may have waited for the new content.
      const isValid = issues.length === 0 || (this.#refusal !== undefined && !(await this.validate(this.actual, mounted)).issues);
      const before = validator.mounted;
      if (isValid) validator.mounted = mounted;
      this.#unusedFiles = isValid ? unreadable : [...unreadable, ...issues];
      if (this.#unusedFiles.length > 0)
        runtime.log.warn(
          { code: 'CONCLAVE_SECRET_FILE_IGNORED', service },
          `${service} keeps the previous content of its secret files until they are corrected: ${sentenceOf(this.#unusedFiles)}`,
        );
      await this.#decide(before);
    });
  }

  /** @param mounted - content of the secret files with which the settings in use were validated */
  async #decide(mounted: readonly Setting[]): Promise<void> {
    const { validator, readCopy, onDecided } = this.#init;
    const store = this.#store;
    const results = new Map<Stored, Accepted<T> | Refused>();
    // Settings that stay keep their output, so that no subscriber sees a change.
    if (this.#untried !== undefined && mounted === validator.mounted) results.set(this.inUse, this.#untried);
    const resultOf = async (stored: Stored): Promise<Accepted<T> | Refused> =>
      results.get(stored) ?? results.getOrInsert(stored, await this.validate(stored));
    const whole = await resultOf(store?.stored ?? this.inUse);
    if (store !== undefined) {
      const situation = { store, copy: whole.issues && (await readCopy()), own: this.#held };
      this.#held = (await decide(situation, async (stored) => (await resultOf(stored)).issues === undefined)) ?? this.#held;
      this.#refusal = whole.issues && whole;
    }
    const result = results.get(this.inUse);
    const untried = result === undefined || result.issues !== undefined ? this.#untried : result;
    if (untried !== undefined) this.#use(untried, await this.trialLayer?.apply(this.actual));
    this.#report();
    onDecided();
  }

  /** Returns to the stored settings at once. */
  dropTrial(): void {
    if (this.#untried !== undefined) this.#use(this.#untried);
  }

  setSynced(isSynced: boolean): void {
    this.state.update({ isSynced });
  }

  async validate(stored: Stored, mounted?: readonly Setting[]): Promise<Accepted<T> | Refused> {
    const { runtime, service, validator, layout } = this.#init;
    const message = `the schema of ${service} has not ended for 30 s, so later changes of the settings wait: give its asynchronous checks a time limit, and restart the process`;
    validator.learnMarks(stored.values());
    const stuck = new Overdue(runtime, () => runtime.log.warn({ code: 'CONCLAVE_BODY_STUCK', service }, message));
    stuck.set(true);
    try {
      return await validator.validate(layout.settingsOf(stored), mounted);
    } finally {
      stuck.set(false);
    }
  }

  end(): void {
    this.setSynced(false);
    if (this.#rejectedCount) this.#countRejected(0);
    this.accepted?.end();
    this.state.end();
  }

  /** @param tried - settings with the values of a trial, which the process may have left since */
  #use(untried: Accepted<T>, tried?: Accepted<T>): void {
    const accepted = (this.trialLayer?.trial && tried) ?? untried;
    // Takes the snapshots that `select` compares now, before the application can modify the values.
    snapshotOf([untried.value, accepted.value]);
    this.#untried = untried;
    if (this.accepted === undefined) this.accepted = new LiveValue(accepted);
    else if (this.accepted.value !== accepted) this.accepted.set(accepted);
  }

  #report(): void {
    // Without any valid settings, the start rejects with the issues.
    if (this.accepted === undefined) return;
    const { runtime, service } = this.#init;
    const waiting = this.#waitingSettings();
    const invalid = (this.#refusal?.issues ?? []).map((issue) => toIssue('invalid-value', blamed(issue, waiting)));
    const ofFiles = this.#unusedFiles.map((issue) => toIssue('secret-file-ignored', issue));
    const unknown = [...this.accepted.value.unknown, ...this.#mistakenAuthors()].map((issue) => toIssue('unknown-setting', issue));
    this.#countRejected(new Set(invalid.map(({ key }) => key)).size);
    this.#warnOfRefusal(invalid, waiting);
    const issues = [...invalid, ...ofFiles, ...unknown];
    const before = this.state.value.issues;
    if (isDeepStrictEqual(issues, before)) return;
    const added = unknown.filter((issue) => !before.some((known) => isDeepStrictEqual(known, issue)));
    if (added.length > 0)
      runtime.log.warn(
        { code: 'CONCLAVE_UNKNOWN_SETTING', service, issues: added },
        `paths in the settings of ${service} have no effect, so correct or remove them: ${messagesOf(added)}`,
      );
    this.state.update({ issues });
  }

  /** Warns when the issues change, and when a further setting waits. */
  #warnOfRefusal(issues: readonly ConfigIssue[], waiting: readonly Setting[]): void {
    const { runtime, service, validator } = this.#init;
    const others = waiting.filter(({ key }) => !issues.some((issue) => issue.key === key));
    // The names within a secret may be secrets too.
    const shown = ({ path }: Setting): string =>
      textOf(validator.secretPaths.find((one) => one.length < path.length && areRelated(one, path)) ?? path);
    const paths = [...new Set(others.map(shown))];
    const named = paths.slice(-namedMax).join(', ') + (paths.length > namedMax ? ` and ${paths.length - namedMax} more` : '');
    const changes = paths.length === 0 ? 'later changes' : `the changes of ${named}`;
    const message = `${service} keeps its last good settings, and ${changes} wait until you correct or delete the invalid ones in the store: ${messagesOf(issues)}`;
    if (issues.length > 0 && message !== this.#warned) runtime.log.warn({ code: 'CONCLAVE_INVALID_SETTING', service, issues }, message);
    this.#warned = message;
  }

  /** Returns the settings that were written or deleted since those in use, oldest first. */
  #waitingSettings(): readonly Setting[] {
    const { layout } = this.#init;
    const { waiting, actual, inUse } = this;
    if (waiting.size === 0) return [];
    const written = layout.settingsOf(actual).filter(({ key = '' }) => waiting.has(key));
    const deleted = layout.settingsOf(inUse).flatMap((setting): Setting[] => {
      const { key = '' } = setting;
      // The author key has the revision of a deletion, unless that was made by hand.
      const revision = waiting.get(authorKeyOf(key))?.revision;
      return actual.has(key) ? [] : [{ ...setting, revision, by: authorOf(actual, { key, revision }) }];
    });
    return [...written, ...deleted].sort((one, other) => Number((one.revision ?? 0n) - (other.revision ?? 0n)));
  }

  #countRejected(count: number): void {
    if (count === this.#rejectedCount) return;
    this.#rejectedCount = count;
    this.#init.onRejected(count);
  }

  /** Returns keys such as `sort/by`, if the settings have `sort.by`. */
  #mistakenAuthors(): readonly RefusedSetting[] {
    const reason = 'a key that ends in /by holds the author of a change, and sets nothing: write .by, and delete this key';
    return this.#init.layout
      .loneAuthorsOf(this.actual)
      .filter(({ path }) => valueAt(this.accepted?.value.value, path) !== undefined)
      .map((setting) => ({ path: setting.path, reason, setting }));
  }
}

/** Attributes an issue to a change that waits. A rule about several settings may name one that has not changed. */
function blamed(issue: RefusedSetting, waiting: readonly Setting[]): RefusedSetting {
  const named = waiting.find(({ key }) => key === issue.setting?.key) ?? waiting.find(({ path }) => areRelated(path, issue.path));
  return { ...issue, setting: named ?? waiting[0] ?? issue.setting };
}

function messagesOf(issues: readonly ConfigIssue[]): string {
  return issues.map(({ message }) => message).join('; ');
}
