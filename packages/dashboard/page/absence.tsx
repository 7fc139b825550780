/** Parts for a service, job or group of shards that has died or stopped. */

import type { Absence } from '@conclave/recipes/operations';
import { call } from './connection.ts';
import { Action, Dialog } from './dialog.tsx';
import { Badge, Notice, Process, Time } from './parts.tsx';

const kinds = {
  service: {
    action: 'services.forget',
    died: 'All instances have died, so calls to this service fail.',
    loss: 'Its overrides are deleted. ',
  },
  job: {
    action: 'jobs.forget',
    died: 'All processes of this job have died, so it will not run.',
    loss: 'Its runs, pause and requests are deleted. ',
  },
  shards: { action: 'shards.forget', died: 'All members have died, so no item has an owner.', loss: '' },
} as const;

interface Absent {
  readonly kind: keyof typeof kinds;
  readonly absence: Absence;
}

export function AbsenceBadge({ absence: { state } }: Pick<Absent, 'absence'>) {
  return <Badge tone={state === 'died' ? 'critical' : 'plain'}>{state}</Badge>;
}

export function AbsenceNotice({ kind, absence: { state, process, at } }: Absent) {
  return (
    <Notice tone={state === 'died' ? 'critical' : 'info'}>
      {state === 'died' ? `${kinds[kind].died} The last to start was` : 'Stopped on purpose. The last to stop was'}{' '}
      <Process process={process} />, <Time at={at} />.
    </Notice>
  );
}

export function Forget({ kind, absence: { name } }: Absent) {
  const { action, loss } = kinds[kind];
  const dialog = () => (
    <Dialog
      title={`Forget ${name}?`}
      verb="Forget"
      done={`${name} was forgotten.`}
      journal="recorded"
      isDangerous
      run={(reason) => call(action, { name, reason })}
    >
      <p>Do this if it is gone for good. It is no longer listed or reported, until a process starts it again.</p>
      <p>{loss}This cannot be undone.</p>
    </Dialog>
  );
  return <Action label="Forget" about={name} dialog={dialog} />;
}
