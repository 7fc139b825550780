import type { Namespace, RequestOptions } from '@conclave/sdk';
import { Layout, prefixBelow, prefixesAround, textOf } from '../../config/storage/layout.ts';
import { readSecrets } from '../../config/storage/secrets.ts';
import { areRelated, isTooDeep, partsOf, valueAt } from '../../config/values/setting.ts';
import type { Problem } from '../../core/listings/listing.ts';
import { type CheckResult, checkChange, type Proposal } from './change-check.ts';

/** Checks a change as `checkChange` does, and refuses a value that deletes a secret below its path. The journal cannot bring that back. */
export async function checkKeepingSecrets(
  client: Namespace,
  proposal: Proposal,
  { problems, options }: { readonly problems: Problem[]; readonly options: RequestOptions },
): Promise<CheckResult> {
  const { place } = proposal;
  const check = await checkChange(proposal, problems);
  const lost = lostParts(proposal);
  if (lost.length === 0) return check;
  const { secrets } = await readSecrets(client, [prefixBelow('secret', place.names.slice(0, 2)), ...prefixesAround(place)], options);
  const declared = secrets.declaredFor(place.names);
  const paths = lost
    .filter(({ path, value }) => secrets.inValue(place.names, path, value))
    // The names within a declared secret are a part of it.
    .map(({ path }) => textOf(path.slice(0, declared.find((one) => areRelated(one.path, path))?.path.length)));
  if (paths.length === 0) return check;
  const reason = 'the change would delete this secret or a part of it for good: set the other values one by one, or first unset it';
  return { ...check, isValid: false, issues: [...[...new Set(paths)].map((path) => ({ path, reason })), ...check.issues] };
}

/** Returns the stored parts below each written path that its new value lacks. */
function lostParts({ place, stored, writes }: Proposal): ReturnType<typeof partsOf> {
  const layout = new Layout(place.names);
  const replaced = layout.settingsOf(stored).filter(({ key = '', value }) => writes.has(key) && !isTooDeep(value));
  return [...writes].flatMap(([key, text]) => {
    const written = text === undefined ? undefined : layout.settingOf(key, text);
    if (written === undefined) return [];
    const { length } = written.path;
    return replaced
      .flatMap(({ path, value }) => partsOf(value, path))
      .filter(({ path, value }) => value !== null && path.length > length && areRelated(path, written.path))
      .filter(({ path }) => (valueAt(written.value, path.slice(length)) ?? null) === null);
  });
}
