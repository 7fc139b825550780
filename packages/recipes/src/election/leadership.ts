import type { ConclaveError, Namespace, Value } from '@conclave/sdk';
import { optionsAndBody } from '../core/arguments.ts';
import { quietAtClose } from '../core/closing.ts';
import { invalidArgument } from '../core/errors.ts';
import { anything, OptionTable } from '../core/options.ts';
import { contend, type GivenTarget, tryContend } from '../waitlist/contend.ts';
import { type ContendOptions, contendRules, type FixedTurnOptions, tryRules } from '../waitlist/contend-options.ts';
import { Held } from '../waitlist/held.ts';
import { electionKind } from '../waitlist/kind.ts';
import type { Target } from '../waitlist/target.ts';
import { replaceValue } from '../waitlist/waiter.ts';
import { nameCandidate } from './candidate-keys.ts';

export interface CampaignOptions extends ContendOptions, FixedTurnOptions {
  /** Value that observers of the election see. Default: empty. */
  readonly value?: Value | undefined;
}

export type TryCampaignOptions = Omit<CampaignOptions, 'timeoutMs'>;

const tryCampaignOptions = new OptionTable<TryCampaignOptions>('tryCampaign', { ...tryRules, value: anything });
const campaignOptions = new OptionTable<CampaignOptions>('campaign', { ...contendRules, value: anything });

/**
 * Leadership that is held until it is resigned or lost.
 *
 * @example
 * ```ts
 * const leadership = await campaign(client, 'scheduler', { value: 'starting' });
 * await leadership.proclaim('10.0.0.7:8080'); // observers now see this value
 * leadership.assertHeld();
 * await leadership.resign();
 * ```
 */
export class Leadership extends Held {
  /** Revision of the latest `proclaim` that was answered. */
  #proclaimedAt: bigint | undefined;

  /**
   * Changes the value that observers of the election see.
   *
   * @throws ConclaveError `leadership-lost`, `leadership-resigned`, `unavailable`, `deadline-exceeded`; with the lease of a
   * session also `guard-failed` while the session's own key is missing
   */
  async proclaim(value: Value): Promise<void> {
    this.assertHeld();
    const { lease } = this.waiter;
    // The leadership of the option `fixed` is not in a store.
    if (lease.id === 0n) return;
    this.#proclaimedAt = await replaceValue(this.waiter, value, this.#proclaimedAt ?? this.waiter.token);
    if (this.#proclaimedAt === undefined) throw this.lost('its key was deleted');
  }

  /**
   * Resigns, so that the next candidate can lead immediately. Idempotent. If the call rejects, the outcome may be unknown. The
   * leadership then ends soon after the store returns, or with its lease at the latest.
   *
   * @throws ConclaveError `unavailable`, `deadline-exceeded`
   */
  resign(): Promise<void> {
    return this.leave();
  }

  /** @internal Tells the work under this leadership to stop. No other leader can start before it is resigned. */
  stop(reason: ConclaveError): void {
    this.interrupt(reason);
  }
}

/**
 * Campaigns in the election `name`, and resolves when this process is elected. Candidates lead in the order in which they entered
 * the election. Works together with `etcdctl elect` and all clients built on etcd's Go election.
 *
 * As with a lock, a leader that was paused may not know yet that it has lost the leadership: use `signal`, `token` and `guard`.
 *
 * Waits through a short outage. If one outlasts its lease (`ttlSeconds`), the call rejects with `leadership-lost`. A standby should
 * therefore use `lead`, which campaigns again.
 *
 * @throws ConclaveError `campaign-timeout`, `cancelled`, `leadership-lost`, `lease-in-use`, `conflict` for data below `<name>/`
 * @example
 * ```ts
 * import { hostname } from 'node:os';
 *
 * const leadership = await campaign(client, 'scheduler', { value: hostname() });
 * leadership.signal.addEventListener('abort', () => scheduler.stop());
 * ```
 */
export function campaign(client: Namespace | undefined, name: string, options?: CampaignOptions): Promise<Leadership>;
export function campaign(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (CampaignOptions | undefined)[]
): Promise<Leadership> {
  return quietAtClose(elect(targetOf(client, name), ...given));
}

/**
 * Becomes the leader of the election `name` if it has no leader and no waiting candidate. Otherwise returns undefined, and does not
 * stay in the election.
 *
 * @throws ConclaveError `cancelled`, `unavailable`, `deadline-exceeded`, `lease-in-use`, `conflict` for data below `<name>/`
 * @example
 * ```ts
 * const leadership = await tryCampaign(client, 'scheduler', { value: 'web-1' });
 * console.log(leadership === undefined ? 'follows' : 'leads');
 * await leadership?.resign();
 * ```
 */
export function tryCampaign(client: Namespace | undefined, name: string, options?: TryCampaignOptions): Promise<Leadership | undefined>;
export function tryCampaign(
  client: Namespace | undefined,
  name: string,
  ...given: readonly (TryCampaignOptions | undefined)[]
): Promise<Leadership | undefined> {
  return quietAtClose(tryToElect(targetOf(client, name), given));
}

function targetOf(client: Namespace | undefined, name: string): Omit<GivenTarget, 'kind'> {
  const onEntered: Target['onEntered'] = (lease, token) => nameCandidate(client as Namespace, String(name), { lease, token });
  return { client, name, onEntered };
}

async function tryToElect(
  target: Omit<GivenTarget, 'kind'>,
  args: readonly (TryCampaignOptions | undefined)[],
): Promise<Leadership | undefined> {
  const { options: given, body } = optionsAndBody(tryCampaignOptions, args);
  if (body !== undefined) throw invalidArgument('tryCampaign returns the leadership and does not run a function: use lead for that');
  const acquired = await tryContend({ ...target, kind: electionKind }, given.value ?? '', given);
  return acquired && new Leadership(acquired.waiter, acquired.revision);
}

export async function elect(target: Omit<GivenTarget, 'kind'>, ...args: readonly (CampaignOptions | undefined)[]): Promise<Leadership> {
  const { options: given, body } = optionsAndBody(campaignOptions, args);
  if (body !== undefined) throw invalidArgument('campaign returns the leadership and does not run a function: use lead for that');
  const { waiter, revision } = await contend({ ...target, kind: electionKind }, given.value ?? '', given);
  return new Leadership(waiter, revision);
}
