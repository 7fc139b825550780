import { type ConnectionState, distrustOf, hostNames, type Runtime, type Timer, type Transport, timerMaxMs } from '@conclave/wire';
import { type AskCluster, ClusterFilter } from '../discovery/cluster-filter.ts';
import { AdaptiveTimeout } from './adaptive-timeout.ts';
import { Endpoint, type EndpointListener } from './endpoint.ts';
import type { EndpointJournal } from './endpoint-journal.ts';
import type { KeepaliveSettings } from './liveness.ts';
import { type Preferences, turnOf } from './preference.ts';
import { ReconnectSequence } from './reconnect-sequence.ts';
import { WriteRoute } from './write-route.ts';

/** The endpoints to use. */
export interface Choice {
  readonly addresses: readonly string[];
  /** Default: all endpoints are equal. */
  readonly preferences?: Preferences | undefined;
}

/** Number of streams on one endpoint from which further ones are spread over all. */
const homeStreamsMax = 16;

/** Maximum number of consecutive writes to one endpoint. */
const runMax = 512;
/** Limits consecutive writes to one endpoint to this fraction of the burst so far, which keeps the load balanced. */
const runShare = 1 / 16;
/** Pause between two writes that ends a burst. */
const burstPauseMs = 100;

/** Time within which a store that is not overloaded answers a probe. */
const quickProbeMs = 250;

/** Call or stream that waits for an endpoint. `onReady` is called once, when any endpoint is ready. */
export interface Waiter {
  onReady(): void;
}

/** The engine, as the balancer uses it. */
export interface BalancerOwner {
  readonly journal: EndpointJournal;
  readonly askCluster: AskCluster;
  /** Called when the status of any endpoint has changed. */
  onChange(): void;
  /** Sends a request that only a healthy member can answer. */
  onProbe(endpoint: Endpoint, done: (isHealthy: boolean) => void): void;
}

/** The state of one endpoint. */
export interface EndpointStatus {
  readonly address: string;
  readonly state: ConnectionState;
  /** Why the endpoint is not connected, or not used, for people. Absent while it is used, and before the first failure. */
  readonly failure?: string;
  /** Set if `failure` says that nothing listens at the address. */
  readonly isRefused?: true;
  /**
   * Set if `failure` says that the server cannot be trusted, which no retry fixes. `wrong-pin`: its certificate is not from the
   * CA in `tls.pin`. `no-pin`, `wrong-ca`: it is a member of `conclave serve`, and the client has no pin, or another `tls.ca`.
   */
  readonly distrust?: 'no-pin' | 'wrong-ca' | 'wrong-pin';
}

/** Lists the endpoints with their states and failures, for an error message. */
export function describeEndpoints(endpoints: readonly EndpointStatus[]): string {
  return endpoints
    .map(({ address, state, failure }) => `${address} ${state}${failure === undefined ? hostNames.describeDelay(address) : `: ${failure}`}`)
    .join(', ');
}

/** Spreads calls over the ready endpoints, round-robin, and queues calls while none is ready. */
export class Balancer {
  readonly adaptiveTimeout: AdaptiveTimeout;
  readonly reconnect: ReconnectSequence;
  readonly route: WriteRoute = new WriteRoute();
  /** Set once the client has asked for a lease. Its writes under that lease reach all endpoints, and show whether they are one store. */
  usesLeases = false;
  readonly #runtime: Runtime;
  readonly #open: (address: string) => Endpoint;
  #endpoints: readonly Endpoint[] = [];
  #wanted: ReadonlySet<string>;
  /** Removed endpoints. Each closes when its last call or stream has ended. */
  #retired: readonly Endpoint[] = [];
  readonly #waiters = new Set<Waiter>();
  /** Keeps the process alive while calls wait: the timers for connecting are background timers. */
  #keepAliveTimer: Timer | undefined;
  readonly #owner: BalancerOwner;
  readonly #clusterFilter: ClusterFilter;
  /** Endpoints whose data contradicts that of a reference endpoint. Each is excluded until one of the two loses its connection. */
  readonly #excluded = new Map<Endpoint, { readonly reference: Endpoint; readonly why: string }>();
  #preferences: Preferences | undefined;
  /** The endpoints to choose from, in round-robin order. An endpoint with a higher weight appears several times. */
  #ready: readonly Endpoint[] = [];
  #isWeighted = false;
  /** All usable endpoints, including suspect ones, each listed once. */
  #usable: readonly Endpoint[] = [];
  /** Callers of `untilQuick` that wait for the probe in flight. They share it, because a client may have thousands of sessions. */
  readonly #probeWaiters: ((tookMs: number | undefined) => void)[] = [];
  #turn = 0;
  /** Current burst of writes. It has its own round-robin position, which reads do not advance. */
  readonly #burst = { writes: 0, lastAt: 0, turn: 0, runEnd: 0 };
  /** Endpoint on which new streams are opened. */
  #home: Endpoint | undefined;
  #isClosed = false;

  constructor(
    { addresses, preferences }: Choice,
    transport: Transport,
    runtime: Runtime,
    settings: KeepaliveSettings,
    owner: BalancerOwner,
  ) {
    this.#runtime = runtime;
    this.adaptiveTimeout = new AdaptiveTimeout(runtime);
    this.reconnect = new ReconnectSequence(runtime, this);
    this.#owner = owner;
    this.#preferences = preferences;
    this.#clusterFilter = new ClusterFilter(runtime, owner.askCluster, () => this.#onState());
    const listener: EndpointListener = {
      onChange: (address, state, failure) => owner.journal.change(address, state, failure),
      onState: () => this.#onState(),
      onSuspicion: () => this.#select(),
      onPause: () => {
        for (const endpoint of [...this.#endpoints, ...this.#retired]) endpoint.liveness.pingAfterPause();
      },
      adaptiveTimeout: this.adaptiveTimeout,
      mayConnect: () => this.#mayConnect(),
      hasChoice: () => this.hasChoice,
      onProbe: (endpoint, done) =>
        this.#probe(endpoint, (tookMs) => {
          if (tookMs === undefined) done('failing');
          else done(tookMs > this.adaptiveTimeout.timeoutMs ? 'late' : 'well');
        }),
    };
    this.#open = (address) => new Endpoint(address, transport, runtime, settings, listener);
    this.#wanted = new Set(addresses);
    this.#endpoints = addresses.map(this.#open);
    this.#onState();
  }

  /**
   * Replaces the endpoints. The old ones stay in use until a new one is ready, as the addresses that members advertise may be
   * unreachable from here. Calls and streams in flight on them go on.
   */
  update({ addresses, preferences }: Choice): void {
    if (this.#isClosed) return;
    this.#preferences = preferences;
    this.#owner.journal.replace([...this.#wanted], addresses);
    this.#wanted = new Set(addresses);
    const known = new Set(this.#endpoints.map(({ address }) => address));
    const added = addresses.filter((address) => !known.has(address)).map(this.#open);
    this.#endpoints = [...this.#endpoints, ...added];
    this.#onState();
  }

  /** Returns a ready endpoint, other than `avoid` if possible; undefined if none is ready: `wait` for one. */
  pick(avoid?: Endpoint): Endpoint | undefined {
    const ready = this.#ready;
    if (ready.length <= 1) return ready[0];
    if (++this.#turn >= ready.length) this.#turn = 0;
    for (let step = 0; step < ready.length; step++) {
      const chosen = ready[(this.#turn + step) % ready.length];
      if (chosen !== avoid) return chosen;
    }
    return avoid;
  }

  /** Like {@link pick}, but a busy client's writes take their turns in runs, so that they share packets and flushes. */
  pickForWrite(): Endpoint | undefined {
    const ready = this.#ready;
    if (ready.length <= 1) return ready[0];
    const burst = this.#burst;
    const now = this.#runtime.monotonic();
    burst.writes = now - burst.lastAt < burstPauseMs ? burst.writes + 1 : 1;
    burst.lastAt = now;
    const run = Math.min(Math.floor(burst.writes * runShare), runMax);
    if (run < 2) {
      burst.runEnd = 0;
      return this.pick();
    }
    if (burst.writes >= burst.runEnd) {
      // Starts at a random endpoint. Otherwise clients that write at the same rate would move from member to member together.
      burst.turn = burst.runEnd === 0 ? Math.floor(this.#runtime.random() * 2 ** 20) : burst.turn + 1;
      burst.runEnd = burst.writes + run;
    }
    return ready[burst.turn % ready.length];
  }

  /** Like {@link pick}, but returns the member that answers writes soonest, unless the endpoints have unequal weights. */
  pickQuickest(isWrite: boolean): Endpoint | undefined {
    if (this.#isWeighted && isWrite) return this.pickForWrite();
    const inTurn = this.pick();
    return inTurn === undefined || this.#isWeighted || !this.hasChoice ? inTurn : this.route.pick(this.#ready, inTurn, isWrite);
  }

  /**
   * Like {@link pick}, but returns the same endpoint for most of the first few streams, so that their messages share packets. It is chosen
   * at random, because the clients of a fleet would otherwise all choose the same one.
   */
  pickForStream(avoid?: Endpoint): Endpoint | undefined {
    const home = this.#home;
    if (home !== undefined && home !== avoid && this.#ready.includes(home)) {
      if (home.streamCount >= homeStreamsMax) return this.pick(avoid);
      // The second stream of a client that only watches goes elsewhere, so that its views notice endpoints that are separate stores.
      const isSecond = home.streamCount === 1 && this.#endpoints.every((one) => one === home || one.streamCount === 0);
      return isSecond && avoid === undefined && !this.usesLeases ? this.pick(home) : home;
    }
    const isOther = (endpoint: Endpoint): boolean => endpoint !== avoid;
    // If all other endpoints are suspect, tries one anyway: it may have recovered, while `avoid` has just failed.
    const others = (avoid?.suspicion === 0 || this.#ready.some(isOther) ? this.#ready : this.#usable).filter(isOther);
    if (others.length === 0 && !this.reconnect.isUnderWay) this.reconnect.allowSpares();
    this.#home = others.length > 1 ? others[Math.floor(this.#runtime.random() * others.length)] : (others[0] ?? this.#ready[0]);
    return this.#home;
  }

  /** Returns a ready endpoint that is not suspect and none of `tried`; undefined if there is none. */
  pickHealthy(tried: readonly Endpoint[]): Endpoint | undefined {
    const ready = this.#ready;
    // Starts at the next in turn, to spread the calls.
    for (let step = 1; step <= ready.length; step++) {
      const at = (this.#turn + step) % ready.length;
      const endpoint = ready[at] as Endpoint;
      if (endpoint.isSuspect || tried.includes(endpoint)) continue;
      this.#turn = at;
      return endpoint;
    }
    return undefined;
  }

  /** Whether the client has several endpoints. */
  get hasChoice(): boolean {
    return this.#endpoints.length > 1;
  }

  /** Whether an endpoint other than `than` is ready. */
  hasOther(than: Endpoint): boolean {
    return this.#ready.some((endpoint) => endpoint !== than);
  }

  /** Probes the members in turn, and calls back when one answers quickly. Callers use it to end a backoff once an overload is over. */
  untilQuick(everyMs: number, done: () => void): Timer {
    let isCancelled = false;
    let timer: Timer | undefined;
    const onProbe = (tookMs = Number.POSITIVE_INFINITY): void => {
      if (isCancelled || this.#isClosed) return;
      if (tookMs < quickProbeMs) {
        this.adaptiveTimeout.restart(tookMs);
        done();
      } else timer = this.#runtime.timer(everyMs, ask, { background: true });
    };
    const ask = (): void => {
      const endpoint = this.pick();
      if (endpoint === undefined) onProbe();
      else if (this.#probeWaiters.push(onProbe) === 1)
        this.#probe(endpoint, (tookMs) => {
          for (const waiter of this.#probeWaiters.splice(0)) waiter(tookMs);
        });
    };
    onProbe();
    return {
      cancel: () => {
        isCancelled = true;
        timer?.cancel();
      },
    };
  }

  wait(waiter: Waiter): void {
    this.#waiters.add(waiter);
    if (this.#keepAliveTimer === undefined) this.#keepAlive();
    for (const endpoint of this.#endpoints) endpoint.wake();
  }

  forget(waiter: Waiter): void {
    this.#waiters.delete(waiter);
    if (this.#waiters.size === 0) this.#endKeepAlive();
  }

  /** Whether the last attempt to connect failed for every endpoint. */
  get isUnreachable(): boolean {
    return this.#endpoints.every((endpoint) => endpoint.isUnreachable);
  }

  /** Whether every reachable endpoint has answered the request for its cluster id. */
  get isClusterKnown(): boolean {
    return this.#clusterFilter.isComplete;
  }

  /** Asks endpoints again that did not report their cluster: the client has a token now. */
  askClusterAgain(): void {
    this.#clusterFilter.askAgain();
  }

  /** Pins the client to its present cluster, or to the first one that replies. */
  fixCluster(): void {
    this.#clusterFilter.fix();
  }

  /** Stops using an endpoint whose data contradicts that of `reference`. Returns false if that changes nothing. */
  exclude(endpoint: Endpoint, reference: Endpoint, why: string): boolean {
    if (this.#excluded.has(endpoint) || this.#excluded.has(reference) || endpoint.state !== 'ready') return false;
    this.#excluded.set(endpoint, { reference, why });
    this.#onState();
    return true;
  }

  status(): readonly EndpointStatus[] {
    return this.#endpoints.map((endpoint) => {
      const { address, state, failure } = endpoint;
      const objection = this.#clusterFilter.objection(endpoint) ?? this.#excluded.get(endpoint)?.why;
      if (objection !== undefined) return { address, state: 'failed', failure: objection };
      if (failure === undefined) return { address, state };
      // A transport reports its failure only as text.
      if (failure.includes('ECONNREFUSED')) return { address, state, failure, isRefused: true };
      const distrust = distrustOf(failure);
      return { address, state, failure, ...(distrust !== undefined && { distrust }) };
    });
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#ready = [];
    this.#usable = [];
    this.#waiters.clear();
    this.#endKeepAlive();
    this.reconnect.end();
    this.adaptiveTimeout.close();
    for (const endpoint of [...this.#endpoints, ...this.#retired]) endpoint.close();
  }

  #onState(): void {
    if (this.#isClosed) return;
    this.#retire();
    for (const [endpoint, { reference }] of this.#excluded)
      if (endpoint.state !== 'ready' || reference.state !== 'ready' || !this.#endpoints.includes(reference))
        this.#excluded.delete(endpoint);
    this.#clusterFilter.update(this.#endpoints);
    this.#select();
    if (this.#ready.length > 0) this.reconnect.onConnected(this.#ready[0]?.connectMs);
    else if (this.isUnreachable || this.#hasLostAll) this.reconnect.onOutage();
    this.#owner.onChange();
    if (this.#ready.length > 0) this.#release();
    else if (this.#waiters.size > 0) for (const endpoint of this.#endpoints) endpoint.wake();
  }

  /** Whether the connections to several members have all ended. A busy process may notice that only when the members are back. */
  get #hasLostAll(): boolean {
    return this.#endpoints.length > 1 && this.#endpoints.every(({ state, failure }) => state !== 'ready' && failure !== undefined);
  }

  /** Lets a client that returns from an outage make one handshake at a time, and only one until its leases are renewed. */
  #mayConnect(): boolean {
    const { reconnect } = this;
    if (this.#ready.length === 0) return !reconnect.isUnderWay || !this.#endpoints.some(({ isRetrying }) => isRetrying);
    return reconnect.allowsSpares || (!reconnect.isUnderWay && this.#ready.every(({ suspicion }) => suspicion > 0));
  }

  /** Calls back with the answer time, or with undefined if the member has failed the probe. */
  #probe(endpoint: Endpoint, done: (tookMs: number | undefined) => void): void {
    const wait = this.adaptiveTimeout.begin();
    this.#owner.onProbe(endpoint, (isHealthy) => {
      const tookMs = this.adaptiveTimeout.end(wait);
      done(isHealthy ? tookMs : undefined);
    });
  }

  #retire(): void {
    const isWanted = ({ address }: Endpoint): boolean => this.#wanted.has(address);
    if (this.#endpoints.every(isWanted) || !this.#endpoints.some((endpoint) => isWanted(endpoint) && endpoint.state === 'ready')) return;
    const leaving = this.#endpoints.filter((endpoint) => !isWanted(endpoint));
    this.#endpoints = this.#endpoints.filter(isWanted);
    this.#retired = [...this.#retired, ...leaving].filter((endpoint) => !endpoint.isClosed);
    for (const endpoint of leaving) endpoint.retire();
  }

  /** Chooses the least suspect of the ready endpoints. */
  #select(): void {
    if (this.#isClosed) return;
    const usable = this.#endpoints.filter((endpoint) => endpoint.state === 'ready' && !this.#excluded.has(endpoint));
    this.#usable = this.#clusterFilter.select(usable);
    const least = Math.min(...this.#usable.map(({ suspicion }) => suspicion));
    const trusted = this.#usable.filter(({ suspicion }) => suspicion === least);
    this.#ready = turnOf(trusted, this.#preferences);
    this.#isWeighted = new Set(this.#ready).size < this.#ready.length;
  }

  #release(): void {
    const waiting = [...this.#waiters];
    this.#waiters.clear();
    this.#endKeepAlive();
    for (const waiter of waiting) waiter.onReady();
  }

  #keepAlive(): void {
    this.#keepAliveTimer = this.#runtime.timer(timerMaxMs, () => this.#keepAlive());
  }

  #endKeepAlive(): void {
    this.#keepAliveTimer?.cancel();
    this.#keepAliveTimer = undefined;
  }
}
