// Upgrades the chart under the real API server, controllers and scheduler. Only `npm run ci:proofs -- deploy --whole` runs this.
import { proofSize, ScratchDir } from '@conclave/testkit';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { versions } from '../versions.ts';
import { type Kubernetes, startKubernetes } from './kubernetes.ts';
import { printedCommand } from './manual.ts';
import { addNodes, Release } from './release.ts';
import { installTools, run } from './tools.ts';

async function startCluster(gates = ''): Promise<Kubernetes> {
  const kubernetes = await startKubernetes({ hasControllers: true, gates });
  await addNodes(kubernetes);
  return kubernetes;
}

async function breakPods(release: Release, ...ordinals: number[]): Promise<void> {
  for (const ordinal of ordinals) release.broken.add(`conclave-${ordinal}`);
  await release.settle((await release.members()).length - release.broken.size);
}

describe.runIf(proofSize(0, 1))('under the controllers of Kubernetes', () => {
  let kubernetes: Kubernetes;

  beforeAll(async () => {
    await installTools();
    kubernetes = await startCluster();
  }, 1_200_000);

  afterAll(() => kubernetes?.[Symbol.asyncDispose]());

  async function install(replicas: number, cluster = kubernetes): Promise<Release> {
    const release = new Release(cluster);
    await release.install(`replicas=${replicas}`);
    await release.settle(replicas);
    return release;
  }

  /** Taints the nodes as Kubernetes does with cordoned ones, and returns a function that undoes it. */
  async function cordon(...nodes: string[]): Promise<() => Promise<void>> {
    const taint = async (taints: object[]): Promise<void> => {
      for (const node of nodes) await kubernetes.request(`/api/v1/nodes/${node}`, { spec: { taints } }, 'PATCH');
    };
    await taint([{ key: 'node.kubernetes.io/unschedulable', effect: 'NoSchedule' }]);
    onTestFinished(() => taint([]));
    return () => taint([]);
  }

  test.each([1, 2, 3])('%i healthy members upgrade', async (replicas) => {
    const release = await install(replicas);
    await release.upgrade('image=v2');
    await release.settle(replicas);
  });

  test.each([0, 1])('with pod %i of three down, the chart refuses only upgrades that restart a member', async (ordinal) => {
    const release = await install(3);
    await breakPods(release, ordinal);
    const before = await release.uids();
    for (const values of ['image=v2', 'podAnnotations.a=b', 'image=v2,replicas=5'])
      await expect(release.upgrade(values)).rejects.toThrow(`these pods are ready: conclave-${ordinal}.`);
    await expect(release.upgrade('replicas=2')).rejects.toThrow('would stop conclave-2');
    await release.upgrade('clientService.enabled=true');
    await release.settle(2);
    expect(await release.uids()).toEqual(before);
  });

  test('a pod that is ending counts as down', async () => {
    const release = await install(3);
    await release.run('kubectl delete pod conclave-0 --wait=false');
    await release.run('kubectl wait statefulset/conclave --timeout=3m --for=jsonpath={.status.updatedReplicas}=2');
    await expect(release.upgrade('image=v2')).rejects.toThrow('conclave-0');
  });

  test('five members upgrade with one down, but not with two', async () => {
    const release = await install(5);
    await breakPods(release, 0);
    await release.upgrade('image=v2');
    await release.settle(4);
    await breakPods(release, 1);
    await expect(release.upgrade('image=v3')).rejects.toThrow('conclave-0, conclave-1');
  });

  test('force counts for one upgrade, although its value is reused', async () => {
    const release = await install(3);
    await breakPods(release, 0);
    await expect(release.upgrade('image=v2,force=true')).rejects.toThrow('--set force=2.');
    await release.upgrade('image=v2,force=2');
    await release.settle(2);
    await expect(release.upgrade('image=v3')).rejects.toThrow('--set force=3.');
  });

  test('a failed install and a failed rollout are repaired without force', async () => {
    const release = new Release(kubernetes);
    release.broken.add('bad');
    await release.install('image=bad');
    await release.settle(0);
    await release.upgrade('image=v1');
    await release.settle(3);
    await release.upgrade('image=bad');
    await release.settle(2, 1);
    await release.upgrade('image=v2');
    await release.settle(3);
  });

  test('the manual gives a broken first pod new values before the others restart', async () => {
    const release = await install(3);
    await breakPods(release, 0);
    const healthy = (await release.uids()).slice(1);
    await release.run(printedCommand('OnDelete'));
    await release.upgrade('image=v2');
    await release.run('kubectl delete pod conclave-0 --wait=false');
    release.broken.clear();
    await release.settle(3, 1);
    expect((await release.uids()).slice(1)).toEqual(healthy);
    await release.run(printedCommand('"updateStrategy":null'));
    await release.settle(3);
  });

  test('five members do not become two, at once or in steps, until they are removed', async () => {
    const release = await install(5);
    for (const values of ['replicas=2', 'replicas=0', 'replicas=3,image=v2'])
      await expect(release.upgrade(values)).rejects.toThrow('no majority of the 5 members');
    expect(await release.upgrade('replicas=3')).toContain('conclave members remove');
    await release.settle(3);
    await expect(release.upgrade('replicas=2')).rejects.toThrow('no majority of the 5 members');
    await breakPods(release, 1, 2);
    await release.upgrade('replicas=1');
    await release.settle(1);
  });

  test('pods that are not ready are dropped alone, but not together with a restart', async () => {
    const release = await install(5);
    await breakPods(release, 3, 4);
    await expect(release.upgrade('replicas=3,image=v2')).rejects.toThrow('lower replicas in an upgrade of its own');
    await release.upgrade('replicas=3');
    await release.settle(3);
  });

  test('with strictSpread, the member of a drained node waits for it', async () => {
    const release = await install(3);
    await release.upgrade('strictSpread=true');
    await release.settle(3);
    const nodes = async () => (await release.members()).map(({ spec }) => spec.nodeName ?? 'none');
    const uncordon = await cordon((await nodes())[0]!);
    await release.run('kubectl delete pod conclave-0 --wait=false');
    await release.settle(2);
    await uncordon();
    await release.settle(3);
    expect((await nodes()).sort()).toEqual(['a', 'b', 'c']);
  });

  test('an install of the first chart on one node upgrades without a restart, and takes the new values', async () => {
    using dir = new ScratchDir('first-chart');
    await run('sh', '-c', `git archive ${versions['0.3.0']}:deploy/helm | tar -x -C "$0"`, dir.path);
    await cordon('b', 'c');
    const release = new Release(kubernetes);
    await release.install('replicaCount=5', dir.path);
    await release.settle(3);
    const before = await release.uids();
    expect(await release.upgrade('image=v1')).toContain('ignores the value replicaCount');
    await release.settle(3);
    expect(await release.uids()).toEqual(before);

    await release.upgrade('dashboard.enabled=true,clientService.enabled=true,labels.team=7,annotations.owner=ada,user=2000');
    await release.settle(3);
    await expect.poll(() => release.run('kubectl get pods -l team=7'), { timeout: 180_000 }).toContain('conclave-dashboard');
    expect(await release.members()).toHaveLength(3);
  });

  test('the manual enlarges a volume without a restart', async () => {
    const release = await install(1);
    const before = await release.uids();
    await expect(release.upgrade('volumes.backups.size=64Gi')).rejects.toThrow('Forbidden');
    await release.run(printedCommand('patch pvc'));
    await release.run(printedCommand('--cascade=orphan'));
    await release.upgrade('volumes.backups.size=64Gi');
    await release.settle(1);
    expect(await release.uids()).toEqual(before);
  });

  test('pods become idle while one is down', async () => {
    const release = await install(3);
    await breakPods(release, 0);
    await release.upgrade('idle=true');
    await release.settle(3);
  });

  test('the manual makes a dead cluster idle with the feature gate that Kubernetes 1.35.0 turns on', async () => {
    await using gated = await startCluster('MaxUnavailableStatefulSet=true');
    const release = await install(3, gated);
    const deletePods = `${printedCommand('delete pods')} --wait=false`;
    await breakPods(release, 0, 1, 2);
    await release.upgrade('idle=true');
    await release.run(deletePods);
    await release.settle(3);
    await release.upgrade('idle=false');
    await release.run(deletePods);
    await release.settle(0);
    release.broken.clear();
    await release.settle(3);
  });
});
