import { MemberLimits } from '@conclave/protocol';
import type { Runtime, Timer } from '@conclave/wire';
import type { Applied, Applier } from '../apply/apply.ts';
import type { Replica } from '../replica/replica.ts';

export interface LimitPublisherOptions {
  readonly runtime: Runtime;
  readonly memberId: bigint;
  readonly maxDeleteKeys: number;
  readonly applier: Pick<Applier, 'deleteLimit' | 'allows'>;
  readonly replica: Pick<Replica<Applied>, 'propose'>;
}

const retryMs = 1_000;

/** Puts this member's `--max-delete-keys` through the log whenever the applied state has another value for it. */
export class LimitPublisher {
  readonly #options: LimitPublisherOptions;
  /** Set from the moment a proposal is due until it has ended. */
  #timer: Timer | undefined;
  #isDue = false;
  #isStopped = false;

  constructor(options: LimitPublisherOptions) {
    this.#options = options;
    options.applier.deleteLimit.listen(() => this.#check());
    this.#check();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #check(): void {
    const { applier, memberId, maxDeleteKeys } = this.#options;
    this.#isDue = applier.allows('memberLimits') && applier.deleteLimit.of(memberId) !== maxDeleteKeys;
    this.#schedule(0);
  }

  #schedule(delayMs: number): void {
    if (!this.#isDue || this.#isStopped) return;
    this.#timer ??= this.#options.runtime.timer(delayMs, () => void this.#publish(), { background: true });
  }

  async #publish(): Promise<void> {
    const { replica, runtime, maxDeleteKeys } = this.#options;
    try {
      await replica.propose('memberLimits', MemberLimits.encode({ maxDeleteKeys }));
    } catch (error) {
      runtime.log.warn({ error: String(error) }, 'could not publish --max-delete-keys; retrying');
    }
    this.#timer = undefined;
    this.#schedule(retryMs);
  }
}
