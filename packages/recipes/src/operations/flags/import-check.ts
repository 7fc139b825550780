/** Checks a file of flags against the declarations that applications have reported, for the option `wait`. */
import { ConclaveError, isConclaveError, type Namespace, prefix, type RequestOptions } from '@conclave/sdk';
import { nearest, pause } from '@conclave/sdk/internal';
import { namePart } from '../../core/arguments.ts';
import { invalidArgument } from '../../core/errors.ts';
import { aBoolean, type Rules, rule } from '../../core/options.ts';
import { typeOfFlag } from '../../flags/definition/declaration.ts';
import { entriesIn, type FileEntry } from '../../flags/editing/file-entries.ts';
import type { FlagImport, FlagImportOptions } from '../../flags/editing/flag-editor.ts';
import { type ParsedFlagFile, slipReason, slipsIn } from '../../flags/editing/flag-file.ts';
import { booleanMeantBy } from '../../flags/editing/short-form.ts';
import { FlagLayout } from '../../flags/layout.ts';
import { reportsIn, type Use } from '../../flags/report.ts';

/** Options of an import by an operator or a pipeline. */
export interface FlagFileOptions extends FlagImportOptions {
  /**
   * Checks every flag of the file against the declarations that applications have reported, and waits up to 5 s for late reports before it
   * rejects with `invalid-value`. If nobody declares anything, warns and prunes nothing. Default: false.
   */
  readonly wait?: boolean | undefined;
  /** With `wait`, accepts names that no application declares, for code that is deployed next. Default: false. */
  readonly allowNew?: boolean | undefined;
  /** Goes ahead although the check of `wait` fails, or a flag to prune seems to have lost its indentation. Default: false. */
  readonly force?: boolean | undefined;
  /** Name of the file in the messages of the check. Default: `the file`. */
  readonly fileName?: string | undefined;
}

/** Result of an import, with the findings of its check. */
export interface CheckedFlagImport extends FlagImport {
  /** Sentences to show to the person who imports. Missing if there are none. */
  readonly warnings?: readonly string[];
  /** Set if `prune` had no effect, because nobody declares the flags of the project. */
  readonly isPruneSkipped?: true;
}

export const checkRules: Rules<Omit<FlagFileOptions, keyof FlagImportOptions>> = {
  wait: aBoolean,
  allowNew: aBoolean,
  force: aBoolean,
  fileName: rule('a text', (value) => typeof value === 'string'),
};

/** Declarations by the name of the flag. */
type Declared = ReadonlyMap<string, readonly Use[]>;

interface Finding {
  readonly name: string;
  /** A function, because a hint is costly, and a message has only the first findings. */
  reason(): string;
  /** Applications whose reports have caused it. */
  readonly uses: readonly Use[];
}

/** Time for which a process that has just started may take to report. */
const lateReportMs = 5_000;
const pollMs = 250;
/** Number of flags or applications that a message names. */
const namedMax = 10;
/** Number of new names that are compared with the declared ones. Each comparison passes all of those. */
const hintsMax = 50;
const lastReportWins =
  '. If the file is right, the cause may be that only the last report of an application counts: after a failed deploy, restart one process; if programs such as web and worker share a name, give each its own identity.application';

export class ImportCheck {
  readonly #client: Namespace;
  readonly #project: string;
  readonly #file: ParsedFlagFile;
  readonly #options: FlagFileOptions & RequestOptions;
  readonly #flags: ReadonlyMap<string, unknown>;
  #entries: Promise<ReadonlyMap<string, FileEntry>> | undefined;

  constructor(client: Namespace, { project, file }: { project: string; file: ParsedFlagFile }, options: FlagFileOptions & RequestOptions) {
    const { wait, preview, prune, allowNew } = options;
    if (wait && prune && allowNew && !preview)
      throw invalidArgument(
        'an import that waits prunes only if every name is declared: import with the option allowNew, deploy, and then prune without it',
        { options: ['allowNew'] },
      );
    this.#client = client;
    this.#project = project;
    this.#file = file;
    this.#options = options;
    this.#flags = file.contentOver(() => ({ old: Object() })).flag;
  }

  /** @throws ConclaveError `invalid-value`, and `permission-denied` for the reports */
  async run(): Promise<{ readonly warnings: readonly string[]; readonly mayPrune: boolean }> {
    const { wait, prune, allowNew, force } = this.#options;
    const warnings: string[] = [];
    const stored = await this.#storedFlags();
    const slips = slipsIn(this.#file, stored);
    const isRefused = (name: string): boolean => prune === true && !this.#flags.has(name);
    const warnOfIgnored = async (names: readonly string[]): Promise<void> =>
      void warnings.push(...(await this.#sentences(names.filter((name) => this.#file.strays.ignored.includes(name)).map(misplaced))));
    if (wait !== true) {
      if (slips.some(isRefused) && force !== true) throw await this.#refusal(slips.filter(isRefused).map(misplaced), false);
      await warnOfIgnored(slips);
      return { warnings, mayPrune: true };
    }
    const exempt = exemptIn(this.#file);
    const declared = await this.#awaitReports(exempt);
    const isUnattended = this.#isUnattended(declared, exempt);
    const mismatches = isUnattended ? [] : this.#faults(declared, exempt);
    const disturbed = this.#disturbed(slips, { stored, declared, exempt });
    await warnOfIgnored(slips.filter((name) => !disturbed.includes(name)));
    const faults = [...disturbed.map(misplaced), ...mismatches];
    if (faults.length > 0 && force !== true) throw await this.#refusal(faults, mismatches.length > 0);
    warnings.push(...(await this.#sentences(faults)).map((sentence) => `the check has failed: ${sentence}`));
    if (!isUnattended) return { warnings: [...warnings, ...(await this.#sentences(this.#doubts(declared, exempt)))], mayPrune: true };
    // A review shows the deletions that will follow the deploy.
    const mayPrune = allowNew === true;
    const effect = prune && !mayPrune ? ', and nothing is pruned until one does' : '';
    const cause = `no application declares the flags of ${this.#project}, so the file was not checked${effect}`;
    return { warnings: [...warnings, `${cause}: start the service with the options defaults and report`], mayPrune };
  }

  /** Returns the texts of the stored flags by name. Reads them only if the file has a name that could be one of them. */
  async #storedFlags(): Promise<ReadonlyMap<string, string>> {
    const { ignored, nested } = this.#file.strays;
    if (ignored.length === 0 && nested.length === 0) return new Map();
    const { deadlineMs, signal } = this.#options;
    const start = `${new FlagLayout(this.#project).home}flag/`;
    const stored = new Map<string, string>();
    for await (const { key, value } of this.#client.scan(prefix(start), { deadlineMs, signal })) stored.set(key.slice(start.length), value);
    return stored;
  }

  /**
   * Returns the misplaced flags that stop an import with `wait`. One that prunes nothing may have a part of the flags, and namesakes of the
   * others. But it must stop if the file is meant to have the flag: once the slip is stored, a later prune takes it for a namesake.
   */
  #disturbed(
    slips: readonly string[],
    { stored, declared, exempt }: { stored: ReadonlyMap<string, string>; declared: Declared; exempt: ReadonlySet<string> },
  ): string[] {
    const { prune, allowNew } = this.#options;
    const others = [...stored.keys()].filter((name) => !slips.includes(name));
    const isWhole = allowNew === true || (others.length > 0 && others.every((name) => this.#flags.has(name)));
    const isMeant = (name: string): boolean => this.#flags.has(name) || exempt.has(name) || (isWhole && declared.has(name));
    const unstored = this.#file.strays.ignored.filter((name) => declared.has(name) && !stored.has(name));
    // No file that passes can have a flag that is neither declared nor exempt. Such a flag is left over from a slip out of another one.
    const isLeftOver = (name: string): boolean =>
      declared.size > 0 && !declared.has(name) && !exempt.has(name) && !this.#file.strays.ignored.includes(name);
    return [...slips.filter((name) => (prune === true && !isLeftOver(name)) || isMeant(name)), ...unstored];
  }

  /** Reads the reports, again and again while they would stop the import or its pruning. */
  async #awaitReports(exempt: ReadonlySet<string>): Promise<Declared> {
    const { prune, allowNew, force, deadlineMs, signal } = this.#options;
    const { runtime } = this.#client;
    const { reports } = new FlagLayout(this.#project);
    for (const due = runtime.monotonic() + lateReportMs; ; await pause(this.#client, pollMs, signal)) {
      const { kvs } = await this.#client.list(prefix(reports), { deadlineMs, signal }).catch((cause: unknown) => {
        if (!isConclaveError(cause, 'permission-denied')) throw cause;
        const message = `the import cannot check the flags: grant the user read permission for ${reports}`;
        throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied', cause });
      });
      const [declared = new Map()] = reportsIn(kvs, []).values();
      const isStopped = this.#isUnattended(declared, exempt) ? prune && !allowNew : !force && this.#faults(declared, exempt).length > 0;
      if (!isStopped || runtime.monotonic() >= due) return declared;
    }
  }

  /** A file that lists all its flags as undeclared needs no report, as for a project that only browsers read. */
  #isUnattended(declared: Declared, exempt: ReadonlySet<string>): boolean {
    return declared.size === 0 && (exempt.size === 0 || [...this.#flags.keys()].some((name) => !exempt.has(name)));
  }

  #faults(declared: Declared, exempt: ReadonlySet<string>): Finding[] {
    // Reports that have none of the file's flags may be those of retired applications.
    const strangers = [...this.#flags.keys()].some((name) => declared.has(name)) ? [] : [...declared.values()].flat();
    return [...this.#flags].flatMap(([name, flag]): Finding | [] => {
      const uses = declared.get(name);
      const type = typeOfFlag(flag);
      if (uses === undefined) {
        if (this.#options.allowNew === true || exempt.has(name)) return [];
        const reason = (): string =>
          `no application declares it${hintFor(name, declared)}: correct the name, or add it to the list "undeclared" of the file`;
        return { name, reason, uses: strangers };
      }
      if (type === undefined || uses.some((use) => use.type === type)) return [];
      return { name, reason: () => `its type is ${type}, but ${declarers(uses)}: ${remedyFor(flag, uses)}`, uses };
    });
  }

  /** Returns the flags on whose type the applications disagree, and new names that resemble a declared one which the file lacks. */
  #doubts(declared: Declared, exempt: ReadonlySet<string>): Finding[] {
    const absent = new Map([...declared].filter(([name]) => !this.#flags.has(name)));
    let hints = 0;
    return [...this.#flags].flatMap(([name, flag]): Finding | [] => {
      const uses = declared.get(name) ?? [];
      const others = uses.filter(({ type }) => type !== typeOfFlag(flag));
      if (others.length > 0 && others.length < uses.length)
        return { name, reason: () => `${declarers(others)}, and gets its default: give the new type a new name`, uses };
      const hint =
        uses.length === 0 && this.#options.allowNew === true && !exempt.has(name) && hints++ < hintsMax ? hintFor(name, absent) : '';
      return hint === '' ? [] : { name, reason: () => `no application declares it yet${hint}`, uses };
    });
  }

  /** @param hasMismatch - whether a report may be the cause, and not the file */
  async #refusal(faults: readonly Finding[], hasMismatch: boolean): Promise<ConclaveError> {
    const { reports } = new FlagLayout(this.#project);
    const named = faults.slice(0, namedMax);
    const applications = [...new Set(named.flatMap(({ uses }) => uses.map(({ application }) => application)))].sort().slice(0, namedMax);
    const deletions = applications.map(
      (application) => `if ${application} is retired, run "conclave del ${reports}${namePart(application)}"`,
    );
    const outlasting = deletions.length === 0 ? '' : `. A report outlasts its application, so only ${deletions.join('; ')}`;
    const sentences = await this.#sentences(faults);
    return new ConclaveError({
      code: 'invalid-value',
      message: `nothing was written: ${sentences.join('; ')}${hasMismatch ? lastReportWins : ''}${outlasting}`,
      outcome: 'not-applied',
      details: { key: new FlagLayout(this.#project).home, issues: sentences.map((message) => ({ message })) },
    });
  }

  async #sentences(findings: readonly Finding[]): Promise<string[]> {
    if (findings.length === 0) return [];
    const entries = await this.#readEntries();
    const fileName = this.#options.fileName ?? 'the file';
    const sentences = findings.slice(0, namedMax).map(({ name, reason }) => {
      const line = entries.get(name)?.line;
      return `${line === undefined ? fileName : `${fileName}, line ${line}`}: ${name}: ${reason()}`;
    });
    return findings.length > namedMax ? [...sentences, `${fileName} has ${findings.length - namedMax} more such flags`] : sentences;
  }

  #readEntries(): Promise<ReadonlyMap<string, FileEntry>> {
    this.#entries ??= entriesIn(this.#file.text ?? '');
    return this.#entries;
  }
}

function misplaced(name: string): Finding {
  return { name, reason: () => slipReason, uses: [] };
}

/** Returns the names that the file exempts from being declared. */
function exemptIn({ undeclared }: ParsedFlagFile): ReadonlySet<string> {
  const names = undeclared ?? [];
  if (!Array.isArray(names) || !names.every((name) => typeof name === 'string' || typeof name === 'number'))
    throw invalidArgument('"undeclared" in a file of flags must be a list of names, such as [banner]');
  return new Set(names.map(String));
}

function hintFor(name: string, declared: Declared): string {
  const meant = nearest(name, [...declared.keys()]);
  return meant === undefined ? '' : ` (did you mean ${JSON.stringify(meant)}?)`;
}

function declarers(uses: readonly Use[]): string {
  return [...new Set(uses.map(({ application, type }) => `${application} declares it as ${type}`))].slice(0, namedMax).join(', ');
}

function remedyFor(flag: unknown, uses: readonly Use[]): string {
  const meant = booleanMeantBy(flag);
  const remedies: Readonly<Record<string, string>> = {
    boolean: meant === undefined ? 'write true or false, without quotes' : `write ${meant}`,
    number: 'write a number, without quotes',
    string: 'put the value in quotes',
  };
  return `${remedies[uses[0]?.type ?? ''] ?? 'correct the value'}, or give the new type a new name`;
}
