import { checkHashes, checkHistory, type HashSample, type History, type Operation, type TxnOperation } from '@conclave/testkit';
import { durableIndexKey } from '../../../packages/server/src/storage/backend/backend.ts';
import { surveyLog } from '../../../packages/server/src/storage/wal/recovery.ts';
import { Replay } from '../../../packages/server/src/storage/wal/replay.ts';
import type { Admin } from '../workloads/admin.ts';
import type { Member } from '../world/member.ts';
import type { World } from '../world/world.ts';

/** Interval between two comparisons of the members' hashes. */
const sampleMs = 4_000;

/** Checks that compare members, logs and the recorded history. */
export class Verdict {
  readonly #world: World;
  readonly #admin: Admin;
  readonly #hashes: HashSample[] = [];
  /** Revision that every watch must have reached when it closes. Set once all members agree. */
  settledRevision: number | undefined;

  constructor(world: World, admin: Admin) {
    this.#world = world;
    this.#admin = admin;
  }

  /** Collects the hashes of all members at a common revision, again and again during the run. */
  async sampleHashes(): Promise<void> {
    for (;;) {
      await this.#world.sleep(sampleMs);
      const { members } = this.#world;
      const statuses = await Promise.all(members.map((member) => this.#admin.status(member)));
      const revisions = statuses.flatMap((status) => ('ok' in status ? [status.ok.header?.revision ?? 0] : []));
      if (revisions.length > 1) await Promise.all(members.map((member) => this.#sampleHash(member, Math.min(...revisions))));
    }
  }

  async #sampleHash(member: Member, revision: number): Promise<string | undefined> {
    const answer = await this.#admin.hashKv(member, revision);
    if ('error' in answer) return answer.error;
    this.#hashes.push({ member: member.name, revision, compactRevision: answer.ok.compactRevision, hash: answer.ok.hash });
    return undefined;
  }

  /** Waits until all members have applied the same index, and collects their hashes at the same revision. */
  async compareMembers(): Promise<void> {
    const { findings, members, time } = this.#world;
    const end = time.monotonic() + 20_000;
    let revision = 0;
    for (;;) {
      const statuses = await Promise.all(members.map((member) => this.#admin.status(member)));
      const indexes = statuses.map((status) => ('ok' in status ? status.ok.raftAppliedIndex : -1));
      const revisions = statuses.map((status) => ('ok' in status ? (status.ok.header?.revision ?? 0) : -1));
      revision = Math.min(...revisions);
      if (new Set(indexes).size === 1 && indexes[0] !== -1) {
        if (new Set(revisions).size > 1)
          findings.add('equal-hashes', `members at index ${indexes[0]} are at revisions ${revisions.join(', ')}`);
        break;
      }
      if (time.monotonic() > end) {
        findings.add('liveness', `the members do not reach the same applied index: ${indexes.join(', ')}`);
        break;
      }
      await this.#world.sleep(100);
    }
    this.settledRevision = revision;
    for (const member of members) {
      const error = await this.#sampleHash(member, revision);
      if (error !== undefined) findings.add('equal-hashes', `${member.name} returned no hash at revision ${revision}: ${error}`);
    }
  }

  /** Checks that the logs on the members' disks contain the committed entries. */
  async compareLogs(): Promise<void> {
    for (const member of this.#world.members) {
      const disk = member.disk.fork().mount();
      const names = await disk.list('/data');
      if (!names.includes('wal')) continue;
      const index = member.state.committed.get('meta', durableIndexKey);
      const durable = index === undefined ? 0 : Number(Buffer.from(index).readBigUInt64BE());
      const { replay } = await surveyLog(disk, '/data/wal', new Replay(durable));
      this.#world.raft.log(replay.entries, member.name);
    }
  }

  judge(history: History): void {
    const { findings } = this.#world;
    findings.addAll(checkHashes(this.#hashes));
    const { settledRevision } = this;
    const isAutomatic = this.#world.plan.settings.autoCompactionRetention > 0;
    findings.addAll(checkHistory(history, { isAutomatic, ...(settledRevision !== undefined && { settledRevision }) }));
    this.#checkClaims(history);
  }

  /** Checks that the outcomes reported by the SDK match the server's responses. */
  #checkClaims(history: History): void {
    const { findings, claims } = this.#world;
    const applied = new Map<string, number>();
    for (const { request, outcome } of history.operations) {
      if (outcome.status === 'ok') for (const value of valuesOf(request)) applied.set(value, outcome.revision);
    }
    for (const { value, client, says, revision } of claims) {
      const at = applied.get(value);
      if (says === 'not-applied' && at !== undefined)
        findings.add('sdk-truth', `the SDK reported to ${client} that ${value} was not written, but it was written at revision ${at}`);
      if (says === 'applied' && at !== revision)
        findings.add(
          'sdk-truth',
          `the SDK reported to ${client} that ${value} was written at revision ${revision}, but the server responded with ${at}`,
        );
    }
  }
}

function valuesOf(request: Operation['request']): string[] {
  if (request.type === 'put') return [request.value];
  if (request.type !== 'txn') return [];
  const all: readonly TxnOperation[] = [...request.success, ...request.failure];
  return all.flatMap(valuesOf);
}
