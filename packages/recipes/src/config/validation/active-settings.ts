import { isDeepStrictEqual } from 'node:util';
import { Gate, LiveValue, type Namespace } from '@conclave/sdk';
import { Overdue } from '../../core/overdue.ts';
import { snapshotOf } from '../../core/snapshot.ts';
import { authorKeyOf, authorOf, type Changes, type Layout, type Stored, type StoredKey, withChanges } from '../storage/layout.ts';
import type { TrialRecord } from '../storage/trial-record.ts';
import { areRelated, type Setting, valueAt } from '../values/setting.ts';
import {
  type Accepted,
  type ConfigIssue,
  type Refused,
  type RefusedSetting,
  type SchemaValidator,
  sentenceOf,
  toIssue,
} from './schema-validator.ts';

/** Looks up the previous value of a key. Resolves with undefined if there is none, or if it is no longer known. */
export type PreviousValue = (key: StoredKey) => Promise<StoredKey | undefined>;

/** State of a configuration. */
export interface ConfigState {
  /** True while the settings are up to date with the store. Otherwise they are the last known ones. */
  readonly isSynced: boolean;
  /** Settings that are not in use: invalid ones in the store, and those that the schema drops or replaces. */
  readonly issues: readonly ConfigIssue[];
  /** With the option `report`: true while the store has the report of this process. Otherwise missing. */
  readonly isReported?: boolean;
}

/** Lays the values of a trial over those of the store. */
export interface TrialLayer<T> {
  /** Trial in which the process takes part now. */
  readonly trial: TrialRecord | undefined;
  /** Resolves with the settings under the trial that the store has, or with undefined if the process does not use them. */
  apply(actual: Stored, inUse: Stored): Promise<Accepted<T> | undefined>;
}

export interface ActiveSettingsInit<T> {
  readonly service: string;
  readonly layout: Layout;
  readonly validator: SchemaValidator<T>;
  readonly runtime: Namespace['runtime'];
  /** Called with the number of stored settings that are refused: at the start, and when it changes. */
  onRejected(count: number): void;
}

/**
 * Decides which content of the store the application sees. The changes of one transaction are accepted together or not at all.
 * Refused changes do not block later ones, and are checked again with each of them.
 */
export class ActiveSettings<T> {
  readonly #init: ActiveSettingsInit<T>;
  #actual: Stored = new Map();
  #inUse: Stored = new Map();
  /** Issues of refused changes, until their keys change again or the whole store is valid. */
  #refused: readonly RefusedSetting[] = [];
  /** Issues of secret files whose new content is not in use. */
  #unusedFiles: readonly RefusedSetting[] = [];
  #rejectedCount: number | undefined;
  /** Changes of the store and of secret files are decided one after another. */
  readonly #deciding = new Gate(1);
  /** Valid settings without the values of a trial. */
  #untried: Accepted<T> | undefined;
  /** Set if the process reports. */
  trialLayer: TrialLayer<T> | undefined;
  /** Valid settings in use; undefined before the first ones. */
  accepted: LiveValue<Accepted<T>> | undefined;
  readonly state: LiveValue<ConfigState> = new LiveValue<ConfigState>({ isSynced: false, issues: [] });

  constructor(init: ActiveSettingsInit<T>) {
    this.#init = init;
  }

  /** Content of the store, valid or not. */
  get actual(): Stored {
    return this.#actual;
  }

  /** Content of the store that is in use. */
  get inUse(): Stored {
    return this.#inUse;
  }

  get hasUnusedFiles(): boolean {
    return this.#unusedFiles.length > 0;
  }

  /** Starts with content that was valid in an earlier run, or with none. Resolves with the issues if it is not valid. */
  async restore(stored: Stored): Promise<Refused | undefined> {
    const result = await this.validate(stored);
    if (result.issues !== undefined) return result;
    this.#actual = stored;
    this.#use(stored, result);
    this.#report([]);
    return undefined;
  }

  /**
   * Starts with the whole content of the store. Replaces each invalid setting by its previous value, or leaves it out. A new
   * process then has the same settings as the processes that ran when the invalid one was written. Resolves with the issues if
   * there are no valid settings at all.
   */
  begin(stored: Stored, previousValue: PreviousValue): Promise<Refused | undefined> {
    return this.#deciding.pass(() => this.#begin(stored, previousValue));
  }

  decide(changes: Changes): Promise<void> {
    return this.#deciding.pass(() => this.#decide(changes));
  }

  /**
   * Uses new content of the secret files if the schema accepts it. Otherwise the previous content stays.
   *
   * @param unreadable - issues of the files that have kept their previous content
   * @param onDecided - called before the next change of the store is decided
   */
  updateSecretFiles(mounted: readonly Setting[], unreadable: readonly RefusedSetting[], onDecided: () => void): Promise<void> {
    const { layout, validator, runtime, service } = this.#init;
    return this.#deciding.pass(async () => {
      let result = await validator.validate(layout.settingsOf(this.#inUse), mounted);
      // A refused change in the store may have waited for the new content.
      if (result.issues !== undefined && this.#actual !== this.#inUse)
        result = await validator.validate(layout.settingsOf(this.#actual), mounted);
      if (result.issues === undefined) validator.mounted = mounted;
      this.#unusedFiles = [...unreadable, ...(result.issues ?? [])];
      if (this.#unusedFiles.length > 0)
        runtime.log.warn(
          { code: 'CONCLAVE_SECRET_FILE_IGNORED', service },
          `${service} keeps the previous content of its secret files until they are corrected: ${sentenceOf(this.#unusedFiles)}`,
        );
      await this.#decide(new Map());
      onDecided();
    });
  }

  async #begin(stored: Stored, previousValue: PreviousValue): Promise<Refused | undefined> {
    const before = this.#inUse;
    this.#actual = stored;
    const whole = await this.validate(stored);
    let repaired = stored;
    let result = whole;
    const dropped: StoredKey[] = [];
    while (result.issues !== undefined && repaired.size > 0) {
      const changes = new Map<string, StoredKey | undefined>();
      for (const one of suspectKeys(repaired, result.issues)) {
        dropped.push(one);
        const known = before.get(one.key);
        changes.set(one.key, isOlder(known, one) ? known : await previousValue(one));
      }
      repaired = withChanges(repaired, changes);
      result = await this.validate(repaired);
    }
    const refused: RefusedSetting[] = [];
    if (result.issues === undefined) {
      // An issue without a path can have removed valid settings as well. Try all removed ones again, oldest first.
      for (const changes of byRevision(dropped)) {
        const restored = withChanges(repaired, changes);
        const again = await this.validate(restored);
        if (again.issues === undefined) {
          repaired = restored;
          result = again;
        } else if ([...changes.values()].some((one) => stored.get(one.key) === one))
          refused.push(...this.#blameChanges(again.issues, repaired, changes));
      }
      this.#use(repaired, result, await this.#tried(repaired));
    } else await this.#keep();
    this.#report(refused, whole.issues);
    return this.accepted === undefined ? (whole as Refused) : undefined;
  }

  async #decide(changes: Changes): Promise<void> {
    const before = this.#actual;
    this.#actual = withChanges(before, changes);
    const whole = await this.validate(this.#actual);
    if (whole.issues === undefined) {
      this.#use(this.#actual, whole, await this.#tried(this.#actual));
      this.#report([]);
      return;
    }
    const open = this.#refused.filter(({ setting }) => !changes.has(setting?.key ?? ''));
    const withOnlyThese = withChanges(this.#inUse, changes);
    const result = this.#inUse === before ? whole : await this.validate(withOnlyThese);
    if (result.issues === undefined) {
      this.#use(withOnlyThese, result, await this.#tried(withOnlyThese));
      this.#report(open, whole.issues);
    } else {
      await this.#keep();
      this.#report([...this.#blameChanges(result.issues, before, changes), ...open]);
    }
  }

  /** Returns to the settings of the store at once. */
  dropTrial(): void {
    if (this.#untried !== undefined && this.accepted?.value !== this.#untried) this.accepted?.set(this.#untried);
  }

  #tried(stored: Stored): Promise<Accepted<T> | undefined> | undefined {
    return this.trialLayer?.apply(this.#actual, stored);
  }

  /** Keeps the content in use after a refused change, which may still end a trial. */
  async #keep(): Promise<void> {
    if (this.#untried === undefined) return;
    const tried = await this.#tried(this.#inUse);
    if (tried === undefined) this.dropTrial();
    else this.#use(this.#inUse, this.#untried, tried);
  }

  setSynced(isSynced: boolean): void {
    this.state.update({ isSynced });
  }

  async validate(stored: Stored): Promise<Accepted<T> | Refused> {
    const { runtime, service, validator, layout } = this.#init;
    const message = `the schema of ${service} has not ended for 30 s, so later changes of the settings wait: give its asynchronous checks a time limit, and restart the process`;
    const stuck = new Overdue(runtime, () => runtime.log.warn({ code: 'CONCLAVE_BODY_STUCK', service }, message));
    stuck.set(true);
    try {
      return await validator.validate(layout.settingsOf(stored));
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

  /** @param tried - same settings with the values of a trial, which the process may have left since */
  #use(stored: Stored, untried: Accepted<T>, tried?: Accepted<T>): void {
    const accepted = (this.trialLayer?.trial && tried) ?? untried;
    // `select` compares the content from before the application got it.
    snapshotOf([untried.value, accepted.value]);
    this.#inUse = stored;
    this.#untried = untried;
    if (this.accepted === undefined) this.accepted = new LiveValue(accepted);
    else this.accepted.set(accepted);
  }

  /** @param otherwise - issues of the whole content, reported if no refused change is known to cause them */
  #report(refused: readonly RefusedSetting[], otherwise: readonly RefusedSetting[] = []): void {
    this.#refused = refused;
    const invalid = refused.length > 0 ? refused : otherwise;
    const unknown = [...(this.accepted?.value.unknown ?? []), ...this.#mistakenAuthors()];
    const invalidIssues = invalid.map((issue) => toIssue('invalid-value', issue));
    const fileIssues = this.#unusedFiles.map((issue) => toIssue('secret-file-ignored', issue));
    const unknownIssues = unknown.map((issue) => toIssue('unknown-setting', issue));
    const reported = [...invalidIssues, ...fileIssues, ...unknownIssues];
    this.#countRejected(new Set(invalid.map(({ setting }) => setting?.key)).size);
    const before = this.state.value.issues;
    if (isDeepStrictEqual(reported, before)) return;
    const { runtime, service } = this.#init;
    const warn = (code: string, issues: readonly ConfigIssue[], advice: string): void => {
      const added = issues.filter((issue) => !before.some((known) => isDeepStrictEqual(known, issue)));
      if (added.length > 0)
        runtime.log.warn({ code, service, issues: added }, `${advice}: ${added.map(({ message }) => message).join('; ')}`);
    };
    // Without any valid settings, the start rejects with the issues.
    if (this.accepted !== undefined)
      warn('CONCLAVE_INVALID_SETTING', invalidIssues, `${service} does not use invalid settings in the store, so correct or delete them`);
    warn('CONCLAVE_UNKNOWN_SETTING', unknownIssues, `paths in the settings of ${service} have no effect, so correct or remove them`);
    this.state.update({ issues: reported });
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
      .loneAuthorsOf(this.#actual)
      .filter(({ path }) => valueAt(this.accepted?.value.value, path) !== undefined)
      .map((setting) => ({ path: setting.path, reason, setting }));
  }

  /** Attributes the issues to the changed settings. The schema may have named another setting that conflicts with them. */
  #blameChanges(issues: readonly RefusedSetting[], before: Stored, changes: Changes): readonly RefusedSetting[] {
    const { layout } = this.#init;
    const written = layout.settingsOf(this.#actual).filter(({ key = '' }) => changes.get(key) !== undefined);
    const removed = layout.settingsOf(before).flatMap((setting): Setting[] => {
      const { key = '' } = setting;
      if (!changes.has(key) || changes.get(key) !== undefined) return [];
      const revision = changes.get(authorKeyOf(key))?.revision;
      return [{ ...setting, revision, by: authorOf(this.#actual, { key, revision }) }];
    });
    const all = [...written, ...removed];
    return issues.map((issue) => ({ ...issue, setting: all.find(({ path }) => areRelated(path, issue.path)) ?? all[0] ?? issue.setting }));
  }
}

function isOlder(known: StoredKey | undefined, { revision = 0n }: StoredKey): known is StoredKey {
  return known?.revision !== undefined && known.revision < revision;
}

/** Returns the keys that the issues name. If they name none, returns the keys of the latest write. */
function suspectKeys(stored: Stored, issues: readonly RefusedSetting[]): readonly StoredKey[] {
  const named = new Set(issues.flatMap(({ setting }) => stored.get(setting?.key ?? '') ?? []));
  if (named.size > 0) return [...named];
  const all = [...stored.values()];
  const last = all.reduce((newest, { revision = 0n }) => (revision > newest ? revision : newest), 0n);
  return all.filter(({ revision = 0n }) => revision === last);
}

/** Groups keys by the transaction that wrote them, oldest first. */
function byRevision(keys: readonly StoredKey[]): readonly ReadonlyMap<string, StoredKey>[] {
  const groups = new Map<bigint, Map<string, StoredKey>>();
  for (const one of keys) {
    const { revision = 0n } = one;
    groups.set(revision, (groups.get(revision) ?? new Map()).set(one.key, one));
  }
  return [...groups].sort(([one], [other]) => (one < other ? -1 : 1)).map(([, group]) => group);
}
