import { isDeepStrictEqual } from 'node:util';
import { pathIn, textOf } from '../storage/layout.ts';
import { looksSecret, secretPartsOf } from '../storage/secrets.ts';
import { type JsonSchema, rewritten } from '../validation/json-schema.ts';
import type { Accepted, ConfigIssue } from '../validation/schema-validator.ts';
import { textsOf, withoutQuotes, wordLength } from '../values/quotes.ts';
import { areRelated, partsOf, type Setting, setsPath } from '../values/setting.ts';
import { bareSchema } from './bare-schema.ts';
import type { LocalValue, SettingIssue } from './report.ts';

type Path = readonly string[];
type Issue = SettingIssue & Partial<Pick<ConfigIssue, 'code' | 'revision'>>;

/** Largest value that a process reports, as JSON. */
const valueCharactersMax = 4_096;
const issuesMax = 10;
const reasonCharactersMax = 500;
const omitted = 'the value is not in use (the reason is omitted because it may reveal a secret)';

/** Decides which parts of its settings a process may write into the store. A value is secret by its path, or by its looks. */
export class Redaction {
  readonly #source: { readonly secretPaths: readonly Path[] };
  readonly #isBare: boolean;

  /** @param isBare - set to publish no value at all, because any may be a secret that nobody has declared */
  constructor(source: { readonly secretPaths: readonly Path[] }, isBare: boolean) {
    this.#source = source;
    this.#isBare = isBare;
  }

  /** Grows when an operator marks a path. */
  get #secret(): readonly Path[] {
    return this.#source.secretPaths;
  }

  /** Returns a schema without examples, and without the defaults that may be secret. */
  schema(schema: JsonSchema): JsonSchema {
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
          .map(({ path, value }): LocalValue => {
            const isCopy = (): boolean => longTextsOf([{ value }]).some((text) => secretTexts.some((secret) => text.includes(secret)));
            const hidden = this.#whyHidden(setting, path, value) ?? (isCopy() ? 'secret' : undefined);
            const shown = textOf(this.#upToSecret(path, setting.path.length));
            return { layer: setting.layer, key: setting.key, path: shown, ...(hidden === undefined ? { value } : { hidden }) };
          }),
      );
    return [...new Map(values.map((one) => [JSON.stringify([one.layer, one.key, one.path]), one])).values()];
  }

  /** Returns issues without the hidden values of the settings, which the messages of a schema may quote. */
  issues(all: readonly Issue[], settings: readonly Setting[]): readonly SettingIssue[] {
    if (all.length === 0) return [];
    const issues = all.slice(0, issuesMax).map((issue) => {
      const names = pathIn(issue.path);
      const shown = this.#upToSecret(names);
      // An unknown name in the store is needed to correct it.
      const isKept = shown.length === names.length || (issue.code === 'unknown-setting' && issue.revision !== undefined);
      return isKept ? issue : { ...issue, path: textOf(shown), reason: omitted };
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

  #hiddenTexts(settings: readonly Setting[]): readonly string[] {
    const ofVariables = settings
      .filter(({ revision }) => revision === undefined)
      .flatMap((setting) => partsOf(setting.value, setting.path).filter(({ path, value }) => isFromVariable(setting, path, value)));
    return [...textsOf(secretPartsOf(settings, this.#secret).map(({ value }) => value)), ...longTextsOf(ofVariables)];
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
