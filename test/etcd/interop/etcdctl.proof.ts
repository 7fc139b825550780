// Runs every verb of etcdctl on three members of conclave-server and of etcd, with mutual TLS and users, and compares the output.
// Changes of members and of the leader are in cluster.proof.ts.
import { AlarmRequest_AlarmAction, AlarmType, Maintenance } from '@conclave/protocol';
import { type ClusterMember, type EtcdLine, etcdBinary, eventually, type ProcessCluster, proofSize } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { Etcdctl, type Finished } from './etcdctl.ts';
import { certificateFlags, launchSecuredCluster, rootLogin } from './secured-cluster.ts';

/**
 * Arguments of etcdctl, and its input. `$LEASE` is replaced by the id that `lease grant` printed last, and `$FILE` by a path.
 * Root runs it, logged in by password, unless it has another `--user`.
 */
type Step = string | { readonly run: string; readonly type: string };

const lines = (['3.5', '3.4'] as const).filter(
  (line) => etcdBinary(line, 'etcd') !== undefined && etcdBinary(line, 'etcdctl') !== undefined,
);

/** A cluster, with an etcdctl that is connected to a follower. */
class Driven {
  readonly cluster: ProcessCluster;
  readonly follower: ClusterMember;
  readonly tool: Etcdctl;
  #lease = '';

  private constructor(line: EtcdLine, cluster: ProcessCluster, follower: ClusterMember) {
    this.cluster = cluster;
    this.follower = follower;
    this.tool = new Etcdctl(line, `https://${follower.endpoint}`, [
      ...certificateFlags('nobody'),
      `--user=${rootLogin}`,
      '--dial-timeout=15s',
      '--command-timeout=15s',
    ]);
  }

  static async start(kind: 'conclave' | 'etcd', line: EtcdLine): Promise<Driven> {
    const cluster = await launchSecuredCluster(kind, line);
    const leader = await cluster.leader();
    return new Driven(line, cluster, cluster.members.find((member) => member !== leader)!);
  }

  async do(step: Step): Promise<string> {
    const [command, typed] = typeof step === 'string' ? [step, ''] : [step.run, step.type];
    const args = this.fill(command)
      .split(' ')
      .map((arg) => (arg === '_' ? ' ' : arg));
    const finished = await this.tool.run(args, this.fill(typed));
    this.#lease = /^lease ([0-9a-f]+) granted/.exec(finished.stdout)?.[1] ?? this.#lease;
    return `etcdctl ${command}\n${this.shown(finished)}`;
  }

  fill(text: string): string {
    return text.replaceAll('$LEASE', this.#lease).replaceAll('$FILE', `${this.follower.dataDir}.saved`);
  }

  /** Formats output and exit code, without the parts that differ between two servers. */
  shown({ stdout, stderr, code }: Finished): string {
    return `${this.plain(stdout)}${this.plain(stderr)}exit ${code}`;
  }

  plain(output: string): string {
    return output
      .split('\n')
      .filter((line) => !line.startsWith('{"level"'))
      .join('\n')
      .replaceAll(this.follower.dataDir, 'FILE')
      .replaceAll(/\bm[123]\b/g, 'NAME')
      .replaceAll(/memberID:\d+/g, 'memberID:N')
      .replaceAll(this.#lease === '' ? '\0' : this.#lease, 'LEASE')
      .replaceAll(
        /"(cluster_id|member_id|raft_term|leader|raftIndex|raftTerm|raftAppliedIndex|dbSize|dbSizeInUse|hash|ID|id|lease|ttl)":\d+/g,
        '"$1":N',
      )
      .replaceAll(/"(ClusterID|MemberID|RaftTerm|Leader|RaftIndex|RaftAppliedIndex|DBSize|DBSizeInUse|ID|Lease)" : \d+/g, '"$1" : N')
      .replaceAll(/\b\d+(\.\d+)?(ns|µs|ms|s)\b/g, 'TIME')
      .replaceAll(/\b[0-9a-f]{12,16}\b/g, 'ID')
      .replaceAll(/https:\/\/(127\.0\.0\.1|localhost):\d+/g, 'URL')
      .replaceAll(/[─-]{2,}/g, '--')
      .replaceAll(/ {2,}/g, ' ');
  }
}

describe.each(lines)('etcdctl %s prints the same for conclave-server and etcd', (line) => {
  let ours: Driven;
  let theirs: Driven;

  beforeAll(async () => {
    [ours, theirs] = await Promise.all([Driven.start('conclave', line), Driven.start('etcd', line)]);
  });
  afterAll(async () => {
    await ours?.cluster[Symbol.asyncDispose]();
    await theirs?.cluster[Symbol.asyncDispose]();
  });

  /**
   * Runs a step on etcd. Its other members sometimes refuse a token that was just issued, so steps with `--cluster`, which change
   * no data, are then repeated.
   */
  async function expectedOf(step: Step, tries = 5): Promise<string> {
    const output = await theirs.do(step);
    return tries > 1 && /--cluster.*invalid auth token/s.test(output) ? expectedOf(step, tries - 1) : output;
  }

  /** Runs each step on both clusters, and compares output and exit code. Returns our output. */
  async function compare(...steps: readonly Step[]): Promise<string> {
    let output = '';
    for (const step of steps) {
      const [actual, expected] = await Promise.all([ours.do(step), expectedOf(step)]);
      expect.soft(actual).toBe(expected);
      output += `${actual}\n`;
    }
    return output;
  }

  const same = (name: string, ...steps: readonly Step[]): void => it(name, async () => void (await compare(...steps)));

  same(
    'put',
    'put a 1',
    'put a 2 --prev-kv',
    'put b 1',
    { run: 'put c', type: 'from the input' },
    'put d 4 -w json',
    'put d 5 --prev-kv -w json',
  );
  same(
    'put: ignore_value and ignore_lease',
    'put a --ignore-value',
    'put a 3 --ignore-lease',
    'put nothing --ignore-value',
    'put nothing 1 --ignore-lease',
  );
  same('put: errors', 'put', 'put a 1 --lease=7ead', 'put --ignore-value a 1');
  same(
    'get',
    'get a',
    'get a b',
    'get a z',
    'get nothing',
    'get',
    'get a -w json',
    'get a -w fields',
    'get --prefix a',
    'get --from-key b',
    'get a z --limit=2',
  );
  same(
    'get: options',
    'get --prefix _ --keys-only',
    'get a z --keys-only',
    'get a --print-value-only',
    'get a z --count-only -w fields',
    'get a z --consistency=s',
  );
  same(
    'get: order',
    ...['CREATE', 'KEY', 'MODIFY', 'VALUE', 'VERSION'].flatMap((by) =>
      ['ASCEND', 'DESCEND'].map((order) => `get a z --sort-by=${by} --order=${order}`),
    ),
    'get a z --order=nonsense',
  );
  same('get: revisions', 'get a --rev=2', 'get a --rev=3', 'get a z --rev=4 -w json', 'get a --rev=1000', 'get a --hex');
  same(
    'del',
    'put x1 1',
    'put x2 2',
    'put x3 3',
    'put y 4',
    'del x1',
    'del x1',
    'del --prefix x --prev-kv',
    'del y z',
    'put z1 1',
    'del --from-key z',
    'del',
    'del nothing -w json',
  );
  same(
    'txn',
    { run: 'txn', type: 'value("a") = "3"\n\nput t 1\nget a\n\nput t 2\n\n' },
    { run: 'txn', type: 'mod("a") > "1000"\nver("a") = "1"\n\nput t 1\n\nput t 2\nget t\ndel t\n\n' },
    { run: 'txn -i', type: 'create("nothing") = "0"\n\nput t new\nget t\n\nget t\n\n' },
    { run: 'txn -i', type: '\n\nget a b\ndel t --prev-kv\n\n\n' },
    { run: 'txn', type: 'version("a") > "0"\n\nget a z --limit=2\n\n\n' },
    { run: 'txn -w json', type: 'c("a") < "3"\n\nput t json\nget t\n\n\n' },
    { run: 'txn', type: 'value("nothing") != "x"\n\nput t 1\n\nput t 2\n\n' },
    { run: 'txn', type: '\n\nput t 1\nput t 2\n\n\n' },
    { run: 'txn', type: 'nonsense\n\nput t 1\n\n\n' },
  );
  // Runs before the leases, whose ids differ and are part of the hash.
  it('endpoint hashkv', async () => {
    expect(await compare('endpoint hashkv', 'endpoint hashkv --cluster --rev=5')).toMatch(/(URL, \d+\n){3}exit 0/);
  });
  same(
    'lease',
    'lease list',
    'lease grant 600',
    'put l1 1 --lease=$LEASE',
    'lease list',
    'lease timetolive $LEASE',
    'lease timetolive $LEASE --keys',
    'lease timetolive $LEASE --keys -w json',
    'put l2 2 --lease=$LEASE',
    'lease keep-alive --once $LEASE',
    'get l1 -w json',
    'put l2 3 --ignore-lease',
    'lease revoke $LEASE',
    'get --prefix l',
    'lease timetolive $LEASE',
    'lease revoke $LEASE',
    'lease keep-alive --once $LEASE',
    'lease grant',
    'lease grant nonsense',
    'lease list',
  );
  same(
    'compaction',
    'compaction 5',
    'get a --rev=4',
    'get a --rev=5',
    'compaction 5',
    'compaction 8 --physical',
    'compaction 100000',
    'compaction',
    'watch a --rev=2',
  );
  same('member list', 'member list', 'member list -w json', 'member list -w table', 'member list -w fields');
  same('endpoint', 'endpoint health', 'endpoint health --cluster', 'endpoint health -w json');
  same('version', 'version');
  same('defrag', 'defrag', 'defrag --cluster', 'get a');
  same(
    'role',
    'role add app',
    'role add app',
    'role grant-permission app readwrite app/ --prefix',
    'role grant-permission app read a',
    'role grant-permission app write b d',
    'role grant-permission app read zz --from-key',
    'role grant-permission nothing read a',
    'role get app',
    'role get app -w json',
    'role get nothing',
    'role revoke-permission app b d',
    'role revoke-permission app b d',
    'role add spare',
    'role list',
    'role delete spare',
    'role delete spare',
    'role delete root',
  );
  same(
    'user',
    'user add bob:first',
    'user add bob:again',
    'user add alice --no-password',
    'user grant-role alice app',
    'user grant-role bob app',
    'user grant-role bob nothing',
    { run: 'user passwd bob --interactive=false', type: 'second\n' },
    'user get bob',
    'user get bob --detail',
    'user get nothing',
    'user list',
    'user list -w json',
    'user revoke-role bob root',
    'user delete root',
  );

  it('users with few rights, by password and by certificate', async () => {
    for (const login of ['--user=bob:second', `--user= ${certificateFlags('alice').join(' ')}`]) {
      const as = (...commands: string[]) => compare(...commands.map((command) => `${login} ${command}`));
      expect(await as('put app/1 x', 'get app/ --prefix', 'get a')).not.toContain('Error');
      expect((await as('put a x', 'get a z', 'del b', 'user list', 'role add x', 'auth disable')).match(/permission denied/g)).toHaveLength(
        6,
      );
    }
    await compare(
      '--user=bob:first get a',
      '--user= get a',
      'user revoke-role bob app',
      '--user=bob:second get a',
      'user delete bob',
      '--user=bob:second get a',
    );
  });

  const authStatus = line === '3.4' ? [] : ['auth status'];
  same('auth', ...authStatus, 'auth disable', '--user= get a', ...authStatus, '--user= auth enable', '--user= get a', 'get a');

  it('alarm', async () => {
    await compare('alarm list', 'alarm disarm');
    for (const { follower } of [ours, theirs]) {
      await follower.call(Maintenance.methods.alarm, {
        action: AlarmRequest_AlarmAction.ACTIVATE,
        alarm: AlarmType.NOSPACE,
        memberId: follower.id,
      });
    }
    expect(await compare('alarm list', 'put a 1', 'alarm disarm', 'put a 1')).toContain('database space exceeded');
  });

  it('snapshot', async () => {
    expect(await compare('snapshot save $FILE')).toContain('Snapshot saved');
    const [actual, expected] = await Promise.all(
      [ours, theirs].map(async ({ tool, follower }) => {
        const file = `${follower.dataDir}.saved`;
        // Hash, number of rows and size include the members and the layout of the file.
        const [, revision] = (await tool.run(['snapshot', 'status', file])).stdout.split(', ');
        const { stdout, code } = await tool.run(['snapshot', 'restore', file, `--data-dir=${file}.restored`]);
        return { revision, stdout, code };
      }),
    );
    expect(actual).toEqual({ ...expected, code: 0 });
  });

  it('make-mirror copies keys and their changes, to etcd and from it', async () => {
    const destination = [...certificateFlags('root').map((flag) => flag.replace('--', '--dest-')), '--dest-prefix=copy/'];
    await compare('put source/1 old');
    await using there = ours.tool.start(['make-mirror', '--prefix=source/', ...destination, `https://${theirs.follower.endpoint}`]);
    await using back = theirs.tool.start(['make-mirror', '--prefix=source/', ...destination, `https://${ours.follower.endpoint}`]);
    const copied = async (text: string): Promise<void> => {
      for (const { tool } of [ours, theirs])
        await eventually(`the copy is ${text}`, async () => (await tool.run(['get', '--prefix', 'copy/'])).stdout === text);
    };
    await copied('copy/1\nold\n');
    await compare('put source/2 new', 'del source/1');
    await copied('copy/2\nnew\n');
    expect(ours.plain(there.stderr)).toBe(theirs.plain(back.stderr));
  });

  same('invalid arguments', 'nonsense', 'get a b c', 'put a b c', '--nonsense get a', 'get a --sort-by=nonsense');

  it('endpoint status', async () => {
    const { stdout, code } = await ours.tool.run(['endpoint', 'status']);
    expect(code).toBe(0);
    // Endpoint, id, version, size, is leader, is learner, term, index, applied index, errors.
    expect(stdout).toMatch(
      /^https:\/\/127\.0\.0\.1:\d+, [0-9a-f]{12,16}, \d+\.\d+\.\d+, \d+(\.\d+)? [kM]?B, (true|false), false, \d+, \d+, \d+, \n$/,
    );
    const [fields, expected] = await Promise.all(
      [ours, theirs].map(async (one) =>
        Object.keys(
          (JSON.parse((await one.tool.run(['endpoint', 'status', '-w', 'json'])).stdout) as { Status: object }[])[0]?.Status ?? {},
        ),
      ),
    );
    expect(fields).toEqual(expect.arrayContaining(expected ?? []));
    // With --cluster, etcdctl 3.4 sends whole URLs as `:authority`.
    expect((await ours.tool.run(['endpoint', 'status', '--cluster', '-w', 'table'])).code).toBe(0);
  });

  it('watch', async () => {
    const outputs = await Promise.all(
      [ours, theirs].map(async (one) => {
        await using watch = one.tool.start(['watch', 'w', '--prefix', '--prev-kv', '--rev', '0']);
        await using command = one.tool.start([
          'watch',
          'w1',
          '--',
          'sh',
          '-c',
          'echo "$ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"',
        ]);
        // etcdctl prints nothing when a watch is created, so this writes until the watch prints an event.
        for (const [running, key] of [
          [watch, 'w0'],
          [command, 'w1'],
        ] as const) {
          for (let at = 0; running.stdout === ''; at++) {
            await one.tool.run(['put', key, 'begun']);
            if (at > 50) throw new Error('the watch printed no event');
          }
        }
        await one.tool.run(['del', '--prefix', 'w']);
        await watch.prints('DELETE\nw1');
        await command.prints('"DELETE" "w1"');
        const begun = [watch.stdout.length, command.stdout.length] as const;
        await one.tool.run(['put', 'w2', '1']);
        await one.tool.run(['put', 'w1', '2']);
        await one.tool.run(['put', 'w1', '3']);
        await one.tool.run(['del', '--prefix', 'w']);
        await watch.prints('DELETE\nw2');
        await command.prints('"PUT" "w1" "3"\nDELETE\nw1\n\n"DELETE" "w1" ""\n');
        return [watch.stdout.slice(begun[0]), command.stdout.slice(begun[1]), await watch.interrupt()];
      }),
    );
    expect(outputs[0]).toEqual(outputs[1]);
    expect(outputs[0]?.[0]).toContain('PUT\nw1\n2\nw1\n3\n');
  });

  it('watch of history', async () => {
    const outputs = await Promise.all(
      [ours, theirs].map(async (one) => {
        for (const value of ['1', '2', '3']) await one.tool.run(['put', 'h', value]);
        const { stdout } = await one.tool.run(['get', 'h', '-w', 'json']);
        const { header } = JSON.parse(stdout) as { header: { revision: number } };
        await using watch = one.tool.start(['watch', 'h', '--prev-kv', '--rev', `${header.revision - 1}`]);
        await watch.prints('\n3\n');
        return watch.stdout;
      }),
    );
    expect(outputs).toEqual(['PUT\nh\n1\nh\n2\nPUT\nh\n2\nh\n3\n', 'PUT\nh\n1\nh\n2\nPUT\nh\n2\nh\n3\n']);
  });

  it('watch, interactive', async () => {
    const outputs = await Promise.all(
      [ours, theirs].map(async (one) => {
        await using watch = one.tool.start(['watch', '-i']);
        const { stdout } = await one.tool.run(['put', 'i0', 'first', '-w', 'json']);
        const { revision } = (JSON.parse(stdout) as { header: { revision: number } }).header;
        watch.type(`watch i0 --rev=${revision}\n`);
        await watch.prints('first');
        watch.type(`watch i1 i9 --rev=${revision}\n`);
        watch.type('progress\n');
        await one.tool.run(['put', 'i1', 'second']);
        await watch.prints('second');
        await one.tool.run(['del', 'i0']);
        await watch.prints('DELETE\ni0');
        return watch.stdout.replaceAll(/progress notify: \d+\n/g, '');
      }),
    );
    expect(outputs[0]).toBe(outputs[1]);
  });

  it('lease keep-alive renews repeatedly', async () => {
    const { stdout } = await ours.tool.run(['lease', 'grant', '3']);
    const id = /lease ([0-9a-f]+) granted/.exec(stdout)?.[1] ?? '';
    await using keeping = ours.tool.start(['lease', 'keep-alive', id]);
    await keeping.prints(`lease ${id} keepalived with TTL(3)\nlease ${id} keepalived with TTL(3)\n`);
    expect((await ours.tool.run(['lease', 'list'])).stdout).toContain(id);
    await keeping.interrupt();
  });

  it('get: reads a response of many flow-control windows, during which the client pings', async () => {
    const value = 'x'.repeat(1_000_000);
    for (let key = 0; key < 8; key++) await ours.tool.run(['put', `large/${key}`, '--command-timeout=20s'], value);
    const { stdout, stderr } = await ours.tool.run(['get', '--prefix', 'large/', '--print-value-only', '--command-timeout=15s']);
    expect(stderr).not.toContain('Unavailable');
    expect(stdout.length).toBe(8 * (value.length + 1));
  });

  it('lock: makes the second contender wait, and runs a command under the lock', async () => {
    await using first = ours.tool.start(['lock', 'mutex']);
    await first.prints('mutex/');
    await using second = ours.tool.start(['lock', 'mutex']);
    const { stdout: held } = await ours.tool.run(['lock', 'other', '--', 'sh', '-c', 'echo "$ETCD_LOCK_KEY"; exit 7']);
    expect(held).toMatch(/^other\/[0-9a-f]+\n/);
    expect(second.stdout).toBe('');
    await first.interrupt();
    await second.prints('mutex/');
    await second.interrupt();
    expect((await ours.tool.run(['get', '--prefix', 'mutex', '--keys-only'])).stdout.trim()).toBe('');
  });

  it('lock: exits with the code of the command', async () => {
    const codes = await Promise.all(
      [ours, theirs].map(async (one) => (await one.tool.run(['lock', 'coded', '--', 'sh', '-c', 'exit 7'])).code),
    );
    expect(codes[0]).toBe(codes[1]);
  });

  it('elect: candidates lead in turn, and a listener prints each leader', async () => {
    await using first = ours.tool.start(['elect', 'election', 'one']);
    await first.prints('one');
    await using second = ours.tool.start(['elect', 'election', 'two']);
    await using listener = ours.tool.start(['elect', '-l', 'election']);
    await listener.prints('one');
    expect(second.stdout).toBe('');
    await first.interrupt();
    await second.prints('two');
    await listener.prints('two');
    await second.interrupt();
  });

  // etcdctl reads /metrics here without --cacert. Runs only with `--whole`, because it writes 10,000 keys to each cluster.
  it.runIf(proofSize(0, 1) > 0)('check datascale', async () => {
    const [actual, expected] = await Promise.all(
      [ours, theirs].map(async (one) => {
        const { stdout, code } = await one.tool.run(['check', 'datascale', '--load', 's', '--insecure-skip-tls-verify'], '', 300_000);
        return [stdout.match(/(PASS|FAIL): [A-Za-z ]+/g), code];
      }),
    );
    expect(actual).toEqual(expected);
    expect(actual).toEqual([[expect.stringContaining('PASS')], 0]);
  });

  // Takes a minute.
  it.runIf(proofSize(0, 1) > 0)('check perf passes with the small load', async () => {
    await theirs.cluster[Symbol.asyncDispose]();
    const { stdout, stderr } = await ours.tool.run(['check', 'perf', '--load', 's'], '', 300_000);
    const results = `${stdout}${stderr}`.split(/[\r\n]/).filter((one) => /^(PASS|FAIL|Slowest|Stddev|Throughput)/.test(one));
    console.log(results.join('\n'));
    expect(results.some((one) => one.startsWith('PASS: Throughput'))).toBe(true);
    expect(results.some((one) => one.includes('errors'))).toBe(false);
  });
});
