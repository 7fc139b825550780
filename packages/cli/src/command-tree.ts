import type { Command } from './command.ts';
import { backup } from './commands/backup.ts';
import { certs } from './commands/certs.ts';
import { doctor } from './commands/doctor.ts';
import { leases } from './commands/leases.ts';
import { lead, lock, once } from './commands/lock.ts';
import { locks } from './commands/locks.ts';
import { members } from './commands/members.ts';
import { roles } from './commands/roles.ts';
import { status } from './commands/status.ts';
import { alarms, compact, defrag } from './commands/upkeep.ts';
import { auth, users } from './commands/users.ts';

/** Commands under the headings of the help. Empty groups are left out. */
export const groups: Readonly<Record<string, readonly Command[]>> = {
  'Get started': [],

  'On call': [doctor, status],

  Recipes: [locks],

  'Run a program': [lock, lead, once],

  Keys: [],

  Cluster: [members, leases, alarms, compact, defrag, backup, users, roles, auth, certs],

  Shell: [],
};

export const conclave: Command = {
  name: 'conclave',
  summary: "See and operate locks, jobs, services, settings, flags and keys, on Conclave's server or any etcd",
  examples: [['Who holds this lock, since when, and who waits?', 'conclave locks accounts/42']],
  verbs: Object.values(groups).flat(),
};
