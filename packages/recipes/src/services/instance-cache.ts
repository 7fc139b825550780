import type { Namespace } from '@conclave/sdk';
import { LastGood } from '../core/last-good.ts';
import type { Instance } from './instance.ts';
import { type InstanceRecord, instanceRecordIn } from './records.ts';

/** Number of changes between two saves from which the whole text is made again, instead of being patched for each. */
const patchesMax = 4;

/** File with the last known instances of a service. A change patches the bytes, because encoding thousands of instances is slow. */
export class InstanceCache {
  readonly #lastGood: LastGood;
  readonly #service: string;
  readonly #head: string;
  /** Content of the file; undefined if it has to be made again. */
  #bytes: Buffer | undefined;
  /** Size of each instance in `bytes`, with the comma or bracket that follows it. */
  #sizes: number[] = [];
  #patches = 0;

  constructor(path: string, service: string, runtime: Namespace['runtime']) {
    this.#lastGood = new LastGood(path, runtime);
    this.#service = service;
    this.#head = `{"service":${JSON.stringify(service)},"instances":[`;
  }

  get path(): string {
    return this.#lastGood.path;
  }

  /** Returns the saved instances by id. Warns of a file that cannot be used. */
  async read(): Promise<ReadonlyMap<string, InstanceRecord> | undefined> {
    return await this.#lastGood.read(`the instances of ${this.#service}`, (text) => {
      const { service, instances } = JSON.parse(text) as { service: unknown; instances: readonly { id: string }[] };
      if (service !== this.#service) throw new TypeError(`it belongs to the service ${service}`);
      if (instances.some(({ id }) => typeof id !== 'string')) throw new TypeError('an instance has no id');
      return new Map(instances.map((one) => [one.id, instanceRecordIn(one)]));
    });
  }

  /** Follows a call of `splice` on the list of instances. */
  splice(at: number, deleted: number, added: readonly Instance[]): void {
    const bytes = this.#bytes;
    this.#bytes = undefined;
    if (++this.#patches > patchesMax || bytes === undefined) return;
    const parts = added.map((one) => Buffer.from(`${JSON.stringify(one)},`));
    let start = Buffer.byteLength(this.#head);
    for (let before = 0; before < at; before++) start += this.#sizes[before] as number;
    const end = this.#sizes.splice(at, deleted, ...parts.map(({ length }) => length)).reduce((sum, size) => sum + size, start);
    if (this.#sizes.length === 0) return;
    this.#bytes = Buffer.concat([bytes.subarray(0, start), ...parts, bytes.subarray(end)]);
    if (at > 0) this.#bytes.write(',', start - 1);
    this.#bytes.write(']}', this.#bytes.length - 2);
  }

  /** Saves the list in the background, if it has changed. An empty list would be useless for a start. */
  save(instances: readonly Instance[]): void {
    if (this.#patches === 0 || instances.length === 0) return;
    this.#patches = 0;
    if (this.#bytes === undefined) {
      const texts = instances.map((one) => JSON.stringify(one));
      this.#sizes = texts.map((text) => Buffer.byteLength(text) + 1);
      this.#bytes = Buffer.from(`${this.#head}${texts.join()}]}`);
    }
    this.#lastGood.save(this.#bytes);
  }

  saved(): Promise<void> {
    return this.#lastGood.saved();
  }
}
