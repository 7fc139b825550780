import { Cluster, type Member } from '@conclave/protocol';
import type { Timer } from '@conclave/wire';
import { LastingFailure } from '../call/lasting-failure.ts';
import { procedure, type RequestOptions } from '../call/procedure.ts';
import type { Engine } from '../connection/engine.ts';
import { ConclaveError } from '../errors/conclave-error.ts';
import { settledLater } from '../errors/settled-later.ts';
import { requestOptions } from '../known-options.ts';
import { Backoff } from '../timing/backoff.ts';
import { parseEndpoints } from './parse-endpoints.ts';
import type { SrvDiscovery } from './srv-discovery.ts';

const syncOptions = requestOptions('sync');

export interface SyncOptions {
  /** Interval between updates of the endpoints, in milliseconds; at least 1000. The first follows the connect. */
  readonly intervalMs: number;
}

const retryInitialMs = 1_000;
const retryMaxMs = 30_000;

/** Updates the endpoints of a client from the member list of its cluster, or from DNS. */
export class EndpointSync {
  readonly #engine: Engine;
  readonly #isSecure: boolean;
  readonly #discovery: SrvDiscovery | undefined;
  readonly #backoff: Backoff;
  readonly #failure: LastingFailure;
  #timer: Timer | undefined;
  #retryTimer: Timer | undefined;

  /** @param discovery - undefined: the endpoints come from the user and then from the member list */
  constructor(engine: Engine, isSecure: boolean, discovery: SrvDiscovery | undefined) {
    this.#engine = engine;
    this.#isSecure = isSecure;
    this.#discovery = discovery;
    this.#backoff = new Backoff(engine.runtime, retryInitialMs, retryMaxMs);
    this.#failure = new LastingFailure(engine.runtime, 'the endpoints cannot be updated');
    engine.attach(this);
    if (discovery !== undefined) engine.state.subscribe(() => this.#onStatus());
  }

  /** Updates the endpoints once. Returns their addresses. */
  async sync(options?: RequestOptions): Promise<readonly string[]> {
    syncOptions.check(options);
    if (this.#discovery !== undefined) {
      const { runtime } = this.#engine;
      const timeoutMs = this.#engine.deadlineOf(options?.deadlineMs) - runtime.monotonic();
      const choice = await this.#discovery.lookUpWithin(runtime, timeoutMs, options?.signal);
      this.#engine.balancer.update(choice);
      return choice.addresses;
    }
    const members = await settledLater<readonly Member[]>((resolve, reject) => {
      this.#engine.start(memberListProcedure, { linearizable: true }, undefined, options, resolve, reject);
    });
    const addresses = [...new Set(members.flatMap((member) => this.#addressesOf(member)))];
    if (addresses.length === 0) throw nowhere(this.#isSecure);
    this.#engine.balancer.update({ addresses });
    return addresses;
  }

  /** Updates the endpoints now and after each interval. Called once. */
  repeat(intervalMs: number): void {
    const { runtime } = this.#engine;
    const again = (): void => {
      if (!this.#engine.isClosed) this.#timer = runtime.timer(intervalMs, () => this.repeat(intervalMs), { background: true });
    };
    const onSynced = (): void => {
      this.#failure.heal();
      again();
    };
    this.sync().then(onSynced, (err: unknown) => {
      if (this.#engine.isClosed) return;
      runtime.log.warn({ err }, 'member list unavailable; keeping the current endpoints');
      this.#failure.fail(err);
      again();
    });
  }

  close(): void {
    this.#timer?.cancel();
    this.#retryTimer?.cancel();
  }

  /** Looks for new addresses while no endpoint is reachable: the members may have moved. */
  #onStatus(): void {
    const { balancer, runtime } = this.#engine;
    if (!balancer.isUnreachable) {
      if (balancer.pick() !== undefined) this.#backoff.reset();
      return;
    }
    if (this.#retryTimer !== undefined || this.#engine.isClosed) return;
    const delayMs = this.#backoff.next();
    this.#retryTimer = runtime.timer(delayMs, () => this.#syncAgain(), { background: true });
  }

  #syncAgain(): void {
    const again = (): void => {
      this.#retryTimer = undefined;
      this.#onStatus();
    };
    if (!this.#engine.balancer.isUnreachable) {
      again();
      return;
    }
    this.sync().then(again, (err: unknown) => {
      this.#engine.runtime.log.warn({ err }, 'no endpoint is reachable, and DNS returned no other addresses');
      again();
    });
  }

  /** Returns the addresses of a started voting member. Learners are left out, as they reject most calls. */
  #addressesOf({ name, isLearner, clientUrls }: Member): readonly string[] {
    if (name === '' || isLearner) return [];
    return clientUrls.flatMap((url) => {
      const { addresses, isSecure } = parseEndpoints([url]);
      return (isSecure ?? false) === this.#isSecure ? addresses : [];
    });
  }
}

function nowhere(isSecure: boolean): ConclaveError {
  const message = `no voting member advertises a client address ${isSecure ? 'with' : 'without'} TLS`;
  return new ConclaveError({ code: 'unavailable', message, outcome: 'not-applied' });
}

const memberListProcedure = procedure(Cluster.methods.memberList, {
  isRepeatable: true,
  result: ({ members }) => members,
});
