import type { DashboardOptions } from '@conclave/dashboard';
import {
  type ConfigOptions,
  type DiscoverOptions,
  type FixedInstance,
  type FlagDefaults,
  type FlagsOptions,
  register,
} from '@conclave/recipes';
import { type Client, type ConnectOptions, isConclaveError } from '@conclave/sdk';
import { connectOptions, KnownOptions } from '@conclave/sdk/internal';
import { invalidArgument } from './errors.ts';
import { assertRegistration, type ServerRegistration, type ShutdownOptions } from './life-cycle.ts';

/** Options of the module for NestJS and of the plugin for Fastify. */
export interface ConclaveOptions<Declared = FlagDefaults> extends ShutdownOptions {
  /** Name of the service, for its registration and its settings. */
  readonly name: string;
  /** Address of the store, several separated by commas, or an `etcd://` URL. Required unless `connect` names the endpoints. */
  readonly url?: string | undefined;
  /** Further options of the client, such as `tls` or `metrics`. Default of `log`: the logger of the framework. */
  readonly connect?: ConnectOptions | undefined;
  /** Client to use in place of `url` and `connect`, such as one of `@conclave/testing`. It closes with the application. */
  readonly client?: Client | undefined;
  /** Options of the registration, or false for a service that nobody discovers. */
  readonly register?: ServerRegistration | false | undefined;
  /** Options of `config`. With `report: true`, the default of `verify` is the health check of `register`. Default: no settings. */
  readonly settings?: ConfigOptions | undefined;
  /** Name of a project of flags, or the options of `flags` with it. Default: no flags. */
  readonly flags?: string | (FlagsOptions<Declared> & { readonly project: string }) | undefined;
  /** Names of the services that this one calls, or the options of `discover` by name. Default: none. */
  readonly discover?: readonly string[] | Readonly<Record<string, DiscoverOptions>> | undefined;
  /**
   * Folder for the last good settings, flags and instances, with which the service starts while the store is down. It contains
   * secrets. Default: none, so that such a start fails.
   */
  readonly cacheDir?: string | undefined;
  /** Serves the dashboard on a path of the application. Default: no dashboard. */
  readonly dashboard?: (DashboardOptions<never> & { readonly path: string }) | undefined;
  /** Values for tests. No store is then used, locks are always free, and no job or leader's work starts. Default: none. */
  readonly fixed?: FixedValues<Declared> | undefined;
}

/** Values that replace the store in a test. */
export interface FixedValues<Declared = FlagDefaults> {
  /** Settings that differ from the defaults. */
  readonly settings?: ConfigOptions['fixed'];
  /** Flags by name. All others give their fallback. */
  readonly flags?: FlagsOptions<Declared>['fixed'];
  /** Instances by the name of their service. All other services have none. */
  readonly services?: Readonly<Record<string, readonly FixedInstance[]>> | undefined;
}

const conclaveOptions = new KnownOptions<ConclaveOptions>('Conclave', {
  name: true,
  url: true,
  connect: true,
  client: true,
  register: true,
  settings: true,
  flags: true,
  discover: true,
  cacheDir: true,
  dashboard: true,
  fixed: true,
  drainMs: true,
  shutdownTimeoutMs: true,
  streamTimeoutMs: true,
  handleSignals: true,
});
const fixedValues = new KnownOptions<FixedValues>('fixed', { settings: true, flags: true, services: true });

/** Returns the options of `discover` by the name of the service. */
export function servicesOf(given: ConclaveOptions['discover'] = []): Readonly<Record<string, DiscoverOptions>> {
  if (typeof given !== 'object' || given === null) throw invalidArgument("discover must be a list of services, such as ['stock']");
  return Array.isArray(given) ? Object.fromEntries(given.map((name) => [name, {}])) : (given as Record<string, DiscoverOptions>);
}

export async function assertOptions(options: ConclaveOptions): Promise<void> {
  conclaveOptions.check(options);
  const { name, url, connect: connecting, register: registering = {}, flags: project, cacheDir, fixed } = options ?? {};
  fixedValues.check(fixed);
  if (typeof name !== 'string' || name === '') throw invalidArgument("Conclave needs the name of the service, such as name: 'cart'");
  if (typeof connecting === 'string') throw invalidArgument('connect takes the options of the client: pass the address as url');
  connectOptions.check(connecting);
  const client = options.client;
  if (client !== undefined && typeof client?.drain !== 'function') throw invalidArgument('client must be the client returned by connect');
  if (client !== undefined && (url !== undefined || connecting !== undefined))
    throw invalidArgument('client cannot be combined with url or connect: remove one of them');
  if (fixed === undefined && client === undefined && !url && connecting?.endpoints === undefined && connecting?.discovery === undefined)
    throw invalidArgument("Conclave needs the address of the store, such as url: '127.0.0.1:2379'. Is its environment variable set?");
  if (options.settings !== undefined && options.settings?.schema === undefined)
    throw invalidArgument('settings takes options with a schema: write settings: { schema }');
  if (project !== undefined && typeof project !== 'string' && typeof project?.project !== 'string')
    throw invalidArgument("flags must be the name of a project, or options with it, such as { project: 'shop' }");
  if (cacheDir !== undefined && (typeof cacheDir !== 'string' || cacheDir === ''))
    throw invalidArgument('cacheDir must be the path of a folder');
  if (registering === false) return;
  if (typeof registering !== 'object' || registering === null)
    throw invalidArgument('register must be false, or the options of the registration');
  if ('drainMs' in registering) throw invalidArgument('drainMs belongs beside the option register, not within it');
  assertRegistration(registering);
  // A cancelled call only checks the options, so that wrong ones fail the start.
  const { host: _host, session: _session, address = '127.0.0.1:1', ...rest } = registering;
  await register(undefined, name, { ...rest, address, fixed: true, signal: AbortSignal.abort() }).catch((error: unknown) => {
    if (!isConclaveError(error, 'cancelled')) throw error;
  });
}
