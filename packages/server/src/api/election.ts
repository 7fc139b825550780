import {
  type CampaignRequest,
  type CampaignResponse,
  compareBytes,
  Election,
  Event_EventType,
  type KeyValue,
  type LeaderKey,
  type LeaderRequest,
  type LeaderResponse,
  type ProclaimResponse,
} from '@conclave/protocol';
import { refusal } from '../refusal.ts';
import { type Contender, Contention, deniedAsUnknown, throwAsUnknown } from './contention.ts';
import { headerAt } from './header.ts';
import type { ServedMember } from './member.ts';
import type { Caller, RouteBinder, ServedStream, ServiceRoutes } from './route.ts';

/** `v3electionpb.Election`. */
export function electionRoutes(member: ServedMember, bind: RouteBinder): ServiceRoutes<typeof Election> {
  const { campaign, proclaim, leader, observe, resign } = Election.methods;
  return {
    campaign: bind.unary(
      campaign,
      (request, caller, call) =>
        serveCampaign(member, new Contention(member, request.name, { caller, call }), request).catch(throwAsUnknown),
      deniedAsUnknown,
    ),
    proclaim: bind.unary(
      proclaim,
      (request, caller, call) => {
        const key = required(request.leader);
        return serveProclaim(new Contention(member, key.name, { caller, call }), key, request.value).catch(throwAsUnknown);
      },
      deniedAsUnknown,
    ),
    leader: bind.unary(
      leader,
      ({ name }, caller, call) => serveLeader(new Contention(member, name, { caller, call })).catch(throwAsUnknown),
      deniedAsUnknown,
    ),
    observe: bind.streaming(observe, (stream, caller) => serveObserve(member, stream, caller)),
    resign: bind.unary(
      resign,
      (request, caller, call) => {
        const key = required(request.leader);
        return new Contention(member, key.name, { caller, call }).leave(key).then(({ header }) => ({ header }), throwAsUnknown);
      },
      deniedAsUnknown,
    ),
  };
}

function required(leader: LeaderKey | undefined): LeaderKey {
  if (leader === undefined) throw refusal('leader-key-missing');
  return leader;
}

/** Waits until no older candidate is left. As in etcd, the call also succeeds if the caller's lease has ended meanwhile. */
async function serveCampaign(member: ServedMember, queue: Contention, { name, lease, value }: CampaignRequest): Promise<CampaignResponse> {
  const { contender, existing, isFirst, header } = await queue.join(lease, value);
  if (existing !== undefined && compareBytes(existing.value, value) !== 0) await serveProclaim(queue, contender, value);
  const isQueued = isFirst || (await queue.waitForTurn(contender)).isQueued;
  // With a live lease, the caller would never learn that its key is gone.
  if (!isQueued && member.leases.has(contender.lease)) throw refusal('session-expired');
  return { header, leader: { name, ...contender } };
}

async function serveProclaim(queue: Contention, leader: Contender, value: Uint8Array): Promise<ProclaimResponse> {
  const { header, succeeded } = await queue.update(leader, value);
  if (!succeeded) throw refusal('election-not-leader');
  return { header };
}

async function serveLeader(queue: Contention): Promise<LeaderResponse> {
  const { header, kvs } = await queue.holder();
  if (kvs.length === 0) throw refusal('election-no-leader');
  return { header, kv: kvs[0] };
}

type ObserveStream = ServedStream<LeaderRequest, LeaderResponse>;

function serveObserve(member: ServedMember, stream: ObserveStream, caller: Caller): void {
  let isAsked = false;
  stream.onMessage(({ name }) => {
    if (isAsked) return;
    isAsked = true;
    new Observation(member, name, { stream, caller })
      .run()
      .catch(throwAsUnknown)
      .catch((error: unknown) => stream.fail(error));
  });
}

/** Sends the leader of an election with each value that it proclaims, then the next leader, as fast as the client reads. */
class Observation {
  readonly #member: ServedMember;
  readonly #stream: ObserveStream;
  readonly #queue: Contention;
  #wake: (() => void) | undefined;

  constructor(member: ServedMember, name: Uint8Array, { stream, caller }: { readonly stream: ObserveStream; readonly caller: Caller }) {
    const call = {
      get isCancelled() {
        return stream.isCancelled;
      },
      onCancel: (listener: () => void) => stream.onClosed(listener),
    };
    this.#member = member;
    this.#stream = stream;
    this.#queue = new Contention(member, name, { caller, call });
    stream.onDrain(() => this.#wake?.());
    stream.onClosed(() => this.#wake?.());
  }

  async run(): Promise<void> {
    while (this.#stream.isOpen) {
      const { header, kvs } = await this.#queue.holder();
      const revision = header?.revision ?? 0;
      // The first event in an empty range is a put.
      const leader = kvs[0] ?? (await this.#queue.eventsAfter(revision, this.#queue.keys))[0]?.kv;
      if (leader !== undefined) await this.#follow(leader, Math.max(revision, leader.modRevision));
    }
  }

  /** Returns when the leader's key is deleted, or its history compacted. */
  async #follow(leader: KeyValue, since: number): Promise<void> {
    let revision = since;
    await this.#send(leader, revision);
    for (;;) {
      const events = await this.#queue.eventsAfter(revision, { key: leader.key });
      if (events.length === 0) return;
      for (const { type, kv } of events) {
        if (type === Event_EventType.DELETE || kv === undefined) return;
        revision = kv.modRevision;
        await this.#send(kv, revision);
      }
    }
  }

  async #send(kv: KeyValue, revision: number): Promise<void> {
    if (!this.#stream.isOpen || this.#stream.write({ header: headerAt(this.#member, revision), kv })) return;
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
  }
}
