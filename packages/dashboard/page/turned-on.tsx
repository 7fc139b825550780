import type { IntendedFlagChange } from '@conclave/recipes/internal';
import type { VNode } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { call } from './connection.ts';
import { Notice } from './parts.tsx';

/** Asks which features a change of flags turns on. A dialog must not be confirmed while `isPending`. */
export function useTurnedOn(
  project: string,
  change: IntendedFlagChange | undefined,
): { readonly isPending: boolean; readonly notices: VNode } {
  const id = JSON.stringify(change);
  const [answer, setAnswer] = useState<{ id: string; texts: readonly string[] }>();
  useEffect(() => {
    if (change === undefined) return;
    let isCurrent = true;
    void call('flags.turnedOn', { project, change })
      .catch(({ message }: Error) => [{ text: `It is not known whether this turns a feature on: ${message}` }])
      .then((found) => isCurrent && setAnswer({ id, texts: found.map(({ text }) => text) }));
    return () => {
      isCurrent = false;
    };
  }, [id]);
  const texts = answer?.id === id ? answer?.texts : undefined;
  const notices = (
    <>
      {texts?.map((text) => (
        <Notice key={text} tone="warning">
          <strong role="status">{text}</strong>
        </Notice>
      ))}
    </>
  );
  return { isPending: change !== undefined && texts === undefined, notices };
}
