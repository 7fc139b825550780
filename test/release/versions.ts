/** Commit of each released version, oldest first. The proofs build these commits from the history. */
export const versions = {
  '0.0.0': '25cf86d',
  '0.1.0': 'e1cadc5',
  '0.2.0': 'ac16f633',
  '0.3.0': '00a60365',
  '0.4.0': 'cea464c3',
} as const;
