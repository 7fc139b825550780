import { ClusterVersion, MemberPublication } from '@conclave/protocol';
import type { Runtime, Timer } from '@conclave/wire';
import type { Applied } from '../apply/apply.ts';
import { agreedVersion } from '../apply/member-changes.ts';
import type { MemberTable } from '../membership/member-table.ts';
import type { Replica } from '../replica/replica.ts';
import { RetryLog } from '../retry-log.ts';

export interface VersionKeeperOptions {
  readonly runtime: Runtime;
  readonly members: MemberTable;
  readonly replica: Pick<Replica<Applied>, 'isLeader' | 'propose'>;
}

/** Milliseconds between checks, in addition to one after each change of the members. As in etcd. */
const checkMs = 5_000;

/**
 * Raises the cluster version, through the log, to the highest that all members support. The leader does that. New kinds of entries
 * are proposed only once all members can apply them, so a cluster can have members of two releases.
 *
 * On every member, it publishes the member's own version again if a downgrade in the log has lowered it.
 */
export class VersionKeeper {
  readonly #options: VersionKeeperOptions;
  readonly #publishRetries: RetryLog;
  readonly #decideRetries: RetryLog;
  #timer: Timer | undefined;
  #isProposing = false;
  #isCheckDue = false;
  #isStopped = false;
  #own: MemberPublication | undefined;
  #isPublishing = false;

  constructor(options: VersionKeeperOptions) {
    this.#options = options;
    this.#publishRetries = new RetryLog(options.runtime, 'could not publish the member; retrying');
    this.#decideRetries = new RetryLog(options.runtime, 'could not decide the cluster version; retrying');
    options.members.listen(() => this.#checkSoon());
    this.#arm();
  }

  /** Publishes these attributes again whenever the member list has others. */
  keepPublished(own: MemberPublication): void {
    this.#own = own;
  }

  /** Returns true if the member list has these attributes. */
  isPublished({ id, name, clientUrls, entryVersion, serverVersion }: MemberPublication): boolean {
    const known = this.#options.members.get(id);
    return (
      known?.name === name &&
      known.clientUrls.join() === clientUrls.join() &&
      known.entryVersion === entryVersion &&
      known.serverVersion === serverVersion
    );
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  #arm(): void {
    const again = (): void => {
      this.#arm();
      this.#check();
    };
    this.#timer = this.#options.runtime.timer(checkMs, again, { background: true });
  }

  /** Checks at the end of the turn, not during the apply that changed the members. */
  #checkSoon(): void {
    if (this.#isCheckDue) return;
    this.#isCheckDue = true;
    this.#options.runtime.endOfTurn(() => {
      this.#isCheckDue = false;
      this.#check();
    });
  }

  #check(): void {
    if (this.#isStopped) return;
    void this.#publish();
    this.#decide();
  }

  async #publish(): Promise<void> {
    const { members, replica } = this.#options;
    if (this.#own === undefined || this.#isPublishing || members.get(this.#own.id) === undefined) return;
    this.#isPublishing = true;
    try {
      if (this.isPublished(this.#own)) this.#publishRetries.reset();
      else await replica.propose('memberPublish', MemberPublication.encode(this.#own));
    } catch (error) {
      this.#publishRetries.failed(error);
    }
    this.#isPublishing = false;
  }

  #decide(): void {
    const { members, replica, runtime } = this.#options;
    if (this.#isProposing) return;
    const version = replica.isLeader ? agreedVersion(members) : undefined;
    if (version === undefined) {
      this.#decideRetries.reset();
      return;
    }
    this.#isProposing = true;
    replica
      .propose('clusterVersion', ClusterVersion.encode(version))
      .then((applied) => {
        // Another member may have proposed the same first.
        if (applied.kind === 'failed' && members.clusterVersion?.entryVersion !== version.entryVersion) throw applied.error;
        runtime.log.info({ 'cluster-version': version.version, 'entry-version': version.entryVersion }, 'decided the cluster version');
      })
      // For example after a leader change, or because a member was added. The next check tries again.
      .catch((error: unknown) => this.#decideRetries.failed(error))
      .finally(() => {
        this.#isProposing = false;
      });
  }
}
