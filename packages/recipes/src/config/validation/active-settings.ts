import { isDeepStrictEqual } from 'node:util';
import type { Namespace } from '@conclave/sdk';
import { Gate, LiveValue, Overdue } from '@conclave/sdk/internal';
import { snapshotOf } from '../../core/snapshot.ts';
import { type Changes, differenceOf, isSameWrite, type Layout, locate, type Stored, withChanges } from '../storage/layout.ts';
import type { StorePast } from '../storage/store-past.ts';
import type { TrialRecord } from '../storage/trial-record.ts';
import type { Evidence } from '../storage/verdicts.ts';
import { type Setting, valueAt } from '../values/setting.ts';
import { blame, type Recovered, Recovery } from './recovery.ts';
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
  /** True while the settings are up to date with the store. Otherwise they are the last known ones. Stays false in a process that has started without the store and refuses its content. */
  readonly isSynced: boolean;
  /** Settings that are not in use: invalid ones in the store, and those that the schema drops or replaces. */
  readonly issues: readonly ConfigIssue[];
  /** True while the store has the report of this process, by default from 5 s after the start. Otherwise false or missing. */
  readonly isReported?: boolean;
}

/** Reason why a process cannot start with the content of the store. */
export interface Stop extends Refused {
  /** Stored settings that are to blame. Empty if other layers are. */
  readonly settings: readonly Setting[];
  /** Start of the message, if there are valid settings. */
  readonly summary?: string;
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
  readonly isAtomic: boolean;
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
  /** Whether the content in use comes from the store or the cache, unlike the empty one of a lazy start. */
  #isKnown = false;
  /** Issues of refused changes, until their keys change again or the whole store is valid. */
  #refused: readonly RefusedSetting[] = [];
  /** Changes that are in use, by the key of an ignored setting of the same transaction. */
  #mixes: ReadonlyMap<string, Changes> = new Map();
  /** Issues of secret files whose new content is not in use. */
  #unusedFiles: readonly RefusedSetting[] = [];
  #rejectedCount: number | undefined;
  /** Changes of the store and of secret files are decided one after another. */
  readonly #deciding = new Gate(1);
  /** Valid settings without the values of a trial. */
  #untried: Accepted<T> | undefined;
  /** Set once the process has taken its settings from the store, and not only from the cache or the other layers. */
  hasLoaded = false;
  /** Set once the start can no longer be refused. */
  hasStarted = false;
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
    this.#isKnown = stored.size > 0;
    this.#use(stored, result);
    this.#report([]);
    return undefined;
  }

  /** Starts with the whole content of the store, or with its valid part. Resolves with the issues if the process cannot start. */
  begin(past: StorePast, readEvidence: () => Promise<Evidence>): Promise<Stop | undefined> {
    return this.#deciding.pass(() => this.#begin(past, readEvidence));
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
      const wasRefusing = this.#actual !== this.#inUse;
      let result = await validator.validate(layout.settingsOf(this.#inUse), mounted);
      // A refused change in the store may have waited for the new content.
      if (result.issues !== undefined && wasRefusing) result = await validator.validate(layout.settingsOf(this.#actual), mounted);
      if (result.issues === undefined) validator.mounted = mounted;
      this.#unusedFiles = [...unreadable, ...(result.issues ?? [])];
      if (this.#unusedFiles.length > 0)
        runtime.log.warn(
          { code: 'CONCLAVE_SECRET_FILE_IGNORED', service },
          `${service} keeps the previous content of its secret files until they are corrected: ${sentenceOf(this.#unusedFiles)}`,
        );
      await this.#decide(new Map());
      this.hasLoaded ||= wasRefusing && this.#actual === this.#inUse;
      onDecided();
    });
  }

  async #begin(past: StorePast, readEvidence: () => Promise<Evidence>): Promise<Stop | undefined> {
    const { stored } = past.now;
    const whole = await this.validate(stored);
    const found =
      whole.issues === undefined
        ? { inUse: stored, accepted: whole, refused: [], ignored: [] }
        : await this.#recover(past, await readEvidence());
    const { issues = [] } = whole;
    const mixes = await past.usedBeside(found?.ignored ?? [], found?.inUse ?? stored);
    const forbidden = this.#init.isAtomic ? [...mixes.values()].flatMap((changes) => [...changes.keys()]) : [];
    if (found !== undefined && forbidden.length === 0) {
      this.#actual = stored;
      this.#mixes = mixes;
      this.#use(found.inUse, found.accepted, await this.#tried(found.inUse));
      this.#report(found.refused, whole.issues);
    } else if (found !== undefined && !this.hasLoaded) {
      this.#actual = stored;
      this.#report(found.refused, issues);
      const summary = `${this.#init.service} does not start with half of a change. Correct or undo the change, or pass atomic: false to use only its valid settings (${pathsOf(forbidden)}). Invalid`;
      const settings = found.refused.flatMap(({ setting }) => (setting !== undefined && mixes.has(setting.key ?? '') ? [setting] : []));
      return { issues, settings, summary };
    } else {
      // All missed changes count as one transaction.
      await this.#decide(differenceOf(this.#actual, stored));
    }
    this.#isKnown = this.accepted !== undefined;
    this.hasLoaded = this.#isKnown;
    if (this.hasLoaded) return undefined;
    const settings = issues.flatMap(({ setting }) => (setting?.revision === undefined ? [] : [setting]));
    return { issues, settings: settings.length === issues.length ? settings : [] };
  }

  async #recover(past: StorePast, evidence: Evidence): Promise<Recovered<T> | undefined> {
    const validate = (content: Stored): Promise<Accepted<T> | Refused> => this.validate(content);
    let known = this.#isKnown ? this.#inUse : undefined;
    if (known === undefined && evidence.used !== undefined && (await validate(evidence.used)).issues === undefined) known = evidence.used;
    return await new Recovery({ past, evidence, layout: this.#init.layout, known, validate }).run();
  }

  async #decide(changes: Changes): Promise<void> {
    const before = this.#actual;
    this.#actual = withChanges(before, changes);
    const whole = await this.validate(this.#actual);
    if (whole.issues === undefined) {
      this.#mixes = new Map();
      this.#use(this.#actual, whole, await this.#tried(this.#actual));
      this.#report([]);
      return;
    }
    const open = this.#refused.filter(({ setting }) => !changes.has(setting?.key ?? ''));
    const withOnlyThese = withChanges(this.#inUse, changes);
    const result = this.#inUse === before ? whole : await this.validate(withOnlyThese);
    if (result.issues === undefined) {
      this.#mixes = new Map([...this.#mixes].filter(([key]) => !changes.has(key)));
      this.#use(withOnlyThese, result, await this.#tried(withOnlyThese));
      this.#report(open, whole.issues);
    } else {
      await this.#keep();
      this.#report([...blame(this.#init.layout, result.issues, { before, after: this.#actual, changes }), ...open]);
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
    validator.learnMarks(stored.values());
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
    // Takes the snapshots that `select` compares now, before the application can modify the values.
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
    const invalidIssues = invalid.map((issue) => toIssue('invalid-value', this.#withMix(issue)));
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
    // So it does for an empty variable.
    if (this.hasStarted || !this.accepted?.value.blanks.length)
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

  /** Adds to the issue of a refused setting that the rest of its transaction is in use, if it is. */
  #withMix(issue: RefusedSetting): RefusedSetting {
    const used = [...(this.#mixes.get(issue.setting?.key ?? '') ?? [])].filter(([key, one]) => isSameWrite(one, this.#inUse.get(key)));
    const mix = `this process uses the other settings of that change (${pathsOf(used.map(([key]) => key))})`;
    return used.length === 0 ? issue : { ...issue, reason: `${issue.reason}; ${mix}, and may differ from those that ran when it was made` };
  }
}

function pathsOf(keys: readonly string[]): string {
  const paths = [...new Set(keys)].map((key) => locate(key)?.rest);
  return paths.slice(0, 50).join(', ') + (paths.length > 50 ? ` and ${paths.length - 50} more` : '');
}
