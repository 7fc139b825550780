import { hash } from 'node:crypto';
import type { RequestOptions } from 'node:http';
import { eventually, freePort } from '@conclave/testkit';
import { ask, base64, linesOf, open } from './http-client.ts';

/** Fields whose values differ between runs. Only their types are recorded. */
const varying = /^(cluster_id|member_id|raft_term|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse|token|peerURLs|clientURLs)$/;

interface Step extends RequestOptions {
  /** Further fields of which only the types are recorded. */
  readonly varies?: readonly string[];
}

/** Calls the gateway, and records a line for each answer. */
class Tour {
  readonly lines: string[] = [];
  readonly #url: string;

  constructor(url: string) {
    this.#url = url;
  }

  /** Returns the first message of the answer. `title` is the path, and may go on with a remark. */
  async call<T>(title: string, body: object | string = {}, { varies = [], ...options }: Step = {}): Promise<T> {
    const answer = await ask(this.urlOf(title), body, options);
    // etcd 3.5 answers some mistakes in plain text.
    const messages = answer.body.split('\n').flatMap((line) => (line === '' ? [] : line.startsWith('{') ? line : JSON.stringify(line)));
    this.note(title, [answer.status, ...messages.map((line) => shown(line, varies))].join(' '));
    return JSON.parse(messages[0] ?? '{}');
  }

  /** Opens a stream. `next` records its next message. */
  async stream(title: string, body: object | string): Promise<Disposable & { next(): Promise<void> }> {
    const response = await open(this.urlOf(title), body);
    const line = linesOf(response);
    return { next: async () => this.note(title, shown(await line(), [])), [Symbol.dispose]: () => void response.destroy() };
  }

  urlOf(title: string): string {
    return new URL(title.replace(/ .*/, ''), `${this.#url}/v3/`).href;
  }

  note(title: string, answer: string): void {
    this.lines.push(`${title}: ${answer}`);
  }
}

function shown(line: string, varies: readonly string[]): string {
  const text = JSON.stringify(JSON.parse(line), (key, value) => {
    // Our errors also have the fields of etcd 3.4.
    if (/^(grpc_code|http_code|http_status)$/.test(key) || (key === 'error' && typeof value === 'string')) return undefined;
    return varying.test(key) || varies.includes(key) ? typeof value : value;
  });
  return text.replaceAll(/"header":\{"cluster_id":"string","member_id":"string",(?:"revision":"(\d+)",)?"raft_term":"string"\}/g, '@$1');
}

const a = base64('a');
const b = base64('b');
const z = base64('z');

/** Calls every path of the gateway of a new server. Returns the answers, in which `@7` stands for a header with revision 7. */
export async function tourGateway(url: string): Promise<string[]> {
  await eventually('the cluster version', async () => !/not_decided|unknown|"3\.0\./.test((await ask(`${url}/version`)).body));
  const tour = new Tour(url);
  for (const part of [keys, encodings, mistakes, watches, leases, recipes, maintenance, members, users]) await part(tour);
  return tour.lines;
}

async function keys(tour: Tour): Promise<void> {
  await tour.call('kv/put', { key: a, value: b });
  await tour.call('kv/put with prev_kv', { key: a, value: z, prev_kv: true });
  await tour.call('/v3beta/kv/put of an empty value', { key: b });
  await tour.call('kv/range', { key: a, range_end: z });
  await tour.call('kv/range of a missing key', { key: z });
  await tour.call('kv/range of keys only', { key: a, range_end: z, keys_only: true, limit: 1 });
  const success = [
    { request_put: { key: z } },
    { request_range: { key: z } },
    { request_txn: { success: [{ request_range: { key: a } }] } },
  ];
  await tour.call('kv/txn', { compare: [{ key: z, target: 'CREATE', create_revision: 0 }], success });
  await tour.call('kv/txn that fails', { compare: [{ key: a, target: 'VALUE', value: a }], failure: [{ requestRange: { key: 'eA==' } }] });
  await tour.call('kv/txn that deletes nothing', { success: [{ request_delete_range: { key: 'eA==' } }] });
  await tour.call('kv/deleterange', { key: z, prev_kv: true });
  await tour.call('kv/compaction', { revision: '3', physical: true });
}

async function encodings(tour: Tour): Promise<void> {
  await tour.call('kv/range in camel case', { key: a, rangeEnd: z, sortOrder: 'DESCEND', limit: '1' });
  await tour.call('kv/range with an enum by number', { key: a, range_end: z, sort_order: 2, limit: 1 });
  await tour.call('kv/range with an unknown enum', { key: b, sort_order: 'UP' });
  await tour.call('kv/range with unknown fields and null', { key: b, other: [{ '}': '"{\\' }], limit: null });
  const { code } = await tour.call<{ code?: number }>('kv/put in URL-safe base64 without padding', { key: '-_8', value: '-_-_' });
  // etcd 3.5 refuses that, and the later answers need the same revisions.
  if (code !== undefined) await ask(tour.urlOf('kv/put'), { key: '+/8=', value: '+/+/' });
  await tour.call('kv/range?ignored=1 in standard base64', { key: '+/8=' });
  await tour.call('kv/range with text around', ` \r\n{"key":"${b}"} and more`);
  await tour.call('kv/range as curl sends it', { key: b }, { headers: { 'content-type': 'application/x-www-form-urlencoded' } });
  await tour.call('kv/range as Java sends it', { key: b }, { headers: { connection: 'Upgrade', upgrade: 'h2c' } });
  await tour.call('kv/range with a timeout', { key: b }, { headers: { 'grpc-timeout': '1M' } });
}

async function mistakes(tour: Tour): Promise<void> {
  await tour.call('kv/range without a body', '');
  await tour.call('kv/range of a compacted revision', { key: a, revision: 2 });
  await tour.call('kv/txn with an unknown operation', { success: [{ Request: { RequestPut: { key: a } } }] });
  await tour.call('kv/put of too much', { key: a, value: base64('x'.repeat(1_600_000)) });
  await tour.call('kv/put of far too much', { key: a, value: base64('x'.repeat(2_200_000)) });
  await tour.call('kv/range cut short', '{"key":');
  await tour.call('kv/range with an invalid timeout', { key: a }, { headers: { 'grpc-timeout': 'soon' } });
  await tour.call('kv/range by GET', '', { method: 'GET' });
  for (const path of ['kv/other', 'kv/range/', 'constructor']) await tour.call(path);
  const invalid = ['key=a', '[]', '{"key":"!"}', '{"key":5}', '{"limit":1.5}', '{"limit":9223372036854775808}', '{"limit":1,"limit":2}'];
  for (const body of invalid) await tour.call(`kv/range ${body}`, body, { varies: ['message'] });
}

async function watches(tour: Tour): Promise<void> {
  const creates = [{ create_request: { key: a, prev_kv: true } }, { create_request: { key: a, filters: ['NOPUT', 1], watch_id: 7 } }];
  using watch = await tour.stream('watch', creates.map((create) => JSON.stringify(create)).join(''));
  await watch.next();
  await watch.next();
  await tour.call('kv/put for a watch', { key: a, value: a });
  await watch.next();
  await tour.call('kv/deleterange for a watch', { key: a });
  await watch.next();
  using compacted = await tour.stream('watch of a compacted revision', { create_request: { key: a, start_revision: 1 } });
  await compacted.next();
  await compacted.next();
}

async function leases(tour: Tour): Promise<void> {
  const id = '9007199254740993123';
  for (const service of ['lease', 'kv/lease']) {
    await tour.call('lease/grant with a 64-bit number', `{"TTL":600,"ID":${id}}`);
    await tour.call('kv/put with a lease', `{"lease": ${id}, "key":"${a}"}`);
    await tour.call(`${service}/timetolive`, { ID: id, keys: true }, { varies: ['TTL'] });
    await tour.call(`${service}/leases`);
    await tour.call('lease/keepalive', `{"ID":${id}}\n{"ID":"-5"}`);
    await tour.call(`${service}/revoke`, { ID: id });
  }
  await tour.call('lease/keepalive without a body', '');
  await tour.call('lease/timetolive of an unknown lease', { ID: id });
  await tour.call('lease/revoke of an unknown lease', { ID: id });
}

async function recipes(tour: Tour): Promise<void> {
  await tour.call('lease/grant', { TTL: 600, ID: 1 });
  await tour.call('lock/unlock', await tour.call<object>('lock/lock', { name: a, lease: 1 }));
  await tour.call('election/leader without one', { name: a });
  const { leader } = await tour.call<{ leader: object }>('election/campaign', { name: a, lease: 1, value: a });
  await tour.call('election/proclaim', { leader, value: b });
  using observation = await tour.stream('election/observe', { name: a });
  await observation.next();
  await tour.call('election/leader', { name: a });
  await tour.call('election/resign', { leader });
}

async function maintenance(tour: Tour): Promise<void> {
  const { leader } = await tour.call<{ leader: string }>('maintenance/status', {}, { varies: ['leader', 'version', 'storageVersion'] });
  for (const action of ['ACTIVATE', 'DEACTIVATE']) await tour.call('maintenance/alarm', { action, memberID: 1, alarm: 'NOSPACE' });
  await tour.call('maintenance/defragment');
  await tour.call('maintenance/hash', {}, { varies: ['hash'] });
  await tour.call('maintenance/hashkv');
  await tour.call('maintenance/transfer-leadership', { targetID: leader });
  await tour.call('maintenance/downgrade', { action: 'VALIDATE', version: '2' });
  const { status, body } = await ask(tour.urlOf('maintenance/snapshot'), {});
  const lines = body.trimEnd().split('\n');
  const file = Buffer.concat(lines.map((line) => Buffer.from(JSON.parse(line).result?.blob ?? '', 'base64')));
  const isIntact = hash('sha256', file.subarray(0, -32), 'buffer').equals(file.subarray(-32));
  tour.note('maintenance/snapshot', `${status} ${isIntact ? 'ends with its checksum' : 'is damaged'}`);
}

async function members(tour: Tour): Promise<void> {
  const peerURLs = [`http://127.0.0.1:${await freePort()}`];
  const unordered = { varies: ['ID', 'members'] };
  await tour.call('cluster/member/list', {}, { varies: ['ID'] });
  const { member } = await tour.call<{ member: { ID: string } }>('cluster/member/add', { peerURLs, isLearner: true }, unordered);
  await tour.call('cluster/member/promote', { ID: member.ID });
  await tour.call('cluster/member/remove', `{"ID":${member.ID}}`, { varies: ['ID'] });
  await tour.call('cluster/member/update', { ID: 1, peerURLs });
}

async function users(tour: Tour): Promise<void> {
  const role = 'a "role": 12345678901234567, ü\n';
  for (const name of ['root', 'ann']) await tour.call('auth/user/add', { name, password: 'old' });
  await tour.call('auth/user/changepw', { name: 'ann', password: 'new' });
  for (const name of ['root', role]) await tour.call('auth/role/add', { name });
  await tour.call('auth/role/grant', { name: role, perm: { permType: 'READWRITE', key: b } });
  await tour.call('auth/user/grant', { user: 'root', role: 'root' });
  await tour.call('auth/user/grant', { user: 'ann', role });
  await tour.call('auth/user/get', { name: 'ann' });
  await tour.call('auth/role/get', { role });
  for (const path of ['auth/user/list', 'auth/role/list', 'auth/status', 'auth/enable']) await tour.call(path);
  await tour.call('auth/authenticate with a wrong password', { name: 'ann', password: 'old' });
  const { token } = await tour.call<{ token: string }>('auth/authenticate', { name: 'ann', password: 'new' });
  const ann = { headers: { authorization: token } };
  await tour.call('kv/range with a token', { key: b }, ann);
  await tour.call('kv/range with a bearer token', { key: b }, { headers: { authorization: `Bearer ${token}` } });
  await tour.call('kv/range with a token as metadata', { key: b }, { headers: { 'grpc-metadata-token': token } });
  await tour.call('kv/range with an invalid token', { key: b }, { headers: { authorization: 'invalid' } });
  await tour.call('kv/range without a token', { key: b });
  await tour.call('kv/put without permission', { key: a }, ann);
  await tour.call('maintenance/snapshot without permission', {}, ann);
  using watch = await tour.stream('watch without a token', { create_request: { key: b } });
  await watch.next();
  const root = await tour.call<{ token: string }>('auth/authenticate', { name: 'root', password: 'old' });
  await tour.call('auth/disable', {}, { headers: { authorization: root.token } });
  await tour.call('auth/role/revoke', { role, key: b });
  await tour.call('auth/user/revoke', { name: 'ann', role });
  await tour.call('auth/role/delete', { role });
  await tour.call('auth/user/delete', { name: 'ann' });
}
