import type { ChangeList, Listing } from '@conclave/recipes/operations';
import type { Feed } from '@conclave/sdk';
import type { FeedContext } from '../feed.ts';
import { badRequest } from '../refusal.ts';
import type { Chart, ChartKind } from '../sampling/sampler.ts';
import { labelOf } from '../sampling/sources.ts';

export interface ChartSubject {
  readonly kind: ChartKind;
  /** Default: all of the kind together. */
  readonly name?: string | undefined;
}

/** Recorded change, as a chart shows it. */
export interface Mark {
  readonly at: number;
  /** Name of the thing that was changed. */
  readonly name: string;
  readonly text: string;
}

export const marksMax = 50;

const kinds: readonly ChartKind[] = ['cluster', 'queues', 'locks', 'services', 'jobs'];

/** Emits the last hour, and again after each sample. It comes from memory, so it also answers during an outage. */
export function chartOf({ client, sampler }: FeedContext, { kind, name }: ChartSubject): Feed<Chart & Listing> {
  if (!kinds.includes(kind)) throw badRequest(`the kind of a chart is one of ${kinds.join(', ')}`);
  return client.feed((sink) => {
    const emit = (): void =>
      sink.next({ ...sampler.chartOf(kind, name === undefined ? name : `${name}`), revision: '0', isSynced: true, problems: [] });
    emit();
    return { cancel: sampler.listen(emit), pause: () => undefined, resume: () => undefined };
  });
}

/** Returns the changes, newest first, without their values. */
export function marksView({ changes, hasMore }: ChangeList): { readonly marks: readonly Mark[]; readonly hasMore: boolean } {
  const marks = changes.flatMap(({ at, action, kind, subject, edits, by }) => {
    const name = labelOf(edits[0]?.name ?? subject);
    const place = name === labelOf(subject) ? '' : ` in ${labelOf(subject)}`;
    const isTrial = kind === 'setting' && action.startsWith('trial-');
    const text = `${isTrial ? action.replace('-', ' ') : action}: ${kind} ${name}${edits.length > 1 ? ' and more' : ''}${place}${by === null ? '' : `, by ${labelOf(by)}`}`;
    return at === null ? [] : [{ at: Date.parse(at), name: isTrial ? `trial of ${name}` : name, text }];
  });
  return { marks, hasMore };
}
