import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { type Client, connect } from '@conclave/sdk';
import { programPath } from '../program-path.ts';
import { fleet, type Report } from './fleet.ts';
import { runNightlyJob, seed } from './seed.ts';

const restartSeconds = 15;
/** Follows the steps that the command prints once the shop is open. */
const hint = {
  delayMs: 1_000,
  sentence:
    'Also try a bad setting safely: in the dashboard, under Settings and cart, edit db.poolSize and roll it out in stages. 80 fails on one instance and returns, and 20 reaches all.',
};

/** Parent of the shop's processes. Starts a process again after it has ended. */
export class Shop {
  readonly #client: Client;
  readonly #endpoints: string;
  readonly #say: (sentence: string) => void;
  readonly #children = new Map<string, ChildProcess>();
  /** Only the page keeps its port, so that its link stays valid. */
  #webPort = 0;
  #state: 'starting' | 'open' | 'closed' = 'starting';

  constructor(client: Client, endpoints: string, say: (sentence: string) => void) {
    this.#client = client;
    this.#endpoints = endpoints;
    this.#say = say;
  }

  get url(): string {
    return `http://127.0.0.1:${this.#webPort}/`;
  }

  processes(): readonly { readonly name: string; readonly pid: number | undefined }[] {
    return [...this.#children].map(([name, { pid }]) => ({ name, pid }));
  }

  async open(): Promise<void> {
    await seed(this.#client);
    await Promise.all(fleet.filter(({ service }) => service !== 'web').map(({ name }) => this.#start(name, 0)));
    await runNightlyJob(this.#client);
    // The page starts last, so that it finds the services.
    this.#webPort = await this.#start('web-1', 0);
    if (this.#state === 'starting') this.#state = 'open';
    this.#client.runtime.timer(hint.delayMs, () => this.#state === 'open' && this.#say(hint.sentence), { background: true });
  }

  /** Resolves when all processes have ended. */
  async close(): Promise<void> {
    this.#state = 'closed';
    const children = [...this.#children.values()];
    const ended = children.map((child) => once(child, 'exit'));
    for (const child of children) child.kill('SIGTERM');
    // A process that the user has stopped does not react to SIGTERM.
    const patience = this.#client.runtime.timer(3_000, () => {
      for (const child of children) child.kill('SIGKILL');
    });
    await Promise.allSettled(ended);
    patience.cancel();
    await this.#client.close();
  }

  /** Resolves with the port of the process once it is ready. */
  #start(name: string, port: number): Promise<number> {
    return new Promise((resolve, reject) => {
      if (this.#state === 'closed') return reject(new Error('the demo was stopped'));
      const child = fork(programPath('demo'), [this.#endpoints, name, `${port}`], {
        execArgv: [],
        stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
      });
      if (child.pid !== undefined) this.#children.set(name, child);
      child.on('error', reject);
      child.on('message', (report: Report) => {
        if ('port' in report) resolve(report.port);
        else if (this.#state === 'open') this.#say(report.sentence);
      });
      child.on('exit', (code, signal) => {
        const ending = signal === null ? `ended with the exit code ${code}` : `was killed by ${signal}`;
        this.#children.delete(name);
        reject(new Error(`the demo's process ${name} ${ending}`));
        if (this.#state === 'open') this.#restartLater(name, ending);
      });
    });
  }

  #restartLater(name: string, ending: string): void {
    this.#say(`${name} ${ending}. It starts again in ${restartSeconds} s.`);
    const restart = (): void => {
      this.#start(name, name === 'web-1' ? this.#webPort : 0).then(
        () => this.#say(`${name} is back, as process ${this.#children.get(name)?.pid}.`),
        // The end of the process was reported, and leads to the next attempt.
        () => undefined,
      );
    };
    this.#client.runtime.timer(restartSeconds * 1_000, restart, { background: true });
  }
}

/** Fills the store unless that was done before, and starts the processes of the shop. `say` gets sentences with stored text. */
export async function startShop(endpoints: string, say: (sentence: string) => void): Promise<Shop> {
  const shop = new Shop(await connect(endpoints, { identity: { application: 'demo' }, log: false }), endpoints, say);
  try {
    await shop.open();
    return shop;
  } catch (error) {
    await shop.close();
    throw error;
  }
}
