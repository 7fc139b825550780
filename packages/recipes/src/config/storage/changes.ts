import { nameOfPart } from '../../core/arguments.ts';
import { shortened, valueChange } from '../../core/journal/edit-summary.ts';
import type { ChangeSource } from '../../core/journal/history.ts';
import { isAuthorKey, locate, root, storedLayers, subjectOf } from './layout.ts';
import { triedSettingIn } from './trial-record.ts';

/** Describes the changes of the settings below some prefixes, without their secrets and their undo. */
export function changesOf(prefixes: readonly string[]): ChangeSource {
  return {
    kind: 'setting',
    scopes: prefixes.map((start) => `config/${start.slice(root.length)}`),
    prefixes,
    locate(key) {
      const setting = triedSettingIn(key) ?? key;
      const found = isAuthorKey(setting) ? undefined : locate(setting);
      return found && { scope: `config/${subjectOf(found.place)}`, subject: subjectOf(found.place), name: found.rest };
    },
    partsOf(subject) {
      const [layer = '', ...names] = subject.split('/');
      return { layer, ...Object.fromEntries(names.map((part, at) => [storedLayers[at + 1], nameOfPart(part)])) };
    },
    summarize: ({ key, old, value }) => (isTried(key) ? `tried ${shortened(value ?? '(none)')}` : valueChange(old, value)),
    canUndo: ({ edits }) => !edits.some(({ key }) => isTried(key)),
    // The settings `db` and `db.host` decide the same value.
    overlaps: (one, other) => !isTried(one) && !isTried(other) && (one.startsWith(`${other}.`) || other.startsWith(`${one}.`)),
  };
}

function isTried(key: string): boolean {
  return triedSettingIn(key) !== undefined;
}
