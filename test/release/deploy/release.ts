/** Installs the chart under the real controllers and scheduler. Nodes are only objects, so this file reports the state of their pods. */
import { randomUUID } from 'node:crypto';
import { eventually } from '@conclave/testkit';
import type { Kubernetes } from './kubernetes.ts';

interface StoredPod {
  readonly metadata: { name: string; uid: string; deletionTimestamp?: string };
  readonly spec: { nodeName?: string; containers: [{ image: string; readinessProbe?: object }] };
  readonly status: { conditions?: { type: string; status: string }[] };
}

interface StoredSet {
  readonly metadata: { generation: number };
  readonly spec: { replicas: number };
  readonly status: { observedGeneration: number; readyReplicas?: number; updatedReplicas?: number };
}

const isReady = ({ status }: StoredPod): boolean => status.conditions?.find(({ type }) => type === 'Ready')?.status === 'True';

export class Release {
  /** Names of pods, and images, that fail the readiness probe. */
  readonly broken = new Set<string>();
  readonly #kubernetes: Kubernetes;
  readonly #namespace = randomUUID();
  readonly #pods = `/api/v1/namespaces/${this.#namespace}/pods`;

  constructor(kubernetes: Kubernetes) {
    this.#kubernetes = kubernetes;
  }

  async install(values: string, chart = 'deploy/helm'): Promise<void> {
    const labels = { 'pod-security.kubernetes.io/enforce': 'restricted' };
    await this.#kubernetes.request('/api/v1/namespaces', { metadata: { name: this.#namespace, labels } });
    // Any node can attach these volumes.
    for (let count = 0; count < 10; count++) {
      const name = randomUUID();
      const csi = { driver: 'disks.example', volumeHandle: name };
      const spec = { storageClassName: 'disks', capacity: { storage: '32Gi' }, accessModes: ['ReadWriteOnce'], csi };
      await this.#kubernetes.request('/api/v1/persistentvolumes', { metadata: { name }, spec });
    }
    await this.#kubernetes.helm('install', 'conclave', chart, '--namespace', this.#namespace, '--set', `image=v1,${values}`);
  }

  upgrade(values: string): Promise<string> {
    return this.#kubernetes.helm('upgrade', 'conclave', 'deploy/helm', '--namespace', this.#namespace, '--reuse-values', '--set', values);
  }

  /** Runs a line of the shell that calls kubectl. */
  run(line: string): Promise<string> {
    return this.#kubernetes.shell(`${line} --namespace ${this.#namespace}`);
  }

  async members(): Promise<StoredPod[]> {
    return (await this.#kubernetes.request<{ items: StoredPod[] }>(`${this.#pods}?labelSelector=app.kubernetes.io/name=conclave`)).items;
  }

  async uids(): Promise<string[]> {
    return (await this.members()).map(({ metadata }) => metadata.uid);
  }

  /** Acts as the kubelets until so many pods are ready, and so many have the newest template: by default all. */
  async settle(ready: number, updated?: number): Promise<void> {
    const isSettled = async (): Promise<boolean> => {
      const path = `/apis/apps/v1/namespaces/${this.#namespace}/statefulsets/conclave`;
      const { metadata, spec, status } = await this.#kubernetes.request<StoredSet>(path);
      const pods = await this.members();
      const changes = await Promise.all(pods.map((pod) => this.#report(pod)));
      if (changes.includes(true) || status.observedGeneration !== metadata.generation || pods.length !== spec.replicas) return false;
      if (pods.filter(isReady).length !== ready) return false;
      return (status.readyReplicas ?? 0) === ready && (status.updatedReplicas ?? 0) === (updated ?? spec.replicas);
    };
    // A starved scheduler can miss that a claim was bound, also on etcd. It then tries the pod again only after five minutes.
    await eventually(`${ready} pods are ready`, isSettled, 600_000);
  }

  /** Returns true if the pod has changed, or the scheduler has yet to look at it. */
  async #report(pod: StoredPod): Promise<boolean> {
    const { name, deletionTimestamp } = pod.metadata;
    if (pod.spec.nodeName === undefined) return pod.status.conditions === undefined;
    const [{ image, readinessProbe }] = pod.spec.containers;
    const passes = readinessProbe === undefined || !(this.broken.has(name) || this.broken.has(image));
    const conditions = [{ type: 'Ready', status: passes ? 'True' : 'False', lastTransitionTime: new Date().toISOString() }];
    if (deletionTimestamp !== undefined) await this.#kubernetes.request(`${this.#pods}/${name}`, { gracePeriodSeconds: 0 }, 'DELETE');
    else if (isReady(pod) === passes) return false;
    else await this.#kubernetes.request(`${this.#pods}/${name}/status`, { status: { phase: 'Running', conditions } }, 'PATCH');
    return true;
  }
}

/** Adds the nodes a, b and c, and a default storage class. */
export async function addNodes(kubernetes: Kubernetes): Promise<void> {
  const capacity = { cpu: '100', memory: '500Gi', pods: '100' };
  for (const name of ['a', 'b', 'c']) {
    const labels = { 'kubernetes.io/hostname': name };
    await kubernetes.request('/api/v1/nodes', { metadata: { name, labels }, status: { capacity, allocatable: capacity } });
  }
  const metadata = { name: 'disks', annotations: { 'storageclass.kubernetes.io/is-default-class': 'true' } };
  await kubernetes.request('/apis/storage.k8s.io/v1/storageclasses', {
    metadata,
    provisioner: 'disks.example',
    allowVolumeExpansion: true,
  });
}
