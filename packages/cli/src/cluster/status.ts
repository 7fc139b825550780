import type { ClusterStatus, MemberInfo, Operations } from '@conclave/recipes/operations';
import type { Client } from '@conclave/sdk';
import { connectionOf } from '../connection.ts';
import type { Context } from '../context.ts';
import { Failure, notFound } from '../failure.ts';
import { distrustIn, refusedSecret } from '../secret-file.ts';
import { parseDuration } from '../values.ts';

/** Returns the time that a member has to answer. It is shorter than that of other requests, unless `--timeout` is given. */
export function patienceOf({ options }: Context): { readonly deadlineMs: number | undefined } {
  return { deadlineMs: options.timeout === undefined ? undefined : parseDuration(options.timeout) };
}

/** Connects also to a cluster that has no leader, and so cannot log a user in. Fails if no endpoint can be reached. */
export async function reachCluster(cli: Context): Promise<Client> {
  // The log would repeat the errors and findings of the command.
  const [client, { isConclaveError }] = await Promise.all([cli.connect({ lazy: true, log: false }), import('@conclave/sdk')]);
  const connection = connectionOf(cli.options, cli.terminal.host.env);
  const distrusted = new AbortController();
  const watching = client.status().subscribe(({ state, endpoints }) => {
    const failure = state === 'failed' ? distrustIn(endpoints, connection) : undefined;
    if (failure !== undefined) distrusted.abort(failure);
  });
  try {
    await client.cluster.members({ serializable: true, signal: AbortSignal.any([cli.signal, distrusted.signal]) });
  } catch (error) {
    distrusted.signal.throwIfAborted();
    const isConnected = client.state.endpoints.some(({ state }) => state === 'ready');
    const isOutage =
      isConclaveError(error) && /^(deadline-exceeded|unavailable|no-leader|not-supported-for-learner|request-timeout)/.test(error.code);
    if (!isConnected || !isOutage) throw refusedSecret(error, connection) ?? error;
  } finally {
    watching.unsubscribe();
  }
  return client;
}

/**
 * Returns the operations for `status` and `doctor`. With a secret, a store that cannot be reached is no failure as long as the
 * machines of `conclave serve` tell why.
 */
export async function reachMachines(cli: Context): Promise<Operations> {
  const asksServe = Boolean(cli.options.secretFile ?? cli.terminal.host.env['CONCLAVE_SECRET_FILE']);
  try {
    await reachCluster(cli);
  } catch (error) {
    if (!asksServe || !/^(unavailable|deadline-exceeded)$/.test((error as { code?: string }).code ?? '')) throw error;
    const { cluster } = await cli.operations({ asksServe });
    const { machines = [], isSynced } = await cluster.status({ ...patienceOf(cli), ...cli.request });
    if (!isSynced && machines.every(({ state }) => state === 'serving')) throw error;
  }
  return await cli.operations({ asksServe });
}

async function readStatus(cli: Context): Promise<ClusterStatus> {
  await reachCluster(cli);
  return await (await cli.operations()).cluster.status({ ...patienceOf(cli), ...cli.request });
}

/** Returns the status for a command that needs the members. */
export async function readMembers(cli: Context): Promise<ClusterStatus> {
  const status = await readStatus(cli);
  if (status.members.length === 0)
    throw new Failure('unavailable', `the store at ${cli.address} did not name its members: ${status.error}`);
  return status;
}

export function nameOf({ name, id }: Pick<MemberInfo, 'name' | 'id'>): string {
  return name || id;
}

/** Finds a member by its id, its name, or a peer URL. */
export function findMember(members: readonly MemberInfo[], given: string): MemberInfo {
  const id = given.toLowerCase().replace(/^0+/, '');
  const byId = members.filter((member) => member.id === id);
  const found =
    byId.length > 0 ? byId : members.filter(({ name, peerUrls }) => (name !== '' && name === given) || peerUrls.includes(given));
  if (found.length > 1)
    throw new Failure('usage', `several members are called "${given}": pass one of the ids ${found.map((one) => one.id).join(', ')}`);
  if (found[0] !== undefined) return found[0];
  const hints = members
    .filter(({ name }) => name === '')
    .map((one) => `A member has no name until it has joined: pass the id ${one.id} for ${one.peerUrls.join(', ')}.`);
  // Names differ in one character, and a wrong guess could have the wrong member removed.
  throw notFound('member', given, [], `The members are ${members.map(nameOf).join(', ')}.`, ...hints);
}

/** Returns the address at which a member answers this machine. */
export function addressOf(member: MemberInfo): string {
  if (member.address !== null) return member.address;
  if (member.isReachable) throw new Failure('denied', 'this needs a user with the role root');
  throw new Failure('unavailable', `the member ${nameOf(member)} does not answer: ${member.error}`);
}

export async function completeMember(typed: readonly string[], cli: Context): Promise<string[]> {
  if (typed.length > 0) return [];
  const members = await (await cli.connect()).cluster.members({ serializable: true, ...cli.request });
  return members.map(({ name, id }) => name || id.toString(16));
}
