import { VirtualRuntime } from '@conclave/testing';
import { type LinkState, type Machine, SimulatedCalls, SimulatedPeers } from '@conclave/testing/simulation';
import { Crossings } from '../../../packages/server/test/index-check.ts';
import { Findings } from '../checks/findings.ts';
import { RaftTrace } from '../checks/raft-trace.ts';
import { type Plan, randomOf } from '../plan.ts';
import type { Claim } from '../workloads/requests.ts';
import { Member, peerUrlOf } from './member.ts';
import { ObservedRecorder } from './observed-recorder.ts';
import { Trace } from './trace.ts';

/** Members, networks and recorders of one run. */
export class World {
  readonly plan: Plan;
  readonly time: VirtualRuntime;
  readonly findings: Findings;
  readonly trace: Trace = new Trace();
  readonly recorder: ObservedRecorder = new ObservedRecorder();
  readonly raft: RaftTrace;
  readonly calls: SimulatedCalls;
  readonly peers: SimulatedPeers;
  readonly members: readonly Member[];
  /** Outcomes of writes as reported by the SDK. */
  readonly claims: Claim[] = [];
  /** Unfinished work on the index of keys that crashes and snapshots have met. */
  readonly crossings: Crossings = new Crossings();
  /** Paths between members on which connections are refused, as `from to`. */
  readonly refused: Set<string> = new Set();
  /** True during the phase with faults. */
  isFaulty = false;
  /** Largest error that the wall clock of a client has had, in milliseconds. */
  clockErrorMs = 0;
  /** Highest fencing token of each protected resource. */
  readonly #fences = new Map<string, number>();
  #lastValue = 0;
  /** Number of faults that block the path from one member to another. */
  readonly #blocked = new Map<string, number>();
  readonly #numbers = new Map<string, number>();
  readonly #noisy: LinkState;
  #isNoisy = true;

  constructor(plan: Plan, isVerbose: boolean) {
    this.plan = plan;
    this.#noisy = { ...plan.network, isCut: false };
    this.time = new VirtualRuntime({ seed: plan.seed, sharesTurns: plan.sharesTurns });
    this.findings = new Findings(() => this.time.monotonic(), isVerbose);
    this.raft = new RaftTrace(this.findings);
    const callRandom = randomOf(plan.seed, 'calls');
    this.calls = new SimulatedCalls(this.time, { delayMs: () => callRandom.below(2) });
    this.peers = new SimulatedPeers({
      random: randomOf(plan.seed, 'peers'),
      link: (from, to) => this.#link(from, to),
      onSend: (packet, from) => this.#onSend(packet, from),
      onArrival: (bytes, from, to) =>
        this.trace.bytes(this.numberOf(from.name) * 16 + this.numberOf(to.name), this.time.monotonic(), bytes),
    });
    const names = Array.from({ length: plan.members }, (_, at) => `m${at + 1}`);
    const initialCluster = Object.fromEntries(names.map((name) => [name, [peerUrlOf(name, 0)]]));
    for (const name of names) this.numberOf(name);
    this.members = names.map((name) => new Member(name, this, { initialCluster, state: 'new' }));
  }

  /** Returns the number of a machine in the trace. */
  numberOf(name: string): number {
    let number = this.#numbers.get(name);
    if (number === undefined) {
      number = this.#numbers.size + 1;
      this.#numbers.set(name, number);
    }
    return number;
  }

  member(name: string): Member {
    const member = this.members.find((one) => one.name === name);
    if (member === undefined) throw new Error(`unknown member: ${name}`);
    return member;
  }

  /** Blocks packets from one member to another. Each call needs a call of {@link unblock}. */
  block(from: Member, to: Member): void {
    const way = `${from.name} ${to.name}`;
    this.#blocked.set(way, (this.#blocked.get(way) ?? 0) + 1);
  }

  unblock(from: Member, to: Member): void {
    const way = `${from.name} ${to.name}`;
    this.#blocked.set(way, (this.#blocked.get(way) ?? 0) - 1);
  }

  get isNoisy(): boolean {
    return this.#isNoisy;
  }

  /** Stops losing, duplicating and reordering packets between members, and leaving requests unanswered. */
  calm(): void {
    this.#isNoisy = false;
  }

  /** Returns a unique number. */
  nextValue(): number {
    this.#lastValue += 1;
    return this.#lastValue;
  }

  /** Simulates a write to a resource that checks fencing tokens, and rejects tokens lower than the highest one so far. */
  fencedWrite(name: string, token: number): void {
    if (token < (this.#fences.get(name) ?? 0)) return;
    this.#fences.set(name, token);
    this.recorder.fencedWrite({ name, token, time: this.time.monotonic() });
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => void this.time.timer(ms, resolve));
  }

  #link(from: Machine, to: Machine): LinkState {
    const isCut = (this.#blocked.get(`${from.name} ${to.name}`) ?? 0) > 0;
    if (isCut) return cut;
    if (this.refused.size > 0 && this.refused.has(`${from.name} ${to.name}`)) return rejecting;
    return this.#isNoisy ? this.#noisy : fine;
  }

  #onSend(packet: Parameters<RaftTrace['packet']>[0], from: Machine): void {
    const { failedAt } = this.member(from.name);
    if (failedAt !== undefined) this.findings.add('spoke-after-failing', `${from.name} failed at ${failedAt} ms, but still sends packets`);
    this.raft.packet(packet, from.name);
  }
}

const fine: LinkState = { isCut: false, loss: 0, duplication: 0, delayMs: [1, 1] };
const cut: LinkState = { ...fine, isCut: true };
const rejecting = { ...fine, isRefused: true };
