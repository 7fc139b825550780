import { MemberPublication } from '@conclave/protocol';
import { sleep } from '@conclave/wire';
import { RetryLog } from '../retry-log.ts';
import type { RunningMember } from './running-member.ts';

/** Milliseconds between attempts. A removed member refuses at once: without a pause, nothing else would run. */
export const retryMs = 100;

/**
 * Writes this member's name, client URLs and versions to the member list, through the log. Tries until the list has them, or
 * until `failed` rejects. Does nothing if the list already has them.
 */
export async function publishAttributes(
  { runtime, replica, versionKeeper }: Pick<RunningMember, 'versionKeeper' | 'runtime' | 'replica'>,
  attributes: MemberPublication,
  failed: Promise<never>,
): Promise<void> {
  const retries = new RetryLog(runtime, 'could not publish the member; retrying');
  const body = MemberPublication.encode(attributes);
  while (!versionKeeper.isPublished(attributes)) {
    const error = await Promise.race([failed, replica.propose('memberPublish', body).then(() => undefined, String)]);
    if (error === undefined) continue;
    // Before logging: if the member has failed, this throws.
    await Promise.race([failed, sleep(runtime, retryMs)]);
    retries.failed(error);
  }
  versionKeeper.keepPublished(attributes);
}
