/** Holds back the faults of `absence-faults.ts` until they have lasted, because an expired lease leaves no time in the store. */

import type { Namespace } from '@conclave/sdk';
import { pause } from '@conclave/sdk/internal';
import type { Listing } from '../../core/listings/listing.ts';
import { absenceCodes } from './absence-faults.ts';
import type { Examination, LongWait } from './finding.ts';
import type { Source } from './source.ts';

/** Time for which a fault must last. A process that has lost its lease is back within 2 s. */
const lastingMs = 3_000;
/** Interval at which `check` reads the list again. */
const rereadMs = 1_000;
/** Interval at which a feed looks whether time alone has ended a crash loop or a loss. */
const reexamineMs = 10_000;

type Rechecked = Listing & { readonly examinations: readonly Examination[]; readonly list: object };

/** Returns a source that reports an absence in its last area only after 3 s. Its other faults are reported at once. */
export function rechecked<T extends Listing>(client: Namespace, source: Source<T>): Source<Rechecked> {
  const { runtime } = client;
  const answerOf = (listing: T, suspects: Suspects): Rechecked => {
    const all = source.examine(listing);
    const examinations = all.with(-1, suspects.judge(all.at(-1) as Examination, runtime.monotonic()));
    const { revision, isSynced, problems } = listing;
    return { revision, isSynced, problems, examinations, list: source.listOf?.(listing) ?? listing };
  };
  return {
    areas: source.areas,
    examine: ({ examinations }) => examinations,
    listOf: ({ list }) => list,
    async read(options) {
      const suspects = new Suspects();
      for (; ; await pause(client, rereadMs, options.signal)) {
        const answer = answerOf(await source.read(options), suspects);
        if (answer.examinations.at(-1)?.isPending !== true) return answer;
      }
    },
    watch: (options) =>
      client.feed<Rechecked>((sink) => {
        const suspects = new Suspects();
        let timer: ReturnType<typeof runtime.timer> | undefined;
        const emit = (listing: T): void => {
          timer?.cancel();
          if (!listing.isSynced) suspects.restart();
          const now = runtime.monotonic();
          const answer = answerOf(listing, suspects);
          const isQuiet = answer.examinations.every(({ faults, losses = [] }) => faults.length + losses.length === 0);
          const dueAt = suspects.dueAt ?? (isQuiet ? undefined : now + reexamineMs);
          if (listing.isSynced && dueAt !== undefined)
            timer = runtime.timer(Math.ceil(dueAt - now), () => emit(listing), { background: true });
          sink.next(answer);
        };
        const subscription = source.watch(options).subscribe({
          next: emit,
          error: (error: unknown) => sink.error(error),
          complete: () => sink.complete(),
        });
        subscription.add(() => timer?.cancel());
        return { cancel: () => subscription.unsubscribe(), pause: () => undefined, resume: () => undefined };
      }),
  };
}

interface Suspect {
  readonly title: string;
  readonly since: number;
  readonly isConfirmed: boolean;
  /** Whether the first examination had it. Until it is decided, the area cannot be called healthy. */
  readonly isInitial: boolean;
}

/** Absences of one area over a series of examinations. */
class Suspects {
  #all: Map<string, Suspect> | undefined;

  /** Monotonic time at which the next suspect will have lasted; undefined if none waits. */
  get dueAt(): number | undefined {
    const waiting = [...(this.#all?.values() ?? [])].filter(({ isConfirmed }) => !isConfirmed);
    return waiting.length === 0 ? undefined : waiting.reduce((least, { since }) => Math.min(least, since), Infinity) + lastingMs;
  }

  /** Drops the suspects that are not confirmed, because the list may be old. */
  restart(): void {
    for (const [id, { isConfirmed }] of this.#all ?? []) if (!isConfirmed) this.#all?.delete(id);
  }

  /** Returns the examination without the absences that have not lasted. */
  judge(examination: Examination, now: number): Examination {
    const before = this.#all;
    const all = new Map<string, Suspect>();
    const hasLasted = ({ code, subject, title }: LongWait): boolean => {
      if (!absenceCodes.has(code)) return true;
      const id = `${code} ${subject}`;
      const known = before?.get(id);
      // The title has the number of items without an owner. While that changes, the group is making progress.
      const isSame = known !== undefined && (known.isConfirmed || known.title === title || code === 'processes-lost');
      const { since, isInitial } = isSame ? known : { since: now, isInitial: before === undefined };
      const isConfirmed = now - since >= lastingMs;
      all.set(id, { title, since, isInitial, isConfirmed });
      return isConfirmed;
    };
    const faults = examination.faults.filter(hasLasted);
    const losses = examination.losses?.filter(hasLasted) ?? [];
    this.#all = all;
    const isPending = [...all.values()].some(({ isInitial, isConfirmed }) => isInitial && !isConfirmed);
    return isPending
      ? { ...examination, faults, losses, isPending, gap: examination.gap ?? 'a missing process is being checked again' }
      : { ...examination, faults, losses };
  }
}
