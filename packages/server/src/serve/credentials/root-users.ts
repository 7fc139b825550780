import { Auth } from '@conclave/protocol';
import { propose } from '../../api/propose.ts';
import type { Caller } from '../../api/route.ts';
import { type ChangeName, type ChangeRequests, encodeAuthChange } from '../../auth/auth-changes.ts';
import { root } from '../../auth/auth-table.ts';
import type { RunningMember } from '../../member/running-member.ts';
import type { Warning } from '../status/report.ts';
import type { Secret } from './secret.ts';

const userOfSecret = /^root-([\da-f]{12})$/;
/** Name prefix of a marker user, without password or role. It records that a secret was rotated without an overlap period. */
const markStart = 'replaced-secret-';
/** Entries of the server itself have no user, and pass every check. */
export const serverItself: Caller = { user: '', authRevision: 0, deadline: Number.POSITIVE_INFINITY };

interface User {
  readonly name: string;
  /** Auth revision at which the user got its password. */
  readonly since: number;
}

/** Returns whether authentication is on, and the holder of one of these secrets can log in. */
export function isSecured({ applier: { auth } }: RunningMember, secrets: readonly Secret[]): boolean {
  return auth.isEnabled && secrets.some(({ user }) => auth.users.get(user)?.roles.includes(root));
}

/**
 * Gives each secret a user with the role root, deletes the users of dropped secrets, and turns authentication on. Called on the
 * leader.
 *
 * @param accepted - ids of the secrets that any machine still accepts
 */
export async function keepRootUsers(member: RunningMember, secrets: readonly Secret[], accepted: readonly string[]): Promise<void> {
  const { auth } = member.applier;
  const change = <Name extends ChangeName>(name: Name, request: ChangeRequests[Name]): Promise<unknown> =>
    propose(member, 'authChange', encodeAuthChange(name, request), serverItself);
  const known = [...auth.users.keys()].flatMap((name) => userOfSecret.exec(name)?.[1] ?? []);
  const dropped = known.filter((id) => !accepted.includes(id));
  const returnedSince = Math.min(...accepted.flatMap((id) => auth.users.get(markStart + id)?.since ?? []));
  const isReplaced = dropped.length > 0 && dropped.length === known.length && !Number.isFinite(returnedSince);
  if (isReplaced) {
    for (const name of dropped.map((id) => markStart + id).filter((mark) => !auth.users.has(mark)))
      await change('userAdd', Auth.methods.userAdd.input.create({ name, options: { noPassword: true } }));
  }
  for (const id of dropped) await change('userDelete', { name: `root-${id}` });
  if (isReplaced) for (const { message } of secretWarnings(member)) member.runtime.log.warn({ code: 'CONCLAVE_SECRET_REPLACED' }, message);
  for (const { name, since } of marksOf(member)) {
    const logins = loginsOf(member);
    const areNewer = logins.every((login) => login.since >= since);
    if (since >= returnedSince || (logins.length > 0 && areNewer)) await change('userDelete', { name });
  }
  // Authentication cannot be enabled without a user that is called root.
  for (const { user, password } of [{ user: root, password: undefined }, ...secrets]) {
    const changes: Promise<unknown>[] = [];
    if (!auth.users.has(user)) {
      const hashedPassword = password === undefined ? '' : await member.passwords.hash(password, { peer: '', isCancelled: false });
      const options = { noPassword: password === undefined };
      changes.push(change('userAdd', Auth.methods.userAdd.input.create({ name: user, hashedPassword, options })));
    }
    // Both entries go into the log together, because a command logs in as a new user as soon as it exists.
    if (auth.users.get(user)?.roles.includes(root) !== true) changes.push(change('userGrantRole', { user, role: root }));
    await Promise.all(changes);
  }
  if (!auth.isEnabled) await change('authEnable', {});
}

/** Returns a warning for each secret that was replaced at once, until it is back or all logins are newer. */
export function secretWarnings(member: RunningMember): readonly Warning[] {
  return marksOf(member).map((mark) => {
    const older = loginsOf(member).filter(({ since }) => since < mark.since);
    const message =
      `a new secret has replaced all others, so URLs and files with the old pin can no longer connect (logins from before: ${older.length}). ` +
      'If that was a mistake, put the old secret file back on every machine. Otherwise give each name a new URL with ' +
      '"conclave access rotate NAME", and then with --finish. ' +
      `If nothing depends on the old secret, run "conclave users remove ${mark.name}"`;
    return { code: 'secret-replaced', message };
  });
}

function marksOf(member: RunningMember): readonly User[] {
  return usersOf(member, isMark);
}

function loginsOf(member: RunningMember): readonly User[] {
  return usersOf(member, (name) => name !== root && !userOfSecret.test(name) && !isMark(name));
}

function usersOf({ applier: { auth } }: RunningMember, matches: (name: string) => boolean): readonly User[] {
  return [...auth.users].flatMap(([name, { since }]) => (matches(name) ? [{ name, since }] : []));
}

function isMark(name: string): boolean {
  return name.startsWith(markStart) && /^[\da-f]{12}$/.test(name.slice(markStart.length));
}
