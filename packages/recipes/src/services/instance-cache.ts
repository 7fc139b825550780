import type { Namespace } from '@conclave/sdk';
import { LastGood } from '../core/files/last-good.ts';
import type { Instance } from './instance.ts';
import { type InstanceRecord, instanceRecordIn } from './records.ts';

/** Number of instances that one turn of the event loop encodes. */
const partSize = 200;
/** Pause after a save, for each full part of its list. */
const pausePerPartMs = 200;

/** File with the last known instances of a service. A large list is saved less often, so that changes stay cheap. */
export class InstanceCache {
  readonly file: LastGood;
  readonly #service: string;
  readonly #client: Namespace;
  #unsaved: readonly Instance[] | undefined;
  #pause: ReturnType<Namespace['runtime']['timer']> | undefined;

  constructor(path: string, service: string, client: Namespace) {
    this.file = new LastGood(path, client.runtime);
    this.#service = service;
    this.#client = client;
  }

  /** Returns the saved instances by id. Warns of a file that cannot be used. */
  async read(): Promise<ReadonlyMap<string, InstanceRecord> | undefined> {
    return await this.file.read(`the instances of ${this.#service}`, (text) => {
      const { service, instances } = JSON.parse(text) as { service: unknown; instances: readonly { id: string }[] };
      if (service !== this.#service) throw new TypeError(`it belongs to the service ${service}`);
      if (instances.some(({ id }) => typeof id !== 'string')) throw new TypeError('an instance has no id');
      return new Map(instances.map((one) => [one.id, instanceRecordIn(one)]));
    });
  }

  /** Saves a list in the background. An empty list would be useless for a start. */
  save(instances: readonly Instance[]): void {
    if (instances.length === 0) return;
    this.#unsaved = instances;
    if (this.#pause === undefined) this.#saveNow();
  }

  /** Saves the last list without a pause. Resolves when that has ended, or failed. */
  async close(): Promise<void> {
    this.#saveNow();
    this.#pause?.cancel();
    await this.file.saved();
  }

  #saveNow(): void {
    const instances = this.#unsaved;
    this.#pause?.cancel();
    this.#unsaved = undefined;
    this.#pause = undefined;
    if (instances === undefined) return;
    this.file.save(this.#partsOf(instances), this.#client);
    const pauseMs = Math.floor(instances.length / partSize) * pausePerPartMs;
    if (pauseMs > 0) this.#pause = this.#client.runtime.timer(pauseMs, () => this.#saveNow(), { background: true });
  }

  *#partsOf(instances: readonly Instance[]): Iterable<string> {
    for (let at = 0; at < instances.length; at += partSize) {
      const before = at === 0 ? `{"service":${JSON.stringify(this.#service)},"instances":[` : ',';
      yield before + JSON.stringify(instances.slice(at, at + partSize)).slice(1, -1) + (at + partSize < instances.length ? '' : ']}');
    }
  }
}
