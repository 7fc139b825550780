import type { Contender, HolderRemoved } from '@conclave/recipes/operations';
import type { ComponentChildren } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { call } from './connection.ts';
import { Dialog } from './dialog.tsx';
import { count, cut, sentence } from './format.ts';
import { Notice } from './parts.tsx';

interface HolderDialogProps {
  readonly action: 'locks.release' | 'semaphores.release' | 'leaders.depose';
  readonly name: string;
  readonly token: string;
  readonly title: string;
  readonly verb: string;
  readonly done: string;
  nameOf(one: Contender): string;
  readonly children: ComponentChildren;
}

/** Pause between two previews. */
const previewMs = 1_000;

/** Confirms the removal of a holder, and shows its present effect. The removal is refused if the preview's `effect` is another by then. */
export function HolderDialog({ action, name, token, title, verb, done, nameOf, children }: HolderDialogProps) {
  /** Other names of the holder that the person has chosen to release too. */
  const [also, setAlso] = useState<readonly string[]>([]);
  const [shown, setShown] = useState<{ readonly also: readonly string[]; readonly preview?: HolderRemoved; readonly fault?: string }>();
  const first = useRef<HolderRemoved>(undefined);
  const [hasChanged, setHasChanged] = useState(false);
  useLayoutEffect(() => {
    let isCurrent = true;
    let effect: string | undefined;
    const follow = async (): Promise<void> => {
      try {
        const preview = await call(action, { name, also, token, preview: true });
        first.current ??= preview;
        effect ??= preview.effect;
        if (isCurrent && preview.effect !== effect) setHasChanged(true);
        // A store that has gone back in time gives a token again.
        const isSame = preview.holder.key === first.current.holder.key;
        if (isCurrent) setShown(isSame ? { also, preview } : { also, fault: 'another holder has this token now' });
      } catch (error) {
        const { code, message } = error as Error & { code?: string };
        if (isCurrent)
          setShown({ also, fault: code === undefined ? 'the effect is unknown while the dashboard does not answer' : message });
      }
      setTimeout(() => isCurrent && follow(), previewMs);
    };
    void follow();
    return () => {
      isCurrent = false;
    };
  }, [also]);
  const preview = shown?.preview;
  const kept = preview?.owner === undefined ? [...also, ...(preview?.otherLocks ?? [])] : [];
  return (
    <Dialog
      title={title}
      verb={verb}
      done={(removed: HolderRemoved) => [done, ...also.map((one) => `${one} was released.`), ...lossOf(removed)].join(' ')}
      isDangerous
      isBlocked={shown?.also !== also}
      journal="recorded"
      run={(reason) => call(action, { name, also, token, reason, ifValue: preview?.effect ?? '' })}
    >
      {children}
      <div aria-live="polite">
        {hasChanged && <Notice tone="warning">The effect has changed since this dialog was opened. Read it again.</Notice>}
        {preview ? (
          effectsOf(preview, nameOf).map((text) => <p key={text}>{text}</p>)
        ) : (
          <p>{sentence(shown?.fault ?? 'checking who is next')}</p>
        )}
      </div>
      {[...new Set(kept)].sort().map((one) => (
        <label key={one} class="toggle">
          <input
            type="checkbox"
            checked={also.includes(one)}
            onChange={() => setAlso(also.includes(one) ? also.filter((other) => other !== one) : [...also, one])}
          />
          Release {one} too
        </label>
      ))}
    </Dialog>
  );
}

function lossOf({ owner, otherLocks }: HolderRemoved): string[] {
  if (otherLocks.length === 0) return [];
  const names = otherLocks.join(', ');
  return [
    owner === undefined ? `The holder keeps ${names} until its work has ended.` : `The owner also loses ${names}, at the same moment.`,
  ];
}

function effectsOf(removed: HolderRemoved, nameOf: HolderDialogProps['nameOf']): string[] {
  const { next, blocked, attachedKeys, attachedKeyCount } = removed;
  const unnamed = attachedKeyCount - attachedKeys.length;
  const keys = [...attachedKeys.map((key) => cut(key, 200)), ...(unnamed > 0 ? [count(unnamed, 'other key')] : [])].join(', ');
  const takersOf = (name: string): string => next.flatMap((one) => (one.name === name ? nameOf(one) : [])).join(', ');
  const turns = [...new Set(next.map(({ name }) => name))].map((name) => `${name} goes to ${takersOf(name)}.`);
  return [
    ...(next.length === 0 ? ['No waiter gets its turn.'] : turns),
    ...lossOf(removed),
    ...blocked.map((one) => `Still blocked: ${nameOf(one)}, which waits for ${one.name}.`),
    ...(attachedKeyCount > 0 ? [`Its lease ends too, unless the application has supplied it. That deletes ${keys}.`] : []),
  ];
}
