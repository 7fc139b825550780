/** Parts for a service, job, group of shards or election that has died or stopped. */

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
    died: 'All known processes of this job have died.',
    loss: 'Its runs, pause and requests are deleted. ',
  },
  shards: { action: 'shards.forget', died: 'All members have died, so no item has an owner.', loss: '' },
  election: {
    action: 'leaders.forget',
    died: 'All candidates have died, have thrown, hang or fail their health check, so nobody leads.',
    loss: '',
  },
} as const;

interface Absent {
  readonly kind: keyof typeof kinds;
  readonly absence: Absence;
}

export function AbsenceBadge({ absence: { state, isUncertain } }: Pick<Absent, 'absence'>) {
  if (isUncertain) return <Badge tone="warning">may have died</Badge>;
  return <Badge tone={state === 'died' ? 'critical' : 'plain'}>{state}</Badge>;
}

export function AbsenceNotice({ kind, absence: { state, process, at, isUncertain } }: Absent) {
  const died = isUncertain ? 'Its known processes have died, but one with an older release or role may still run it.' : kinds[kind].died;
  return (
    <Notice tone={isUncertain ? 'warning' : state === 'died' ? 'critical' : 'info'}>
      {state === 'died' ? `${died} The last to start was` : 'Stopped on purpose. The last to stop was'} <Process process={process} />,{' '}
      <Time at={at} />.
    </Notice>
  );
}

export function Forget({ kind, absence: { name, revision } }: Absent) {
  const { action, loss } = kinds[kind];
  const dialog = () => (
    <Dialog
      title={`Forget ${name}?`}
      verb="Forget"
      done={`${name} was forgotten.`}
      journal="recorded"
      isDangerous
      run={(reason) => call(action, { name, ifRevision: revision, reason })}
    >
      <p>Do this if it is gone for good. It is no longer listed or reported, until a process starts it again.</p>
      <p>{loss}This cannot be undone.</p>
    </Dialog>
  );
  return <Action label="Forget" about={name} dialog={dialog} />;
}
