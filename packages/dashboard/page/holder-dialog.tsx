import type { HolderRemoved } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useState } from 'preact/hooks';
import { call } from './connection.ts';
import { Dialog } from './dialog.tsx';
import { count, cut } from './format.ts';
import { Notice } from './parts.tsx';

interface HolderDialogProps {
  readonly action: 'locks.release' | 'semaphores.release' | 'leaders.depose';
  readonly name: string;
  readonly token: string;
  readonly title: string;
  readonly verb: string;
  readonly done: string;
  readonly children: ComponentChildren;
}

/** Confirms the removal of a holder, and names what else that frees. Asks again if it would free something that it has not named. */
export function HolderDialog({ action, name, token, title, verb, done, children }: HolderDialogProps) {
  const [shown, setShown] = useState<readonly string[]>([]);
  const preview = async (): Promise<readonly string[]> => {
    const effects = effectsOf(await call(action, { name, token, preview: true }));
    setShown(effects);
    return effects;
  };
  // The confirmation repeats the preview, and reports its error.
  useLayoutEffect(() => void preview().catch(() => undefined), []);
  const run = async (reason: string): Promise<HolderRemoved> => {
    if ((await preview()).some((effect) => !shown.includes(effect)))
      throw new Error('nothing was changed, because this frees more than the dialog had named: read it, and confirm again');
    return await call(action, { name, token, reason });
  };
  return (
    <Dialog
      title={title}
      verb={verb}
      done={({ owner, otherLocks }) =>
        otherLocks.length > 0 ? `${done} The ${owner === undefined ? 'holder' : 'owner'} also loses ${otherLocks.join(', ')}.` : done
      }
      isDangerous
      journal="recorded"
      run={run}
    >
      {children}
      {shown.length > 0 && (
        <Notice tone="warning">
          <p role="alert">{shown.join(' ')}</p>
        </Notice>
      )}
    </Dialog>
  );
}

function effectsOf({ owner, otherLocks, attachedKeys, attachedKeyCount }: HolderRemoved): string[] {
  const unnamed = attachedKeyCount - attachedKeys.length;
  const keys = [...attachedKeys.map((key) => cut(key, 200)), ...(unnamed > 0 ? [count(unnamed, 'other key')] : [])].join(', ');
  const names = otherLocks.join(', ');
  const loss =
    owner === undefined
      ? `The holder also loses ${names}, and frees that once its work has ended.`
      : `The owner also loses ${names}, at the same moment.`;
  return [
    ...(otherLocks.length > 0 ? [loss] : []),
    ...(attachedKeyCount > 0 ? [`Its lease ends too, unless the application has supplied it. That deletes ${keys}.`] : []),
  ];
}
