// Local evaluators of other libraries. They get their flags in memory, and neither poll nor send events or metrics.
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import type { FlagCase, Test } from './flag-cases.ts';
import type { Call } from './row.ts';

const dependencies = {
  'unleash-client': '6.12.2',
  '@growthbook/growthbook': '2.2.0',
  '@launchdarkly/node-server-sdk': '9.13.7',
};
const folder = join(import.meta.dirname, `../../.cache/flag-peers-${Object.values(dependencies).join('-')}`);
const load = createRequire(join(folder, 'package.json'));

/** Installs the peers outside the project's own dependencies, unless that was done before. */
export function installPeers(): void {
  const stamp = join(folder, 'installed');
  if (existsSync(stamp)) return;
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ private: true, dependencies }));
  const args = ['install', '--prefix', '.', '--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error'];
  const { status } = spawnSync('npm', args, { cwd: folder, stdio: 'inherit', shell: process.platform === 'win32' });
  if (status !== 0) throw new Error(`npm could not install ${Object.keys(dependencies).join(', ')}: see its error above`);
  writeFileSync(stamp, '');
}

/** Returns the evaluation of a flag by each peer. Their contexts are made beforehand, as ours are. */
export async function peersOf(key: string, flag: FlagCase): Promise<Record<string, Call>> {
  return { Unleash: await unleash(key, flag), GrowthBook: growthBook(key, flag), LaunchDarkly: await launchDarkly(key, flag) };
}

async function unleash(key: string, { users, listed, tests = [], isShared, percent, splitBy }: FlagCase): Promise<Call> {
  const { Unleash, InMemStorageProvider } = load('unleash-client');
  const operators = { in: 'IN', not: 'NOT_IN', endsWith: 'STR_ENDS_WITH', atLeast: 'SEMVER_LT' };
  const constraints = tests.map(({ attribute, kind, values }) => ({
    contextName: attribute,
    operator: operators[kind],
    ...(kind === 'atLeast' ? { value: values[0], inverted: true } : { values }),
  }));
  const strategies = [
    ...(listed ? [{ name: 'default', parameters: {}, constraints: [{ contextName: 'userId', operator: 'IN', values: listed }] }] : []),
    {
      name: percent === 100 ? 'default' : 'flexibleRollout',
      parameters: { rollout: `${percent}`, stickiness: splitBy ?? 'userId', groupId: key },
      ...(isShared ? { constraints: [], segments: [1] } : { constraints }),
    },
  ];
  const client = new Unleash({
    appName: key,
    // The address is required, but not called without an interval.
    url: 'http://127.0.0.1/',
    refreshInterval: 0,
    disableMetrics: true,
    skipInstanceCountWarning: true,
    storageProvider: new InMemStorageProvider(),
    bootstrap: {
      data: [{ name: key, enabled: true, strategies: percent === 100 && tests.length === 0 ? [] : strategies }],
      segments: [{ id: 1, constraints }],
    },
  });
  await once(client, 'ready');
  const contexts = users.map(({ id, ...properties }) => ({ userId: id, properties }));
  return (at) => client.isEnabled(key, contexts[at]);
}

function growthBook(key: string, { users, listed, tests, percent, splitBy }: FlagCase): Call {
  const { GrowthBookClient } = load('@growthbook/growthbook');
  const conditionOf = ({ kind, values }: Test): object =>
    ({
      in: { $in: values },
      not: { $nin: values },
      endsWith: { $regex: `${values[0]?.replaceAll('.', '\\.')}$` },
      atLeast: { $vgte: values[0] },
    })[kind];
  // Its server writes a shared condition into each rule.
  const condition = tests && Object.fromEntries(tests.map((test) => [test.attribute, conditionOf(test)]));
  const rules = [
    ...(listed ? [{ condition: { id: { $in: listed } }, force: true }] : []),
    { condition, force: true, ...(percent < 100 && { coverage: percent / 100, hashAttribute: splitBy ?? 'id' }) },
  ];
  const feature = percent === 100 && tests === undefined ? { defaultValue: true } : { defaultValue: false, rules };
  // This client serves all users, so no instance is made for a request.
  const client = new GrowthBookClient().initSync({ payload: { features: { [key]: feature } } });
  const contexts = users.map((attributes) => ({ attributes }));
  return (at) => client.isOn(key, contexts[at]);
}

async function launchDarkly(key: string, { users, listed, tests, isShared, percent, splitBy }: FlagCase): Promise<Call> {
  const { init, basicLogger } = load('@launchdarkly/node-server-sdk');
  const data = new (load('@launchdarkly/node-server-sdk/integrations').TestData)();
  const operators = { in: 'in', not: 'in', endsWith: 'endsWith', atLeast: 'semVerLessThan' };
  const clauses = tests?.map(({ attribute, kind, values }) => ({
    attribute,
    op: operators[kind],
    values,
    negate: kind === 'not' || kind === 'atLeast',
  }));
  const variations = [
    { variation: 0, weight: 1_000 * percent },
    { variation: 1, weight: 1_000 * (100 - percent) },
  ];
  const served = percent === 100 ? { variation: 0 } : { rollout: { variations, bucketBy: splitBy } };
  if (isShared) await data.usePreconfiguredSegment({ key: 'shared', version: 1, rules: [{ id: 'rule', clauses }] });
  await data.usePreconfiguredFlag({
    key,
    version: 1,
    on: true,
    salt: 'salt',
    variations: [true, false],
    offVariation: 1,
    targets: listed && [{ variation: 0, values: listed }],
    rules: clauses && [{ id: 'rule', clauses: isShared ? [{ op: 'segmentMatch', values: ['shared'] }] : clauses, ...served }],
    fallthrough: clauses ? { variation: 1 } : served,
  });
  const logger = basicLogger({ level: 'warn' });
  const client = init('unused', { updateProcessor: data.getFactory(), sendEvents: false, diagnosticOptOut: true, logger });
  await client.waitForInitialization({ timeout: 5 });
  const contexts = users.map(({ id, ...attributes }) => ({ kind: 'user', key: id, ...attributes }));
  // LaunchDarkly's SDK evaluates a flag only asynchronously.
  return (at) => client.variation(key, contexts[at], false);
}
