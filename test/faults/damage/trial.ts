import { closeSync, openSync, readFileSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as pause } from 'node:timers/promises';
import { Cluster, DecodeError } from '@conclave/protocol';
import { ScratchDir } from '@conclave/testkit';
import type { AnswerKey } from './answer-key.ts';
import { Caller, Denial } from './caller.ts';
import type { Fault, Image } from './faults.ts';
import { FolderCopy } from './folder-copy.ts';
import type { Plan } from './plan.ts';
import { defragment, denied, type Question, reads, writes } from './questions.ts';
import { judgeSalvage, type SalvageResult } from './salvage.ts';
import type { Address, Member, Subject } from './subjects.ts';
import type { Finding } from './verdict.ts';

/** The parts that the trials of a job share. */
export interface Setup {
  readonly subject: Subject;
  /** Time after which a step counts as hung. */
  readonly patienceMs: number;
  readonly address: Address;
  /** Address of the member that joins to receive a snapshot. */
  readonly receiver: Address;
  readonly origins: Readonly<Record<Plan['origin'], FolderCopy>>;
  /** Earlier contents of the database, the oldest first. */
  readonly images: readonly Image[];
  readonly key: AnswerKey;
}

interface TrialResult {
  readonly findings: readonly Finding[];
  /** Steps that were begun, with a description of the damage. */
  readonly story: readonly string[];
  readonly salvage?: SalvageResult | undefined;
}

export async function runTrial(setup: Setup, plan: Plan, endsWithSalvage = false): Promise<TrialResult> {
  using dir = new ScratchDir('damage');
  const trial = new Trial(setup, plan, dir.path);
  for (const step of [...plan.steps, 'stop']) await trial.take(step);
  if (endsWithSalvage) await trial.trySalvage();
  return trial;
}

/** Reads the database at a moment without a commit. */
export async function imageOf(subject: Subject, dataDir: string): Promise<Image> {
  const path = join(dataDir, subject.database);
  for (let before = readFileSync(path); ;) {
    await pause(10);
    const file = readFileSync(path);
    if (file.equals(before)) return { file, pages: subject.pagesOf(file) };
    before = file;
  }
}

class Trial implements TrialResult {
  readonly findings: Finding[] = [];
  readonly story: string[] = [];
  salvage: SalvageResult | undefined;
  readonly #setup: Setup;
  readonly #fault: Fault | undefined;
  readonly #dir: string;
  readonly #members: Member[] = [];
  readonly #connections: Caller[] = [];
  /** Errors of calls since the start. They count only if no member has failed, which would explain them. */
  readonly #errors: Finding[] = [];
  #dataDir: string;
  #hasRun = false;
  #root: Caller | undefined;
  /** Numbers of writes that may have been applied: two after a write of unknown outcome. */
  #stages: readonly [number, ...number[]] = [0];

  constructor(setup: Setup, { origin, fault }: Plan, dir: string) {
    this.#setup = setup;
    this.#fault = fault;
    this.#dir = dir;
    this.#dataDir = join(dir, 'data');
    this.story.push(origin);
    setup.origins[origin].writeTo(this.#dataDir);
  }

  async take(step: string): Promise<void> {
    if (step === 'damage') return await this.#damage();
    if (step === 'start') return await this.#start();
    if (step === 'stop') return await this.#stop();
    const root = this.#root;
    if (root === undefined || this.#members.some(({ failures }) => failures.length > 0)) return;
    // The answer key has no stage without an earlier write.
    if (step in writes && this.#stages.length > 1) return;
    this.story.push(step);
    if (step === 'snapshot') return await this.#sendSnapshot(root);
    const isWhole = await this.#ask(step, root, reads[step] ?? writes[step] ?? defragment);
    const [stage] = this.#stages;
    if (step in writes) this.#stages = isWhole ? [stage + 1] : [stage, stage + 1];
  }

  async trySalvage(): Promise<void> {
    this.salvage = await judgeSalvage(this.#dataDir, this.#setup.key, this.#stages);
    const { outcome, detail } = this.salvage;
    this.story.push(`salvage (${outcome})`);
    if (outcome === 'wrong' || (this.#fault === undefined && outcome !== 'whole'))
      this.findings.push({ verdict: 'wrong', question: 'salvage', detail: `salvage: ${detail}` });
  }

  async #damage(): Promise<void> {
    if (this.#fault === undefined) return;
    const { subject, images } = this.#setup;
    const [early] = [...this.findings, ...this.#errors, ...this.#members.flatMap(({ failures }) => failures)];
    if (early !== undefined && early.verdict !== 'crashed') throw new Error(`an undamaged member has failed: ${early.detail}`);
    const damage = this.#fault(await imageOf(subject, this.#dataDir), images);
    const file = openSync(join(this.#dataDir, subject.database), 'r+');
    for (const { at, bytes } of damage.writes) writeSync(file, bytes, 0, bytes.length, at);
    closeSync(file);
    this.story.push(`[${damage.description}]`);
  }

  async #start(): Promise<void> {
    const { subject, address } = this.#setup;
    this.story.push('start');
    if (this.#hasRun) {
      // A process cannot open a data dir again in which a member has failed.
      new FolderCopy(this.#dataDir).writeTo(`${this.#dataDir}-again`);
      this.#dataDir += '-again';
    }
    this.#hasRun = true;
    const member = subject.start({ ...address, dataDir: this.#dataDir });
    this.#members.push(member);
    if (await this.#succeeds('start', member.ready)) await this.#logIn(address);
  }

  async #logIn({ clientUrl }: Address): Promise<void> {
    const connection = Caller.connect(clientUrl);
    this.#connections.push(connection);
    this.#root = undefined;
    await this.#ask('log in as root', connection, async () => {
      this.#root = await connection.as('root');
    });
  }

  async #stop(): Promise<void> {
    this.#root = undefined;
    for (const connection of this.#connections.splice(0)) connection.close();
    const members = this.#members.splice(0);
    // A receiver whose sender has failed waits for ever.
    if (members.some(({ isStarting }) => isStarting)) await this.#setup.subject.kill();
    await this.#succeeds('stop', Promise.all(members.map((member) => member.stop())));
    const failures = members.flatMap((member) => member.failures);
    const errors = this.#errors.splice(0);
    this.findings.push(...(failures.length > 0 ? failures : errors));
  }

  /** Lets an empty member join, and asks it everything. */
  async #sendSnapshot(root: Caller): Promise<void> {
    const { subject, address, receiver } = this.#setup;
    const added = root.call(Cluster.methods.memberAdd, { peerUrls: [receiver.peerUrl], isLearner: true });
    if (!(await this.#succeeds('add a member', added))) return;
    const member = subject.start({ ...receiver, dataDir: join(this.#dir, 'receiver'), joins: address });
    this.#members.push(member);
    const { id } = (await added).member!;
    const joined = member.ready.then(async () => {
      if (!member.hasReceivedSnapshot) throw new Error('the member has joined without a snapshot');
      await promote(root, id);
    });
    if (!(await this.#succeeds('snapshot', joined))) return;
    await this.#logIn(receiver);
    for (const name of Object.keys(reads)) await this.take(name);
    // A leader that stops would wait seconds for the other member to take over.
    await this.#succeeds('remove a member', root.call(Cluster.methods.memberRemove, { id }));
  }

  /** Judges the reply to a question, and returns whether it was whole. */
  async #ask(question: string, caller: Caller, ask: Question): Promise<boolean> {
    const lines: string[] = [];
    const asked = ask(caller, lines).catch((error: unknown) => lines.push(...denied(error)));
    const isWhole = await this.#succeeds(question, asked);
    const finding = this.#setup.key.judge({ question, lines, isWhole }, this.#stages);
    if (finding !== undefined) this.findings.push(this.#members.length > 1 ? { ...finding, question: 'snapshot' } : finding);
    return isWhole;
  }

  /** Waits until the work ends, a member fails, or the time is over. */
  async #succeeds(step: string, work: Promise<unknown>): Promise<boolean> {
    let timer: NodeJS.Timeout | undefined;
    const hung = new Promise((resolve) => (timer = setTimeout(resolve, this.#setup.patienceMs, 'hung')));
    // An answer that was sent before the failure may arrive after the news of it.
    const failures = this.#members.map(({ failed }) => failed.then(() => pause(20)));
    try {
      const end = await Promise.race([work.then(() => 'done'), hung, ...failures]);
      if (end !== 'hung') return end === 'done';
      this.findings.push({ verdict: 'hung', detail: step });
      this.#root = undefined;
      await this.#setup.subject.kill();
    } catch (error) {
      const detail = `${step}: ${String(error)}`;
      if (error instanceof DecodeError) this.findings.push({ verdict: 'wrong', detail });
      else this.#errors.push({ verdict: 'other error', detail });
    } finally {
      clearTimeout(timer);
    }
    return false;
  }
}

/** Promotes a learner as soon as it has caught up, because a learner answers few calls. */
async function promote(root: Caller, id: bigint): Promise<void> {
  for (;;) {
    try {
      await root.call(Cluster.methods.memberPromote, { id });
      return;
    } catch (error) {
      if (!(error instanceof Denial)) throw error;
      await pause(20);
    }
  }
}
