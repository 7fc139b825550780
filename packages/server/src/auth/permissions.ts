import { KeyRange, type WireErrorKey } from '@conclave/protocol';
import { type Account, type AuthTable, type Grants, type Identity, root, type Stage } from './auth-table.ts';
import type { Need } from './rules.ts';

/** The part of the lease table that permissions depend on. */
interface AttachedKeys {
  ids(): bigint[];
  firstKey(id: bigint, from: Uint8Array, isAsGood: (key: Uint8Array) => boolean): Uint8Array | undefined;
  passes(id: bigint, rule: object, check: () => boolean): boolean;
}

/** Judges the needs of requests by the applied users, roles and leases. */
export class Permissions {
  readonly #table: AuthTable;
  readonly #leases: AttachedKeys;

  constructor(table: AuthTable, leases: AttachedKeys) {
    this.#table = table;
    this.#leases = leases;
  }

  /** Returns why a caller is refused; undefined if it meets all needs, or authentication is disabled. */
  denial(identity: Identity, needs: readonly Need[], stage: Stage = 'request'): WireErrorKey | undefined {
    if (!this.#table.isEnabled || needs.length === 0) return undefined;
    if (identity.user === '') return 'user-empty';
    const account = this.#table.users.get(identity.user);
    if (account !== undefined && identity.authRevision < account.since) return 'auth-revision-old';
    const caller = account ?? stranger;
    if (caller.roles.includes(root)) return needs.some(({ kind }) => kind === 'never') ? 'permission-denied' : undefined;
    const grants = this.#table.grantsOf(caller, stage);
    const unmet = needs.find((need) => !this.#meets(caller, grants, need));
    if (unmet === undefined) return undefined;
    return account === undefined && unmet.kind !== 'keys' && unmet.kind !== 'lease' ? 'user-not-found' : 'permission-denied';
  }

  #meets(account: Account, grants: Grants, need: Need): boolean {
    switch (need.kind) {
      case 'never':
      case 'root':
        return false;
      case 'login':
        return true;
      case 'user':
        return this.#table.users.get(need.name) === account;
      case 'role':
        return account.roles.includes(need.name);
      case 'keys': {
        const granted = grants[need.use];
        const { key, rangeEnd } = need.range;
        return rangeEnd.length === 0 ? granted.contains(key) : granted.covers(KeyRange.fromWire(key, rangeEnd));
      }
      case 'lease': {
        const granted = grants[need.use];
        const ids = need.id === 'all' ? this.#leases.ids() : [need.id];
        // A granted key cannot change the verdict, whether or not it is attached.
        const isGranted = (key: Uint8Array): boolean => granted.contains(key);
        const isCovered = (id: bigint): boolean => granted.coversKeys((from) => this.#leases.firstKey(id, from, isGranted));
        return ids.every((id) => this.#leases.passes(id, granted, () => isCovered(id)));
      }
    }
  }
}

/** Account of a verified name that is not a user. As in etcd, such a caller counts as logged in, without roles. */
const stranger: Account = { name: new Uint8Array(0), password: new Uint8Array(0), roles: [], options: undefined, since: 0 };
