import { isDeepStrictEqual } from 'node:util';
import { createContext, Script } from 'node:vm';
import type { OutputUnit, SchemaDraft, Validator } from '@cfworker/json-schema';
import type { Namespace, ValueIssue } from '@conclave/sdk';
import { type JsonSchema, rewritten } from '../../config/validation/json-schema.ts';
import { type Reading, TypeResolver } from '../../config/validation/type-resolver.ts';
import { areRelated, type Setting, valueAt } from '../../config/values/setting.ts';
import { holdingTime } from '../../core/time.ts';

/** Stands for a value that a process has and does not report. It fits every schema. */
export const unknownValue = '\0unknown';

/** Time after which a validation is given up. A stored pattern, or a circle of references, can take any time. */
const validationMs = 2_000;
const patternCharactersMax = 200;

/** Keywords whose errors only announce those of their parts. */
const wrappers =
  /^(?:properties|patternProperties|items|prefixItems|additionalItems|allOf|if|dependentSchemas|\$ref|\$(?:recursive|dynamic)Ref|(?:additional|unevaluated)(?:Properties|Items))$/;
/** Keywords that further names in an object would satisfy. */
const wantsNames = /^(?:required|dependentRequired|minProperties)$/;
/** Places of the rules that allow only listed names. */
const strictness = /\/(?:(?:additional|unevaluated)Properties|propertyNames\/enum)$/;
/** Keywords that concern a value of the right type. */
const limits = /^(?:min|max|exclusive|multipleOf|pattern$|format|uniqueItems)/;

type Check = (value: unknown) => readonly OutputUnit[];

/** Compiled schemas, or the reason why one is of no use. */
const checks = new WeakMap<JsonSchema, Check | string>();
let sandbox: { readonly script: Script; readonly context: { work?: () => unknown } } | undefined;

/** Reads settings as a service with this JSON Schema would. Resolves with the reason if the schema is of no use. Fetches nothing. */
export async function readBySchema(
  runtime: Namespace['runtime'],
  schema: JsonSchema,
  settings: readonly Setting[],
): Promise<Reading<unknown> | string> {
  try {
    const check = checks.get(schema) ?? (await holdingTime(runtime, compile(schema)));
    checks.set(schema, check);
    if (typeof check === 'string') return check;
    const hidden = settings.filter(({ value }) => value === unknownValue).map(({ path }) => path);
    return await new TypeResolver(settings, async (value) => {
      const json = asJson(value);
      if (json === undefined) return { issues: [{ message: 'a number has more digits than JSON Schema can check' }], hasThrown: true };
      const issues = issuesOf(check(json), json, hidden);
      return issues.length === 0 ? { value } : { issues };
    }).find();
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    if (code !== 'ERR_SCRIPT_EXECUTION_TIMEOUT') return `the schema cannot be applied: ${message.split('\n')[0]?.slice(0, 200)}`;
    const reason = `the schema takes more than ${validationMs / 1_000} s to apply`;
    checks.set(schema, reason);
    return reason;
  }
}

async function compile(schema: JsonSchema): Promise<Check> {
  const { Validator } = await import('@cfworker/json-schema');
  const draft = draftOf(schema);
  // The validator refuses draft 6 by its name. It must still refuse an embedded schema of another draft, which it would misread.
  const isForeign = (part: JsonSchema): boolean => (part['$id'] ?? part['id']) !== undefined && draftOf(part) !== draft;
  const applied = rewritten(schema, [], (part) => ({
    ...lenient(part),
    $schema: isForeign(part) ? part['$schema'] : undefined,
  })) as JsonSchema;
  const validator = new Validator(applied, { defaultDraft: draft, shortCircuit: false });
  return (value) => {
    sandbox ??= { script: new Script('work()'), context: createContext({}) };
    sandbox.context.work = () => validator.validate(value).errors.map((error) => withRule(error, applied, validator));
    return sandbox.script.runInContext(sandbox.context, { timeout: validationMs });
  };
}

function draftOf({ $schema }: JsonSchema): SchemaDraft {
  const drafts: Record<string, SchemaDraft> = { 'draft-04': '4', 'draft-06': '7', 'draft-07': '7', '2019-09': '2019-09' };
  return Object.entries(drafts).find(([name]) => String($schema).includes(name))?.[1] ?? '2020-12';
}

/** Names the choices, or the pattern and its format, that a value has missed. The message of the validator has none of them. */
function withRule(error: OutputUnit, schema: JsonSchema, validator: Validator): OutputUnit {
  const { keyword, keywordLocation } = error;
  if (!/^(?:pattern|const|enum)$/.test(keyword)) return error;
  const follow = (node: unknown, name: string): unknown => {
    const inner = Object(node)[name];
    const isReference = /^\$(?:ref|recursiveRef|dynamicRef)$/.test(name) && typeof inner === 'string';
    return isReference ? validator.resolve(inner, node as JsonSchema) : inner;
  };
  const part = Object(namesIn(keywordLocation).slice(0, -1).reduce(follow, schema));
  if (keyword !== 'pattern' && keyword in part)
    return { ...error, error: `the value does not match ${keyword === 'enum' ? 'any of ' : ''}${JSON.stringify(part[keyword])}` };
  const { pattern, formatName } = part;
  if (typeof pattern !== 'string') return error;
  const shown = `/${pattern.length > patternCharactersMax ? `${pattern.slice(0, patternCharactersMax)}…` : pattern}/`;
  const format = typeof formatName === 'string' && formatName !== 'regex' ? `the format ${formatName}, with ` : '';
  return { ...error, error: `the value does not match ${format}the pattern ${shown}` };
}

/** Splits a JSON Pointer in a URL, such as `#/properties/host`. */
function namesIn(pointer: string): string[] {
  return pointer
    .split('/')
    .slice(1)
    .map((name) => decodeURI(name).replaceAll('~1', '/').replaceAll('~0', '~'));
}

/** Removes the rules that the validator applies more strictly than the libraries of schemas do. */
function lenient(given: JsonSchema): JsonSchema {
  // Libraries differ in how they round a quotient, and in what they take for a date or an address.
  const { format, pattern, multipleOf } = given;
  const part = { ...given, multipleOf: Number.isInteger(multipleOf) ? multipleOf : undefined, formatName: format };
  if (typeof pattern !== 'string')
    return { ...part, format: undefined, pattern: format === 'uri' ? '^\\s*[a-zA-Z][a-zA-Z0-9+.-]*:' : undefined };
  try {
    return { ...part, format: undefined, pattern: new RegExp(pattern, 'u').source };
  } catch {
    // The pattern was written without the flag u, which the validator sets.
    return { ...part, format: undefined, pattern: undefined };
  }
}

/** Returns undefined for a value with a bigint. */
function asJson(value: unknown): unknown {
  try {
    return JSON.parse(JSON.stringify(value));
  } catch (error) {
    if ((error as Error).name === 'TypeError') return undefined;
    throw error;
  }
}

interface Issue extends ValueIssue {
  readonly path: readonly string[];
  readonly keyword: string;
  /** Tells `TypeResolver` that the value has the right type, as the issues of valibot do. */
  readonly kind: 'validation' | undefined;
  /** Tells it that a strict schema lacks the name, as the issues of arktype do. */
  readonly expected?: 'removed' | undefined;
}

/** Converts the errors of the validator to issues like those of a library. No message quotes a value. */
function issuesOf(errors: readonly OutputUnit[], value: unknown, hidden: readonly (readonly string[])[]): readonly Issue[] {
  const issues: Issue[] = [];
  for (let at = 0; at < errors.length; at++) {
    const { keyword, keywordLocation, instanceLocation, error } = errors[at] as OutputUnit;
    const path = namesIn(instanceLocation);
    if (keyword === 'anyOf' || keyword === 'oneOf') {
      const branches = new Map<string, OutputUnit[]>();
      for (let next = errors[at + 1]; next?.keywordLocation.startsWith(`${keywordLocation}/`); next = errors[++at + 1]) {
        const [nth = ''] = next.keywordLocation.slice(keywordLocation.length + 1).split('/');
        branches.getOrInsert(nth, []).push(next);
      }
      issues.push(
        ...ofUnion(
          [...branches.values()].map((branch) => issuesOf(branch, value, hidden)),
          path,
        ),
      );
    } else if (!wrappers.test(keyword) && valueAt(value, path) !== unknownValue) {
      // A value that is not reported may be an object with the missing names, which the stored parts are merged into.
      if (wantsNames.test(keyword) && hidden.some((one) => one.length <= path.length && areRelated(one, path))) continue;
      const missing = keyword === 'required' ? /"(.*)"/s.exec(error)?.[1] : undefined;
      const kind = limits.test(keyword) ? 'validation' : undefined;
      const expected = /^(?:false|enum)$/.test(keyword) && strictness.test(keywordLocation) ? 'removed' : undefined;
      issues.push({ path: missing === undefined ? path : [...path, missing], keyword, kind, expected, message: messageOf(keyword, error) });
    }
  }
  return issues;
}

/** Returns the issues of the alternative that the value was meant for, or one issue if that is not clear. */
function ofUnion(branches: readonly (readonly Issue[])[], path: readonly string[]): readonly Issue[] {
  // Several alternatives fit, or one fits apart from values that are not reported.
  if (branches.length === 0 || branches.some((issues) => issues.length === 0)) return [];
  const isOther = ({ keyword, path: own }: Issue): boolean =>
    own.length === path.length ? /^(?:type|const|enum|false)$/.test(keyword) : own.length === path.length + 1 && keyword === 'const';
  const [meant, ...others] = branches.filter((issues) => !issues.some(isOther));
  if (meant !== undefined && others.length === 0) return meant;
  const lacked = branches.map((issues) => issues.filter(({ expected }) => expected !== undefined));
  const common = lacked[0]?.filter((one) => lacked.every((issues) => issues.some((other) => isDeepStrictEqual(one.path, other.path))));
  if (common?.length) return common;
  const reasons = branches.flat().map((issue) => [issue.path.slice(path.length).join('.'), issue.message].filter(Boolean).join(': '));
  return [{ path, keyword: 'anyOf', kind: undefined, message: `no alternative fits (${[...new Set(reasons)].slice(0, 5).join('; ')})` }];
}

function messageOf(keyword: string, error: string): string {
  if (keyword === 'required') return 'the value is missing';
  if (keyword === 'false') return 'the schema does not allow this name';
  if (keyword === 'exclusiveMinimum') return error.replace(/^\S+ is less than or equal to (.*)\.$/, 'the value must be greater than $1');
  return error
    .replace(
      /^Instance type "(\w+)" is invalid\. Expected (.*)\.$/,
      (_, found, expected) => `expected ${expected.replaceAll('"', '')}, not ${found}`,
    )
    .replace(/^(?:Instance|String|Array|\S+(?= is (?:less|greater|not a multiple))) /, 'the value ')
    .replace(/\.$/, '');
}
