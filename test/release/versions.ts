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
  '0.8.0': '0d68e4ef',
  '0.9.0': '0910b81d',
} as const;

export type Version = keyof typeof versions;

/** Commit of the latest version. */
export const lastRelease: string = Object.values(versions).at(-1)!;
