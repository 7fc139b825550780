import { AlarmMember, type AlarmRequest, AlarmRequest_AlarmAction, AlarmType } from '@conclave/protocol';
import type { Store } from '../storage/backend/store.ts';

/**
 * The alarms that members have raised: a replicated table, stored in `meta`. While an alarm is raised, all members refuse the
 * requests that would make its cause worse, from the same entry on.
 */
export class AlarmTable {
  readonly #store: Store;
  #alarms: readonly AlarmMember[] = [];
  #types: ReadonlySet<number> = new Set();
  #fullDisks: ReadonlySet<bigint> = new Set();

  constructor(store: Store) {
    this.#store = store;
    this.reload();
  }

  /** Returns the alarms of a type, or all (NONE), ordered by type and member. */
  list(type: number = AlarmType.NONE): AlarmMember[] {
    return this.#alarms.filter(({ alarm }) => type === AlarmType.NONE || alarm === type).map((alarm) => ({ ...alarm }));
  }

  /** Whether any member has raised an alarm of this type. */
  has(type: number): boolean {
    return this.#types.has(type);
  }

  /** Whether a member has raised NOSPACE because its disk is full. It then clears the alarm itself. */
  isAboutDisk(memberId: bigint): boolean {
    return this.#fullDisks.has(memberId);
  }

  /** Reads the alarms again after a snapshot replaced the store. */
  reload(): void {
    this.#read();
  }

  /**
   * Applies a request. As in etcd, returns the alarms that it concerned: an alarm that was raised already is returned again, one
   * that was not raised when it should be cleared is not.
   */
  apply({ action, memberId, alarm }: AlarmRequest, isAboutDisk = false): AlarmMember[] {
    if (action === AlarmRequest_AlarmAction.GET) return this.list(alarm);
    const key = rowKey(memberId, alarm);
    const isRaised = this.#alarms.some((other) => other.alarm === alarm && other.memberId === memberId);
    if (action === AlarmRequest_AlarmAction.ACTIVATE && raisable.has(alarm)) {
      const row = AlarmMember.encode({ memberId, alarm });
      if (!isRaised) this.#store.put('meta', key, isAboutDisk ? withDiskMark(row) : row);
    } else if (action === AlarmRequest_AlarmAction.DEACTIVATE && isRaised) {
      this.#store.delete('meta', key);
    } else {
      return [];
    }
    this.#read();
    return [{ memberId, alarm }];
  }

  #read(): void {
    const rows = Array.from(this.#store.scan('meta', prefix, prefixEnd), ({ value }) => new Uint8Array(value));
    this.#alarms = rows.map((row) => AlarmMember.decode(row));
    this.#fullDisks = new Set(rows.filter(hasDiskMark).map((row) => AlarmMember.decode(row).memberId));
    this.#types = new Set(this.#alarms.map(({ alarm }) => alarm));
  }
}

const raisable: ReadonlySet<number> = new Set([AlarmType.NOSPACE, AlarmType.CORRUPT]);

/** Ends the row of an alarm about a full disk, or a request to raise one: field 15 with the value 1, which older releases skip. */
const diskMark = [15 << 3, 1] as const;

export const withDiskMark = (message: Uint8Array): Uint8Array => Uint8Array.of(...message, ...diskMark);
/** Needs a message that the server has encoded, because a client's bytes could end in any field. */
export const hasDiskMark = (message: Uint8Array): boolean => message.at(-2) === diskMark[0];

const prefix = new TextEncoder().encode('alarm/');
const prefixEnd = new TextEncoder().encode('alarm0');

function rowKey(memberId: bigint, alarm: number): Uint8Array {
  const key = new Uint8Array(prefix.length + 9);
  key.set(prefix);
  const view = new DataView(key.buffer);
  view.setUint8(prefix.length, alarm);
  view.setBigUint64(prefix.length + 1, memberId);
  return key;
}
