import { AlarmRequest_AlarmAction, AlarmType, Auth, Cluster, type Init, KV, Maintenance, type MethodDescriptor } from '@conclave/protocol';
import type { Random } from '@conclave/testing';
import { Machine } from '@conclave/testing/simulation';
import type { Transport } from '@conclave/wire';
import { urlOf } from '../../../packages/server/src/serve/address.ts';
import type { Secret } from '../../../packages/server/src/serve/credentials/secret.ts';
import { idOf } from '../../../packages/server/src/serve/local-member.ts';
import { randomOf } from '../plan.ts';
import { type Answer, unary } from '../workloads/admin.ts';
import type { Site } from './site.ts';
import type { Seat } from './truth.ts';
import { addresses, nextSecret, oldSecret, type ServeWorld } from './world.ts';

/** The person who runs the machines: sets up machines, changes their files, and sends commands. The calls meet no faults. */
export class Operator {
  /** The secret that all machines accept. */
  secret: Secret = oldSecret;
  /** Number of tasks that have begun and not ended. */
  tasks = 0;
  readonly #world: ServeWorld;
  readonly #random: Random;
  readonly #transport: Transport;

  constructor(world: ServeWorld) {
    const machine = new Machine(world.time, { name: 'operator', quantumMs: 1 });
    machine.boot();
    this.#world = world;
    this.#random = randomOf(world.plan.seed, 'operator');
    this.#transport = world.calls.transportOf(machine);
  }

  /** Starts the machines of the first list. Then sets the further lists, and replaces the secret, machine by machine. */
  setUp(onNewSecret: () => void): Promise<void> {
    const { plan } = this.#world;
    return this.#task(async () => {
      for (const [at, size] of plan.sizes.entries()) {
        if (at > 0) await this.#pause(plan.faultyMs / plan.sizes.length);
        const peers = addresses.slice(0, size);
        for (const address of shuffled(peers, this.#random)) {
          const setup = this.#world.sites.find((site) => site.address === address)?.setup;
          if (setup === undefined) this.#world.add({ address, peers, secrets: [oldSecret] }, this.#random.below(1_000));
          else setup.peers = peers;
          if (at > 0) await this.#pause(3_000);
        }
        if (at > 0) this.#world.count(`a list of ${size}`);
      }
      if (plan.changesSecret) await this.#changeSecret(onNewSecret);
    });
  }

  async #changeSecret(onNewSecret: () => void): Promise<void> {
    const give = async (secrets: readonly Secret[]): Promise<void> => {
      for (const { setup } of shuffled(this.#world.originals, this.#random)) {
        await this.#pause(8_000);
        setup.secrets = secrets;
      }
    };
    await give([oldSecret, nextSecret]);
    this.secret = nextSecret;
    onNewSecret();
    await give([nextSecret]);
    this.#world.count('a new secret');
  }

  /** Removes a member, and lifts the bar after `barredMs`. */
  remove({ id, address }: Seat, barredMs: number): Promise<void> {
    const { checks } = this.#world;
    return this.#task(async () => {
      checks.removedByUser.add(id);
      const answer = await this.#command(Cluster.methods.memberRemove, { id: idOf(id) });
      if ('ok' in answer) checks.barred.add(address);
      await this.#world.sleep(barredMs);
      const site = this.#world.originals.find((one) => one.address === address);
      if ('ok' in answer && site?.activity?.state === 'stopped') this.#world.count('kept a barred machine out', site);
      checks.barred.delete(address);
      await this.tidyUp();
    });
  }

  /** Raises the alarm CORRUPT for a member, or with `0` for nobody. */
  raiseAlarm(id: string): Promise<void> {
    const request = { action: AlarmRequest_AlarmAction.ACTIVATE, alarm: AlarmType.CORRUPT, memberId: idOf(id) };
    return this.#task(async () => {
      if ('ok' in (await this.#command(Maintenance.methods.alarm, request)))
        this.#world.count(id === '0' ? 'the alarm for nobody' : 'the alarm for a member');
    });
  }

  /** Does the work that `serve` leaves to a person: lifts bars, and clears an alarm that names nobody. */
  async tidyUp(): Promise<void> {
    const { truth, checks } = this.#world;
    for (const address of truth.current?.barred.filter((one) => !checks.barred.has(one)) ?? []) {
      const request = { peerUrls: [urlOf(address, 'peer')], isLearner: this.#random.chance(0.5) };
      if ('ok' in (await this.#command(Cluster.methods.memberAdd, request))) this.#world.count('lifted a bar');
    }
    if (truth.current?.corrupt.includes('0') !== true) return;
    await this.#command(Maintenance.methods.alarm, { action: AlarmRequest_AlarmAction.DEACTIVATE, alarm: AlarmType.CORRUPT });
  }

  /** Checks that a machine refuses a read without a login, also after an attempt to turn authentication off. */
  async tryWithoutLogin(site: Site): Promise<void> {
    if (this.#random.chance(0.1)) await this.#command(Auth.methods.authDisable, {});
    const answer = await this.call(site, KV.methods.range, { key: Buffer.from('k0'), serializable: true });
    if ('ok' in answer) this.#world.findings.add('open-cluster', `${site.machine.name} has answered a read without a login`);
    else if (answer.error === 'user-empty') this.#world.reached.add('refused a read without a login');
  }

  async logIn(site: Site, { user, password }: Secret): Promise<string | undefined> {
    const answer = await this.call(site, Auth.methods.authenticate, { name: user, password });
    return 'ok' in answer ? answer.ok.token : undefined;
  }

  /** Sends a command to a machine that serves. */
  async #command<In extends object, Out extends object>(
    method: MethodDescriptor<In, Out, false, false>,
    request: Init<In>,
  ): Promise<Answer<Out>> {
    const serving = this.#world.sites.filter(({ activity }) => activity?.state === 'serving');
    const site = serving.length === 0 ? undefined : this.#random.pick(serving);
    const token = site && (await this.logIn(site, this.secret));
    return site === undefined || token === undefined ? { error: 'no login' } : await this.call(site, method, request, token);
  }

  async call<In extends object, Out extends object>(
    { machine }: Site,
    method: MethodDescriptor<In, Out, false, false>,
    request: Init<In>,
    token?: string,
  ): Promise<Answer<Out>> {
    const connection = this.#transport(machine.name);
    const deadline = this.#world.time.monotonic() + 3_000;
    const answer = await unary(connection, method, request, { deadline, ...(token !== undefined && { metadata: { token } }) });
    connection.close();
    return answer;
  }

  async #task(work: () => Promise<void>): Promise<void> {
    this.tasks += 1;
    await work();
    this.tasks -= 1;
  }

  /** Waits for up to `mostMs`, and hurries once the faults have ended. */
  #pause(mostMs: number): Promise<void> {
    return this.#world.sleep(this.#random.below(this.#world.isFaulty ? mostMs : 500));
  }
}

export function shuffled<T>(items: readonly T[], random: Random): readonly T[] {
  const keyed = items.map((item) => ({ item, key: random.next() }));
  return keyed.sort((a, b) => a.key - b.key).map(({ item }) => item);
}
