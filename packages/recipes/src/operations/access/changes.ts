import { isConclaveError } from '@conclave/sdk';
import { warnOfRefusal } from '../../core/journal/compare-and-swap.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { authorshipIn, writeEntry } from '../../core/journal/journal.ts';
import { etcdStore } from '../../core/key-store.ts';
import type { ChangeOptions, Operator } from '../../core/operator.ts';
import { requestOf } from '../../core/options.ts';

/**
 * Change of access that the store has made.
 *
 * @hidden
 */
export interface AccessChange {
  /** Later releases may add actions. */
  readonly action: 'add' | 'change' | 'rotate' | 'grant' | 'revoke' | 'remove';
  /** `access` is the role with the users that `access.add` manages. */
  readonly of: 'access' | 'user' | 'role';
  readonly name: string;
  /** Words for the part that is gone, never a password. Default: none. */
  readonly old?: string | undefined;
  /** Words for the part that is new, never a password. Default: none. */
  readonly value?: string | undefined;
}

/** Scope of access changes in the journal. */
const scope = 'access';

/** Users and roles have no keys. An edit names its subject by a key that is never stored, and cannot be undone. */
export const accessChanges: ChangeSource = {
  kind: 'access',
  scopes: [`${scope}/`],
  prefixes: [],
  locate(key) {
    const [, of, name] = /^conclave\/access\/(access|user|role)\/(.+)$/s.exec(key) ?? [];
    return name === undefined ? undefined : { scope, subject: name, name: of === 'access' ? name : `${of} ${name}` };
  },
  summarize: ({ old, value }) => (old !== null && value !== null ? `${old} → ${value}` : (value ?? old ?? undefined)),
};

/** Records a change afterwards, because no transaction can hold both. Warns instead of failing, or a new password would be lost. */
export async function recordAccess({ client, by }: Operator, change: AccessChange, options: ChangeOptions): Promise<void> {
  const { action, of, name, old = null, value = null } = change;
  const attempted = [{ key: `conclave/access/${of}/${name}`, old, value }];
  const recording = { client, scope, action, attempted, ...authorshipIn(options, by) };
  const request = requestOf(options);
  const subject = `the ${of === 'access' ? 'access of' : of} ${JSON.stringify(name)}`;
  try {
    await writeEntry(recording, await etcdStore(client).read([], request), request);
  } catch (err) {
    if (isConclaveError(err, 'permission-denied') || isConclaveError(err, 'no-space')) return warnOfRefusal(recording, subject, err);
    client.runtime.log.warn(
      { code: 'CONCLAVE_CHANGE_NOT_RECORDED', err },
      `a change of ${subject} was made, but may be missing from the journal: do not repeat it, and tell those who need to know`,
    );
  }
}
