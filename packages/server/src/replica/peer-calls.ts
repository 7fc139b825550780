import { findWireError, StatusCode, type WireErrorKey, wireErrors } from '@conclave/protocol';
import type { MemberId } from '@conclave/raft';
import { StatusError } from '@conclave/wire';
import { BadDiskError, refusal } from '../refusal.ts';
import type { PeerAnswer, PeerCall, PeerMethod } from '../transport/packet.ts';
import type { ReplicaContext } from './options.ts';

/** Handles a call of another member. The caller receives a StatusError with one of etcd's errors unchanged. */
export type CallHandler = (body: Uint8Array, from: MemberId) => Promise<Uint8Array>;

type Send = (to: MemberId, frame: PeerCall | PeerAnswer) => void;

interface PendingCall {
  readonly member: MemberId;
  readonly expiresAt: number;
  /** True for calls that only the leader can answer: they fail as soon as the leader changes. */
  readonly isForLeader: boolean;
  readonly resolve: (body: Uint8Array) => void;
  readonly reject: (error: Error) => void;
}

/** Call ids remembered per member, so that a call that arrives twice is handled once. */
const rememberedCalls = 4096;

/** Calls between members. Each is sent once; if it or its answer is lost, the caller gets a timeout. */
export class PeerCalls {
  readonly #context: Pick<ReplicaContext<never>, 'runtime' | 'loop'>;
  readonly #send: Send;
  readonly #handlers: Map<PeerMethod, CallHandler> = new Map();
  readonly #pending: Map<number, PendingCall> = new Map();
  readonly #seen: Map<MemberId, Set<number>> = new Map();
  /** Starts at a random number, so that answers to calls made before a restart match none. */
  #lastId: number;
  #isStopped = false;

  constructor(context: Pick<ReplicaContext<never>, 'runtime' | 'loop'>, send: Send) {
    this.#context = context;
    this.#send = send;
    this.#lastId = Math.floor(context.runtime.random() * 2 ** 48);
  }

  handle(method: PeerMethod, handler: CallHandler): void {
    if (this.#handlers.has(method)) throw new Error(`${method} already has a handler`);
    this.#handlers.set(method, handler);
  }

  call(
    member: MemberId,
    method: PeerMethod,
    body: Uint8Array,
    options: { readonly timeoutMs: number; readonly isForLeader: boolean },
  ): Promise<Uint8Array> {
    const { runtime, loop } = this.#context;
    const { timeoutMs, isForLeader } = options;
    if (this.#isStopped) return Promise.reject(refusal('server-stopped'));
    this.#lastId += 1;
    const id = this.#lastId;
    return new Promise((resolve, reject) => {
      this.#pending.set(id, { member, expiresAt: runtime.monotonic() + timeoutMs, isForLeader, resolve, reject });
      loop.run(() => this.#send(member, { kind: 'call', id, method, body }));
    });
  }

  /** Handles a call of another member. */
  receiveCall(from: MemberId, call: PeerCall): void {
    if (!this.#isNew(from, call.id)) return;
    const handler = this.#handlers.get(call.method);
    const answered = handler === undefined ? Promise.reject(refusal('not-capable')) : handler(call.body, from);
    answered.then(
      (body) => this.#answer(from, { kind: 'answer', id: call.id, error: '', body }),
      (error: unknown) => this.#answer(from, { kind: 'answer', id: call.id, error: this.#nameOf(error, call.method), body: noBytes }),
    );
  }

  #isNew(from: MemberId, id: number): boolean {
    const seen = this.#seen.get(from) ?? new Set();
    if (seen.has(id)) return false;
    if (seen.size >= rememberedCalls) seen.delete(seen.keys().next().value!);
    seen.add(id);
    this.#seen.set(from, seen);
    return true;
  }

  #answer(to: MemberId, answer: PeerAnswer): void {
    this.#context.loop.run(() => this.#send(to, answer));
  }

  #nameOf(error: unknown, method: PeerMethod): string {
    const known = error instanceof StatusError ? findWireError(error.code, error.message) : undefined;
    if (known !== undefined) return known.key;
    // Reports a bad disk as a timeout: the error would wrongly blame the caller's disk.
    if (error instanceof BadDiskError) return 'request-timeout' satisfies WireErrorKey;
    this.#context.runtime.log.error({ method, error: String(error) }, 'a call of another member failed');
    return String(error);
  }

  /** Settles the call that the answer belongs to. */
  receiveAnswer(from: MemberId, { id, error, body }: PeerAnswer): void {
    const call = this.#pending.get(id);
    if (call === undefined || call.member !== from) return; // Timed out before.
    this.#pending.delete(id);
    if (error === '') call.resolve(body);
    else call.reject(error in wireErrors ? refusal(error as WireErrorKey) : new StatusError(StatusCode.INTERNAL, error));
  }

  /** Fails the calls to a member whose connection broke: they or their answers may be lost. */
  unreachable(member: MemberId): void {
    this.#reject('request-timeout-connection-lost', (call) => call.member === member);
  }

  /** Fails the calls that were meant for the previous leader. */
  leaderChanged(): void {
    this.#reject('leader-changed', (call) => call.isForLeader);
  }

  expire(): void {
    const now = this.#context.runtime.monotonic();
    this.#reject('request-timeout', (call) => call.expiresAt <= now);
  }

  /** Fails all calls, as the member stops. */
  abandon(): void {
    this.#isStopped = true;
    this.#reject('server-stopped', () => true);
  }

  #reject(key: WireErrorKey, isAffected: (call: PendingCall) => boolean): void {
    for (const [id, call] of this.#pending) {
      if (!isAffected(call)) continue;
      this.#pending.delete(id);
      call.reject(refusal(key));
    }
  }
}

const noBytes = new Uint8Array(0);
