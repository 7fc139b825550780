import type { HolderRemoved } from '@conclave/recipes/operations';
import type { View } from './layout.ts';
import { count } from './text.ts';

/** Names what else a holder frees when it is removed. */
export function alsoFreed({ owner, otherLocks, attachedKeys, attachedKeyCount }: HolderRemoved): View {
  const quoted = (names: readonly string[]): string[] => names.map((name) => `"${name}"`);
  const unnamed = attachedKeyCount - attachedKeys.length;
  const keys = [...quoted(attachedKeys), ...(unnamed > 0 ? [count(unnamed, 'other key')] : [])].join(', ');
  return [
    otherLocks.length > 0 &&
      (owner === undefined
        ? `The holder also loses ${quoted(otherLocks).join(', ')}, and frees that once its work has ended.`
        : `The owner also loses ${quoted(otherLocks).join(', ')}, at the same moment.`),
    attachedKeyCount > 0 && `Its lease ends too, unless the application has supplied it. That deletes ${keys}.`,
  ];
}
