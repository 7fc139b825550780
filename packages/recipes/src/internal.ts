/** Parts of the operations for the command and the dashboard. They may change in any release. */

export { typeOfFlag } from './flags/definition/declaration.ts';
export type { AccessChange } from './operations/access/changes.ts';
export { scopeOf } from './operations/access/scope.ts';
export type { LaterChanges } from './operations/core/later-changes.ts';
export { findingsOfQueue } from './operations/doctor/queue-faults.ts';
export type { IntendedFlagChange, TurnedOn } from './operations/flags/turned-on.ts';
