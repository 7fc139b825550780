import type { Command } from './command.ts';
import { access } from './commands/access.ts';
import { apps } from './commands/apps.ts';
import { backup } from './commands/backup.ts';
import { barriers } from './commands/barriers.ts';
import { certs } from './commands/certs.ts';
import { changes } from './commands/changes.ts';
import { completion } from './commands/completion.ts';
import { config } from './commands/config.ts';
import { counters } from './commands/counters.ts';
import { dev, ui } from './commands/dev.ts';
import { doctor } from './commands/doctor.ts';
import { flags } from './commands/flags.ts';
import { forget } from './commands/forget.ts';
import { jobs } from './commands/jobs.ts';
import { history, tree, undelete } from './commands/key-history.ts';
import { del, get, put, watch } from './commands/keys.ts';
import { leaders } from './commands/leaders.ts';
import { leases } from './commands/leases.ts';
import { lead, lock, once } from './commands/lock.ts';
import { locks } from './commands/locks.ts';
import { members } from './commands/members.ts';
import { queues } from './commands/queues.ts';
import { rateLimits } from './commands/rate-limits.ts';
import { roles } from './commands/roles.ts';
import { secret } from './commands/secret.ts';
import { semaphores } from './commands/semaphores.ts';
import { serve } from './commands/serve.ts';
import { services } from './commands/services.ts';
import { shards } from './commands/shards.ts';
import { status } from './commands/status.ts';
import { exportKeys, importKeys } from './commands/transfer.ts';
import { alarms, compact, defrag } from './commands/upkeep.ts';
import { auth, users } from './commands/users.ts';
import type { Scope } from './context.ts';

const recipes = [locks, semaphores, leaders, shards, jobs, queues, services, config, flags, counters, rateLimits, barriers];
const journal = changes([...recipes, forget, access]);
const keys = [get, put, del, watch, tree, history, undelete, exportKeys, importKeys];

/** Returns what a command or verb sees of the store. */
export function scopeOf(command: Command): Scope {
  const isAmong = (all: readonly Command[] = []): boolean => all.some((one) => one === command || isAmong(one.verbs));
  if (isAmong([ui, doctor, apps, journal, forget, access, ...recipes])) return 'namespace';
  return isAmong(keys) ? 'keys' : 'store';
}

/** Commands under the headings of the help. Empty groups are left out. */
export const groups: Readonly<Record<string, readonly Command[]>> = {
  'Get started': [dev, ui],

  'On call': [doctor, apps, status, journal, forget],

  Recipes: recipes,

  'Run a program': [lock, lead, once],

  Keys: keys,

  Cluster: [secret, serve, members, leases, alarms, compact, defrag, backup, access, users, roles, auth, certs],

  Shell: [completion(() => conclave)],
};

export const conclave: Command = {
  name: 'conclave',
  summary: "See and operate locks, jobs, services, settings, flags and keys, on Conclave's server or any etcd",
  examples: [
    ['Is the cluster well, and what should I do?', 'conclave doctor'],
    ['What changed in the last ten minutes?', 'conclave changes --since 10m'],
    ['Who holds this lock, since when, and who waits?', 'conclave locks accounts/42'],
    ['Who leads, and has it been changing?', 'conclave leaders --watch'],
    ['Did the nightly job run? Run it again', 'conclave jobs nightly; conclave jobs run nightly'],
    ['Why does this instance get no traffic?', 'conclave services cart'],
    ['Why is this setting 500?', 'conclave config why cart http.timeoutMs'],
    ['Has the fleet taken my change? Undo it', 'conclave config progress cart; conclave config undo cart'],
    ['Kill this flag', 'conclave flags kill shop new-checkout'],
    ['Who gets it now?', 'conclave flags eval shop new-checkout --for ada'],
  ],
  verbs: Object.values(groups).flat(),
};
