import type { Contender, HolderRemoved, RemoveOptions } from '@conclave/recipes/operations';
import type { Context } from '../context.ts';
import { line, type View } from './layout.ts';
import { count, type Text } from './text.ts';

/** Names who gets a turn when a holder is removed, and what else that frees. @param role - such as `holder` */
export function effectOf(removed: HolderRemoved, role: string, who: (one: Contender) => Text): View {
  const { owner, otherLocks, next, blocked, attachedKeys, attachedKeyCount } = removed;
  const quoted = (names: readonly string[]): string[] => names.map((name) => `"${name}"`);
  const unnamed = attachedKeyCount - attachedKeys.length;
  const keys = [...quoted(attachedKeys), ...(unnamed > 0 ? [count(unnamed, 'other key')] : [])].join(', ');
  return [
    next.length === 0 && `There is no new ${role}.`,
    next.map((one) => line(`The next ${role}${otherLocks.length > 0 ? ` of "${one.name}"` : ''} is `, who(one), '.')),
    blocked.map((one) => line('Still blocked: ', who(one), `, which waits for "${one.name}".`)),
    otherLocks.length > 0 &&
      (owner === undefined
        ? `The holder keeps ${quoted(otherLocks).join(', ')} until its work has ended.`
        : `The owner also loses ${quoted(otherLocks).join(', ')}, at the same moment.`),
    attachedKeyCount > 0 && `Its lease ends too, unless the application has supplied it. That deletes ${keys}.`,
  ];
}

/** Returns the condition that the effect is the one in the question. With `--yes`, nobody has seen it. */
export function asConfirmed({ effect }: HolderRemoved, { options }: Context): Pick<RemoveOptions, 'ifValue'> {
  return { ifValue: options.yes === true ? undefined : effect };
}
