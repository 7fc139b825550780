import { ConclaveError, type KeyValue, type Namespace, type RequestOptions } from '@conclave/sdk';
import { type Refusal, type ReportedProcess, reportPrefixes, reportsIn, type ServiceReport } from '../../config/reports/report.ts';
import { type LayerAddress, Layout, prefixBelow, prefixesAround, type Stored, subjectOf, textOf } from '../../config/storage/layout.ts';
import { Secrets, secretRoot } from '../../config/storage/secrets.ts';
import { depthMax, isTooDeep, merged, type Setting, setsPath, valueAt, winningSetting } from '../../config/values/setting.ts';
import type { Choose } from '../../config/values/typed-text.ts';
import { type Listing, type Problem, readListing } from '../../core/listings/listing.ts';
import { withLocal } from './change-check.ts';
import { readBySchema } from './json-schema-validator.ts';
import { jsonText, type Leaf, leavesIn, spelled, yamlLines } from './spelling.ts';
import { StoredLayers } from './stored-layers.ts';
import { layersIn } from './trial-info.ts';

/** Settings of one layer as a file. */
export interface ExportedSettings extends Listing {
  /** Nested YAML or JSON with sorted names, which the option `file` and `import` read. */
  readonly text: string;
  /** Number of settings in the text. A list counts as one. */
  readonly settings: number;
  /** Paths that are left out, because they are or look secret. */
  readonly secrets: readonly string[];
  /** Sentences to show to the person who exports. */
  readonly warnings: readonly string[];
}

/** One layer at one revision, with what the reports say about its types and its secrets. */
export class LayerContent {
  readonly place: LayerAddress;
  readonly revision: bigint;
  /** Keys of the layers around it, of the reports and of the marks of secrets. */
  readonly kvs: readonly KeyValue[];
  readonly stored: Stored;
  /** Keys of the layer that can be read, in the order in which they apply. */
  readonly settings: readonly Setting[];
  readonly problems: Problem[];
  readonly #runtime: Namespace['runtime'];
  readonly #reports: readonly ServiceReport[];
  readonly #secrets: Secrets;

  private constructor(client: Namespace, place: LayerAddress, { kvs, revision, problems }: Listing & { kvs: readonly KeyValue[] }) {
    this.place = place;
    this.revision = BigInt(revision);
    this.kvs = kvs;
    this.stored = layersIn(kvs);
    this.problems = problems.filter(({ key }) => key !== secretRoot);
    this.#runtime = client.runtime;
    this.#reports = reportsIn(kvs, []);
    this.#secrets = new Secrets(kvs);
    this.settings = new Layout(place.names).settingsOf(this.stored).filter(({ layer, key = '', path, value, fault }) => {
      if (layer !== place.layer) return false;
      const reason = fault ?? (isTooDeep(value, depthMax - path.length) ? 'the value is nested too deeply' : undefined);
      if (reason !== undefined) this.problems.push({ code: 'invalid-value', key, message: `${reason}; correct or delete the key` });
      return reason === undefined;
    });
  }

  /** @throws ConclaveError `permission-denied` if the layer would look empty, or its secrets like other values */
  static async read(client: Namespace, place: LayerAddress, options: RequestOptions): Promise<LayerContent> {
    const marks = prefixBelow('secret', place.names.slice(0, 2));
    const prefixes = [...new Set([...prefixesAround(place), ...reportPrefixes(place), secretRoot, marks])];
    const build = (kvs: readonly KeyValue[]) => ({ kvs: [...new Map(kvs.map((kv) => [kv.key, kv])).values()] });
    const listing = await readListing(client, { subject: 'the settings', prefixes, build }, options);
    const needed = [prefixBelow(place.layer, place.names), marks];
    const denied = needed.filter((start) => listing.problems.some(({ code, key }) => code === 'permission-denied' && key === start));
    if (denied.length === 0) return new LayerContent(client, place, listing);
    const message = `the user may not read all of ${subjectOf(place)}: grant read permission for ${denied.join(', ')}`;
    throw new ConclaveError({ code: 'permission-denied', message, outcome: 'not-applied' });
  }

  get hasSchema(): boolean {
    return this.#reports.some(({ versions }) => versions.some(({ schema }) => schema));
  }

  /** Processes that read the layer and report. */
  get processes(): readonly ReportedProcess[] {
    return this.#reports.flatMap(({ processes }) => processes).filter(({ instance }) => (this.place.names[2] ?? instance) === instance);
  }

  /** Waiting transactions, each with the process that reports it. */
  get refusals(): readonly (Refusal & Pick<ReportedProcess, 'id' | 'process'>)[] {
    return this.processes.flatMap(({ id, process, refusals }) => refusals.map((refusal) => ({ ...refusal, id, process })));
  }

  /** Warning for a layer whose secrets are known only by their looks, or by the marks of operators. */
  get unknownSecrets(): readonly string[] {
    if (this.#reports.some(({ versions, processes }) => versions.length + processes.length > 0)) return [];
    return [
      `no process has reported which settings of ${subjectOf(this.place)} are secret, so a secret may be taken for an ordinary value: look through the result, or start the service once without report: false`,
    ];
  }

  /** Returns the key that decides the value of a leaf. */
  keyAt(path: readonly string[]): string | undefined {
    const own = prefixBelow(this.place.layer, this.place.names) + textOf(path);
    // Most leaves have a key of their own, which saves a search through all settings.
    return this.stored.has(own) ? own : winningSetting(this.settings, path)?.key;
  }

  isSecret({ path, value }: Leaf): boolean {
    return this.#secrets.inValue(this.place.names, path, JSON.parse(jsonText(value)));
  }

  isDeclaredSecret(leaf: Leaf): boolean {
    return this.#secrets.declaredFor(this.place.names).some(({ path }) => setsPath(leaf, path));
  }

  /** Returns the content of the layer, or that of a file which is laid over it, with instances of `Scalar` as its values. */
  async spell(file?: Setting): Promise<unknown> {
    const own = file === undefined ? this.settings : [...this.settings, { ...file, layer: this.place.layer }];
    const choose = await this.#chooser(own);
    const parts = file === undefined ? own : [file];
    return merged(parts.map(({ path, typed }) => ({ path, value: spelled(typed, choose, path) })));
  }

  async export(format: 'yaml' | 'json'): Promise<ExportedSettings> {
    const leaves = leavesIn(await this.spell());
    const secrets = new Set(leaves.filter((leaf) => this.isSecret(leaf)));
    const content = merged(leaves.filter((leaf) => !secrets.has(leaf)));
    return {
      text: `${format === 'json' ? jsonText(content, '') : yamlLines(content).join('\n')}\n`,
      settings: leaves.length - secrets.size,
      secrets: [...secrets].map(({ path }) => textOf(path)),
      warnings: this.unknownSecrets,
      revision: `${this.revision}`,
      isSynced: true,
      problems: this.problems,
    };
  }

  /** Takes the first reading of a value, unless the schema of a service needs another one. */
  async #chooser(own: readonly Setting[]): Promise<Choose> {
    const { layer, names } = this.place;
    const below = new StoredLayers(this.stored).upTo(names).filter((setting) => setting.layer !== layer);
    const results: unknown[] = [];
    for (const { versions, processes } of this.#reports) {
      const { schema, layers = [] } = versions.find(({ version }) => processes.some((one) => one.version === version)) ?? versions[0] ?? {};
      // The layer comes last, so that the schema also decides the values that a variable overrides.
      const reading = schema && (await readBySchema(this.#runtime, schema, [...withLocal(layers, below), ...own]));
      // The check of the change reports a schema that is of no use.
      if (reading && typeof reading !== 'string') results.push(merged(reading.settings.filter((setting) => setting.layer === layer)));
    }
    return ({ readings }, path) =>
      results.map((result) => valueAt(result, path)).find((value) => readings.indexOf(value) > 0) ?? readings[0];
  }
}
