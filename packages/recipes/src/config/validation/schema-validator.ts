import { ConclaveError, type StandardSchemaV1 } from '@conclave/sdk';
import { invalidArgument } from '../../core/errors.ts';
import { withDigits } from '../../core/json-text.ts';
import { textOf } from '../storage/layout.ts';
import { declarationsIn, secretPartsOf } from '../storage/secrets.ts';
import { textsOf, withoutQuotes } from '../values/quotes.ts';
import {
  areRelated,
  type ConfigLayer,
  hasPath,
  isShared,
  leavesOf,
  merged,
  type Setting,
  valueAt,
  winningSetting,
} from '../values/setting.ts';
import { type SchemaIssue, TypeResolver, type Validate } from './type-resolver.ts';
import { keepsAll, type UnknownPath, UnknownPaths } from './unknown-paths.ts';

/** Problem with a setting. */
export interface ConfigIssue {
  /**
   * - `invalid-value`: the schema refuses a value in the store
   * - `unknown-setting`: a path or a value has no effect, for example because the schema does not have it
   * - `secret-file-ignored`: the new content of a secret file is unreadable or invalid
   *
   * Later releases may add codes.
   */
  readonly code: 'invalid-value' | 'unknown-setting' | 'secret-file-ignored';
  /** Path, origin and reason in one text. */
  readonly message: string;
  /** Path such as `http.timeoutMs`; empty if the issue concerns all settings together. */
  readonly path: string;
  readonly reason: string;
  /** Layer of the value, with its key, revision and author as in {@link ConfigOrigin}; undefined if no layer sets it. */
  readonly layer: ConfigLayer | undefined;
  readonly key: string | undefined;
  readonly revision: bigint | undefined;
  readonly by: string | undefined;
}

/** Valid settings, with the output of the schema. */
export interface Accepted<T> {
  readonly value: T;
  /** Settings of all layers. The environment variables come last. */
  readonly settings: readonly Setting[];
  /** Settings and options without an effect, such as those whose paths the schema does not have. */
  readonly unknown: readonly RefusedSetting[];
  readonly issues?: undefined;
}

export interface Refused {
  readonly issues: readonly RefusedSetting[];
}

/** Issue with the setting that the value comes from. */
export interface RefusedSetting {
  readonly path: readonly string[];
  readonly reason: string;
  readonly setting: Setting | undefined;
}

export interface SchemaValidatorInit<T> {
  readonly schema: StandardSchemaV1<unknown, T>;
  /** Layers below the store. */
  readonly below: readonly Setting[];
  /** Content of the files of the option `secretFiles` at the start. */
  readonly mounted: readonly Setting[];
  /** Environment variables. Those that are not set have the value undefined. */
  readonly variables: readonly Setting[];
  readonly secret: readonly (readonly string[])[];
}

const replaced = 'the schema replaces the value by its fallback, as `catch` does for an invalid value';

/** Validates all layers together, never a single one. */
export class SchemaValidator<T> {
  readonly #init: SchemaValidatorInit<T>;
  readonly #unknownPaths: UnknownPaths;
  /** Secret paths that the options name. */
  readonly #declared: (readonly string[])[];
  /** Secret paths that the store has named, by their text. A mark lasts, even if the change that has brought it is refused. */
  readonly #marked = new Map<string, readonly string[]>();
  /** Paths in the options `secret` and `env` that the schema does not have. */
  readonly #unknownOptions: RefusedSetting[] = [];
  /** Paths of variables and secret files that look like a typing error for one that neither option names, by their text. */
  readonly #suspects = new Set<string>();
  /** Content of the secret files that is in use. */
  mounted: readonly Setting[];

  private constructor(init: SchemaValidatorInit<T>) {
    this.#init = init;
    this.mounted = init.mounted;
    this.#declared = [...init.secret, ...init.mounted.map(({ path }) => path)];
    this.#unknownPaths = new UnknownPaths(init.schema, this.#validate);
  }

  static async of<T>(init: SchemaValidatorInit<T>): Promise<SchemaValidator<T>> {
    const validator = new SchemaValidator(init);
    await validator.#checkOptions();
    return validator;
  }

  get declaredPaths(): readonly (readonly string[])[] {
    return this.#declared;
  }

  /** Paths that the options `secret`, `secretFiles` and `env` spell out. */
  get namedPaths(): readonly (readonly string[])[] {
    return [...this.#declared, ...this.#init.variables.map(({ path }) => path)];
  }

  /** Settings of the layers outside of the store. */
  get localSettings(): readonly Setting[] {
    return [...this.#init.below, ...this.mounted, ...this.#init.variables];
  }

  /** Secret paths, whether the options or an operator has named them. */
  get secretPaths(): readonly (readonly string[])[] {
    return [...this.#declared, ...this.#marked.values()];
  }

  /** Takes note of the paths that some keys mark as secret. Returns whether one of them is new. */
  learnMarks(keys: Iterable<{ readonly key: string; readonly value: string }>): boolean {
    const before = this.#marked.size;
    for (const { key, value } of keys) for (const { path } of declarationsIn(key, value)) this.#marked.set(textOf(path), path);
    return this.#marked.size > before;
  }

  isSecret(path: readonly string[]): boolean {
    return this.secretPaths.some((secret) => areRelated(secret, path));
  }

  /** Validates the settings from the store together with the other layers. */
  async validate(stored: readonly Setting[], mounted: readonly Setting[] = this.mounted): Promise<Accepted<T> | Refused> {
    const { below, variables } = this.#init;
    const faults = stored.flatMap((setting) => (setting.fault === undefined ? [] : { path: setting.path, reason: setting.fault, setting }));
    const lacked = await this.#unknownPaths.among(
      faults.map(({ path }) => path),
      this.localSettings,
    );
    const unreadable = faults.filter(({ setting }, at) => !setting.isMisnamed && !(isShared(setting) && lacked[at]?.isCertain));
    if (unreadable.length > 0) return { issues: unreadable };
    try {
      const reading = await new TypeResolver([...below, ...stored, ...mounted, ...variables], this.#validate).find();
      const { settings } = reading;
      if (reading.issues !== undefined) {
        const secrets = textsOf(secretPartsOf(settings, this.secretPaths).map(({ value }) => value));
        return { issues: reading.issues.map((issue) => this.#withoutFragments(this.#explain(issue, settings, secrets), false)) };
      }
      if (reading.blanks.length > 0) return { issues: reading.blanks.map((one) => blankIssue(one, settings)) };
      const dropped = await this.#unknownIn(settings, reading.value);
      const misspelt = dropped.filter((issue) => issue.isMisspelt);
      if (misspelt.length > 0) return { issues: misspelt.map((issue) => this.#withoutFragments(issue, true)) };
      const unknown = [
        ...this.#unknownOptions,
        ...faults.filter(({ setting }) => setting.isMisnamed),
        ...dropped.map((issue) => this.#withoutFragments(issue, true)),
        ...reading.replaced.map((path) =>
          this.#withoutFragments({ path, reason: replaced, setting: winningSetting(settings, path) }, false),
        ),
      ];
      return { value: reading.value, settings, unknown };
    } catch (error) {
      if ((error as Error).name !== 'RangeError') throw error;
      return { issues: [{ path: [], reason: 'a value is nested too deeply', setting: undefined }] };
    }
  }

  readonly #validate: Validate<T> = async (value) => {
    try {
      return await this.#init.schema['~standard'].validate(value);
    } catch (error) {
      const message = `the schema threw an error: ${(error as Error | undefined)?.message ?? 'without a message'}`;
      return { issues: [{ message }], hasThrown: true };
    }
  };

  /** Checks the paths that the options name. @throws ConclaveError `invalid-argument` if a variable or a secret file has no effect */
  async #checkOptions(): Promise<void> {
    const { variables, mounted, secret } = this.#init;
    const named = [
      ...secret.map((path) => ({ path, setting: undefined })),
      ...[...mounted, ...variables].map((setting) => ({ path: setting.path, setting })),
    ];
    const found = await this.#unknownPaths.among(
      named.map(({ path }) => path),
      this.localSettings,
    );
    const refused: RefusedSetting[] = [];
    for (const [at, { path, setting }] of named.entries()) {
      const unknown = found[at];
      if (unknown === undefined || (!unknown.isCertain && unknown.meant === undefined)) continue;
      const reason = `${setting === undefined ? 'the option secret names it, but ' : ''}${reasonOf(unknown)}`;
      if (setting !== undefined && unknown.isDescribed) refused.push({ path, reason, setting });
      // Each validation finds the unknown paths that have a value.
      else if (setting?.value === undefined) this.#unknownOptions.push({ path, reason, setting });
      if (unknown.meant === undefined) continue;
      const meant = path.with(unknown.path.length - 1, unknown.meant);
      if (setting === undefined) this.#declared.push(meant);
      // Without a JSON Schema, the name may belong to an alternative that a stored value selects, so each validation decides.
      else if (isTypingError(unknown) && !named.some((one) => one.setting && areRelated(one.path, meant))) this.#suspects.add(textOf(path));
    }
    if (refused.length > 0) throw invalidArgument(`correct the paths in the options env and secretFiles: ${sentenceOf(refused)}`);
  }

  async #unknownIn(settings: readonly Setting[], output: T): Promise<readonly (RefusedSetting & { readonly isMisspelt?: boolean })[]> {
    const own = settings.filter((setting) => !isShared(setting));
    if (own.every(({ path, value }) => keepsAll(value, valueAt(output, path)))) return [];
    return (await this.#unknownPaths.in(merged(settings))).flatMap((unknown) =>
      own
        .filter((setting) => hasPath(setting, unknown.path))
        .map((setting) => {
          const above = unknown.path.slice(0, -1);
          const isInSecret = this.secretPaths.some((secret) => secret.length <= above.length && areRelated(secret, above));
          if (isInSecret && setting.path.length <= above.length && unknown.meant === undefined)
            return {
              path: above,
              reason: 'the secret value has a name that the schema does not have: in YAML, put a text that contains a comma in quotes',
              setting,
            };
          const path = setting.path.length > unknown.path.length ? setting.path : unknown.path;
          if ((setting.layer === 'env' || setting.layer === 'secret-file') && this.#suspects.has(textOf(setting.path)))
            return {
              path,
              reason: `${reasonOf(unknown)} If a union has both names, list both in the option env`,
              setting,
              isMisspelt: true,
            };
          return { path, reason: reasonOf(unknown), setting, isMisspelt: setting.layer === 'file' && isMisspelt(unknown, settings) };
        }),
    );
  }

  /** Replaces an issue that would quote a piece of a secret: YAML reads `{password: a,b}` as a password `a` and a name `b`. */
  #withoutFragments(issue: RefusedSetting, isUnknown: boolean): RefusedSetting {
    const { path, reason } = issue;
    const setting = this.#init.below.find(({ layer }) => layer === 'file');
    for (const fragment of setting?.fragments ?? []) {
      const { name, hasValue } = fragment;
      const at = path.lastIndexOf(name);
      const isInPath = at >= 0 && (!hasValue || (isUnknown && at === path.length - 1));
      if (isInPath && valueAt(setting?.value, path.slice(0, at + 1)) !== undefined)
        return { path: path.slice(0, at), reason: fragment.reason, setting };
      // A strict schema lists the names that it refuses. Short names also occur within the words of a message.
      const isQuoted = [JSON.stringify(name), `"${name}"`, `'${name}'`, ...(name.length >= 4 ? [name] : [])].some((form) =>
        reason.includes(form),
      );
      if (isQuoted && valueAt(setting?.value, [...path, name]) !== undefined) return { path, reason: fragment.reason, setting };
    }
    return issue;
  }

  #explain({ path, message, hint, setting }: SchemaIssue, settings: readonly Setting[], secrets: readonly string[]): RefusedSetting {
    const said =
      message !== '' && this.#reveals(message, path, settings)
        ? 'the value is invalid (the reason is omitted because it may reveal a secret)'
        : withoutQuotes(withoutTextsOfFile(message, path, settings), secrets);
    const reason = [said, hint].filter(Boolean).join('; ');
    return { path, reason, setting: setting ?? (path.length === 0 ? undefined : winningSetting(settings, path)) };
  }

  /** Returns whether a message may reveal a secret. Many schemas quote the value that they refuse. */
  #reveals(message: string, path: readonly string[], settings: readonly Setting[]): boolean {
    const secret = this.secretPaths;
    if (secret.some((one) => path.length > 0 && areRelated(one, path))) return true;
    const values = secret.flatMap((one) => settings.flatMap((setting) => leavesOf(secretIn(setting, one))));
    const quotable = values.filter((value) => typeof value === 'number' || (typeof value === 'string' && value !== '')).map(String);
    // Plain, or escaped as in JSON.
    return quotable.some((text) => message.includes(text) || message.includes(JSON.stringify(text).slice(1, -1)));
  }
}

/** Describes an empty variable that may have been meant. Blames the value below it if that is stored. */
function blankIssue({ path, setting: variable }: Pick<RefusedSetting, 'path' | 'setting'>, settings: readonly Setting[]): RefusedSetting {
  const lower = winningSetting(settings, path);
  const isStored = lower?.revision !== undefined;
  const reason = `the variable ${isStored ? `${variable?.key} ` : ''}is empty, and a lower layer or a default of the schema has another value: remove the variable or forbid empty text in the schema to use that value, or remove that value to use the empty text`;
  return { path, reason, setting: isStored ? lower : variable };
}

/** Converts an issue to its public form. */
export function toIssue(code: NonNullable<ConfigIssue['code']>, issue: RefusedSetting): ConfigIssue {
  const { path, reason, setting } = issue;
  const { layer, key, revision, by } = setting ?? {};
  return withDigits({ code, message: sentenceOf([issue]), path: textOf(path), reason, layer, key, revision, by });
}

export function sentenceOf(issues: readonly RefusedSetting[]): string {
  const sentences = issues.map(({ path, reason, setting }) => {
    const from = setting === undefined ? '' : ` (${setting.key ?? setting.layer})`;
    return `${path.length === 0 ? 'all settings' : textOf(path)}${from}: ${reason}`;
  });
  return sentences.join('; ');
}

/** Creates the error for invalid settings. */
export function refusal(summary: string, { issues }: Refused): ConclaveError<'invalid-value'> {
  const { key = '', revision } = issues.find(({ setting }) => setting?.key !== undefined)?.setting ?? {};
  const details = { key, revision, issues: issues.map(({ path, reason }) => ({ path, message: reason })) };
  return new ConclaveError({ code: 'invalid-value', message: `${summary}: ${sentenceOf(issues)}`, outcome: 'not-applied', details });
}

function secretIn({ path, value }: Setting, secret: readonly string[]): unknown {
  if (!areRelated(path, secret)) return undefined;
  return path.length >= secret.length ? value : valueAt(value, secret.slice(path.length));
}

/** Returns whether a name differs only in case, `_` or `-` from one that no layer sets. */
function isMisspelt({ path, meant, isRead }: UnknownPath, settings: readonly Setting[]): boolean {
  const lettersOf = (name = ''): string => name.toLowerCase().replaceAll(/[-_]/g, '');
  if (isRead || meant === undefined || lettersOf(meant) !== lettersOf(path.at(-1))) return false;
  return !settings.some((setting) => hasPath(setting, path.with(-1, meant)));
}

/** Leaves out longer forms and synonyms, such as `hosts` or `endpoints` for `host`, which the alternatives of a union often have. */
function isTypingError({ path, meant = '', isRead }: UnknownPath): boolean {
  const name = path.at(-1) ?? '';
  return !isRead && name[0]?.toLowerCase() === meant[0]?.toLowerCase() && !name.startsWith(meant) && !meant.startsWith(name);
}

function reasonOf({ path, meant }: UnknownPath): string {
  const name = path.at(-1) ?? '';
  if (name.includes('.')) return `the schema has no name ${JSON.stringify(name)}: a dot in a name does not nest, so nest the names instead`;
  return `the schema has no name ${JSON.stringify(name)}${meant === undefined ? '' : `: did you mean ${JSON.stringify(meant)}?`}`;
}

/** Removes the texts that a schema quotes from the file, which may be secrets that the option `secret` does not list. */
function withoutTextsOfFile(message: string, path: readonly string[], settings: readonly Setting[]): string {
  const texts = leavesOf(valueAt(settings.find(({ layer }) => layer === 'file')?.value, path)).filter((leaf) => typeof leaf === 'string');
  // Short texts also occur within the words of a message.
  const forms = texts.flatMap((text) => [JSON.stringify(text), `"${text}"`, `'${text}'`, ...(text.length >= 8 ? [text] : [])]);
  return forms.reduce((rest, form) => rest.replaceAll(form, '…'), message);
}
