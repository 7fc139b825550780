import { once } from 'node:events';
import { type Operations, operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import type { Lasting } from './calls.ts';
import { Hub } from './hub.ts';
import { LastFindings } from './last-findings.ts';
import { Observations } from './observations.ts';
import { explain, type Refusal } from './refusal.ts';
import { Sampler } from './sampling/sampler.ts';

/** Operations, feeds, samples and caches of one client. Nothing that a client has read is kept outside its context. */
export class UserContext {
  readonly ops: Operations;
  readonly sampler: Sampler;
  readonly hub: Hub;
  readonly #life = new AbortController();
  /** Lasting calls whose work has not ended. */
  readonly #works = new Set<Promise<unknown>>();

  constructor(client: Client, prefix: string | undefined) {
    const { runtime } = client;
    const namespace = prefix ? client.namespace(prefix) : client;
    const ops = operations(namespace, { client });
    const explainHere = (error: unknown): Refusal => explain(error, runtime);
    const sampler = new Sampler({ namespace, ops }, explainHere);
    const lastFindings = new LastFindings();
    sampler.listen(() => sampler.diagnosis && lastFindings.note(sampler.diagnosis.value, sampler.diagnosis.at));
    this.ops = ops;
    this.sampler = sampler;
    this.hub = new Hub({ client, ops, observations: new Observations(runtime), lastFindings, sampler }, explainHere);
  }

  /** Begins work that goes on after its answer, until it ends or this context is closed. */
  async keep<Result>(begin: (signal: AbortSignal) => Promise<Lasting<Result>>): Promise<Result> {
    const begun = begin(this.#life.signal);
    // The caller gets a failure to begin, and the journal has a later one.
    const work: Promise<unknown> = begun
      .then(({ ended }) => ended)
      .catch(() => undefined)
      .then(() => this.#works.delete(work));
    this.#works.add(work);
    return (await begun).result;
  }

  /** Ends its streams and samples. Resolves once its trials have ended too, or it is closed. */
  async retire(): Promise<void> {
    const { signal } = this.#life;
    this.sampler.close();
    this.hub.close();
    if (!signal.aborted) await Promise.race([Promise.all(this.#works), once(signal, 'abort')]);
  }

  /** Ends its streams, samples and trials. Leaves the client open. */
  close(): void {
    this.#life.abort();
    this.sampler.close();
    this.hub.close();
  }
}
