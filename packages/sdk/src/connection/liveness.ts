import type { Connection, ConnectionState, Runtime, Timer } from '@conclave/wire';
import { typeOf } from '@conclave/wire';
import { invalidArgument } from '../errors/conclave-error.ts';
import { silentMs } from './adaptive-timeout.ts';

/** Time between two ticks while a call waits for its response. */
const awaitingTickMs = 500;
/** Silence after which a connection is pinged while a call waits. */
const awaitingSilenceMs = 500;
/** Time after a call ended unanswered, with no data since, from which the next call triggers a ping. */
const unansweredSilenceMs = 500;
/** Longest adaptive timeout that network latency can explain. A longer one means that the store is overloaded. */
const farTimeoutMsMax = 6_000;
/** Lateness of a tick which shows that the process was frozen, or the machine asleep. */
const pauseMsMin = 5_000;
/** Time after such a pause during which received data may be old, and so does not prove that the peer is alive. */
const backlogMs = 250;
/** Minimum time between pings while the server sends nothing: etcd closes connections with pings less than 5 s apart. */
const pingFloorMs = 6_000;
/** Silence after which a write does not rely on the connection. Firewalls and load balancers forget one after a few minutes. */
const dormantMs = 60_000;
/** Minimum timeout of a ping during an expensive call, such as a login. A member that hashes a fleet's passwords answers slowly. */
const costlyCallPingMs = 15_000;
const slowdownMax = 1_024;

export interface KeepaliveSettings {
  /** Silence after which a connection with only streams is pinged. */
  readonly keepaliveMs: number;
  /** Timeout of a ping. */
  readonly keepaliveTimeoutMs: number;
}

/** Applies the defaults and minimums. Servers disconnect clients that ping too often, and very short timeouts are useless. */
export function clampKeepalive(keepaliveMs = 10_000, keepaliveTimeoutMs = 2_000): KeepaliveSettings {
  for (const [name, ms] of Object.entries({ keepaliveMs, keepaliveTimeoutMs }))
    if (Object(ms) === ms) throw invalidArgument(`${name} must be a number, not ${typeOf(ms)}`);
  return { keepaliveMs: Math.max(pingFloorMs, keepaliveMs), keepaliveTimeoutMs: Math.max(100, keepaliveTimeoutMs) };
}

/**
 * Kind of an open call or stream. A caller waits for the response to an `awaited` one. A `costly` one is awaited too, and a repeat
 * would cost the server much. A `background` one may stay silent for long.
 */
export type Traffic = 'awaited' | 'costly' | 'background';

/** Whether the end of a call or stream shows that the peer has sent something. */
export type Hearing = 'heard' | 'unheard';

/** The endpoint that is watched. */
export interface Peer {
  readonly connection: Connection;
  readonly state: ConnectionState;
  readonly isClosed: boolean;
  /** The timeout of the client. */
  readonly timeoutMs: number;
  /** Whether the client has other endpoints. */
  readonly hasChoice: boolean;
  /** Called when the process was paused for seconds. */
  onPause(): void;
  /** Called when the peer has sent something. */
  onHeard(): void;
  /** Called when a ping is sent. */
  onPing(): void;
  /** Called when a ping is answered or has timed out, unless the connection was replaced before. */
  onPong(isAlive: boolean): void;
}

/** The ticks that measure silence. They start with a call or stream, and stop at the first tick that finds none open. */
interface Ticking {
  readonly timer: Timer;
  readonly periodMs: number;
  /** Instant on `runtime.boot()`. */
  dueAt: number;
  /** Silence that the ticks have counted. Undefined if the peer has sent something, or a call has begun, since the last tick. */
  silentMs: number | undefined;
}

/** The latest ping. It is `resting` when it has ended, and the peer has sent nothing since: the next one must then keep its distance. */
type Ping =
  | { readonly name: 'free' }
  | { readonly name: 'pending'; readonly sentAt: number; hasHeard: boolean }
  | { readonly name: 'resting'; readonly sentAt: number };

const free: Ping = { name: 'free' };

/** Pings the peer when it sends nothing while calls or streams are open. */
export class Liveness {
  readonly #peer: Peer;
  readonly #runtime: Runtime;
  readonly #settings: KeepaliveSettings;
  /** Numbers of open calls and streams: all, those that wait for a response, and those that are expensive for the server to repeat. */
  readonly #open = { all: 0, awaiting: 0, costly: 0 };
  #ticking: Ticking | undefined;
  #ping: Ping = free;
  #heardAt = 0;
  /** When the first unanswered call ended since the peer last sent something. */
  #unansweredAt: number | undefined;
  /** When the connection last stopped being idle, as far as the ticks have noticed. */
  #usedSince = 0;
  /** Data that is read before this time does not replace the answer to a ping. */
  #backlogEndsAt = Number.NEGATIVE_INFINITY;
  #pingedAheadAt = Number.NEGATIVE_INFINITY;
  /** Factor for the time between pings, raised when the server objects to them. */
  #slowdown = 1;

  constructor(peer: Peer, runtime: Runtime, settings: KeepaliveSettings) {
    this.#peer = peer;
    this.#runtime = runtime;
    this.#settings = settings;
  }

  /** Whether no call or stream is open. */
  get isIdle(): boolean {
    return this.#open.all === 0;
  }

  /** Whether a call waits for its response. */
  get isAwaiting(): boolean {
    return this.#open.awaiting > 0;
  }

  /** Whether a ping is unanswered. */
  get isPinging(): boolean {
    return this.#ping.name === 'pending';
  }

  /** Whether the connection has been silent for so long that a firewall or load balancer may have forgotten it. */
  get isDormant(): boolean {
    return this.#runtime.monotonic() - this.#heardAt > dormantMs;
  }

  /** Doubles the time between pings. Returns the new minimum, in milliseconds. */
  slowDown(): number {
    this.#slowdown = Math.min(slowdownMax, 2 * this.#slowdown);
    return pingFloorMs * this.#slowdown;
  }

  /** Registers a call or stream. */
  begin(traffic: Traffic): void {
    const ticking = this.#ticking;
    const isAwaited = traffic !== 'background';
    if (traffic === 'costly') this.#open.costly++;
    if (isAwaited) this.#open.awaiting++;
    if (this.#open.all++ === 0 && ticking !== undefined) ticking.silentMs = undefined;
    if (ticking === undefined) this.#usedSince = this.#runtime.monotonic();
    // The timer outlives the call, so that many short calls share one.
    if (ticking === undefined || (isAwaited && ticking.periodMs > awaitingTickMs)) this.#setTick(undefined);
    // Calls with deadlines shorter than the silence would never trigger a ping from the timer.
    if (isAwaited && this.#unansweredAt !== undefined && this.#runtime.monotonic() - this.#unansweredAt >= unansweredSilenceMs) this.ping();
  }

  end(traffic: Traffic, hearing: Hearing): void {
    const wasAwaited = traffic !== 'background';
    if (traffic === 'costly') this.#open.costly--;
    if (wasAwaited) this.#open.awaiting--;
    this.#open.all--;
    if (hearing === 'heard') this.hear();
    else if (wasAwaited) this.#unansweredAt ??= this.#runtime.monotonic();
  }

  /** Called when the peer has sent something. */
  hear(): void {
    if (this.#ticking !== undefined) this.#ticking.silentMs = undefined;
    if (this.#ping.name === 'pending') this.#ping.hasHeard = true;
    else this.#ping = free;
    this.renew();
  }

  /** Called when the connection is ready, or a ping was answered. */
  renew(): void {
    this.#peer.onHeard();
    this.#heardAt = this.#runtime.monotonic();
    this.#unansweredAt = undefined;
    if (this.#ticking?.silentMs !== undefined) this.#ticking.silentMs = 0;
  }

  /** Stops waiting for the answer to a ping, as when its connection is replaced. */
  endPing(): void {
    const ping = this.#ping;
    if (ping.name === 'pending') this.#ping = ping.hasHeard ? free : { name: 'resting', sentAt: ping.sentAt };
  }

  close(): void {
    this.#ticking?.timer.cancel();
  }

  /** Calls `onPause` if the next tick is long overdue. After a sleep of the machine, the tick itself would show that seconds later. */
  noticePause(): void {
    if (this.#ticking === undefined) return;
    const now = this.#runtime.boot();
    if (now - this.#ticking.dueAt < pauseMsMin) return;
    this.#ticking.dueAt = now;
    this.#peer.onPause();
  }

  pingAfterPause(): void {
    if (this.#ticking !== undefined) this.#ticking.dueAt = this.#runtime.boot() + this.#ticking.periodMs;
    this.#usedSince = this.#runtime.monotonic();
    this.#backlogEndsAt = this.#usedSince + backlogMs;
    this.ping(true);
  }

  /** Sends a ping, unless one is unanswered or the server would not tolerate it yet. An urgent one does not wait for that. */
  ping(isUrgent = false): void {
    if (this.isPinging || this.#peer.isClosed || this.#peer.state !== 'ready') return;
    const now = this.#runtime.monotonic();
    if (!isUrgent && this.#ping.name === 'resting' && now - this.#ping.sentAt < pingFloorMs * this.#slowdown) return;
    const ping: Ping = { name: 'pending', sentAt: now, hasHeard: false };
    const pinged = this.#peer.connection;
    this.#ping = ping;
    this.#peer.onPing();
    pinged.ping(this.#timeoutMs(now), (isAnswered) => {
      // The connection was replaced before the reply.
      if (pinged !== this.#peer.connection || this.#peer.isClosed) return;
      this.endPing();
      // A busy server may answer other calls first.
      const isAlive = isAnswered || (ping.hasHeard && this.#heardAt >= this.#backlogEndsAt);
      if (isAlive) this.renew();
      this.#peer.onPong(isAlive);
    });
  }

  /** Sends a ping whose timeout does not drop the connection, at most once per period of silence. Calls back if it times out. */
  pingAhead(onSilent: () => void): void {
    if (this.isPinging || this.#pingedAheadAt >= this.#heardAt || this.#peer.state !== 'ready') return;
    const now = this.#runtime.monotonic();
    const pinged = this.#peer.connection;
    this.#pingedAheadAt = now;
    pinged.ping(this.#timeoutMs(now), (isAnswered) => {
      if (!isAnswered && this.#heardAt <= now && pinged.state === 'ready') onSilent();
    });
  }

  #timeoutMs(now: number): number {
    return Math.max(this.#open.costly > 0 ? costlyCallPingMs : this.#timeoutFloorMs(now), this.#settings.keepaliveTimeoutMs);
  }

  /** Returns the minimum timeout of a ping. It grows while the store is slow, because a fleet that reconnected would add to the load. */
  #timeoutFloorMs(now: number): number {
    // A `keepaliveTimeoutMs` below the default is used as it is.
    if (this.#settings.keepaliveTimeoutMs < silentMs) return 0;
    const { timeoutMs, hasChoice } = this.#peer;
    if (hasChoice || timeoutMs > farTimeoutMsMax) return timeoutMs;
    // With one address, only a new connection can save the leases, so the silence before the ping counts towards the timeout.
    return Math.ceil(timeoutMs - (now - Math.max(this.#heardAt, this.#usedSince)));
  }

  /** Sets the next tick: after 0.5 s while responses are pending, less often while only streams are open. */
  #setTick(silentMs: number | undefined): void {
    this.noticePause();
    this.#ticking?.timer.cancel();
    const periodMs = this.isAwaiting ? awaitingTickMs : this.#settings.keepaliveMs / 2;
    const timer = this.#runtime.timer(periodMs, () => this.#tick(ticking), { background: true });
    const ticking = { timer, periodMs, dueAt: this.#runtime.boot() + periodMs, silentMs };
    this.#ticking = ticking;
  }

  #tick(last: Ticking): void {
    // An idle connection is not pinged: silence is normal there, and servers disconnect clients that ping it.
    if (this.isIdle) {
      this.#ticking = undefined;
      return;
    }
    const silentMs = last.silentMs === undefined ? 0 : last.silentMs + last.periodMs;
    this.#setTick(silentMs);
    if (silentMs >= (this.isAwaiting ? awaitingSilenceMs : this.#settings.keepaliveMs * this.#slowdown)) this.ping();
  }
}
