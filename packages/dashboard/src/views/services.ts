import type { Absence, InstanceInfo, OverrideInfo, ServiceDetails, ServiceInfo, ServiceList } from '@conclave/recipes/operations';
import { mapRows, pageRows, processText, type Rows, rowsOf, type Window } from '../window.ts';
import { type WithAbsence, withAbsent } from './absences.ts';

/** Numbers of instances by zone or version, the most frequent first. */
export type Tally = readonly (readonly [name: string, count: number])[];

export interface ServiceRow {
  readonly name: string;
  readonly available: number;
  readonly instances: number;
  readonly zones: Tally;
  readonly versions: Tally;
  /** Numbers of instances without calls, by cause. */
  readonly causes: Tally;
  /** Number of overrides without an instance. */
  readonly unusedCount: number;
  readonly absence: Absence | null;
}

export interface ServiceView extends Rows<InstanceInfo> {
  readonly summary: ServiceRow;
  readonly unusedOverrides: readonly OverrideInfo[];
}

export function servicesView(list: ServiceList, window: Window): Rows<ServiceRow> {
  const services = withAbsent(list.services, list, (name) => ({ name, available: 0, instances: [], unusedOverrides: [] }));
  const hasTrouble = ({ available, instances, absence }: WithAbsence<ServiceInfo>): boolean =>
    absence?.state !== 'stopped' && (available === 0 || available < instances.length);
  return mapRows(rowsOf(services, window, { wordsOf: ({ name }) => [name], hasTrouble }), summaryOf);
}

export function serviceView(service: ServiceDetails, window: Window): ServiceView {
  const { instances, unusedOverrides } = service;
  // Links and dialogs ask for exactly one value, as `zone=eu-1`.
  const [, field, exactly] = /^(id|zone|version)=(.*)$/s.exec(window.search ?? '') ?? [];
  const among = field === undefined ? instances : instances.filter((one) => one[field as 'zone'] === exactly);
  const list = rowsOf(among, field === undefined ? window : { ...window, search: '' }, {
    wordsOf: (one) => [one.id, one.address, one.zone, one.version, one.state, processText(one.process), ...one.tags],
    hasTrouble: ({ whyNoCalls }) => whyNoCalls !== null,
  });
  return {
    ...mapRows(list, (one) => ({ ...one, metadata: null })),
    total: instances.length,
    summary: summaryOf({ ...service, absence: service.absent?.[0] ?? null }),
    unusedOverrides: unusedOverrides.slice(0, pageRows),
  };
}

function summaryOf({ name, available, instances, unusedOverrides, absence }: WithAbsence<ServiceInfo>): ServiceRow {
  const tally = (nameOf: (instance: InstanceInfo) => string | null | undefined): Tally => {
    const counts = new Map<string, number>();
    for (const one of instances.map(nameOf)) if (typeof one === 'string') counts.set(one, (counts.get(one) ?? 0) + 1);
    return [...counts].sort(([one, first], [other, second]) => second - first || (one < other ? -1 : 1)).slice(0, 12);
  };
  return {
    name,
    available,
    instances: instances.length,
    zones: tally(({ zone }) => zone),
    versions: tally(({ version }) => version),
    causes: tally(({ whyNoCalls }) => whyNoCalls?.cause),
    unusedCount: unusedOverrides.length,
    absence,
  };
}
