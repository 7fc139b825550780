import { Auth, Cluster, Election, Health, KV, Lease, Lock, Maintenance, type MethodDescriptor, Watch } from '@conclave/protocol';
import type { Route, Routes } from '@conclave/wire';
import { Admission } from './admission.ts';
import { authRoutes } from './auth.ts';
import { clusterRoutes } from './cluster.ts';
import { electionRoutes } from './election.ts';
import { healthRoutes } from './health.ts';
import { KeepAlives } from './keep-alive.ts';
import { kvRoutes } from './kv.ts';
import { leaseRoutes } from './lease.ts';
import { lockRoutes } from './lock.ts';
import { maintenanceRoutes } from './maintenance.ts';
import type { ServedMember } from './member.ts';
import { RouteBinder } from './route.ts';
import { watchRoutes } from './watch.ts';

/**
 * Returns the routes of all procedures in the protocol, by path.
 *
 * @example
 * const routes = createRoutes(member);
 * net.serve('member-1', routes);
 */
export function createRoutes(member: ServedMember): Routes {
  const bind = new RouteBinder(member);
  const admission = new Admission(member.runtime);
  const keepAlives = new KeepAlives(member);
  return new Map([
    ...rows(KV, kvRoutes(member, bind, { admission, keepAlives })),
    ...rows(Watch, watchRoutes(member, bind, { admission, keepAlives })),
    ...rows(Lease, leaseRoutes(member, bind, keepAlives)),
    ...rows(Cluster, clusterRoutes(member, bind)),
    ...rows(Maintenance, maintenanceRoutes(member, bind)),
    ...rows(Auth, authRoutes(member, bind)),
    ...rows(Health, healthRoutes(bind)),
    ...rows(Lock, lockRoutes(member, bind)),
    ...rows(Election, electionRoutes(member, bind)),
  ]);
}

function rows<M extends Readonly<Record<string, Pick<MethodDescriptor<unknown, unknown>, 'path'>>>>(
  service: { readonly methods: M },
  routes: Readonly<Record<keyof M, Route>>,
): [string, Route][] {
  const names: (keyof M)[] = Object.keys(service.methods);
  return names.map((name) => [service.methods[name]!.path, routes[name]]);
}
