import { isDeepStrictEqual } from 'node:util';
import { pathIn, textOf } from '../storage/layout.ts';
import { looksSecret, secretPartsOf } from '../storage/secrets.ts';
import { declares, type JsonSchema, rewritten } from '../validation/json-schema.ts';
import type { Accepted, ConfigIssue } from '../validation/schema-validator.ts';
import { textsOf, withoutQuotes, wordLength } from '../values/quotes.ts';
import { areRelated, hasPath, partsOf, type Setting, setsPath } from '../values/setting.ts';
import { bareSchema, withoutSecretChoices } from './bare-schema.ts';
import type { LocalValue, SettingIssue } from './report.ts';

type Path = readonly string[];
type Issue = SettingIssue & Partial<Pick<ConfigIssue, 'code' | 'revision'>>;

/** Largest value that a process reports, as JSON. */
const valueCharactersMax = 4_096;
const issuesMax = 10;
const reasonCharactersMax = 500;
const omitted = 'the value is not in use (the reason is omitted because it may reveal a secret)';

interface Source {
  readonly secretPaths: readonly Path[];
  /** Paths that the options spell out. */
  readonly namedPaths?: readonly Path[];
}

/**
 * Decides which parts of its settings a process may write into the store. A value is secret by its path, or by its looks. A name that
 * the program does not declare is a part of a value, such as an API key in a map of customers.
 */
export class Redaction {
  readonly #source: Source;
  readonly #isBare: boolean;
  readonly #jsonSchema: () => JsonSchema | null | undefined;

  /** @param isBare - set to publish no value at all, because any may be a secret that nobody has declared */
  constructor(source: Source, isBare: boolean, jsonSchema: () => JsonSchema | null | undefined = () => null) {
    this.#source = source;
    this.#isBare = isBare;
    this.#jsonSchema = jsonSchema;
  }

  /** Grows when an operator marks a path. */
  get #secret(): readonly Path[] {
    return this.#source.secretPaths;
  }

  /** Returns a schema without examples, and without the defaults and choices that may be secret. */
  schema(schema: JsonSchema): JsonSchema {
    return withoutSecretChoices(this.versioned(schema), this.#secret);
  }

  /** Returns the form of a schema whose digest names its version. It is the same in all releases, so that a start replaces their record. */
  versioned(schema: JsonSchema): JsonSchema {
    if (this.#isBare) return bareSchema(schema, this.#secret);
    return rewritten(JSON.parse(JSON.stringify(schema)), [], (part, path) => {
      const isShown = path !== undefined && !this.#isSecret(path, part['default']);
      const isDeclared = path !== undefined && this.#secret.some((one) => one.length <= path.length && areRelated(one, path));
      const allowed = isDeclared ? { const: undefined, enum: undefined } : {};
      return { ...part, ...allowed, examples: undefined, default: isShown ? part['default'] : undefined };
    }) as JsonSchema;
  }

  /** Returns the values of the layers outside of the store. */
  layers({ settings, unknown }: Accepted<unknown>): readonly LocalValue[] {
    const secretTexts = longTextsOf(secretPartsOf(settings, this.#secret));
    const fragments = new Set(settings.flatMap((setting) => setting.fragments ?? []).map(({ name }) => name));
    // A name that the schema drops may be a misspelt secret, and one that YAML has cut from a text may be a part of a secret.
    const isLeftOut = (path: Path): boolean =>
      path.some((name) => name === '' || fragments.has(name)) ||
      unknown.some(
        (one) => one.setting?.layer === 'file' && one.path.length > 0 && one.path.length <= path.length && areRelated(one.path, path),
      );
    const values = settings
      .filter(({ revision }) => revision === undefined)
      .flatMap((setting) =>
        partsOf(setting.value, setting.path)
          .filter(({ path }) => (setting.layer === 'file' ? !isLeftOut(path) : !path.includes('')))
          .map(({ path, value }) => {
            const isCopy = (): boolean => longTextsOf([{ value }]).some((text) => secretTexts.some((secret) => text.includes(secret)));
            const declared = this.#showsNames(setting) ? path : this.#upToUndeclared(path);
            const isCut = declared.length < path.length;
            const hidden = this.#whyHidden(setting, path, value) ?? (isCopy() ? 'secret' : isCut ? 'not-reported' : undefined);
            const shown = textOf(this.#upToSecret(declared, setting.path.length));
            return { isCut, layer: setting.layer, key: setting.key, path: shown, ...(hidden === undefined ? { value } : { hidden }) };
          }),
      );
    const distinct = [...new Map(values.map((one) => [JSON.stringify([one.layer, one.key, one.path]), one])).values()];
    // Readers would let a path that was cut replace the declared ones below it.
    const isParent = (path: string): boolean => path === '' || distinct.some((other) => other.path.startsWith(`${path}.`));
    return distinct.flatMap(({ isCut, ...one }) => (isCut && isParent(one.path) ? [] : one));
  }

  /** Returns issues without the hidden values of the settings, which the messages of a schema may quote. */
  issues(all: readonly Issue[], settings: readonly Setting[]): readonly SettingIssue[] {
    if (all.length === 0) return [];
    const published = settings.filter((setting) => this.#showsNames(setting));
    const issues = all.slice(0, issuesMax).map((issue) => {
      const names = issue.path === '' ? [] : pathIn(issue.path);
      const shown = this.#upToSecret(this.#upToUndeclared(names, published));
      const isUnknown = issue.code === 'unknown-setting';
      // An unknown name in the store is needed to correct it.
      if (shown.length === names.length || (isUnknown && issue.revision !== undefined)) return issue;
      // An import would take the parent of an unknown name for a setting without an effect.
      return { ...issue, path: isUnknown ? '' : textOf(shown), reason: omitted };
    });
    if (this.#isBare) return issues.map(bareIssue);
    const secrets = secretPartsOf(settings, this.#secret);
    const texts = this.#hiddenTexts(settings);
    return issues.map(({ path, reason }) => {
      const said = secrets.some((one) => textOf(one.path) === path) ? omitted : withoutQuotes(reason, texts);
      return { path: path.slice(0, reasonCharactersMax), reason: said.slice(0, reasonCharactersMax) };
    });
  }

  /** Returns a message without the hidden values of the settings. */
  message(text: string, settings: readonly Setting[]): string {
    return withoutQuotes(text, this.#hiddenTexts(settings));
  }

  /** Cuts off the names within a declared secret, which are part of its value. @param lengthMin - names that the program spells out */
  #upToSecret(path: Path, lengthMin = 0): Path {
    const lengths = this.#secret.filter((one) => areRelated(one, path)).map((one) => one.length);
    return path.slice(0, Math.max(lengthMin, Math.min(path.length, ...lengths)));
  }

  /** Cuts a path before the first name that neither the program declares nor a published setting has. */
  #upToUndeclared(path: Path, published: readonly Setting[] = []): Path {
    const schema = this.#jsonSchema();
    const isKnown = (start: Path): boolean =>
      declares(schema ?? {}, start) ||
      this.#source.namedPaths?.some((one) => one.length >= start.length && areRelated(one, start)) ||
      published.some((setting) => hasPath(setting, start));
    const at = path.findIndex((_, count) => !isKnown(path.slice(0, count + 1)));
    return at < 0 ? path : path.slice(0, at);
  }

  #showsNames({ layer, revision }: Setting): boolean {
    return revision !== undefined || (!this.#isBare && layer !== 'env' && layer !== 'secret-file');
  }

  #hiddenTexts(settings: readonly Setting[]): readonly string[] {
    const ofVariables = settings
      .filter(({ revision }) => revision === undefined)
      .flatMap((setting) => partsOf(setting.value, setting.path).filter(({ path, value }) => isFromVariable(setting, path, value)));
    const names = settings
      .filter((setting) => !this.#showsNames(setting))
      .flatMap(({ path, value }) => pathsWithin(value, path))
      .map((path) => ({ value: path.slice(this.#upToUndeclared(path).length) }));
    return [...textsOf(secretPartsOf(settings, this.#secret).map(({ value }) => value)), ...longTextsOf([...ofVariables, ...names])];
  }

  #isSecret(path: Path, value: unknown): boolean {
    return this.#secret.some((one) => setsPath({ path, value }, one)) || looksSecret(path, value);
  }

  #whyHidden(setting: Setting, path: Path, value: unknown): LocalValue['hidden'] {
    if (this.#isSecret(path, value) || (setting.layer === 'env' && looksSecret([setting.key ?? ''], value))) return 'secret';
    return this.#isBare || isFromVariable(setting, path, value) || !isSmallJson(value) ? 'not-reported' : undefined;
  }
}

/** Leaves out the message of the schema, which can quote any value in any form. The reasons for unknown names in the store are ours. */
function bareIssue({ code, path, reason, revision }: Issue): SettingIssue {
  const summary = code === 'unknown-setting' ? 'the value has no effect' : 'the value is invalid';
  const said = code === 'unknown-setting' && revision !== undefined ? reason : `${summary} (the log of the process has the reason)`;
  return { path: path.slice(0, reasonCharactersMax), reason: said.slice(0, reasonCharactersMax) };
}

/** Returns whether a value is text from a variable. People keep secrets in variables to keep them out of the store. */
function isFromVariable({ layer, expanded = [] }: Setting, path: Path, value: unknown): boolean {
  if (typeof value === 'boolean') return false;
  return expanded.some((one) => areRelated(one, path)) || (layer === 'env' && typeof value !== 'number');
}

/** Returns the paths of the innermost parts of a value, also within lists. */
function pathsWithin(value: unknown, path: Path): readonly Path[] {
  const entries = typeof value === 'object' && value !== null ? Object.entries(value) : [];
  return entries.length === 0 ? [path] : entries.flatMap(([name, part]) => pathsWithin(part, [...path, name]));
}

/** Returns the texts within some values, without short ones, which also occur within words. */
function longTextsOf(parts: readonly Pick<Setting, 'value'>[]): string[] {
  return textsOf(parts.map(({ value }) => value)).filter((text) => text.length >= wordLength);
}

function isSmallJson(value: unknown): boolean {
  try {
    const text = JSON.stringify(value);
    return text.length <= valueCharactersMax && isDeepStrictEqual(JSON.parse(text), structuredClone(value));
  } catch {
    // The value is a function, a bigint or the like.
    return false;
  }
}
