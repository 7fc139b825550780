import type { Command } from './command.ts';
import { lead, lock, once } from './commands/lock.ts';
import { locks } from './commands/locks.ts';

/** Commands under the headings of the help. Empty groups are left out. */
export const groups: Readonly<Record<string, readonly Command[]>> = {
  'Get started': [],

  'On call': [],

  Recipes: [locks],

  'Run a program': [lock, lead, once],

  Keys: [],

  Cluster: [],

  Shell: [],
};

export const conclave: Command = {
  name: 'conclave',
  summary: "See and operate locks, jobs, services, settings, flags and keys, on Conclave's server or any etcd",
  examples: [['Who holds this lock, since when, and who waits?', 'conclave locks accounts/42']],
  verbs: Object.values(groups).flat(),
};
