/** Commit of each released version, oldest first. The proofs build these commits from the history. */
export const versions = {
  '0.0.0': '25cf86d',
  '0.1.0': 'e1cadc5',
  '0.2.0': 'ac16f633',
  '0.3.0': '00a60365',
  '0.4.0': 'cea464c3',
  '0.5.0': '462a7dc6',
  '0.6.0': '4b73bd7b',
  '0.7.0': 'c111100e',
} as const;

export type Version = keyof typeof versions;

/** Returns a version and all later ones, oldest first. */
export function versionsSince(first: Version): Version[] {
  const all = Object.keys(versions) as Version[];
  return all.slice(all.indexOf(first));
}

/** Returns the commits of a version and of all later ones, oldest first. */
export function commitsSince(first: Version): string[] {
  return versionsSince(first).map((version) => versions[version]);
}
