import { Cluster } from '@conclave/protocol';
import { type ClusterMember, type EtcdLine, etcdBinary, eventually, type ProcessCluster, within } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { Etcdctl } from './etcdctl.ts';
import { certificateFlags, launchSecuredCluster } from './secured-cluster.ts';

// Runs the same etcdctl commands on a cluster of conclave-server and on a cluster of etcd, and compares the output. Both
// have TLS and users, and root logs in by its certificate.

const lines = (['3.5', '3.4'] as const).filter(
  (line) => etcdBinary(line, 'etcd') !== undefined && etcdBinary(line, 'etcdctl') !== undefined,
);

const startMs = 60_000;
/** etcd considers a member healthy after it has been connected for five seconds. */
const healthyMs = 60_000;

/** Roles of the members at the start of the test. Leaders, ids and ports differ between the clusters. */
type Part = 'leader' | 'follower' | 'other' | 'added';

interface Step {
  /** Member that etcdctl connects to. */
  readonly at: Part | 'all';
  /**
   * Arguments of etcdctl. `$leader` and so on are replaced by ids, `@leader` by peer URLs, `$NEW` by the id that `member add`
   * printed last.
   */
  readonly run: string;
  /** Repeats the command while its output contains this temporary error. */
  readonly while?: string;
}

const unhealthy = 'unhealthy cluster';
const free = (port: number): string => `https://127.0.0.1:${port}`;

class Driven {
  readonly cluster: ProcessCluster;
  readonly #line: EtcdLine;
  readonly #parts = new Map<Part, ClusterMember>();
  readonly #peerUrls = new Map<Part, string>();
  #new = '';

  private constructor(line: EtcdLine, cluster: ProcessCluster) {
    this.#line = line;
    this.cluster = cluster;
  }

  static async start(line: EtcdLine, kind: 'etcd' | 'conclave'): Promise<Driven> {
    const cluster = await launchSecuredCluster(kind, line);
    const leader = await cluster.leader();
    const [follower, other] = cluster.members.filter((member) => member !== leader);
    const driven = new Driven(line, cluster);
    await driven.#cast('leader', leader);
    await driven.#cast('follower', follower!);
    await driven.#cast('other', other!);
    return driven;
  }

  async #cast(part: Part, member: ClusterMember): Promise<void> {
    const list = await this.cluster.call(Cluster.methods.memberList, {});
    this.#parts.set(part, member);
    this.#peerUrls.set(part, list.response?.members.find(({ id }) => id === member.id)?.peerUrls[0] ?? '');
  }

  member(part: Part): ClusterMember {
    const member = this.#parts.get(part);
    if (member === undefined) throw new Error(`no member has the role ${part}`);
    return member;
  }

  /** Adds and starts a fourth member as a learner. */
  async add(): Promise<void> {
    await this.#cast('added', await this.cluster.add({ isLearner: true }));
  }

  async do(step: Step): Promise<string> {
    let output = '';
    const passed = async (): Promise<boolean> => {
      output = await this.#run(step);
      return step.while === undefined || !output.includes(step.while);
    };
    await eventually(`${step.run} no longer prints "${step.while}"`, passed, healthyMs);
    return output;
  }

  async #run({ at, run }: Step): Promise<string> {
    const running = this.cluster.members.filter((member) => member.isRunning);
    const address = at === 'all' ? running.map(({ endpoint }) => endpoint).join(',') : this.member(at).endpoint;
    const filled = run
      .replaceAll('$NEW', this.#new)
      .replaceAll(/\$(\w+)/g, (_, part: string) => hex(this.member(part as Part).id))
      .replaceAll(/@(\w+)/g, (_, part: string) => this.#peerUrls.get(part as Part) ?? '');
    const { stdout, stderr, code } = await new Etcdctl(this.#line, address, certificateFlags('root')).run(filled.split(' '));
    this.#new = /^Member ([0-9a-f ]{16}) added/.exec(stdout)?.[1]?.trim() ?? this.#new;
    return `etcdctl ${run}\n${this.#plain(stdout)}\n${this.#plain(stderr)}\nexit ${code}`;
  }

  /**
   * Replaces everything that differs between two clusters. Sorts the lines, because members are listed in the order of their ids.
   */
  #plain(output: string): string {
    let text = output;
    for (const [part, member] of this.#parts) {
      text = text.replaceAll(this.#peerUrls.get(part)!, `<peer url of ${part}>`).replaceAll(member.endpoint, `<endpoint of ${part}>`);
      text = text.replaceAll(new RegExp(`\\b0*${hex(member.id)}\\b`, 'g'), `<id of ${part}>`);
      text = text.replaceAll(new RegExp(`\\b${member.name}\\b`, 'g'), `<${part}>`);
    }
    return (
      text
        .split('\n')
        .filter((line) => line !== '' && !line.startsWith('{"level"'))
        // Tables pad short ids with spaces.
        .map((line) => line.replaceAll(/ {2,}/g, ' ').replaceAll(/-{2,}/g, '--'))
        .map((line) =>
          line.replace(/(ETCD_INITIAL_CLUSTER=")([^"]*)/, (_, name: string, all: string) => name + all.split(',').sort().join()),
        )
        .map((line) => line.replaceAll(/\b[0-9a-f]{12,16}\b/g, '<id>').replaceAll(/\b\d+(\.\d+)?(ns|µs|ms|s)\b/g, '<time>'))
        .map((line) =>
          line.replaceAll(/, 3\.\d+\.\d+, [\d.]+ [kM]B, (true|false), (true|false), \d+, \d+, \d+/g, ', <version>, <size>, $1, $2, <raft>'),
        )
        .sort()
        .join('\n')
    );
  }
}

function hex(id: bigint): string {
  return id.toString(16);
}

describe.each(lines)('etcdctl %s', (line) => {
  let theirs: Driven;
  let ours: Driven;

  beforeAll(async () => {
    [theirs, ours] = await Promise.all([Driven.start(line, 'etcd'), Driven.start(line, 'conclave')]);
  }, startMs);
  afterAll(async () => {
    await Promise.all([theirs?.cluster[Symbol.asyncDispose](), ours?.cluster[Symbol.asyncDispose]()]);
  }, startMs);

  async function same(steps: readonly Step[]): Promise<void> {
    for (const step of steps) {
      // A follower of etcd forwards a promotion without the caller's certificate, so it times out there.
      const at = step.run.startsWith('member promote') ? 'leader' : step.at;
      const [expected, actual] = await Promise.all([theirs.do({ ...step, at }), ours.do(step)]);
      expect(actual).toBe(expected);
    }
  }

  it('lists three members with equal output', () =>
    same([
      { at: 'leader', run: 'member list' },
      { at: 'follower', run: 'member list -w table' },
      { at: 'all', run: 'endpoint status' },
      { at: 'other', run: 'endpoint health --cluster' },
    ]));

  it('reads the status of all members by their published URLs', () => same([{ at: 'other', run: 'endpoint status --cluster' }]));

  it('gets the same errors for invalid changes from leader and followers', async () => {
    for (const at of ['leader', 'follower'] as const) {
      await same([
        { at, run: `member add x --peer-urls=${free(1)},nonsense` },
        { at, run: 'member add x --peer-urls=http://127.0.0.1' },
        { at, run: 'member add x --peer-urls=@follower', while: unhealthy },
        { at, run: 'member update $leader --peer-urls=@follower' },
        { at, run: 'member remove badbad' },
        { at, run: `member update badbad --peer-urls=${free(1)}` },
        { at, run: 'member promote badbad' },
        { at, run: 'member promote $leader' },
        { at, run: 'member promote $follower' },
      ]);
    }
  });

  it('adds, updates and removes a learner that never starts', () =>
    same([
      { at: 'follower', run: `member add x --learner --peer-urls=${free(3)}`, while: unhealthy },
      { at: 'leader', run: 'member list' },
      { at: 'leader', run: `member add y --learner --peer-urls=${free(4)}` },
      { at: 'other', run: 'member promote $NEW' },
      { at: 'leader', run: 'member promote $NEW' },
      { at: 'leader', run: `member update $NEW --peer-urls=${free(5)}` },
      { at: 'follower', run: 'member remove $NEW' },
      { at: 'leader', run: 'member remove $NEW' },
      { at: 'leader', run: 'member list' },
    ]));

  it('adds and promotes a learner', async () => {
    await Promise.all([theirs.add(), ours.add()]);
    await same([
      { at: 'leader', run: 'member list' },
      { at: 'all', run: 'endpoint status' },
      { at: 'follower', run: 'member promote $added', while: 'in sync with leader' },
      { at: 'follower', run: 'member promote $added' },
      { at: 'added', run: 'member list' },
      { at: 'added', run: 'put a b' },
      { at: 'added', run: 'get a' },
    ]);
  });

  it('moves the leadership if the leader is among its endpoints', () =>
    same([
      { at: 'other', run: 'move-leader $follower' },
      { at: 'all', run: 'move-leader badbad' },
      { at: 'all', run: 'move-leader $follower' },
      { at: 'all', run: 'endpoint status' },
      { at: 'all', run: 'move-leader $leader' },
      { at: 'all', run: 'endpoint status' },
    ]));

  it('removes a member, which exits with code 0', async () => {
    await same([
      { at: 'follower', run: 'member remove $other', while: unhealthy },
      { at: 'leader', run: 'member list' },
      { at: 'leader', run: 'put a c' },
    ]);
    for (const driven of [theirs, ours]) {
      expect((await within('the removed member ends', driven.member('other').exited, startMs)).code).toBe(0);
    }
  });

  it('gets an error for changes that would endanger the quorum while a member is down', async () => {
    for (const driven of [theirs, ours]) await driven.member('added').kill();
    await eventually('both clusters detect the failure', async () => {
      const outputs = await Promise.all(
        [theirs, ours].map((driven) => driven.do({ at: 'leader', run: `member add x --peer-urls=${free(6)} --learner` })),
      );
      return outputs.every((text) => text.includes(unhealthy));
    });
    await same([
      { at: 'leader', run: `member add x --peer-urls=${free(6)}` },
      { at: 'leader', run: 'member remove $follower' },
      { at: 'follower', run: 'member remove $follower' },
      { at: 'leader', run: 'member remove $added' },
      { at: 'leader', run: `member add x --peer-urls=${free(6)}`, while: unhealthy },
      { at: 'follower', run: `member add y --peer-urls=${free(7)}` },
      { at: 'leader', run: 'member remove $follower' },
      { at: 'leader', run: 'member list' },
      { at: 'leader', run: 'member remove $NEW' },
      { at: 'leader', run: 'put a d' },
    ]);
    // The member was down when it was removed. It learns of its removal from the other members.
    for (const driven of [theirs, ours]) {
      const removed = driven.member('added');
      await expect(removed.restart()).rejects.toThrow();
      const { code } = await within('the removed member ends', removed.exited, startMs);
      // etcd exits with 0 or 1, because it learns of its removal during the start.
      if (driven === ours) expect(code, removed.output).toBe(0);
    }
  });
});
