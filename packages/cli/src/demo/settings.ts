import { config } from '@conclave/recipes';
import type { StandardSchemaV1, ValueIssue } from '@conclave/sdk';
import type { ShopProcess } from './fleet.ts';

/** Setting in the words of JSON Schema. An application would use zod or another schema library instead of this file's validator. */
type Field =
  | { readonly type: 'integer'; readonly description: string; readonly minimum: number; readonly maximum: number; readonly default: number }
  | { readonly type: 'string'; readonly description: string; readonly enum?: readonly string[]; readonly default: string };
type Sections = Readonly<Record<string, Readonly<Record<string, Field>>>>;
type Values<Of extends Sections> = { [Section in keyof Of]: { [Name in keyof Of[Section]]: Of[Section][Name]['default'] } };

const common: Sections = {
  http: {
    timeoutMs: { type: 'integer', description: 'Time limit of a call', minimum: 1, maximum: 10_000, default: 1_000 },
    retries: { type: 'integer', description: 'Further attempts of a call', minimum: 0, maximum: 9, default: 2 },
  },
  log: { level: { type: 'string', description: 'Least severe level in the log', enum: ['debug', 'info', 'warn'], default: 'info' } },
};

interface Extras<Own extends Sections> {
  readonly secret?: readonly string[];
  /** Throws if the process is unhealthy with the values of a trial. */
  verify?(values: Values<Own>): void;
}

/** Loads the settings of the process's service, and says which changes the process takes or refuses. */
export async function openSettings<Own extends Sections>(
  { client, service, name, say }: ShopProcess,
  own: Own,
  { secret = [], verify }: Extras<Own> = {},
): Promise<{ readonly value: Values<Own> & { readonly http: { readonly timeoutMs: number } } }> {
  const sections: Sections = { ...common, ...own };
  const jsonSchema = objectOf(mapValues(sections, objectOf));
  const defaults = mapValues(sections, (fields) => mapValues(fields, (field) => field.default));
  const schema = schemaOf(sections);
  const verifyAndTell = (values: unknown): void => {
    try {
      verify?.(values as Values<Own>);
    } catch (error) {
      say(`${name} is unhealthy, and ends the trial: ${(error as Error).message}.`);
      throw error;
    }
  };
  const settings = await config(client, service, {
    schema,
    defaults,
    instance: name,
    secret,
    report: { jsonSchema },
    verify: verifyAndTell,
  });

  for (const [section, fields] of Object.entries(sections))
    for (const field of Object.keys(fields)) {
      const path = `${section}.${field}`;
      let known = settings.value[section]?.[field];
      settings
        .select((all) => all[section]?.[field])
        .subscribe((value) => {
          if (value !== known) say(`${name} now uses ${secret.includes(path) ? `a new ${path}` : `${path} = ${JSON.stringify(value)}`}.`);
          known = value;
        });
    }
  let told: readonly string[] = [];
  settings.status().subscribe(({ issues }) => {
    const sentences = issues.map(({ path, reason }) => `${name} does not take the change of ${path}: ${reason}.`);
    for (const sentence of sentences) if (!told.includes(sentence)) say(sentence);
    told = sentences;
  });
  return settings as never;
}

function mapValues<From, To>(record: Readonly<Record<string, From>>, change: (value: From, name: string) => To): Record<string, To> {
  return Object.fromEntries(Object.entries(record).map(([name, value]) => [name, change(value, name)]));
}

function objectOf(properties: object): object {
  return { type: 'object', properties };
}

function schemaOf(sections: Sections): StandardSchemaV1<Values<Sections>> {
  const validate = (input: unknown) => {
    const issues: ValueIssue[] = [];
    const value = mapValues(sections, (fields, section) =>
      mapValues(fields, (field, name) => {
        const given = Object(Object(input)[section])[name];
        const message = faultOf(field, given);
        if (message !== undefined) issues.push({ message, path: [section, name] });
        return given;
      }),
    );
    // JSON Schema cannot express this rule. So a change can pass the check of the dashboard, and the processes still refuse it.
    const { timeoutMs, retries } = value['http'] ?? {};
    if (issues.length === 0 && timeoutMs * (retries + 1) > 15_000)
      issues.push({ message: 'a call with its retries must fit into 15 s', path: ['http', 'timeoutMs'] });
    return issues.length === 0 ? { value } : { issues };
  };
  return { '~standard': { version: 1, vendor: 'demo', validate } };
}

function faultOf(field: Field, value: unknown): string | undefined {
  if (field.type === 'integer') {
    const fits = Number.isInteger(value) && Number(value) >= field.minimum && Number(value) <= field.maximum;
    return fits ? undefined : `expected a whole number from ${field.minimum} to ${field.maximum}`;
  }
  if (typeof value !== 'string') return 'expected a text';
  return field.enum === undefined || field.enum.includes(value) ? undefined : `expected one of ${field.enum.join(', ')}`;
}
