/** Parts for a service, job, group of shards or election that has died or stopped. */

import type { Absence } from '@conclave/recipes/operations';
import { call } from './connection.ts';
import { Action, Dialog } from './dialog.tsx';
import { count } from './format.ts';
import { Badge, Notice, Process, Time } from './parts.tsx';

const kinds = {
  service: {
    action: 'services.forget',
    died: 'All instances have died, so calls to this service fail.',
  },
  job: {
    action: 'jobs.forget',
    died: 'All known processes of this job have died.',
  },
  shards: { action: 'shards.forget', died: 'All members have died, so no item has an owner.' },
  election: {
    action: 'leaders.forget',
    died: 'All candidates have died, have thrown, hang or fail their health check, so nobody leads.',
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
  const died = isUncertain ? 'Its known processes have died, but one with an older role may still run it.' : kinds[kind].died;
  return (
    <Notice tone={isUncertain ? 'warning' : state === 'died' ? 'critical' : 'info'}>
      {state === 'died' ? `${died} The last to start was` : 'Stopped on purpose. The last to stop was'} <Process process={process} />,{' '}
      <Time at={at} />.
    </Notice>
  );
}

/** @param losses - number and noun of each kind of thing that is deleted with the record */
export function Forget(props: Absent & { losses?: readonly (readonly [number, string])[] }) {
  const { kind, absence, losses = [] } = props;
  const { name, revision } = absence;
  const { action } = kinds[kind];
  const lost = losses.flatMap(([many, noun]) => (many > 0 ? count(many, noun) : []));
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
      <p>{lost.length > 0 && `It deletes ${new Intl.ListFormat('en').format(lost)}. `}This cannot be undone.</p>
    </Dialog>
  );
  return <Action label="Forget" about={name} dialog={dialog} />;
}
