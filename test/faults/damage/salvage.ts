import { crc32 } from 'node:zlib';
import { Role, User } from '@conclave/protocol';
import { describeError, systemRuntime } from '@conclave/wire';
import { hasCode } from '../../../packages/server/src/bind.ts';
import { type Salvaged, salvage } from '../../../packages/server/src/member/salvage.ts';
import type { AnswerKey } from './answer-key.ts';
import { kvLine } from './questions.ts';

export const salvageOutcomes = ['whole', 'names lost keys', 'doubts any key', 'drops users', 'refused', 'wrong'] as const;

export interface SalvageResult {
  readonly outcome: (typeof salvageOutcomes)[number];
  readonly detail: string;
}

/** Salvages a data dir into memory, and judges the report. The result must be right at one of the stages. */
export async function judgeSalvage(dataDir: string, key: AnswerKey, stages: readonly number[]): Promise<SalvageResult> {
  try {
    const salvaged = await salvage(dataDir, systemRuntime());
    const lies = await Promise.all(stages.map((stage) => lieOf(salvaged, key, stage)));
    if (!lies.includes(undefined)) return { outcome: 'wrong', detail: lies.join('; or ') };
    const { areUsersLost, isAnyKeyUncertain, lostKeys, findings } = salvaged.report;
    const detail = findings.join(' ');
    if (areUsersLost) return { outcome: 'drops users', detail };
    if (isAnyKeyUncertain) return { outcome: 'doubts any key', detail };
    return { outcome: lostKeys.length > 0 ? 'names lost keys' : 'whole', detail };
  } catch (error) {
    return { outcome: hasCode(error, 'state-corrupt') ? 'refused' : 'wrong', detail: describeError(error) };
  }
}

async function lieOf({ database, report }: Salvaged, key: AnswerKey, stage: number): Promise<string | undefined> {
  const { auth } = await database.check();
  if (!auth.isEnabled) return 'authentication is off';
  const lines = [
    ...auth.users.map((user) => `authUsers ${Buffer.from(user.name).toString('hex')} ${crc32(User.encode(user))}`),
    ...auth.roles.map((role) => `authRoles ${Buffer.from(role.name).toString('hex')} ${crc32(Role.encode(role))}`),
  ];
  const rightAuth = key.answerTo('back up', stage).filter((line) => /^auth(Users|Roles) /.test(line));
  if (report.areUsersLost && (lines.length > 1 || auth.users[0]?.options?.noPassword !== true)) return 'a lost user can log in';
  if (!report.areUsersLost && lines.join() !== rightAuth.join()) return 'users or roles differ';
  const found = new Set<string>();
  for await (const rows of database.history()) for (const { kv, isDeletion } of rows) if (!isDeletion) found.add(kvLine(kv));
  if (found.size !== report.keys) return `it reports ${report.keys} keys, and has ${found.size}`;
  if (report.isAnyKeyUncertain) return undefined;
  const right = key.answerTo('list', stage).filter((line) => line.includes(' lease 0 '));
  const missing = right.find((line) => !found.delete(line) && !report.lostKeys.includes(line.split(' ')[0]!));
  if (missing !== undefined) return `it lacks ${missing}`;
  return found.size > 0 ? `it has ${[...found][0]}` : undefined;
}
