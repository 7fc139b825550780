import type { Namespace, RequestOptions } from '@conclave/sdk';
import { prefixBelow, prefixesAround } from '../../config/storage/layout.ts';
import { lostParts, lostSecrets } from '../../config/storage/lost-secrets.ts';
import { readSecrets } from '../../config/storage/secrets.ts';
import type { Problem } from '../../core/listings/listing.ts';
import { type CheckResult, checkChange, type Proposal } from './change-check.ts';

/** Checks a change as `checkChange` does, and foresees that its write would be refused for deleting a secret. */
export async function checkKeepingSecrets(
  client: Namespace,
  proposal: Proposal,
  { problems, options }: { readonly problems: Problem[]; readonly options: RequestOptions },
): Promise<CheckResult> {
  const { place } = proposal;
  const check = await checkChange(proposal, problems);
  if (lostParts(proposal).length === 0) return check;
  const { secrets } = await readSecrets(client, [prefixBelow('secret', place.names.slice(0, 2)), ...prefixesAround(place)], options);
  const lost = lostSecrets(proposal, secrets);
  return lost.length === 0 ? check : { ...check, isValid: false, issues: [...lost, ...check.issues] };
}
