import type { MemberId, PeerMessage } from '@conclave/raft';
import type { Runtime, Timer } from '@conclave/wire';

/** Longest time that a commit message waits for an append. */
const holdMs = 3;
/** Commits in a row that an append must have followed within `holdMs` before one is held. */
const streakMin = 16;

interface Follower {
  streak: number;
  /** Time of the first commit since the last append. */
  committedAt: number | undefined;
  held: PeerMessage | undefined;
}

/**
 * Saves a leader's commit messages during a steady stream of writes, because the next append has the commit index too. They are a
 * third of all packets at one write at a time. Occasional writes, and followers that forward requests, get theirs at once.
 *
 * Safety does not depend on this class: the network may also delay or lose any message.
 */
export class CommitNotices {
  readonly #runtime: Runtime;
  readonly #send: (message: PeerMessage) => void;
  readonly #run: (work: () => void) => void;
  readonly #followers = new Map<MemberId, Follower>();
  /** Shared by all held messages, and left running when they are replaced: a timer for each would cost what it saves. */
  #timer: Timer | undefined;

  /** @param run runs the work of the timer in the replica's loop */
  constructor(runtime: Runtime, send: (message: PeerMessage) => void, run: (work: () => void) => void) {
    this.#runtime = runtime;
    this.#send = send;
    this.#run = run;
  }

  /** Sends any message of raft, unless it is a commit that can wait. */
  send(message: PeerMessage): void {
    if (message.type === 'commit') {
      this.#sendOrHold(message);
      return;
    }
    const follower = this.#followers.get(message.to);
    if (follower !== undefined && message.type === 'appendEntries') this.#appended(follower);
    else if (follower !== undefined) this.#release(follower);
    this.#send(message);
  }

  /** Called with each message from another member. Clients wait for the commits at a follower that forwards requests. */
  received({ type, from }: PeerMessage): void {
    const follower = type === 'propose' || type === 'readIndex' ? this.#followers.get(from) : undefined;
    if (follower === undefined) return;
    follower.streak = 0;
    this.#release(follower);
  }

  /** Drops the held messages, as the member stops. */
  end(): void {
    this.#timer?.cancel();
  }

  #sendOrHold(commit: PeerMessage): void {
    let follower = this.#followers.get(commit.to);
    if (follower === undefined) {
      follower = { streak: 0, committedAt: undefined, held: undefined };
      this.#followers.set(commit.to, follower);
    }
    follower.committedAt ??= this.#runtime.monotonic();
    if (follower.streak < streakMin) {
      this.#send(commit);
      return;
    }
    follower.held = commit;
    this.#timer ??= this.#runtime.timer(holdMs, () => this.#run(() => this.#releaseAll()));
  }

  #appended(follower: Follower): void {
    if (follower.committedAt === undefined) return;
    follower.streak = this.#runtime.monotonic() - follower.committedAt < holdMs ? follower.streak + 1 : 0;
    follower.committedAt = undefined;
    follower.held = undefined;
  }

  #releaseAll(): void {
    this.#timer = undefined;
    for (const follower of this.#followers.values()) this.#release(follower);
  }

  #release(follower: Follower): void {
    if (follower.held !== undefined) this.#send(follower.held);
    follower.held = undefined;
  }
}
