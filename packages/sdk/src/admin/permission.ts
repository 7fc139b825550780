import { type Init, type Permission as WirePermission, Permission_Type as WireType } from '@conclave/protocol';
import { invalidArgument } from '../errors/conclave-error.ts';
import { type KeyRange, type Target, type WireRange, wholeStore } from '../kv/key-range.ts';
import { noBytes } from '../kv/text.ts';

/** Access that a {@link Permission} grants. */
export type PermissionType = 'read' | 'write' | 'readwrite';

/** Permission of a role. Its keys belong to the whole store, regardless of namespaces. */
export interface Permission {
  readonly type: PermissionType;
  /** A single key or a range of keys. Permissions returned by the server contain bytes or a range. */
  readonly target: Target;
}

const wireTypes = { read: WireType.READ, write: WireType.WRITE, readwrite: WireType.READWRITE } as const;

export function toWireRange(target: Target): WireRange {
  return wholeStore.range(target);
}

export function toWirePermission(permission: Permission): Init<WirePermission> {
  const { type, target } = permission ?? {};
  // The encoder would write an unknown type as `read`.
  if (wireTypes[type] === undefined) throw invalidArgument(`a permission is of type read, write or readwrite, not ${type}`);
  return { permType: wireTypes[type], ...toWireRange(target) };
}

export function toPermission({ permType, key, rangeEnd }: WirePermission): Permission {
  const type = permType === WireType.READWRITE ? 'readwrite' : permType === WireType.WRITE ? 'write' : 'read';
  return { type, target: rangeEnd.length === 0 ? key : toRange(key, rangeEnd) };
}

/**
 * Converts a range from its wire format, where a single zero byte means the lowest key as a start, and no upper bound as an end.
 */
function toRange(key: Uint8Array, rangeEnd: Uint8Array): KeyRange {
  return { kind: 'range', start: isZero(key) ? noBytes : key, end: isZero(rangeEnd) ? undefined : rangeEnd };
}

function isZero(bytes: Uint8Array): boolean {
  return bytes.length === 1 && bytes[0] === 0;
}
