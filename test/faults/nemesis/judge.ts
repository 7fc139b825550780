import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Maintenance } from '@conclave/protocol';
import {
  type ClusterMember,
  checkHashes,
  checkHistory,
  eventually,
  type Finding,
  type HashSample,
  type History,
  historyLines,
} from '@conclave/testkit';

/** The members of a cluster of conclave-server, etcd or `conclave serve`. */
interface Judged {
  readonly members: readonly Pick<ClusterMember, 'name' | 'output' | 'call'>[];
}

export interface Case {
  /** Name for the files that are written when a check fails. */
  readonly name: string;
  readonly cluster: Judged;
  readonly history: History;
  readonly settledRevision: number;
  /** Content of the store before the history began. Default: empty, at revision 1. */
  readonly initial?: NonNullable<Parameters<typeof checkHistory>[1]>['initial'];
  /** Allows all members, or the one with this name, to have failed by themselves. */
  readonly mayEnd?: boolean | string | undefined;
}

const shownMax = 10;
const wordsOfFailure = /^.*(the member has failed|uncaught exception|unhandled rejection|panic).*$/m;

/** Checks the recorded history, compares the members' data, and searches their logs for failures. Returns the problems. */
export async function judge({ name, cluster, history, settledRevision, initial, mayEnd = false }: Case): Promise<string[]> {
  const checked = checkHistory(history, { settledRevision, ...(initial !== undefined && { initial }) });
  const findings: Finding[] = [...checked, ...(await compareMembers(cluster))];
  const problems = findings
    .slice(0, shownMax)
    .map(({ rule, what, context }) => `[${rule}] ${what}\n${context.map((line) => `      ${line}`).join('\n')}`);
  if (findings.length > 0)
    problems.push(`${findings.length} findings; history written to ${keep(`${name}.jsonl`, [...historyLines(history)].join('\n'))}`);
  for (const member of cluster.members) {
    const last = mayEnd === true || mayEnd === member.name ? undefined : wordsOfFailure.exec(member.output)?.[0];
    if (last !== undefined) problems.push(`${member.name} logged: ${last.slice(0, 1000)}`);
  }
  return problems;
}

/** Writes the last output of the members to files. Returns a line that names them. */
export function keepLogs(name: string, cluster: Judged): string {
  const files = cluster.members.map((member) => keep(`${name}.${member.name}.log`, member.output));
  return `member logs written to ${files.join(', ')}`;
}

/** Checks that the members hold the same data. Waits for followers, which apply an entry after the leader has committed it. */
async function compareMembers(cluster: Judged): Promise<Finding[]> {
  let samples: readonly HashSample[] = [];
  const areEqual = async (): Promise<boolean> => {
    samples = (await Promise.all(cluster.members.map(hashOf))).flatMap((sample) => sample ?? []);
    const different = new Set(samples.map(({ hash, revision, compactRevision }) => `${hash} ${revision} ${compactRevision}`));
    return samples.length === cluster.members.length && different.size === 1;
  };
  try {
    await eventually('all members hold the same data', areEqual);
    return [];
  } catch {
    const different = checkHashes(samples);
    const context = samples.map((one) => `${one.member}: ${one.hash} at ${one.revision}, compacted at ${one.compactRevision}`);
    return different.length > 0 ? different : [{ rule: 'equal-hashes', what: 'the members did not reach the same data', context }];
  }
}

async function hashOf(member: Judged['members'][number]): Promise<HashSample | undefined> {
  const { response } = await member.call(Maintenance.methods.hashKv, {});
  if (response === undefined) return undefined;
  const { hash, compactRevision, header } = response;
  return { member: member.name, revision: header?.revision ?? 0, compactRevision, hash };
}

function keep(name: string, text: string): string {
  const dir = '.cache/nemesis';
  mkdirSync(dir, { recursive: true });
  const path = join(dir, name);
  writeFileSync(path, text);
  return path;
}
